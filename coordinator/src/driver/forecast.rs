//! Forecast preparation: checks the series, infers their frequency, splits them by time, and builds the examples.
//!
//! The examples depend on the frequency and the split, so the plan that was validated is provisional and is made again.

use sheaf_cluster_requests::job_request::predict_request_for_section;
use sheaf_data_features::plan::plan;
use sheaf_data_shards::Dataset;
use sheaf_data_shards::plan::DatasetPlan;
use sheaf_errors::{ExecutionError, JobError};
use sheaf_forecast::ExampleSelection;
use sheaf_job_spec::checks::outcome::CheckOutcome;
use sheaf_job_spec::{Job, PeriodStart, PredictSection, SplitSpec, TimeSplit};
use sheaf_model_registry::models::ModelId;

use super::forecast_series::{check_series, resolve_calendar, too_short_error};
use super::job_report::describe_failed_checks;
use super::job_stages::ResolvedJob;
use super::{DatasetRole, JobDriver, checks, phases, split};
use crate::jobs::validate::output_sections::plan_rows_to_score;
use crate::jobs::validate::stops_early;

/// A table with fewer rows gets several origins per row, up to about this many examples.
const MIN_EXAMPLES: u64 = 100_000;
/// With the robust features and a short horizon, there are fewer steps to learn, and this many examples suffice.
const SHORT_HORIZON_EXAMPLES: u64 = 30_000;
const MAX_SHORT_HORIZON: usize = 24;
/// With few series, the automatic validation period is lengthened to hold this many rows.
const MIN_VALIDATION_ROWS: u64 = 300;

/// The prepared rows of a job, and the outcomes of its checks.
pub(super) struct CheckedRows {
    /// If the job trains a forecast, the job with its frequency and split resolved.
    pub forecast_job: Option<ResolvedJob>,
    pub plan: DatasetPlan,
    pub dataset: Dataset,
    /// For a forecast, the series from which the rows were derived.
    pub series: Option<Box<(DatasetPlan, Dataset)>>,
    pub checks: Vec<CheckOutcome>,
}

/// Prepares and checks a job's rows. For a forecast, the checks apply to the series, and the rows are the examples.
pub(super) async fn prepare_and_check(
    driver: &mut JobDriver,
    job: &Job,
    planned: DatasetPlan,
) -> Result<CheckedRows, ExecutionError> {
    let Some(series_job) = job.series_job() else {
        return check_rows(driver, job, planned).await;
    };
    let series_plan = plan(&series_job, &driver.context.execution, driver.now_ns).await?;
    let series = check_rows(driver, &series_job, series_plan).await?;
    if describe_failed_checks(&series.checks).is_some() {
        return Ok(series);
    }
    let mut forecast_job = if job.model.is_none() { Some(Box::new(resolve(driver, job, &series).await?)) } else { None };
    let survey = Box::pin(check_series(driver, forecast_job.as_deref().unwrap_or(job))).await?;
    if let Some(forecast) = forecast_job.as_mut().and_then(|job| job.forecast.as_mut()) {
        let settings = &mut forecast.examples;
        settings.method.iter_mut().for_each(|method| method.season_reliability = survey.pool_season_reliability());
        let shared_peaks = survey.list_shared_peaks(settings);
        if let Some(events) = &mut settings.events {
            events.shared_peaks = shared_peaks;
        }
    }
    let (plan, dataset) = prepare_as(driver, DatasetRole::Examples, forecast_job.as_deref().unwrap_or(job)).await?;
    if plan.dataset.source != planned.dataset.source {
        return Err(phases::input_changed_error());
    }
    if dataset.rows() == 0 {
        return Err(too_short_error());
    }
    let checks = series.checks;
    let series = Some(Box::new((series.plan, series.dataset)));
    Ok(CheckedRows { forecast_job: forecast_job.map(ResolvedJob), plan, dataset, series, checks })
}

async fn check_rows(driver: &mut JobDriver, job: &Job, plan: DatasetPlan) -> Result<CheckedRows, ExecutionError> {
    let dataset = phases::prepare(driver, job, &plan).await?;
    let checks = checks::run(driver, job, &plan, &dataset).await?;
    Ok(CheckedRows { forecast_job: None, plan, dataset, series: None, checks })
}

async fn prepare_as(driver: &mut JobDriver, role: DatasetRole, job: &Job) -> Result<(DatasetPlan, Dataset), ExecutionError> {
    let planned = plan(job, &driver.context.execution, driver.now_ns).await?;
    driver.dataset_role = role;
    let dataset = phases::prepare_allowing_empty(driver, job, &planned).await?;
    driver.dataset_role = DatasetRole::Job;
    Ok((planned, dataset))
}

/// Returns the job with the settings that depend on the data.
async fn resolve(driver: &mut JobDriver, job: &Job, series: &CheckedRows) -> Result<Job, ExecutionError> {
    let (mut job, sizes) = Box::pin(resolve_calendar(driver, job, &series.plan)).await?;
    let is_automatic = job.forecast.as_ref().is_some_and(|forecast| forecast.examples.has_automatic_validation());
    if is_automatic
        && let Some(SplitSpec::Time(TimeSplit { validation: Some(PeriodStart::Periods(periods)), .. })) = &mut job.split
    {
        *periods = (*periods).max(MIN_VALIDATION_ROWS.div_ceil(sizes.series.max(1)) as u32);
    }
    let mut job = split::resolve_split(driver, &job, &series.plan, &series.dataset).await?;
    let has_validation = job.split.as_ref().is_some_and(SplitSpec::has_validation);
    if is_automatic && !has_validation {
        let problem = "the series are too short to hold out a validation period";
        if job.tune.is_some() || job.learners().iter().any(|train| train.is_auto() || stops_early(train)) {
            return Err(JobError::at("split", problem).hint("add history, or train without a search and early stopping").into());
        }
        job.evaluate.prediction_intervals = None;
        driver.warn(format!(
            "forecast: {problem}, so the model has no prediction intervals and no automatic backtest; add history"
        ));
    }

    let cutoffs = if let Some(SplitSpec::Time(split)) = &job.split { list_cutoffs(split) } else { Vec::new() };
    let settings = &mut job.forecast.as_mut().ok_or_else(|| ExecutionError::internal("the job is not a forecast"))?.examples;
    let needs_few = settings.method.is_some() && settings.horizon <= MAX_SHORT_HORIZON;
    let examples = if needs_few { SHORT_HORIZON_EXAMPLES } else { MIN_EXAMPLES };
    let origins_per_row = (examples / (sizes.values - sizes.series).max(1)).max(1) as usize;
    settings.selection = ExampleSelection::History { origins_per_row, cutoffs };
    if let Some(method) = &mut settings.method {
        method.has_rolling_origins = is_automatic && has_validation;
        method.series = sizes.series;
    }
    Ok(job)
}

/// Returns the ascending start times of the backtests, the validation period and the test period, in microseconds.
fn list_cutoffs(split: &TimeSplit) -> Vec<i64> {
    let folds = (0..split.folds.unwrap_or(0)).filter_map(|fold| split.backtest_fold(fold)?.bounds);
    let periods = folds.chain(split.bounds).flat_map(|bounds| [bounds.validation, bounds.test]);
    periods.filter(|[start, end]| start < end).map(|[start, _]| start.saturating_add(999).div_euclid(1_000)).collect()
}

/// Gives the job of a `predict` section the frequency that training inferred, and updates the fingerprint of its rows.
pub(super) async fn resolve_scoring_job(
    driver: &mut JobDriver,
    accepted: Job,
    trained: &Job,
    section: &PredictSection,
) -> Result<Job, ExecutionError> {
    if trained.forecast.is_none() {
        return Ok(accepted);
    }
    let job = Job { forecast: trained.forecast.clone(), ..accepted.clone() };
    let resolved_plan = plan_rows_to_score(&driver.context.execution, &job, section, driver.now_ns).await?;
    let accepted_plan = plan_rows_to_score(&driver.context.execution, &accepted, section, driver.now_ns).await?;
    if driver.scoring_fingerprint != Some(accepted_plan.dataset.fingerprint()) {
        return Err(phases::input_changed_error());
    }
    driver.scoring_fingerprint = Some(resolved_plan.dataset.fingerprint());
    // The section starts with this plan.
    driver.context.plans.insert(predict_request_for_section(&job, section, ModelId::default())?.job, resolved_plan);
    Ok(job)
}
