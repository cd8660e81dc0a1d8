//! Series surveys: infers the calendar of a forecast, and warns about the series that do not fit it.

use arrow::datatypes::DataType;
use sheaf_data_features::plan::forecast_calendar::{read_holidays, read_survey};
use sheaf_data_features::plan::{find_stored_zone, plan};
use sheaf_data_shards::Dataset;
use sheaf_data_shards::plan::DatasetPlan;
use sheaf_errors::{ExecutionError, JobError};
use sheaf_forecast::{SeriesSizes, SeriesSurvey, SurveyPurpose};
use sheaf_job_spec::{Job, SplitSpec};
use sheaf_proto::v1;
use sheaf_proto::v1::watch_job_response::Event as WatchEvent;

use super::{DatasetRole, JobDriver, phases};

pub(super) fn too_short_error() -> ExecutionError {
    JobError::at("forecast", "no series has two observations within one horizon")
        .hint("check that `columns.group` identifies a series instead of a row, and that `forecast.frequency` fits the rows")
        .into()
}

/// Returns a forecasting job with its frequency and calendar, by which its split can count periods.
pub(super) async fn resolve_calendar(
    driver: &mut JobDriver,
    job: &Job,
    series: &DatasetPlan,
) -> Result<(Job, SeriesSizes), ExecutionError> {
    let time = job.columns.time.as_ref().and_then(|name| series.schema.field_with_name(name).ok());
    let has_dates = time.is_some_and(|time| *time.data_type() == DataType::Date32);
    let stored_zone = if has_dates { None } else { find_stored_zone(job, &driver.context.execution, driver.now_ns).await? };
    let survey = run_survey(driver, job, DatasetRole::Gaps, SurveyPurpose::Infer(stored_zone.clone())).await?;
    let mut resolved = job.clone();
    let settings = &mut resolved.forecast.as_mut().ok_or_else(|| ExecutionError::internal("the job is not a forecast"))?.examples;
    let (sizes, frequency) = survey.infer(settings).zip(settings.frequency).ok_or_else(too_short_error)?;

    if let Some(calendar) = &mut settings.calendar {
        calendar.is_zone_stored = stored_zone.is_some() && calendar.zone == stored_zone;
    }
    if let (Some(calendar), Some(holidays_job)) = (&mut settings.calendar, job.holidays_job()) {
        let dataset = prepare_as(driver, DatasetRole::Holidays, &holidays_job).await?;
        calendar.holidays = Box::pin(read_holidays(dataset, &driver.context.execution.stores, calendar.zone.as_deref())).await?;
    }
    if let (None, Some(SplitSpec::Time(split))) = (&settings.calendar, &mut resolved.split) {
        split.convert_periods(frequency);
    }

    let zone = settings.zone().map(|zone| format!(", time zone: {zone}")).unwrap_or_default();
    let text =
        format!("frequency: {}, seasons: {:?}{zone}", settings.describe_frequency(frequency), settings.seasons_at(frequency));
    driver.emit(WatchEvent::Note(v1::Note { text }));
    Ok((resolved, sizes))
}

/// If the job is a forecast, warns about gaps, ended series, other frequencies, and the rows that its backtests leave out.
pub(super) async fn check_series(driver: &mut JobDriver, job: &Job) -> Result<SeriesSurvey, ExecutionError> {
    let Some(settings) = job.survey_settings() else { return Ok(SeriesSurvey(Vec::new())) };
    let role = DatasetRole::Survey(driver.phase_number);
    let survey = run_survey(driver, job, role, SurveyPurpose::Check).await?;
    for warning in survey.list_warnings(settings)? {
        driver.warn(warning);
    }
    Ok(survey)
}

async fn run_survey(
    driver: &mut JobDriver,
    job: &Job,
    role: DatasetRole,
    purpose: SurveyPurpose,
) -> Result<SeriesSurvey, ExecutionError> {
    let survey_job = job.survey_job(&purpose).ok_or_else(|| ExecutionError::internal("the job is not a forecast"))?;
    let dataset = prepare_as(driver, role, &survey_job).await?;
    Box::pin(read_survey(dataset, &driver.context.execution.stores)).await
}

async fn prepare_as(driver: &mut JobDriver, role: DatasetRole, job: &Job) -> Result<Dataset, ExecutionError> {
    let planned = plan(job, &driver.context.execution, driver.now_ns).await?;
    let previous_role = std::mem::replace(&mut driver.dataset_role, role);
    let dataset = Box::pin(phases::prepare_allowing_empty(driver, job, &planned)).await?;
    driver.dataset_role = previous_role;
    Ok(dataset)
}
