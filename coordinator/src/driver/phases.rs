//! Phases and stages shared by training and prediction: planning, counting, materializing, and running algorithms over
//! encoded views.

use std::collections::BTreeSet;

use serde::de::DeserializeOwned;
use sheaf_cluster::stage::StagePlan;
use sheaf_dataflow::dataset::{Counted, Dataset};
use sheaf_dataflow::pipeline::FitRequest;
use sheaf_dataflow::plan::{MATERIALISED_SPLIT_WARNING, Needs, Planned};
use sheaf_dataflow::query::QueryProgress;
use sheaf_job::Job;
use sheaf_proto::v1::{self, watch_job_response::Event as Watch};
use sheaf_query::{Preparing, StageState};
use sheaf_records::documents::join;
use sheaf_records::fault::{Fault, Kind};
use sheaf_records::work::{Work, decode_outputs};

use super::Driver;
use crate::board::{Outcome, Owner};
use crate::event_loop::Ended;
use crate::host::Product;

/// Returns the job's plan. If its tables had to be listed again, they must be what they were when it was accepted.
pub async fn pin(driver: &mut Driver, job: &Job) -> Result<Planned, Fault> {
    let known: Option<String> = driver.enter("plan", "").await?;
    let planned = Box::pin(driver.context.plans.take_or_plan(job, &driver.context.stores, driver.now_ns)).await?;
    let fingerprint = planned.dataset.fingerprint();
    if fingerprint != driver.data {
        let message = "input changed: the tables were modified after the job was accepted; submit it again";
        return Err(Fault::new(Kind::Data, message));
    }
    if known.is_none() {
        driver.finish(&fingerprint).await?;
    }
    for warning in &planned.warnings {
        driver.warn(warning.clone());
    }
    Ok(planned)
}

/// Prepares the planned rows as canonical shards, and fails if there are no rows.
pub async fn prepare(driver: &mut Driver, job: &Job, planned: &Planned) -> Result<Dataset, Fault> {
    let dataset = bring(driver, job, planned).await?;
    dataset.check_rows()?;
    Ok(dataset)
}

/// Prepares the planned rows as canonical shards, counting filtered rows or materializing them as the plan requires.
pub async fn bring(driver: &mut Driver, job: &Job, planned: &Planned) -> Result<Dataset, Fault> {
    if let Some(dataset) = driver.enter::<Dataset>("prepare", "").await? {
        return Ok(dataset);
    }
    let source = planned.dataset.clone();
    let dataset = match planned.needs {
        Needs::Nothing => source,
        Needs::Materialise => materialise(driver, source).await?,
        Needs::Query => compute(driver, planned, None).await?,
        Needs::Count => {
            let plan = StagePlan::tasks(source.units());
            let ended = driver.stage(plan, Work::Count { dataset: source.clone() }, false).await?;
            let counts: Vec<u64> = outputs(&ended)?;
            match source.with_counts(counts) {
                Counted::Ready(dataset) => dataset,
                // An empty dataset needs no materialization. It is valid for checks and monitoring.
                Counted::Materialise(dataset) if dataset.rows() == 0 => dataset,
                Counted::Materialise(dataset) => {
                    if job.split.is_some() && job.columns.key.is_empty() {
                        driver.warn(MATERIALISED_SPLIT_WARNING);
                    }
                    materialise_filtered(driver, planned, dataset).await?
                }
            }
        }
    };
    driver.finish(&dataset).await?;
    Ok(dataset)
}

/// Writes the rows that a selective filter keeps: with all workers if the table is large, otherwise in one task.
async fn materialise_filtered(driver: &mut Driver, planned: &Planned, counted: Dataset) -> Result<Dataset, Fault> {
    let Some((query, result_bytes)) = planned.as_distributed_filter(&counted) else { return materialise(driver, counted).await };
    let written = Box::pin(compute(driver, &query, Some(result_bytes))).await?;
    if written.rows() != counted.rows() {
        return Err(Fault::internal(format!("the filter keeps {} rows, but {} were written", counted.rows(), written.rows())));
    }
    Ok(written)
}

async fn materialise(driver: &mut Driver, dataset: Dataset) -> Result<Dataset, Fault> {
    let area = join(&driver.context.base, &driver.area());
    let ended = driver.stage(StagePlan::one_task(), Work::Materialise { dataset, area }, false).await?;
    let mut written: Vec<Dataset> = outputs(&ended)?;
    written.pop().ok_or_else(|| Fault::internal("the task that writes the shards returned no dataset"))
}

/// Runs the query on the distributed query engine and writes its rows as shards.
async fn compute(driver: &mut Driver, planned: &Planned, result_bytes: Option<u64>) -> Result<Dataset, Fault> {
    let copies = format!("jobs/{}/exchange/{}", driver.job, driver.phase);
    let (area, copies) = (join(&driver.context.base, &driver.area()), join(&driver.context.base, &copies));
    let preparing = Preparing { area, copies, partitions: None, result_bytes };
    let posted = driver.context.board.post(Owner::Job(driver.job.clone()));
    let (queries, mut waiting) = (driver.context.queries.seen_in(&posted.sight), false);
    // Deduplicate by log line rather than by stage, so that the stages of a restarted query are logged again.
    let mut logged = BTreeSet::new();
    let mut log_ended_stages = || {
        let ended = posted.sight.seen().stages.into_iter().filter(|s| matches!(s.state, StageState::Done | StageState::Stopped));
        for line in ended.map(|stage| stage.to_string()).filter(|line| logged.insert(line.clone())) {
            driver.log("info", None, line);
        }
    };
    let mut shown = QueryProgress::default();
    let prepared = queries.prepare(planned, &preparing, |progress: QueryProgress| {
        if progress == QueryProgress::default() && !waiting {
            driver.log("info", None, "waiting for a worker to run the query".to_owned());
            waiting = true;
        }
        if progress != shown {
            shown = progress;
            log_ended_stages();
            let (done, total) = (u64::from(progress.tasks_done), u64::from(progress.tasks));
            let phase = "prepare".to_owned();
            driver.show(Watch::PhaseProgress(v1::PhaseProgress { phase, done, total, ..Default::default() }));
        }
    });
    let prepared = prepared.await;
    log_ended_stages();
    posted.end(prepared.as_ref().map_or_else(|e| Outcome::Failed(e.to_string()), |dataset| Outcome::Succeeded(dataset.rows())));
    Ok(prepared?)
}

/// Returns the outputs of a stage of one-off tasks, in task order.
pub fn outputs<T: DeserializeOwned>(ended: &Ended) -> Result<Vec<T>, Fault> {
    let Product::Outputs(bytes) = &ended.product else { return Err(Fault::internal("a stage of one-off tasks returned no outputs")) };
    let outputs = decode_outputs(bytes)?;
    outputs
        .into_iter()
        .map(|o| serde_json::from_str(&o.output).map_err(|e| Fault::internal(format!("read output of task {}: {e}", o.task))))
        .collect()
}

/// Runs a distributed algorithm over an encoded view of the dataset.
pub async fn measure(
    driver: &mut Driver,
    dataset: &Dataset,
    request: FitRequest,
    checkpoints: bool,
) -> Result<(serde_json::Value, Ended), Fault> {
    let (plan, work, label) = steps(dataset, request);
    measured(driver.stage(plan, work, checkpoints).await, &label)
}

/// Builds the plan, the specification and the label of a stage that runs a distributed algorithm.
pub fn steps(dataset: &Dataset, request: FitRequest) -> (StagePlan, Work, String) {
    let sticky = u64::from_str_radix(&dataset.fingerprint()[..16], 16).ok();
    let plan = StagePlan::shards(dataset.shards(), dataset.boundaries(), sticky);
    let work = Work::Steps { dataset: dataset.clone(), view: Box::new(request.view), program: request.program };
    (plan, work, request.label)
}

/// Extracts the result of a stage that ran a distributed algorithm, and adds `label` as context to errors.
pub fn measured(ended: Result<Ended, Fault>, label: &str) -> Result<(serde_json::Value, Ended), Fault> {
    let ended = ended.map_err(|fault| if fault.errors.is_empty() { fault.context(label) } else { fault })?;
    let Product::Value(value) = &ended.product else { return Err(Fault::internal("a stage of iterative steps returned no result")) };
    Ok((value.clone(), ended))
}
