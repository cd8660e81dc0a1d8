//! K-fold cross-validation.
//!
//! For each fold, the features and the model are fitted on the other folds and evaluated on the held-out rows. Folds
//! run as concurrent stages over the same encoded columns.

use std::collections::BTreeMap;

use futures::{StreamExt as _, TryStreamExt as _};
use serde::{Deserialize, Serialize};
use sheaf_data_features::pipeline::FeaturePipeline;
use sheaf_data_features::pipeline::artifact::ModelArtifact;
use sheaf_errors::ExecutionError;
use sheaf_job_spec::{FOLDS, Job, SplitSpec, TrainSpec, format_time};
use sheaf_learn::metrics::intervals::mean_and_std_dev;
use sheaf_learn::model::Model;
use sheaf_learn_core::shard::DataSplit;
use sheaf_model_registry::job_result::{CrossValidation, FoldMetric, JobResult, MetricValues, NullableField};
use sheaf_proto::v1;
use sheaf_proto::v1::watch_job_response::Event as WatchEvent;

use super::JobDriver;
use super::evaluation_requests::EvaluationData;
use super::holdout::{HoldoutEvaluator, HoldoutResult};
use super::stage_runner::{RunnerPlacement, StageRunner};
use crate::jobs::validate::task_of;
use crate::stages::stage_timings::StageTimings;

/// The results of cross-validation. Each list has one element per fold.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub struct FoldResults {
    /// The number of held-out rows.
    rows: Vec<u64>,
    /// The number of training rounds or steps.
    iterations: Vec<u32>,
    /// The start time of each fold, for a time-based split.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[serde(rename = "from")]
    start_times: Vec<String>,
    /// The metric values by name. An undefined value is `None`.
    metrics: BTreeMap<String, Vec<Option<f64>>>,
    /// The reason why a metric is undefined, by metric name.
    undefined: BTreeMap<String, String>,
    /// The hashes of the stored fold models. They are stored only if a later phase needs their predictions.
    #[serde(default)]
    pub models: Vec<String>,
}

impl FoldResults {
    /// Collects the results of a job's first `results.len()` folds.
    pub fn from_results(job: &Job, results: Vec<HoldoutResult>) -> Self {
        let start_times = (0..results.len() as u32).filter_map(|fold| fold_start_time(job, fold)).collect();
        let mut out = Self { start_times, ..Self::default() };
        for (fold, HoldoutResult { iterations, metrics: fold_metrics, model, .. }) in results.into_iter().enumerate() {
            out.iterations.push(iterations);
            out.rows.push(fold_metrics.rows);
            out.models.extend(model);
            for (name, value) in fold_metrics.metrics {
                let values = out.metrics.entry(name).or_default();
                // Pad with `None` for earlier folds that did not report this metric.
                values.resize(fold, None);
                values.push(value);
            }
            for (name, reason) in fold_metrics.undefined {
                out.undefined.entry(name).or_insert(format!("fold {}: {reason}", fold + 1));
            }
        }
        let folds = out.rows.len();
        out.metrics.values_mut().for_each(|values| values.resize(folds, None));
        out
    }

    /// Returns the split name used in results and thresholds. A single fold is the validation split of a search.
    pub fn split_name(&self) -> &'static str {
        if self.rows.len() == 1 { DataSplit::Validation.name() } else { FOLDS }
    }

    /// Returns the mean of a metric over the folds, or `None` if it is undefined in any fold.
    pub fn mean(&self, metric: &str) -> Option<f64> {
        mean(self.metrics.get(metric)?)
    }

    /// Returns the mean of every metric.
    pub fn means(&self) -> MetricValues {
        self.metrics.iter().map(|(name, values)| (name.clone(), mean(values))).collect()
    }

    /// Returns the reasons why metrics are undefined.
    pub fn undefined(&self) -> &BTreeMap<String, String> {
        &self.undefined
    }

    /// Returns the total number of held-out rows.
    pub fn rows(&self) -> u64 {
        self.rows.iter().sum()
    }

    /// Returns the mean number of rounds. If the folds used early stopping, the final model is trained for this many
    /// rounds.
    pub fn mean_rounds(&self) -> u64 {
        let sum: u64 = self.iterations.iter().map(|n| u64::from(*n)).sum();
        let folds = self.iterations.len().max(1) as u64;
        // Round to the nearest integer.
        ((sum + folds / 2) / folds).max(1)
    }

    /// Returns the summary for the job result.
    pub fn summary(&self) -> CrossValidation {
        let summarize = |values: &Vec<Option<f64>>| FoldMetric {
            mean: mean(values),
            std: standard_deviation(values),
            values: values.clone(),
        };
        CrossValidation {
            count: self.rows.len(),
            rows: self.rows.clone(),
            iterations: self.iterations.clone(),
            from: self.start_times.clone(),
            metrics: self.metrics.iter().map(|(name, values)| (name.clone(), summarize(values))).collect(),
        }
    }
}

fn mean(values: &[Option<f64>]) -> Option<f64> {
    mean_and_std_dev(values).map(|(mean, _)| mean)
}

fn standard_deviation(values: &[Option<f64>]) -> Option<f64> {
    mean_and_std_dev(values).map(|(_, deviation)| deviation)
}

/// Cross-validates the learner, if the job has folds.
pub async fn cross_validate(
    driver: &mut JobDriver,
    job: &Job,
    train: &TrainSpec,
    data: &EvaluationData<'_>,
    pipeline: &FeaturePipeline,
) -> Result<Option<FoldResults>, ExecutionError> {
    let Some(folds) = job.folds() else { return Ok(None) };
    if let Some(folds) = driver.enter_phase("cross-validate", &format!("{folds} folds")).await? {
        return Ok(Some(folds));
    }
    let placement = RunnerPlacement::choose(driver, data.dataset, folds as usize).await?;
    let evaluations: Vec<_> = (0..folds).map(|fold| evaluate_fold(driver, job, train, data, pipeline, fold, placement)).collect();
    let results: Vec<(HoldoutResult, StageTimings)> =
        futures::stream::iter(evaluations).buffered(placement.concurrency).try_collect().await?;
    let mut timings = StageTimings::default();
    let mut warnings: BTreeMap<&String, usize> = BTreeMap::new();
    for (result, fold_timings) in &results {
        timings.add(fold_timings);
        result.warnings.iter().for_each(|warning| *warnings.entry(warning).or_default() += 1);
    }
    for (warning, count) in warnings {
        driver.warn(format!("in {count} of {folds} folds: {warning}"));
    }
    driver.record_runner_timings(timings);
    let folds = FoldResults::from_results(job, results.into_iter().map(|(result, _)| result).collect());
    driver.finish_phase(&folds).await?;
    Ok(Some(folds))
}

/// The models that have held-out rows: those of the folds, or else the final model. They are loaded one at a time.
#[derive(Clone, Copy)]
pub struct HoldoutModels<'a> {
    pub folds: Option<&'a FoldResults>,
    pub artifact: &'a ModelArtifact,
}

impl HoldoutModels<'_> {
    pub fn count(self) -> usize {
        self.folds.map_or(1, |folds| folds.models.len())
    }

    /// Returns the pipeline and the model of a fold.
    pub async fn load(self, driver: &JobDriver, fold: usize) -> Result<(FeaturePipeline, Model), ExecutionError> {
        match self.folds {
            Some(folds) => driver.context.documents.get(&folds.models[fold]).await,
            None => Ok((self.artifact.pipeline.clone(), self.artifact.model.clone())),
        }
    }
}

/// Returns the start time of a fold in a time-based split.
fn fold_start_time(job: &Job, fold: u32) -> Option<String> {
    let Some(SplitSpec::Time(split)) = &job.split else { return None };
    Some(format_time(split.round_up(split.backtest_fold(fold)?.bounds?.validation[0])))
}

/// Fits the features and the model without one fold, evaluates the model on that fold, and reports the first metrics to
/// watchers.
async fn evaluate_fold(
    driver: &JobDriver,
    job: &Job,
    train: &TrainSpec,
    data: &EvaluationData<'_>,
    pipeline: &FeaturePipeline,
    fold: u32,
    placement: RunnerPlacement,
) -> Result<(HoldoutResult, StageTimings), ExecutionError> {
    let (fold_count, evaluator) = (job.folds().unwrap_or_default(), HoldoutEvaluator::new(job, fold));
    let mut runner = StageRunner::new(driver, data.dataset, driver.next_stage_number + fold, fold_count, placement);
    let (name, metrics) = (format!("fold {} of {fold_count}", fold + 1), job.evaluate.metric_names(task_of(train)));
    let pipeline =
        evaluator.fit_features(&mut runner, data, pipeline.target.as_ref()).await.map_err(|error| error.context(&name))?;
    let result = evaluator.train_and_evaluate(&mut runner, data, &pipeline, std::slice::from_ref(train), &metrics).await;
    let result = result.map_err(|error| error.context(&name))?.swap_remove(0);
    let format_metric = |name: &String| Some(format!("{name} {:.5}", result.metrics.value(name)?));
    let forecast_metric = job.forecast.as_ref().map(|_| sheaf_job_spec::forecast::DEFAULT_METRIC.to_owned());
    let values: Vec<String> = forecast_metric.iter().chain(&metrics).filter_map(format_metric).take(3).collect();
    let start_suffix = fold_start_time(job, fold).map(|start_suffix| format!(", from {start_suffix}")).unwrap_or_default();
    driver.emit(WatchEvent::Note(v1::Note { text: format!("{name}{start_suffix}: {}", values.join(", ")) }));
    Ok((result, runner.timings))
}

/// Adds the cross-validation results to the job result.
pub fn add_to_result(folds: &FoldResults, result: &mut JobResult) {
    let split = folds.split_name();
    result.metrics.get_or_insert_default().insert(split.to_owned(), folds.means());
    result.rows.get_or_insert_default().insert(split.to_owned(), folds.rows());
    if !folds.undefined().is_empty() {
        let mut undefined = result.undefined.get().cloned().unwrap_or_default();
        undefined.insert(split.to_owned(), folds.undefined().clone());
        result.undefined = NullableField::Present(undefined);
    }
    if split == FOLDS {
        result.folds = Some(folds.summary());
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    fn fold_result(iterations: u32, auc: Option<f64>) -> HoldoutResult {
        let mut result = HoldoutResult { iterations, ..HoldoutResult::default() };
        result.metrics.rows = 10;
        result.metrics.metrics.insert("auc".to_owned(), auc);
        result.metrics.undefined.extend(auc.is_none().then(|| ("auc".to_owned(), "no positive rows".to_owned())));
        result
    }

    #[test]
    fn mean_is_defined_only_if_every_fold_has_a_value() {
        let folds = FoldResults::from_results(
            &Job::named("x"),
            vec![fold_result(10, Some(0.5)), fold_result(13, Some(0.75)), fold_result(12, Some(1.0))],
        );
        assert_eq!((folds.mean("auc"), folds.mean("f1"), folds.rows(), folds.mean_rounds()), (Some(0.75), None, 30, 12));
        let mut result = JobResult { undefined: NullableField::Null, ..JobResult::default() };
        add_to_result(&folds, &mut result);
        assert_eq!(json!(result)["metrics"]["folds"], json!({"auc": 0.75}));
        assert_eq!(json!(result)["folds"]["metrics"]["auc"]["std"], json!((0.125_f64 / 3.0).sqrt()));
        assert_eq!(json!(result)["undefined"], Value::Null);
        let incomplete = FoldResults::from_results(&Job::named("x"), vec![fold_result(1, Some(0.5)), fold_result(2, None)]);
        assert_eq!((incomplete.mean("auc"), incomplete.mean_rounds()), (None, 2));
        add_to_result(&incomplete, &mut result);
        assert_eq!(json!(result)["undefined"]["folds"]["auc"], "fold 2: no positive rows");
        assert_eq!(json!(result)["folds"]["metrics"]["auc"]["values"], json!([0.5, null]));
    }
}
