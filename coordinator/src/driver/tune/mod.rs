//! Hyperparameter search.
//!
//! `sheaf_learn` chooses the trials of each round. `batches` trains and evaluates them concurrently, sharing passes
//! over the data where possible, and `leaderboard` collects the results. After a restart, the coordinator replays the
//! same rounds and reuses the stored results.

mod baseline;
mod batches;
mod leaderboard;
mod saved_values;
pub mod stacking;

use serde::{Deserialize, Serialize};
use sheaf_data_features::roles::target::TargetSpec;
use sheaf_data_storage::json_store::JsonStore;
use sheaf_errors::ExecutionError;
use sheaf_job_spec::{FOLDS, Job, TuneSpec};
use sheaf_learn::search::{HyperparameterSearch, SearchCandidate, SearchConfig};
use sheaf_learn_core::shard::DataSplit;
use sheaf_model_registry::job_result::TuningSummary;
use sheaf_proto::v1;
use sheaf_proto::v1::watch_job_response::Event as WatchEvent;

use self::batches::{TrialContext, TrialRunner};
use self::leaderboard::Leaderboard;
use self::saved_values::{SavedValues, ValueKind};
use super::evaluation_requests::EvaluationData;
use super::folds::FoldResults;
use super::stage_runner::MAX_CONCURRENT_RUNNERS;
use super::{JobDriver, OpenPhase, checkpoint};
use crate::jobs::validate::task_of;

/// The outcome of a hyperparameter search.
#[derive(Serialize, Deserialize)]
pub struct TuningOutcome {
    /// The best candidate.
    pub winner: SearchCandidate,
    /// The held-out results of the best candidate.
    pub folds: FoldResults,
    /// The summary of the search for the job result. The stored key is kept for compatibility.
    #[serde(rename = "told")]
    pub summary: TuningSummary,
    /// The members of the ensemble, if it replaces the best candidate. `folds` then has its results.
    #[serde(default)]
    pub members: Vec<stacking::StackedTrial>,
}

/// Runs the job's hyperparameter search, if it has one. `target` is the target specification that was fitted on all
/// rows.
pub async fn run(
    driver: &mut JobDriver,
    job: &Job,
    evaluation_data: &EvaluationData<'_>,
    target: Option<&TargetSpec>,
) -> Result<Option<TuningOutcome>, ExecutionError> {
    let Some(tune) = &job.tune else { return Ok(None) };
    let config = search_config(job, tune);
    if let Some(tuning) = driver.enter_phase("tune", &format!("{} trials by {}", config.trials, tune.metric)).await? {
        return Ok(Some(tuning));
    }
    let mut search = tune.fixed_candidate.clone().map_or_else(
        || HyperparameterSearch::new(config).with_portfolio(&tune.portfolio),
        |candidate| HyperparameterSearch::with_single_candidate(config, candidate),
    );
    let trial_context = TrialContext { driver, job, evaluation_data, target, metrics: metric_names(job, tune) };
    let (mut runner, mut leaderboard, mut within_budget) = (TrialRunner::default(), Leaderboard::new(job, tune), true);
    for round_number in 0.. {
        within_budget = within_budget && is_within_budget(driver, tune, round_number).await?;
        let Some(round) = search.ask(within_budget) else { break };
        let trials = search.trials().to_vec();
        let on_result = |trial: usize, fold: u32, outcome| {
            search.tell(trial, leaderboard.record(trial, fold, outcome));
            // Report a trial once, after the last fold of the round.
            if fold + 1 == round.folds.end {
                driver.emit(WatchEvent::Note(v1::Note { text: leaderboard.format_trial(trial, &trials[trial]) }));
            }
        };
        runner.run(&trial_context, &trials, &round, on_result).await?;
    }
    let mut tuning = leaderboard.result(&search)?;
    let mut final_runner = super::stage_runner::StageRunner::single(driver, evaluation_data.dataset);
    if job.stacks() {
        Box::pin(stacking::run(&trial_context, &mut final_runner, &leaderboard, &mut tuning)).await?;
    }
    if job.has_baseline_trial() {
        Box::pin(baseline::require_margin(&trial_context, &mut final_runner, &leaderboard, &mut tuning)).await?;
    }
    runner.timings.add(&final_runner.timings);
    tuning.summary.out_of_time = !within_budget;
    if tune.budget_s.is_some() {
        driver.warn(
            "the search has a time budget and is not reproducible: a faster or slower cluster runs different trials and \
             may choose a different winner",
        );
    }
    leaderboard.warnings(&search).into_iter().for_each(|warning| driver.warn(warning));
    driver.record_runner_timings(runner.timings);
    driver.finish_phase(&tuning).await?;
    Ok(Some(tuning))
}

fn search_config<'a>(job: &Job, tune: &'a TuneSpec) -> SearchConfig<'a> {
    let can_prune = tune.learners.iter().any(|train| batches::pruning_threshold(job, train, 0.0).is_some());
    SearchConfig {
        method: tune.search,
        space: tune.space(),
        trials: if tune.fixed_candidate.is_some() { 1 } else { tune.trials },
        // The time budget and the pruning threshold are only checked between rounds, so they need small rounds.
        trials_per_round: if tune.budget_s.is_some() || can_prune { MAX_CONCURRENT_RUNNERS } else { usize::MAX },
        folds: job.folds().unwrap_or(1),
        prune: tune.prune,
        seed: tune.seed.unwrap_or(job.seed),
    }
}

/// Returns the metrics computed for every trial: the objective, the job's metrics, and those that thresholds need from
/// the winner.
fn metric_names(job: &Job, tune: &TuneSpec) -> Vec<String> {
    let thresholds = job
        .evaluate
        .metric_thresholds
        .iter()
        .filter(|threshold| [FOLDS, DataSplit::Validation.name()].contains(&threshold.split.as_str()));
    let listed = match &job.train {
        Some(train) => job.evaluate.list_primary_metrics(task_of(train)),
        None => job.evaluate.metrics.iter().collect(),
    };
    let names = std::iter::once(&tune.metric).chain(listed).chain(thresholds.map(|threshold| &threshold.metric));
    job.evaluate.built_in_metrics(names.map(String::as_str))
}

/// Returns whether the time budget allows another round. The decision is stored, so that a new leader makes the same
/// one.
async fn is_within_budget(driver: &JobDriver, tune: &TuneSpec, round: u32) -> Result<bool, ExecutionError> {
    let Some(budget) = tune.budget_s else { return Ok(true) };
    let elapsed_seconds = driver.open_phase.as_ref().map_or(0.0, OpenPhase::seconds);
    let decide = async { Ok(elapsed_seconds < budget as f64) };
    open_saved_values(driver).load_or_compute(&format!("round-{round}"), ValueKind::TimeDependent, decide).await
}

/// Returns the saved values of the job's search.
fn open_saved_values(driver: &JobDriver) -> SavedValues {
    let base = checkpoint::checkpoint_directory(&driver.context, &driver.job);
    SavedValues(JsonStore { stores: driver.context.execution.stores.clone(), base })
}
