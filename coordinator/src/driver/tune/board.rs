//! Leaderboard of a hyperparameter search: collects the trial results for progress lines and for the job result.

use std::collections::BTreeMap;

use sheaf_job::{Job, Tune};
use sheaf_learn::search::{Search, Trial};
use sheaf_records::fault::{Fault, Kind};
use sheaf_records::job_result::{TrialResult, TrialState, TuningSummary};

use super::Tuned;
use super::batches::Outcome;
use crate::driver::folds::Folds;
use crate::driver::held_out::Tested;

#[derive(Default)]
struct Entry {
    /// The results per fold, from the trial's latest successive halving rung.
    tested: Vec<Tested>,
    error: Option<String>,
    seconds: f64,
}

/// The results of all trials so far.
pub struct Board<'a> {
    job: &'a Job,
    tune: &'a Tune,
    entries: BTreeMap<usize, Entry>,
}

impl<'a> Board<'a> {
    pub fn new(job: &'a Job, tune: &'a Tune) -> Self {
        Self { job, tune, entries: BTreeMap::new() }
    }

    /// Records the result of a trial on one fold. Returns its score, for which higher is better.
    pub fn take(&mut self, trial: usize, fold: u32, (tested, seconds): Outcome) -> Option<f64> {
        let (entry, metric) = (self.entries.entry(trial).or_default(), &self.tune.metric);
        let value = tested.as_ref().map_err(Clone::clone).and_then(|Tested { measured, .. }| {
            let why = measured.undefined.get(metric).map_or("there are no rows to evaluate it on", String::as_str);
            measured.value(metric).ok_or_else(|| format!("{metric} is undefined: {why}"))
        });
        entry.seconds += seconds;
        entry.tested.truncate(fold as usize);
        entry.tested.push(tested.unwrap_or_default());
        if let Err(why) = &value {
            entry.error.get_or_insert(self.job.folds().map_or_else(|| why.clone(), |_| format!("fold {}: {why}", fold + 1)));
        }
        value.ok().map(|value| if self.tune.maximize { value } else { -value })
    }

    fn folds(&self, trial: usize) -> Folds {
        Folds::of(self.job, self.entries[&trial].tested.clone())
    }

    /// Describes how far a trial got, or returns `None` if it ran to completion.
    fn short_of(&self, number: usize, trial: &Trial) -> Option<String> {
        let (done, all) = (self.entries[&number].tested.len(), self.job.folds().unwrap_or(1) as usize);
        let by_fold = (done < all).then(|| format!("{done} of {all} folds"));
        let gave_up = self.entries[&number].tested.iter().find(|tested| tested.gave_up);
        by_fold
            .or_else(|| gave_up.map(|tested| format!("{} trees", tested.iterations)))
            .or_else(|| (trial.parts > 1).then(|| format!("1/{} of training", trial.parts)))
    }

    /// Formats the progress line of a trial.
    pub fn line(&self, number: usize, trial: &Trial) -> String {
        let learner = (self.tune.learners.len() > 1).then(|| self.tune.learners[trial.candidate.learner].algorithm.clone());
        let settings =
            trial.candidate.settings.iter().map(|(path, value)| format!("{}={value}", path.trim_start_matches("train.")));
        let tried = learner.into_iter().chain(settings).collect::<Vec<_>>().join(" ");
        let far = self.short_of(number, trial).map(|far| format!(" after {far}")).unwrap_or_default();
        let found = match &self.entries[&number].error {
            Some(error) => format!("failed, {error}"),
            None => format!("{} {:.5}{far}", self.tune.metric, self.folds(number).mean(&self.tune.metric).unwrap_or(f64::NAN)),
        };
        format!("trial {}: {found} ({tried})", number + 1)
    }

    /// Returns the winner and the summary of all trials, best first.
    pub fn result(&self, search: &Search<'_>) -> Result<Tuned, Fault> {
        let (ranking, trials) = (search.ranking(), search.trials());
        let is_whole = |at: &usize| self.entries[at].error.is_none() && self.short_of(*at, &trials[*at]).is_none();
        let Some(best) = ranking.first().copied().filter(is_whole) else {
            let first = self.failures().next().unwrap_or_default();
            return Err(Fault::new(Kind::Data, format!("none of the {} trials completed; {first}", trials.len())));
        };
        let of = |(rank, number): (usize, &usize)| {
            let (trial, entry, folds) = (&trials[*number], &self.entries[number], self.folds(*number).summary());
            let far = self.short_of(*number, trial);
            let state = if entry.error.is_some() {
                TrialState::Failed
            } else if far.is_some() {
                TrialState::Stopped
            } else {
                TrialState::Done
            };
            TrialResult {
                rank: rank + 1,
                trial: number + 1,
                state,
                after: far,
                error: entry.error.clone(),
                learner: trial.candidate.learner,
                algorithm: self.tune.learners[trial.candidate.learner].algorithm.clone(),
                settings: trial.candidate.settings.clone(),
                metrics: folds.metrics,
                iterations: folds.iterations,
                seconds: entry.seconds,
            }
        };
        let Tune { search, metric, maximize, budget_s, .. } = self.tune;
        let told = TuningSummary {
            search: *search,
            metric: metric.clone(),
            maximize: *maximize,
            folds: self.job.folds(),
            refit: self.job.refits(),
            reproducible: budget_s.is_none(),
            out_of_time: false,
            best: best + 1,
            trials: ranking.iter().enumerate().map(of).collect(),
        };
        Ok(Tuned { winner: trials[best].candidate.clone(), folds: self.folds(best), told })
    }

    fn failures(&self) -> impl Iterator<Item = String> {
        self.entries.iter().filter_map(|(number, entry)| Some(format!("trial {}: {}", number + 1, entry.error.as_ref()?)))
    }

    /// Returns a warning if any trials failed.
    pub fn warnings(&self, search: &Search<'_>) -> Option<String> {
        let (failed, all) = (self.failures().count(), search.trials().len());
        self.failures().next().map(|first| format!("{failed} of {all} trials failed; {first}"))
    }
}
