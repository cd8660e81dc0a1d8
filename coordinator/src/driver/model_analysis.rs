//! Model analysis: custom metrics, sliced metrics, fairness, bootstrap confidence intervals, and comparison with
//! baseline models.

mod unseen_rows;

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use sheaf_data_features::encoding::{AuxiliaryColumn, EncodingSpec};
use sheaf_data_features::pipeline::artifact::ModelArtifact;
use sheaf_errors::{ExecutionError, JobError};
use sheaf_job_spec::{Job, MetricThreshold};
use sheaf_learn::metrics::MetricsOutput;
use sheaf_learn::metrics::fairness::{FairnessGroups, GroupMetrics, REQUIRED_GROUP_METRICS};
use sheaf_learn::metrics::intervals::{MetricDifference, percentile_interval};
use sheaf_learn::metrics::model_assessment::{AssessmentResult, CaseMetrics, SliceValues};
use sheaf_learn_core::shard::DataSplit;
use sheaf_model_registry::job_result::{BaselineComparison, ConfidenceIntervals, JobResult, SliceMetrics};
use sheaf_model_registry::models::ModelId;

pub use self::unseen_rows::count_overlap;
use self::unseen_rows::{RowExclusions, find_exclusions};
use super::JobDriver;
use super::evaluation_requests::{EvaluatedModel, EvaluationData};
use super::stage_runner::StageRunner;
use crate::jobs::validate::baseline;

/// The metrics of each slice, with the column values that define the slice.
pub type SlicedMetrics = Vec<(SliceValues, CaseMetrics)>;

/// The metrics of a model on one data split.
///
/// This type and those that contain it are journaled as JSON, so renamed fields keep their original keys.
#[derive(Default, Serialize, Deserialize)]
pub struct SplitAnalysis {
    /// The metrics over all rows of the split.
    #[serde(rename = "all")]
    pub overall: CaseMetrics,
    /// The sliced metrics, keyed by the comma-separated names of the slicing columns.
    pub slices: BTreeMap<String, SlicedMetrics>,
}

/// The results of a baseline model, on the rows that neither it nor the job's model was trained on.
#[derive(Serialize, Deserialize)]
pub struct BaselineAnalysis {
    pub model: ModelId,
    #[serde(rename = "segments")]
    pub splits: BTreeMap<String, SplitAnalysis>,
    /// The job's metrics minus the baseline's. Present only if the job requests confidence intervals.
    pub differences: BTreeMap<String, MetricDifference>,
    /// The results of the job's model on the same rows, for the splits of which some rows were left out.
    #[serde(default)]
    pub own_splits: BTreeMap<String, SplitAnalysis>,
    /// For each split, what was left out, or why the comparison may be unfair.
    #[serde(default)]
    pub warnings: BTreeMap<String, Vec<String>>,
}

/// The results of the analysis.
#[derive(Default, Serialize, Deserialize)]
pub struct ModelAnalysis {
    #[serde(rename = "segments")]
    pub splits: BTreeMap<String, SplitAnalysis>,
    /// The baselines, keyed by the name used in the job. A baseline that does not exist yet is omitted.
    pub baselines: BTreeMap<String, BaselineAnalysis>,
    /// Whether the favorable class of the fairness analysis is the positive class.
    #[serde(rename = "favours_positive")]
    favors_positive: bool,
    /// The bootstrap confidence intervals on the last evaluated split, if the job requests them.
    intervals: Option<ConfidenceIntervals>,
}

/// Returns whether the job's favorable class is the positive class. Fails if it is not one of `classes`.
pub fn is_favorable_class_positive(job: &Job, classes: &[String]) -> Result<bool, JobError> {
    let Some(fairness) = &job.evaluate.fairness else { return Ok(true) };
    sheaf_model_score::drift_monitor::is_positive_class("evaluate.fairness.favorable", &fairness.favorable, classes)
}

/// Returns the last evaluated split in the order train, validation, test. It best indicates performance on new data.
pub fn last_evaluated_split(metrics: &MetricsOutput) -> Option<DataSplit> {
    DataSplit::ALL.into_iter().rfind(|split| metrics.rows.contains_key(split.name()))
}

/// Runs the analyses that the job requests, and adds the custom metrics to `metrics`.
pub async fn run(
    driver: &mut JobDriver,
    job: &Job,
    data: &EvaluationData<'_>,
    evaluated_model: EvaluatedModel<'_>,
    metrics: &mut MetricsOutput,
) -> Result<ModelAnalysis, ExecutionError> {
    let Some(last_split) = last_evaluated_split(metrics).filter(|_| job.evaluate.needs_detailed_analysis()) else {
        return Ok(ModelAnalysis::default());
    };
    let analysis = match driver.enter_phase::<ModelAnalysis>("assess", "").await? {
        Some(analysis) => analysis,
        None => {
            let stored_model = driver.existing_model.clone().or_else(|| driver.warm_start_model.clone());
            let mut analyzer =
                ModelAnalyzer { runner: StageRunner::single(driver, data.dataset), job, data, last_split, stored_model };
            let analysis = analyzer.analyze(evaluated_model, metrics).await?;
            driver.record_runner_timings(analyzer.runner.timings);
            // Warn about each baseline that a threshold refers to but that was not found.
            for name in job
                .evaluate
                .metric_thresholds
                .iter()
                .flat_map(MetricThreshold::baselines)
                .map(|baseline| &baseline.model)
                .filter(|name| !analysis.baselines.contains_key(*name))
            {
                driver.warn(format!(
                    "baseline model {} does not exist yet; skipping the comparison with it",
                    baseline::qualified_reference(job, name)
                ));
            }
            analysis
                .baselines
                .values()
                .flat_map(|baseline| baseline.warnings.values().flatten())
                .for_each(|warning| driver.warn(warning));
            if job.forecast.as_ref().is_some_and(|forecast| forecast.examples.method.is_some()) {
                warn_about_legacy_forecasts(driver, &analysis).await?;
            }
            driver.finish_phase(&analysis).await?;
            analysis
        }
    };
    for (split, SplitAnalysis { overall: overall_metrics, .. }) in &analysis.splits {
        for name in job.evaluate.custom_metrics.keys() {
            metrics.splits.entry(split.clone()).or_default().insert(name.clone(), overall_metrics.value(name));
            if let Some(reason) = overall_metrics.undefined.get(name) {
                metrics.undefined.entry(split.clone()).or_default().insert(name.clone(), reason.clone());
            }
        }
    }
    Ok(analysis)
}

/// A baseline is scored on the job's examples, whose features differ from those of a forecast from before version 0.6.
async fn warn_about_legacy_forecasts(driver: &mut JobDriver, analysis: &ModelAnalysis) -> Result<(), ExecutionError> {
    for BaselineAnalysis { model, .. } in analysis.baselines.values() {
        let artifact = ModelArtifact::load(&driver.context.documents, &model.artifact, &model.sha256).await?;
        if !artifact.pipeline.inputs.iter().any(|(name, _)| name == "forecast_lower_limit") {
            driver.warn(format!(
                "the comparison with {} is only approximate, because it was trained on the forecast features of an earlier \
                 release; for its exact metrics, evaluate it in a job with `model`",
                model.pinned_reference()
            ));
        }
    }
    Ok(())
}

/// Runs the stages of the analysis for a job's model and its baselines.
struct ModelAnalyzer<'a> {
    runner: StageRunner<'a>,
    job: &'a Job,
    data: &'a EvaluationData<'a>,
    /// The split on which confidence intervals and baseline differences are computed; see [`last_evaluated_split`].
    last_split: DataSplit,
    /// The stored model that the job evaluates or continues, which may have been trained on any of the job's rows.
    stored_model: Option<ModelId>,
}

impl ModelAnalyzer<'_> {
    /// Evaluates the model on each split that needs it, computes the confidence intervals, and compares the model with
    /// each baseline.
    async fn analyze(
        &mut self,
        evaluated_model: EvaluatedModel<'_>,
        metrics: &MetricsOutput,
    ) -> Result<ModelAnalysis, ExecutionError> {
        let (evaluate, last_split_name) = (&self.job.evaluate, self.last_split.name());
        let mut analysis = ModelAnalysis {
            favors_positive: is_favorable_class_positive(self.job, &evaluated_model.pipeline.schema.classes)?,
            ..ModelAnalysis::default()
        };
        let is_wanted = |split: &DataSplit| {
            metrics.rows.contains_key(split.name()) && (self.needs_full_analysis(*split) || !evaluate.custom_metrics.is_empty())
        };
        let mut splits: Vec<DataSplit> = DataSplit::ALL.into_iter().filter(is_wanted).collect();
        let bootstrap;
        (analysis.splits, bootstrap) = self.evaluate_splits(evaluated_model, &splits).await?;
        let model_metrics = &analysis.splits[last_split_name].overall;
        if let Some(confidence) = evaluate.confidence {
            let bounds = |name: &String| {
                percentile_interval(&bootstrap.replicate_values(name), confidence.level).map(|intervals| intervals.map(Some))
            };
            analysis.intervals = Some(ConfidenceIntervals {
                segment: last_split_name.to_owned(),
                level: confidence.level,
                replicates: confidence.replicates,
                metrics: model_metrics.metrics.keys().map(|name| (name.clone(), bounds(name))).collect(),
            });
        }
        splits.retain(|split| self.needs_full_analysis(*split));
        for name in evaluate.baselines() {
            let context = &self.runner.driver.context;
            let Some((model, artifact)) = baseline::load_baseline(&context.registry, &context.documents, self.job, name).await?
            else {
                continue;
            };
            super::user_code::check_baseline(self.runner.driver, &model, &artifact)?;
            baseline::check_same_classes(&model, &artifact.pipeline.schema.classes, &evaluated_model.pipeline.schema.classes)?;
            let encoding = &EncodingSpec {
                target: evaluated_model.encoding.target.clone(),
                ..EncodingSpec::features(self.job, &artifact.pipeline)
            };
            let baseline_model = EvaluatedModel { encoding, pipeline: &artifact.pipeline, model: &artifact.model };
            let mut comparison = BaselineAnalysis {
                model,
                splits: BTreeMap::new(),
                differences: BTreeMap::new(),
                own_splits: BTreeMap::new(),
                warnings: BTreeMap::new(),
            };
            for split in &splits {
                let own = (evaluated_model, model_metrics, &bootstrap);
                Box::pin(self.compare_on_split(name, *split, own, baseline_model, &mut comparison)).await?;
            }
            analysis.baselines.insert(name.clone(), comparison);
        }
        Ok(analysis)
    }

    /// Adds one split to the comparison with the baseline `name`. The job's model comes with its metrics and bootstrap
    /// replicates on all rows of the last split.
    async fn compare_on_split(
        &mut self,
        name: &String,
        split: DataSplit,
        (own_model, all_metrics, all_bootstrap): (EvaluatedModel<'_>, &CaseMetrics, &AssessmentResult),
        baseline_model: EvaluatedModel<'_>,
        comparison: &mut BaselineAnalysis,
    ) -> Result<(), ExecutionError> {
        let evaluate = &self.job.evaluate;
        let confidence = evaluate.confidence.filter(|_| split == self.last_split);
        let mut thresholds = evaluate.metric_thresholds.iter().filter(|threshold| threshold.split == split.name());
        let is_compared =
            confidence.is_some() || thresholds.any(|limit| limit.baselines().any(|baseline| baseline.model == *name));
        let mut exclusions = RowExclusions::default();
        if is_compared {
            let mut models = vec![&comparison.model];
            models.extend(self.stored_model.as_ref().filter(|model| model.sha256 != comparison.model.sha256));
            exclusions = find_exclusions(&mut self.runner, self.job, self.data.plan, split, &models).await?;
        }
        let RowExclusions { sketches, warnings } = exclusions;
        comparison.warnings.insert(split.name().to_owned(), warnings);

        let restrict = |model: EvaluatedModel<'_>| EncodingSpec { excluded_rows: sketches.clone(), ..model.encoding.clone() };
        let result =
            self.evaluate_splits(EvaluatedModel { encoding: &restrict(baseline_model), ..baseline_model }, &[split]).await;
        let (baseline_splits, baseline_bootstrap) = result.map_err(|error| error.context(comparison.model.pinned_reference()))?;
        comparison.splits.extend(baseline_splits);
        let mut unseen_bootstrap = None;
        if !sketches.is_empty() {
            let (own_splits, bootstrap) =
                self.evaluate_splits(EvaluatedModel { encoding: &restrict(own_model), ..own_model }, &[split]).await?;
            comparison.own_splits.extend(own_splits);
            unseen_bootstrap = Some(bootstrap);
        }

        let Some(confidence) = confidence else { return Ok(()) };
        let own_metrics = comparison.own_splits.get(split.name()).map_or(all_metrics, |unseen| &unseen.overall);
        let own_bootstrap = unseen_bootstrap.as_ref().unwrap_or(all_bootstrap);
        let paired_difference = |metric: &String| {
            let difference = own_metrics.value(metric)? - comparison.splits[split.name()].overall.value(metric)?;
            let [baseline_values, own_values] =
                [&baseline_bootstrap, own_bootstrap].map(|result| result.replicate_values(metric));
            Some((metric.clone(), MetricDifference::paired(difference, &baseline_values, &own_values, confidence.level)?))
        };
        comparison.differences = own_metrics.metrics.keys().filter_map(paired_difference).collect();
        Ok(())
    }

    /// Returns whether a split needs more than custom metrics: it is the last split, or a threshold on it uses slices
    /// or a baseline.
    fn needs_full_analysis(&self, split: DataSplit) -> bool {
        let mut thresholds = self.job.evaluate.metric_thresholds.iter().filter(|threshold| threshold.split == split.name());
        split == self.last_split
            || thresholds.any(|threshold| !threshold.slice.is_empty() || threshold.baselines().next().is_some())
    }

    /// Evaluates a model on the given splits. Also returns the assessment of the last one, which holds the bootstrap
    /// replicates.
    async fn evaluate_splits(
        &mut self,
        evaluated_model: EvaluatedModel<'_>,
        splits: &[DataSplit],
    ) -> Result<(BTreeMap<String, SplitAnalysis>, AssessmentResult), ExecutionError> {
        let Job { evaluate, columns, seed, .. } = self.job;
        let names = evaluate.list_model_metrics(evaluated_model.model);
        let names = evaluate.built_in_metrics(
            names.iter().map(String::as_str).chain(evaluate.fairness.iter().flat_map(|_| REQUIRED_GROUP_METRICS)),
        );
        let (mut by_split, mut last_result) = (BTreeMap::new(), AssessmentResult::default());
        for split in splits {
            // Without a full analysis, only the custom metrics are computed.
            let (names, slicings) =
                if self.needs_full_analysis(*split) { (names.clone(), evaluate.slice_columns()) } else { Default::default() };
            let mut request = evaluated_model.assessment_request(*split, names, &self.data.custom_metrics);
            for slicing in &slicings {
                request.assessment.slices.push(
                    slicing.iter().map(|column| request.encoding.add_auxiliary(AuxiliaryColumn::Text(column.clone()))).collect(),
                );
            }
            if let Some(confidence) = evaluate.confidence.filter(|_| *split == self.last_split) {
                // Rows of the same query or group are correlated, so the bootstrap resamples them together.
                request.assessment.sampling_key_column = Some(
                    request.encoding.add_auxiliary(AuxiliaryColumn::SamplingKey(columns.query.clone().or(columns.group.clone()))),
                );
                (request.assessment.seed, request.assessment.replicates) = (*seed, confidence.replicates);
            }
            last_result = self.runner.compute(request.into_fit_request()).await?;
            let slices = slicings.iter().map(|columns| columns.join(",")).zip(last_result.slices.drain(..)).collect();
            by_split.insert(split.name().to_owned(), SplitAnalysis { overall: last_result.models.swap_remove(0), slices });
        }
        Ok((by_split, last_result))
    }
}

impl ModelAnalysis {
    /// Adds the analysis of earlier splits.
    pub fn add_splits(&mut self, earlier: Self) {
        self.splits.extend(earlier.splits);
        for (name, baseline) in earlier.baselines {
            self.baselines.entry(name).and_modify(|later| {
                later.splits.extend(baseline.splits);
                later.own_splits.extend(baseline.own_splits);
            });
        }
    }

    /// Returns the fairness metrics across the slices that have at least `min_rows` rows.
    pub fn disparities(&self, slices: &SlicedMetrics, min_rows: u64) -> GroupMetrics {
        let metrics = slices
            .iter()
            .filter(|(_, slice_metrics)| slice_metrics.rows >= min_rows)
            .map(|(_, slice_metrics)| &slice_metrics.metrics)
            .collect();
        FairnessGroups { metrics, favors_positive: self.favors_positive }.disparities()
    }

    /// Adds the analysis to the job result.
    pub fn add_to_result(&self, job: &Job, result: &mut JobResult) {
        let fairness_slicings: Vec<String> =
            job.evaluate.fairness.iter().flat_map(|fairness| &fairness.columns).map(|columns| columns.join(",")).collect();
        for (split, split_analysis) in &self.splits {
            for (name, slices) in &split_analysis.slices {
                let summarize = |(values, slice_metrics): &(SliceValues, CaseMetrics)| SliceMetrics {
                    values: values.clone(),
                    rows: slice_metrics.rows,
                    metrics: slice_metrics.metrics.clone(),
                    undefined: slice_metrics.undefined.clone(),
                };
                let slicings = result.slices.get_or_insert_default().entry(split.clone()).or_default();
                slicings.insert(name.clone(), slices.iter().map(summarize).collect());
                if fairness_slicings.contains(name) {
                    result.fairness.entry(split.clone()).or_default().insert(name.clone(), self.disparities(slices, 0));
                }
            }
        }
        result.intervals.clone_from(&self.intervals);
        for (name, BaselineAnalysis { model, splits: baseline_splits, differences, .. }) in &self.baselines {
            let comparison = BaselineComparison {
                model: model.pinned_reference(),
                sha256: model.sha256.clone(),
                metrics: baseline_splits
                    .iter()
                    .map(|(split, split_analysis)| (split.clone(), split_analysis.overall.metrics.clone()))
                    .collect(),
                differences: differences.iter().map(|(metric, difference)| (metric.clone(), difference.into())).collect(),
            };
            result.baselines.insert(name.clone(), comparison);
        }
    }
}
