//! Distributed batch prediction, for a standalone prediction request or the `predict` section of a job.

use sheaf_job::{Job, PredictSection};
use sheaf_records::fault::Fault;
use sheaf_records::job_result::{JobResult, NullableField, PhaseDuration, SCORED_ROWS};
use sheaf_records::observation::Observation;
use sheaf_records::order::{ModelId, Predict, of_section};
use sheaf_score::watcher::{self, Watcher};

use super::folder::{self, Target, Written};
use super::{Driver, Finish, Part, account, monitor, phases};
use crate::validate::load_artifact;

/// Runs all phases of a prediction request.
pub async fn run(driver: &mut Driver, order: &Predict) -> Result<Finish, Fault> {
    let (written, seen) = score(driver, order).await?;
    let mut result = JobResult {
        job: NullableField::Present(driver.job.0.clone()),
        phases: Some(phase_list(driver)),
        work: Some(account::work(&driver.accounts)),
        warnings: Some(driver.warnings.clone()),
        ..JobResult::from_prediction(order, written.rows, written.path)
    };
    let broken = watcher::tell(&driver.context.registry, seen, &mut result).await?;
    Ok(Finish { result, broken })
}

/// Scores the rows of a job's `predict` section and updates the job result.
///
/// Returns a message if the rows violate a threshold in `monitor`.
pub async fn section(
    driver: &mut Driver,
    job: &Job,
    section: &PredictSection,
    model: ModelId,
    result: &mut JobResult,
) -> Result<Option<String>, Fault> {
    let accepted = driver.scored.clone();
    driver.data = accepted.ok_or_else(|| Fault::internal("the rows to be scored were not planned when the job was accepted"))?;
    driver.part = Part::Prediction;
    let (written, seen) = score(driver, &of_section(job, section, model)?).await?;
    result.outputs.get_or_insert_default().push(written.path);
    result.rows.get_or_insert_default().insert(SCORED_ROWS.to_owned(), written.rows);
    result.phases = Some(phase_list(driver));
    result.work = Some(account::work(&driver.accounts));
    result.warnings = Some(driver.warnings.clone());
    watcher::tell(&driver.context.registry, seen, result).await
}

async fn score(driver: &mut Driver, order: &Predict) -> Result<(Written, Option<Observation>), Fault> {
    let planned = phases::pin(driver, &order.job).await?;
    let dataset = phases::prepare(driver, &order.job, &planned).await?;
    let artifact = load_artifact(&driver.context, order).await?;
    let watcher = Watcher::of_order(&driver.context.registry, order, &artifact).await?;
    let rows = sheaf_score::rows(artifact, order, watcher.as_ref(), &planned.schema);
    let (to, mode, format) = (order.to.as_str(), order.mode, order.format);
    let target = Target { to, mode, format, writer: order.writer(), phase: "score", detail: &order.reference };
    let mut written = folder::write(driver, &dataset, rows.clone(), &target).await?;
    let Some(watcher) = watcher else { return Ok((written, None)) };
    let seen = monitor::observe(driver, &watcher, (&dataset, rows), written.tally.take(), "predict").await?;
    Ok((written, Some(seen)))
}

/// Returns the finished phases and their durations, for the job result.
pub fn phase_list(driver: &Driver) -> Vec<PhaseDuration> {
    driver.seconds.iter().map(|(name, seconds)| PhaseDuration { name: name.clone(), seconds: *seconds, rows: None }).collect()
}
