//! Hyperparameter search.
//!
//! `sheaf_learn` chooses the trials of each round. `batches` trains and evaluates them concurrently and in shared
//! passes, and `leaderboard` collects the results. After a restart, the new leader replays the same rounds and reuses
//! the stored results.

mod batches;
mod board;

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::json;
use sheaf_dataflow::error::DataError;
use sheaf_dataflow::target::TargetSpec;
use sheaf_job::{FOLDS, Job, Tune};
use sheaf_learn::search::{Candidate, Plan, Search};
use sheaf_learn::shard::Segment;
use sheaf_proto::v1::{self, watch_job_response::Event as Watch};
use sheaf_records::documents::join;
use sheaf_records::fault::Fault;
use sheaf_records::job_result::TuningSummary;
use sheaf_records::retry;

use self::batches::{Batches, Bench};
use self::board::Board;
use super::folds::Folds;
use super::lane::AT_ONCE;
use super::measuring::Rows;
use super::{Driver, OpenPhase, checkpoint};

/// The outcome of a hyperparameter search.
#[derive(Serialize, Deserialize)]
pub struct Tuned {
    pub winner: Candidate,
    /// The held-out results of the best candidate.
    pub folds: Folds,
    /// The summary of the search for the job result.
    pub told: TuningSummary,
}

/// Runs the job's hyperparameter search, if it has one. `target` is the target specification that was fitted on all
/// rows.
pub async fn run(driver: &mut Driver, job: &Job, rows: &Rows<'_>, target: Option<&TargetSpec>) -> Result<Option<Tuned>, Fault> {
    let Some(tune) = &job.tune else { return Ok(None) };
    let plan = plan(job, tune);
    if let Some(tuned) = driver.enter("tune", &format!("{} trials by {}", plan.trials, tune.metric)).await? {
        return Ok(Some(tuned));
    }
    let mut search = tune.only.clone().map_or_else(|| Search::new(plan), |only| Search::of_one(plan, only));
    let bench = Bench { driver, job, rows, target, metrics: metric_names(job, tune) };
    let (mut batches, mut board, mut had_time) = (Batches::default(), Board::new(job, tune), true);
    for number in 0.. {
        had_time = had_time && has_time(driver, tune, number).await?;
        let Some(round) = search.ask(had_time) else { break };
        let trials = search.trials().to_vec();
        let take = |trial: usize, fold: u32, outcome| {
            search.tell(trial, board.take(trial, fold, outcome));
            if fold + 1 == round.folds.end {
                driver.show(Watch::Note(v1::Note { text: board.line(trial, &trials[trial]) }));
            }
        };
        batches.run(&bench, &trials, &round, take).await?;
    }
    let mut tuned = board.result(&search)?;
    tuned.told.out_of_time = !had_time;
    if tune.budget_s.is_some() {
        driver.warn("the search has a time budget and is not reproducible: a faster or slower cluster runs different trials and may choose a different winner");
    }
    board.warnings(&search).into_iter().for_each(|warning| driver.warn(warning));
    driver.book(batches.account);
    driver.finish(&tuned).await?;
    Ok(Some(tuned))
}

fn plan<'a>(job: &Job, tune: &'a Tune) -> Plan<'a> {
    let gives_up = tune.learners.iter().any(|train| batches::bar(job, train, 0.0).is_some());
    Plan {
        method: tune.search,
        space: tune.space(),
        trials: if tune.only.is_some() { 1 } else { tune.trials },
        at_once: if tune.budget_s.is_some() || gives_up { AT_ONCE } else { usize::MAX },
        folds: job.folds().unwrap_or(1),
        prune: tune.prune,
        seed: tune.seed.unwrap_or(job.seed),
    }
}

/// Returns the metrics computed for every trial: the objective, the job's metrics, and those that thresholds need from
/// the winner.
fn metric_names(job: &Job, tune: &Tune) -> Vec<String> {
    let limits = job.evaluate.limits.iter().filter(|limit| [FOLDS, Segment::Validation.name()].contains(&limit.segment.as_str()));
    let names = std::iter::once(&tune.metric).chain(&job.evaluate.metrics).chain(limits.map(|limit| &limit.metric));
    job.evaluate.built_in(names.map(String::as_str))
}

/// Returns whether the time budget allows another round. The decision is stored, so that a new leader makes the same
/// one.
async fn has_time(driver: &Driver, tune: &Tune, round: u32) -> Result<bool, Fault> {
    let Some(budget) = tune.budget_s else { return Ok(true) };
    let spent = driver.open_phase.as_ref().map_or(0.0, OpenPhase::seconds);
    once(driver, &format!("round-{round}"), async { Ok(spent < budget as f64) }).await
}

/// Returns the value that a previous leader stored under `name`. Otherwise computes it and stores it with the job's
/// checkpoints.
async fn once<T: Serialize + DeserializeOwned>(
    driver: &Driver,
    name: &str,
    make: impl Future<Output = Result<T, Fault>>,
) -> Result<T, Fault> {
    let stores = &driver.context.stores;
    let name = format!("{name}-of-{}.json", sheaf_records::NUMERIC_VERSION);
    let location = join(&checkpoint::folder(&driver.context, &driver.job), &name);
    match retry::store(|| stores.get(&location)).await.map(|bytes| serde_json::from_slice(&bytes)) {
        Ok(Ok(kept)) => return Ok(kept),
        Ok(Err(why)) => driver.log("warn", None, format!("{location} is corrupt and will be recomputed: {why}")),
        Err(DataError::NotFound { .. }) => {}
        Err(error) => return Err(error.into()),
    }
    let made = make.await?;
    let bytes = bytes::Bytes::from(json!(made).to_string());
    retry::store(|| stores.put_atomic(&location, bytes.clone())).await?;
    crate::crash::point("after-trial");
    Ok(made)
}
