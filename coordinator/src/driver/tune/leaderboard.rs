//! Leaderboard of a hyperparameter search: collects the trial results for progress lines and for the job result.

use std::collections::BTreeMap;

use sheaf_errors::{ExecutionError, ExecutionErrorKind};
use sheaf_job_spec::{Job, TuneSpec};
use sheaf_learn::search::{HyperparameterSearch, SearchTrial};
use sheaf_model_registry::job_result::{TrialResult, TrialState, TuningSummary};

use super::TuningOutcome;
use super::batches::TrialOutcome;
use crate::driver::folds::FoldResults;
use crate::driver::holdout::HoldoutResult;

/// The results of one trial so far.
#[derive(Default)]
struct TrialEntry {
    /// The results per fold, from the trial's latest successive halving rung.
    fold_results: Vec<HoldoutResult>,
    error: Option<String>,
    seconds: f64,
}

/// The results of all trials so far.
pub struct Leaderboard<'a> {
    job: &'a Job,
    tune: &'a TuneSpec,
    entries: BTreeMap<usize, TrialEntry>,
}

impl<'a> Leaderboard<'a> {
    pub fn new(job: &'a Job, tune: &'a TuneSpec) -> Self {
        Self { job, tune, entries: BTreeMap::new() }
    }

    /// Records the result of a trial on one fold. Returns its score, for which higher is better.
    pub fn record(&mut self, trial: usize, fold: u32, (result, seconds): TrialOutcome) -> Option<f64> {
        let (entry, metric) = (self.entries.entry(trial).or_default(), &self.tune.metric);
        let value = result.as_ref().map_err(Clone::clone).and_then(|HoldoutResult { metrics, .. }| {
            let reason = metrics.undefined.get(metric).map_or("there are no rows to evaluate it on", String::as_str);
            metrics.value(metric).ok_or_else(|| format!("{metric} is undefined: {reason}"))
        });
        entry.seconds += seconds;
        // A new successive halving rung starts again at fold 0, and replaces the results of the previous rung.
        entry.fold_results.truncate(fold as usize);
        entry.fold_results.push(result.unwrap_or_default());
        if let Err(reason) = &value {
            entry
                .error
                .get_or_insert(self.job.folds().map_or_else(|| reason.clone(), |_| format!("fold {}: {reason}", fold + 1)));
        }
        value.ok().map(|value| if self.tune.maximize { value } else { -value })
    }

    pub fn fold_results(&self, trial: usize) -> FoldResults {
        FoldResults::from_results(self.job, self.entries[&trial].fold_results.clone())
    }

    /// Describes how far a trial got, or returns `None` if it ran to completion.
    fn partial_progress(&self, trial_index: usize, trial: &SearchTrial) -> Option<String> {
        let (done, fold_count) = (self.entries[&trial_index].fold_results.len(), self.job.folds().unwrap_or(1) as usize);
        let fold_progress = (done < fold_count).then(|| format!("{done} of {fold_count} folds"));
        let pruned = self.entries[&trial_index].fold_results.iter().find(|result| result.was_pruned);
        fold_progress
            .or_else(|| pruned.map(|result| format!("{} trees", result.iterations)))
            .or_else(|| (trial.budget_divisor > 1).then(|| format!("1/{} of training", trial.budget_divisor)))
    }

    /// Formats the progress line of a trial.
    pub fn format_trial(&self, trial_index: usize, trial: &SearchTrial) -> String {
        let learner = (self.tune.learners.len() > 1).then(|| self.tune.learners[trial.candidate.learner].algorithm.clone());
        let settings =
            trial.candidate.settings.iter().map(|(path, value)| format!("{}={value}", path.trim_start_matches("train.")));
        let candidate_text = learner.into_iter().chain(settings).collect::<Vec<_>>().join(" ");
        let progress = self.partial_progress(trial_index, trial).map(|progress| format!(" after {progress}")).unwrap_or_default();
        let outcome = match &self.entries[&trial_index].error {
            Some(error) => format!("failed, {error}"),
            None => {
                format!(
                    "{} {:.5}{progress}",
                    self.tune.metric,
                    self.fold_results(trial_index).mean(&self.tune.metric).unwrap_or(f64::NAN)
                )
            }
        };
        format!("trial {}: {outcome} ({candidate_text})", trial_index + 1)
    }

    /// Returns the winner and the summary of all trials, best first.
    pub fn result(&self, search: &HyperparameterSearch<'_>) -> Result<TuningOutcome, ExecutionError> {
        let (ranking, trials) = (search.ranking(), search.trials());
        let is_complete =
            |index: &usize| self.entries[index].error.is_none() && self.partial_progress(*index, &trials[*index]).is_none();
        let Some(best) = ranking.first().copied().filter(is_complete) else {
            let first_failure = self.failures().next().unwrap_or_default();
            return Err(ExecutionError::new(
                ExecutionErrorKind::Data,
                format!("none of the {} trials completed; {first_failure}", trials.len()),
            ));
        };
        let summarize = |(rank, trial_index): (usize, &usize)| {
            let (trial, entry, folds) =
                (&trials[*trial_index], &self.entries[trial_index], self.fold_results(*trial_index).summary());
            let progress = self.partial_progress(*trial_index, trial);
            let state = if entry.error.is_some() {
                TrialState::Failed
            } else if progress.is_some() {
                TrialState::Stopped
            } else {
                TrialState::Done
            };
            TrialResult {
                rank: rank + 1,
                trial: trial_index + 1,
                state,
                after: progress,
                error: entry.error.clone(),
                learner: trial.candidate.learner,
                algorithm: self.tune.learners[trial.candidate.learner].algorithm.clone(),
                settings: trial.candidate.settings.clone(),
                metrics: folds.metrics,
                iterations: folds.iterations,
                seconds: entry.seconds,
            }
        };
        let TuneSpec { search, metric, maximize, budget_s, .. } = self.tune;
        let summary = TuningSummary {
            search: *search,
            metric: metric.clone(),
            maximize: *maximize,
            folds: self.job.folds(),
            refit: self.job.refits(),
            reproducible: budget_s.is_none(),
            out_of_time: false,
            best: best + 1,
            ensemble: None,
            trials: ranking.iter().enumerate().map(summarize).collect(),
        };
        Ok(TuningOutcome { winner: trials[best].candidate.clone(), folds: self.fold_results(best), summary, members: Vec::new() })
    }

    fn failures(&self) -> impl Iterator<Item = String> {
        self.entries
            .iter()
            .filter_map(|(trial_index, entry)| Some(format!("trial {}: {}", trial_index + 1, entry.error.as_ref()?)))
    }

    /// Returns a warning if any trials failed.
    pub fn warnings(&self, search: &HyperparameterSearch<'_>) -> Option<String> {
        let (failed, total) = (self.failures().count(), search.trials().len());
        self.failures().next().map(|first| format!("{failed} of {total} trials failed; {first}"))
    }
}
