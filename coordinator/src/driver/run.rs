//! Job phases: prepares, checks, writes and profiles the rows, and hands a job with features or a model on to training.
//!
//! The job's driver calls [`run`] for every job that does not refer to an existing model. Each phase is journaled, so
//! after a coordinator restart or a failover the finished phases return their stored results.

use std::borrow::Cow;

use sheaf_errors::ExecutionError;
use sheaf_job_spec::Job;
use sheaf_model_registry::job_result::ResultState;

use super::forecast::{CheckedRows, prepare_and_check};
use super::job_rows::{JobRows, describe_recipe};
use super::repetition::{MAX_REPETITIONS, pin_output_table};
use super::{DriverOutput, JobDriver, phases, table_change, training, user_code, write_section};
use crate::driver::job_report::{JobReportBuilder, describe_failed_checks};

/// Runs all phases of a job.
pub async fn run(driver: &mut JobDriver, submitted: &Job) -> Result<DriverOutput, ExecutionError> {
    let mut job = Cow::Borrowed(submitted);
    loop {
        driver.repetition.is_allowed = job.only_writes() && driver.repetition.number < MAX_REPETITIONS;
        let outcome = match job.changes_table() {
            true => Box::pin(table_change::run(driver, &job)).await,
            false => Box::pin(run_query(driver, &job)).await,
        };
        match (outcome, driver.repetition.newer_version.take()) {
            (Err(conflict), Some(version)) => {
                driver.log(
                    None,
                    format!("computing the rows again: {}", conflict.message.split(", so ").next().unwrap_or_default()),
                );
                driver.repetition.number += 1;
                pin_output_table(driver, job.to_mut(), &version);
            }
            (Err(error), None) if job.only_writes() => {
                let result = Box::pin(write_section::complete_decided_write(driver, &job)).await?.ok_or(error)?;
                return Ok(DriverOutput { result, violation: None });
            }
            (outcome, _) => return outcome,
        }
    }
}

/// Runs a job whose `prepare` is a query.
async fn run_query(driver: &mut JobDriver, submitted: &Job) -> Result<DriverOutput, ExecutionError> {
    // Plan and prepare the rows, and stop if they fail a data quality check.
    let plan = phases::plan_and_verify(driver, submitted).await?;
    let python = Box::pin(user_code::describe_environment(driver, submitted)).await?;
    if let Some(mut report) = Box::pin(write_section::run_write_only(driver, submitted, &plan)).await? {
        report.recipe = Some(describe_recipe(submitted));
        return Ok(DriverOutput { result: report.build_result(driver, submitted, ResultState::Succeeded), violation: None });
    }
    let CheckedRows { forecast_job, plan, dataset, series, checks } =
        Box::pin(prepare_and_check(driver, submitted, plan)).await?;
    let rows = JobRows { plan, dataset, series };
    let mut report = JobReportBuilder::new(&rows.dataset);
    report.checks = checks;
    if let Some(violation) = describe_failed_checks(&report.checks) {
        let result = report.build_result(driver, submitted, ResultState::Failed);
        return Ok(DriverOutput { result, violation: Some(violation) });
    }
    write_section::write_prepared(driver, submitted, &rows.plan, &rows.dataset, &mut report).await?;

    // A forecast was resolved before its examples were prepared.
    let resolved = match forecast_job {
        Some(resolved) => resolved,
        None => rows.resolve(driver, submitted).await?,
    };
    rows.profile(driver, &resolved, &mut report).await?;
    let expanded = rows.expand(driver, resolved, &report)?;

    if expanded.fits_anything() {
        return Box::pin(training::run(driver, submitted, &expanded, &rows, python, report)).await;
    }
    report.recipe = Some(describe_recipe(&expanded.0));
    Ok(DriverOutput { result: report.build_result(driver, &expanded.0, ResultState::Succeeded), violation: None })
}
