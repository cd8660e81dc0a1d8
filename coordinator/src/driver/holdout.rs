//! Holdout evaluation: evaluates models on a fold or on the validation split, which neither the model nor its features
//! were fitted on.

use serde::{Deserialize, Serialize};
use serde_json::json;
use sheaf_data_features::encoding::EncodingSpec;
use sheaf_data_features::pipeline::{FeaturePipeline, PipelineFitter};
use sheaf_data_features::roles::target::TargetSpec;
use sheaf_errors::ExecutionError;
use sheaf_job_spec::{Job, SplitSpec, TrainSpec};
use sheaf_learn::algorithms::penalty_grid;
use sheaf_learn::decision::with_calibration_and_threshold;
use sheaf_learn::metrics::MetricDefinition;
use sheaf_learn::metrics::model_assessment::{AssessmentResult, CaseMetrics};
use sheaf_learn::model::{FitResult, Model};
use sheaf_learn_core::shard::DataSplit;
use sheaf_learn_trees::training::trial_pruning;
use sheaf_model_spec::task::PredictionTask;

use super::evaluation_requests::{EvaluatedModel, EvaluationData, build_fit_request};
use super::stage_runner::StageRunner;
use crate::driver::evaluation_requests::params_with_seed;
use crate::driver::threshold_search::ThresholdSearch;

/// The result of training one model and evaluating it on held-out rows.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub struct HoldoutResult {
    /// The number of training rounds or steps.
    pub iterations: u32,
    /// Whether training was pruned because the trial could not beat the best one so far.
    #[serde(default)]
    #[serde(rename = "gave_up")]
    pub was_pruned: bool,
    /// The metrics on the held-out rows.
    #[serde(rename = "measured")]
    pub metrics: CaseMetrics,
    pub warnings: Vec<String>,
    /// The hash of the stored pipeline and model, if a threshold, calibration or ensemble will be fitted from them.
    pub model: Option<String>,
}

/// Trains and evaluates the models of a job with one fold held out. Without folds, the validation split is held out.
pub struct HoldoutEvaluator {
    job: Job,
    /// The held-out fold, or `None` if the validation split of `job` is held out.
    fold: Option<u32>,
    /// Whether a later phase needs the models.
    stores_models: bool,
}

impl HoldoutEvaluator {
    pub fn new(job: &Job, fold: u32) -> Self {
        let stores_models = job.evaluate.needs_holdout() || job.stacks() || job.has_baseline_trial();
        match (&job.split, job.folds()) {
            // In a time-based split, a fold is the same job with its split moved to an earlier date.
            (Some(SplitSpec::Time(split)), Some(_)) => Self {
                job: Job { split: split.backtest_fold(fold).map(SplitSpec::Time), ..job.clone() },
                fold: None,
                stores_models,
            },
            (_, folds) => Self { job: job.clone(), fold: folds.map(|_| fold), stores_models },
        }
    }

    /// Stores the models whether or not the job needs them.
    pub fn storing_models(self) -> Self {
        Self { stores_models: true, ..self }
    }

    /// Returns the encoding of the pipeline's features, with this evaluator's fold held out.
    pub fn encoding(&self, pipeline: &FeaturePipeline) -> EncodingSpec {
        EncodingSpec { held_out_fold: self.fold, ..EncodingSpec::features(&self.job, pipeline) }
    }

    /// Fits the features without the held-out rows. `target` is the target specification that was fitted on all rows.
    pub async fn fit_features(
        &self,
        runner: &mut StageRunner<'_>,
        data: &EvaluationData<'_>,
        target: Option<&TargetSpec>,
    ) -> Result<FeaturePipeline, ExecutionError> {
        let mut fitter = PipelineFitter::new(&self.job, &data.plan.schema)
            .map_err(ExecutionError::job)?
            .holding_out_fold(self.fold, target.cloned());
        while let Some(request) = fitter.request()? {
            fitter.supply_result(runner.compute(request).await?)?;
        }
        Ok(fitter.into_pipeline())
    }

    /// Trains and evaluates one learner, or several learners of one regularization path in shared passes.
    pub async fn train_and_evaluate(
        &self,
        runner: &mut StageRunner<'_>,
        data: &EvaluationData<'_>,
        pipeline: &FeaturePipeline,
        learners: &[TrainSpec],
        metrics: &[String],
    ) -> Result<Vec<HoldoutResult>, ExecutionError> {
        let scoring_pipeline = pipeline.clone().for_scoring();
        let mut out = Vec::new();
        for learners in learners.chunks(penalty_grid::max_models_per_pass(&pipeline.schema)) {
            // With pruning enabled, under the parameter's current or former name, a model that did not converge was pruned.
            let may_prune =
                [trial_pruning::NAME, trial_pruning::OLDER_NAME].iter().any(|name| learners[0].params.contains_key(*name));
            let mut results = Vec::new();
            let mut models = Vec::new();
            for FitResult { model, iterations, converged, warnings, .. } in self.train(runner, pipeline, learners).await? {
                let mut result =
                    HoldoutResult { iterations, was_pruned: !converged && may_prune, warnings, ..HoldoutResult::default() };
                if self.stores_models {
                    result.model = Some(runner.driver.context.documents.put(&(&scoring_pipeline, &model)).await?);
                }
                results.push(result);
                models.push(model);
            }

            // Evaluation consumes the models, so that concurrent trials do not keep theirs while they wait for it. Custom
            // metrics that read scores are tied to one model, so such models are evaluated one at a time.
            for group in results.chunks_mut(if data.custom_metrics.reads_scores() { 1 } else { learners.len() }) {
                let group_models = models.drain(..group.len()).collect();
                let group_metrics = self.evaluate(runner, data, &scoring_pipeline, group_models, metrics).await?;
                for (result, case_metrics) in group.iter_mut().zip(group_metrics) {
                    if case_metrics.rows == 0 {
                        let warning = "no rows are held out, so the metrics are undefined; use fewer folds or more rows";
                        result.warnings.push(warning.to_owned());
                    }
                    result.metrics = case_metrics;
                }
            }
            out.append(&mut results);
        }
        Ok(out)
    }

    /// Trains one learner, or several as a regularization path, and returns one result for each.
    async fn train(
        &self,
        runner: &mut StageRunner<'_>,
        pipeline: &FeaturePipeline,
        learners: &[TrainSpec],
    ) -> Result<Vec<FitResult>, ExecutionError> {
        let param_sets: Vec<_> = learners.iter().map(|train| params_with_seed(&self.job, train)).collect();
        let (algorithm, encoding) = (&learners[0].algorithm, self.encoding(pipeline).for_training(&self.job));
        let fitted: Vec<FitResult> = match &param_sets[..] {
            [params] => vec![runner.train(build_fit_request("train", algorithm, encoding, json!(params))).await?],
            _ => {
                runner
                    .train(build_fit_request(
                        "train",
                        penalty_grid::NAME,
                        encoding,
                        json!({"algorithm": algorithm, "each": param_sets}),
                    ))
                    .await?
            }
        };
        Ok(fitted.into_iter().map(|fitted| FitResult { model: self.job.restore_target_unit(fitted.model), ..fitted }).collect())
    }

    /// Evaluates each model at the decision threshold that the job would choose for it on these rows.
    ///
    /// A fixed threshold of 0.5 would make a good model of a rare class predict no positives.
    pub async fn evaluate(
        &self,
        runner: &mut StageRunner<'_>,
        data: &EvaluationData<'_>,
        pipeline: &FeaturePipeline,
        mut models: Vec<Model>,
        metrics: &[String],
    ) -> Result<Vec<CaseMetrics>, ExecutionError> {
        let (encoding, evaluate) = (&self.encoding(pipeline), &self.job.evaluate);
        let needs_threshold = |name: &&String| {
            MetricDefinition::parse(PredictionTask::Binary, name).is_ok_and(|metric| metric.confusion_fn().is_some())
        };
        let threshold_metrics: Vec<&String> =
            metrics.iter().filter(needs_threshold).chain(evaluate.custom_metrics.keys()).collect();
        let mut threshold_errors = Vec::new();
        if let Some(rule) = evaluate.threshold.as_ref().filter(|_| !threshold_metrics.is_empty()) {
            for (index, model) in models.iter_mut().enumerate() {
                let mut search = ThresholdSearch::new(rule, &data.custom_metrics);
                search.add(runner, EvaluatedModel { encoding, pipeline, model }).await?;
                match search.choose() {
                    Ok(chosen) => *model = with_calibration_and_threshold(model, None, chosen.threshold),
                    Err(reason) => threshold_errors.push((index, reason.to_string())),
                }
            }
        }
        let mut request = EvaluatedModel { encoding, pipeline, model: &models[0] }.assessment_request(
            DataSplit::Validation,
            metrics.to_vec(),
            &data.custom_metrics,
        );
        request.assessment.models = models;
        let AssessmentResult { models: mut results, .. } = runner.compute(request.into_fit_request()).await?;
        // If no threshold could be chosen for a model, its threshold-dependent metrics are undefined.
        for (index, reason) in threshold_errors {
            results[index].metrics.extend(threshold_metrics.iter().map(|name| ((*name).clone(), None)));
            results[index].undefined.extend(threshold_metrics.iter().map(|name| ((*name).clone(), reason.clone())));
        }
        Ok(results)
    }
}
