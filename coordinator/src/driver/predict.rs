//! Scoring rows with a model, distributed: an order of its own, or the `predict` section of a job.

use serde_json::{Value, json};
use sheaf_job::{Job, PredictSection};
use sheaf_records::fault::Fault;
use sheaf_records::observation::Observation;
use sheaf_records::order::{ModelId, Predict, of_section};
use sheaf_score::watcher::{self, Watcher};

use super::folder::{self, Target, Written};
use super::{Driver, Finish, Part, account, monitor, phases};
use crate::validate::load_artifact;

/// Takes a prediction through its phases.
pub async fn run(driver: &mut Driver, order: &Predict) -> Result<Finish, Fault> {
    let (written, seen) = score(driver, order).await?;
    let mut result = json!({
        "job": driver.job.0,
        "name": order.job.name,
        "state": "succeeded",
        "params": order.job.params,
        "model": {"reference": order.reference, "sha256": order.model},
        "phases": phase_list(driver),
        "work": account::work(&driver.accounts),
        "rows": {"scored": written.rows},
        "outputs": [written.path],
        "warnings": driver.warnings,
    });
    let broken = watcher::tell(&driver.context.registry, seen, &mut result).await?;
    Ok(Finish { result, broken })
}

/// Scores the rows of a job's `predict` section with its model; the job's result says so afterwards.
/// Gives the limits of `monitor` that the rows break.
pub async fn section(
    driver: &mut Driver,
    job: &Job,
    section: &PredictSection,
    model: ModelId,
    result: &mut Value,
) -> Result<Option<String>, Fault> {
    let accepted = driver.scored.clone();
    driver.data = accepted.ok_or_else(|| Fault::internal("the rows to be scored were not planned when the job was accepted"))?;
    driver.part = Part::Prediction;
    let (written, seen) = score(driver, &of_section(job, section, model)?).await?;
    if let Some(outputs) = result["outputs"].as_array_mut() {
        outputs.push(json!(written.path));
    }
    result["rows"]["scored"] = json!(written.rows);
    result["phases"] = json!(phase_list(driver));
    result["work"] = json!(account::work(&driver.accounts));
    result["warnings"] = json!(driver.warnings);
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

/// The finished phases with their seconds, as results tell them.
pub fn phase_list(driver: &Driver) -> Vec<Value> {
    driver.seconds.iter().map(|(name, seconds)| json!({"name": name, "seconds": seconds})).collect()
}
