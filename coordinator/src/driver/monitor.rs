//! Model monitoring: compares production rows with the training profile to detect drift, and evaluates the model on
//! those that have labels.

use sheaf_data_features::pipeline::artifact::ModelArtifact;
use sheaf_data_features::plan::plan;
use sheaf_data_features::score::output_rows::OutputRows;
use sheaf_data_features::statistics::training_profile::seen_rows;
use sheaf_data_shards::Dataset;
use sheaf_data_shards::plan::DatasetPlan;
use sheaf_errors::ExecutionError;
use sheaf_job_spec::{Job, MonitorThreshold};
use sheaf_learn_core::shard::DataSplit;
use sheaf_learn_statistics::drift::DriftCounts;
use sheaf_model_registry::job_result::{JobResult, LimitResult, MetricValues, ResultState};
use sheaf_model_registry::models::ModelId;
use sheaf_model_registry::observation::{LABELED_SUBJECT, MonitoringObservation, ThresholdCheck};
use sheaf_model_score::drift_monitor::{self, DriftMonitor};
use sheaf_model_score::existing_model_job::ExistingModelJob;

use super::stage_runner::StageRunner;
use super::{
    DatasetRole, DriverOutput, JobDriver, evaluation_requests, model_analysis, phases, profile, thresholds, write_output,
};
use crate::driver::evaluation::evaluate;
use crate::driver::job_report::JobReportBuilder;
use crate::jobs::evaluation_view::evaluation_encoding;
use crate::jobs::validate::monitor::{labeled_job, open_monitor};

/// Runs the phases of a monitoring job that follow its checks.
pub async fn run(
    driver: &mut JobDriver,
    existing: &ExistingModelJob,
    artifact: &ModelArtifact,
    (planned, dataset): (&DatasetPlan, &Dataset),
    mut report: JobReportBuilder,
) -> Result<DriverOutput, ExecutionError> {
    let (drift_monitor, output_rows) = open_monitor(&driver.context.registry, existing, artifact, planned).await?;
    let mut observation = observe(driver, &drift_monitor, (dataset, output_rows), None, "monitor").await?;
    let job = labeled_job(existing, artifact, planned)?;
    let labeled_rows = match &job {
        Some(job) => evaluate_labeled_rows(driver, job, artifact, drift_monitor.spec.effective_min_rows(), &mut report).await?,
        None => Err("the rows have no labels; pass a table of labels with `--labels`".to_owned()),
    };
    match (labeled_rows, job.as_ref().zip(drift_monitor.backtest_threshold.as_ref())) {
        (Err(reason), _) => observation.notes.push(format!("quality is not measured: {reason}")),
        (Ok(rows), Some((job, threshold))) => {
            Box::pin(check_backtest(driver, (job, &existing.model), &rows, threshold, &report, &mut observation)).await?;
        }
        (Ok(_), None) => {}
    }
    let threshold_results = std::mem::take(&mut report.threshold_results);
    let mut result = report.build_result(driver, job.as_ref().unwrap_or(&existing.job), ResultState::Succeeded);
    add_labeled_metrics(&mut observation, &result, &threshold_results);
    let violation = drift_monitor::report_observation(&driver.context.registry, Some(observation), &mut result).await?;
    Ok(DriverOutput { result, violation })
}

/// Turns monitoring counts into an observation. If `counts` is `None`, the rows are scored first to collect them.
pub async fn observe(
    driver: &mut JobDriver,
    drift_monitor: &DriftMonitor,
    (dataset, output_rows): (&Dataset, OutputRows),
    counts: Option<DriftCounts>,
    source: &str,
) -> Result<MonitoringObservation, ExecutionError> {
    if let Some(observation) = driver.enter_phase("monitor", "").await? {
        return Ok(observation);
    }
    let counts = match counts {
        Some(counts) => counts,
        None => write_output::collect_monitoring_counts(driver, dataset, output_rows).await?,
    };
    let observation = drift_monitor.observe(&counts, &driver.job.0, source, driver.now_ns);
    driver.finish_phase(&observation).await?;
    Ok(observation)
}

/// Evaluates the model on the labeled rows. Returns these rows, or the reason why evaluation is skipped.
async fn evaluate_labeled_rows(
    driver: &mut JobDriver,
    job: &Job,
    artifact: &ModelArtifact,
    min_rows: u64,
    report: &mut JobReportBuilder,
) -> Result<Result<(DatasetPlan, Dataset), String>, ExecutionError> {
    let planned = plan(job, &driver.context.execution, driver.now_ns).await?;
    driver.dataset_role = DatasetRole::Labels;
    let dataset = phases::prepare_allowing_empty(driver, job, &planned).await?;
    driver.dataset_role = DatasetRole::Job;
    if dataset.rows() < min_rows {
        return Ok(Err(format!("only {} rows have labels, but `min_rows` is {min_rows}", dataset.rows())));
    }
    let data = evaluation_requests::EvaluationData::new(job, artifact.model.task(), &planned, &dataset)?;
    evaluate(driver, job, &data, &evaluation_encoding(job, artifact, /* with_labels */ true), artifact, report).await?;
    super::forecast_backtest::list_warnings(job, &artifact.model, report).into_iter().for_each(|warning| driver.warn(warning));
    thresholds::check_thresholds(job, report);
    Ok(Ok((planned, dataset)))
}

/// Checks the default threshold on the error of a forecast. Periods that the model was trained on raise no alarm, because
/// training it again would not help.
async fn check_backtest(
    driver: &mut JobDriver,
    (job, model): (&Job, &ModelId),
    (planned, dataset): &(DatasetPlan, Dataset),
    threshold: &MonitorThreshold,
    report: &JobReportBuilder,
    observation: &mut MonitoringObservation,
) -> Result<(), ExecutionError> {
    let find_error = || *report.metrics.as_ref()?.splits.get(DataSplit::Test.name())?.get(&threshold.metric)?;
    let Some(error) = find_error() else {
        observation.notes.push(format!("{} was not checked: it is undefined on the labeled rows", threshold.metric));
        return Ok(());
    };
    let mut check = drift_monitor::evaluate_threshold(threshold.metric.clone(), threshold, Some(error));
    if !check.passed {
        check.passed = match driver.enter_phase("find training rows", "").await? {
            Some(is_seen) => is_seen,
            None => {
                let sketch = profile::load_training_rows(&driver.context.registry, model).await?;
                let mut is_seen = false;
                if let Ok(sketch) = seen_rows::check_sketch(&model.reference, sketch, &planned.schema) {
                    let mut runner = StageRunner::single(driver, dataset);
                    let overlap = model_analysis::count_overlap(&mut runner, job, DataSplit::Test, &sketch, &[]).await?;
                    driver.record_runner_timings(runner.timings);
                    is_seen = overlap.checked > 0 && overlap.matches == overlap.checked;
                }
                driver.finish_phase(&is_seen).await?;
                is_seen
            }
        };
        let note = format!("{check}; this raises no alarm, because the model was trained on these periods");
        observation.notes.extend(check.passed.then_some(note));
    }
    observation.limits.push(check);
    Ok(())
}

/// Adds the metrics, slices, fairness metrics and threshold outcomes of a result to an observation.
///
/// An undefined metric produces a note rather than an alert: for example, a day without any fraud has no AUC.
fn add_labeled_metrics(observation: &mut MonitoringObservation, result: &JobResult, threshold_results: &[LimitResult]) {
    let finite = |value: Option<f64>| value.filter(|value| value.is_finite());
    // An observation's `figures` map each subject (all labeled rows, a column or a slice) to its metrics.
    let mut add = |subject: &str, values_by_metric: &MetricValues| {
        for (name, value) in values_by_metric.iter().filter_map(|(name, value)| Some((name, finite(*value)?))) {
            // A value that was computed over all rows takes precedence.
            observation.figures.entry(subject.to_owned()).or_default().entry(name.clone()).or_insert(value);
        }
    };
    // The labeled rows are evaluated as the `test` split.
    if let Some(metrics) = result.split_metrics("test") {
        add(LABELED_SUBJECT, metrics);
    }
    add(LABELED_SUBJECT, &MetricValues::from([("rows".to_owned(), result.row_count("test").map(|rows| rows as f64))]));
    result.fairness.get("test").into_iter().flatten().for_each(|(column, values_by_metric)| add(column, values_by_metric));
    for (column, slices) in result.slices.as_ref().and_then(|slices| slices.get("test")).into_iter().flatten() {
        for slice in slices {
            let values: Vec<&str> = slice.values.iter().map(|value| value.as_deref().unwrap_or("null")).collect();
            add(&format!("{column}={}", values.join(",")), &slice.metrics);
        }
    }
    for limit in threshold_results {
        let name = limit.name.trim_start_matches("test.").to_owned();
        match [limit.value, limit.min, limit.max].map(finite) {
            [None, ..] => observation.notes.push(format!("{name} was not checked: it is undefined on the labeled rows")),
            [value, min, max] => {
                observation.limits.push(ThresholdCheck { name, value, min, max, p_value: None, passed: limit.passed })
            }
        }
    }
}
