//! Hyperparameter search (grid, random, TPE and successive halving) with an ask-and-tell interface.
//!
//! The search proceeds in rounds. The trials of a round depend only on the seed and on the results of earlier complete
//! rounds, never on the order in which results arrive.

mod space;
mod tpe;

use std::cmp::Ordering;
use std::ops::Range;

use serde::{Deserialize, Serialize};

pub use space::{SearchCandidate, SearchDimension, SearchDomain, SearchInterval, SearchSpace};

use crate::philox::RandomStream;

/// The number of random startup trials before TPE proposes any.
const TPE_STARTUP_TRIALS: usize = 10;
/// The number of trials that TPE proposes per round.
const TPE_BATCH_SIZE: usize = 2;
/// The number of trials that must have completed a fold before any is pruned at that fold.
const MIN_TRIALS_FOR_PRUNING: usize = 5;
/// In successive halving, one in this many trials advances to the next rung, with this many times the trees or epochs.
const HALVING_FACTOR: u32 = 3;
/// The first rung trains with at least the full budget divided by this.
const MAX_BUDGET_DIVISOR: u32 = 27;
/// The number of samples after which the search space is assumed to have no untried point.
const MAX_SAMPLING_ATTEMPTS: usize = 10_000;

/// The search strategy.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum SearchMethod {
    /// Grid search: every combination.
    Grid,
    /// Random search, without duplicates.
    Random,
    /// Tree-structured Parzen estimator: samples near the best trials so far.
    Tpe,
    /// Successive halving (Jamieson and Talwalkar 2016): trains all candidates with few trees or epochs, and the best
    /// ones with more.
    Halving,
}

/// The configuration of a search.
#[derive(Debug, Clone, Copy)]
pub struct SearchConfig<'a> {
    /// The search strategy.
    pub method: SearchMethod,
    /// The search space.
    pub space: SearchSpace<'a>,
    /// The maximum number of trials.
    pub trials: usize,
    /// The maximum number of trials that start in one round. Successive halving ignores it.
    pub trials_per_round: usize,
    /// The number of folds on which each trial is evaluated; at least one.
    pub folds: u32,
    /// Whether to prune a trial that is worse than the median after a fold.
    pub prune: bool,
    /// The random seed.
    pub seed: u64,
}

/// A candidate and its results so far.
#[derive(Debug, Clone, PartialEq)]
pub struct SearchTrial {
    /// The learner and hyperparameters.
    pub candidate: SearchCandidate,
    /// The trial was last trained with its number of trees or epochs divided by this.
    pub budget_divisor: u32,
    /// The score on each fold, where higher is better; `None` if training or evaluation failed.
    pub scores: Vec<Option<f64>>,
}

impl SearchTrial {
    /// Returns the sum of the scores on the first `folds` folds, or `None` if one is missing or failed.
    fn score_sum(&self, folds: usize) -> Option<f64> {
        self.scores.get(..folds)?.iter().copied().sum()
    }

    /// Orders the better trial first: by success, then budget, then number of folds completed, then score.
    fn compare(&self, other: &Self) -> Ordering {
        let key = |trial: &Self| {
            let sum = trial.score_sum(trial.scores.len()).filter(|_| !trial.scores.is_empty());
            (sum.is_some(), std::cmp::Reverse(trial.budget_divisor), trial.scores.len(), sum)
        };
        key(other).partial_cmp(&key(self)).unwrap_or(Ordering::Equal)
    }
}

/// The trials to train and evaluate next.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct SearchRound {
    /// The trial indices, in ascending order.
    pub trials: Vec<usize>,
    /// The folds to evaluate them on.
    pub folds: Range<u32>,
}

/// A running hyperparameter search.
pub struct HyperparameterSearch<'a> {
    config: SearchConfig<'a>,
    trials: Vec<SearchTrial>,
    last_round: SearchRound,
    /// The fixed list of candidates, if they are enumerated instead of sampled.
    enumerated: Option<Vec<SearchCandidate>>,
}

impl<'a> HyperparameterSearch<'a> {
    /// Creates a search that has not started.
    pub fn new(plan: SearchConfig<'a>) -> Self {
        let is_exhaustive = plan.method == SearchMethod::Grid || plan.space.size().is_some_and(|size| size <= plan.trials);
        Self {
            config: plan,
            trials: Vec::new(),
            last_round: SearchRound::default(),
            enumerated: is_exhaustive.then(|| plan.space.grid(plan.trials)),
        }
    }

    /// Creates a search that tries a single candidate.
    pub fn with_single_candidate(plan: SearchConfig<'a>, candidate: SearchCandidate) -> Self {
        Self { enumerated: Some(vec![candidate]), ..Self::new(plan) }
    }

    /// Returns all trials so far, in order of creation.
    pub fn trials(&self) -> &[SearchTrial] {
        &self.trials
    }

    /// Returns the trial indices from best to worst. Ties go to the earlier trial.
    pub fn ranking(&self) -> Vec<usize> {
        let mut numbers: Vec<usize> = (0..self.trials.len()).collect();
        numbers.sort_by(|a, b| self.trials[*a].compare(&self.trials[*b]));
        numbers
    }

    /// Records the score of a trial on its next fold.
    pub fn tell(&mut self, trial: usize, score: Option<f64>) {
        self.trials[trial].scores.push(score);
    }

    /// Returns the next round, or `None` when the search is finished. All scores of the previous round must have been
    /// recorded.
    ///
    /// If `has_time` is false, no further trials start, and successive halving takes only the best trial straight to
    /// the last rung.
    pub fn ask(&mut self, has_time: bool) -> Option<SearchRound> {
        let mut round = match self.config.method {
            SearchMethod::Halving => self.next_rung(has_time),
            _ => self.next_fold(),
        };
        if round.trials.is_empty() && (has_time || self.trials.is_empty()) {
            round = self.start_trials();
        }
        self.last_round = round.clone();
        Some(round).filter(|round| !round.trials.is_empty())
    }

    fn start_trials(&mut self) -> SearchRound {
        let (SearchConfig { method, trials, trials_per_round: at_once, folds, prune, .. }, first) =
            (self.config, self.trials.len());
        let wanted = match method {
            SearchMethod::Halving => trials,
            SearchMethod::Tpe => TPE_STARTUP_TRIALS.saturating_sub(first).max(TPE_BATCH_SIZE).min(at_once),
            SearchMethod::Grid | SearchMethod::Random => at_once,
        };
        let end = first.saturating_add(wanted).min(trials);
        for number in first..end {
            let Some(candidate) =
                self.enumerated.as_ref().map_or_else(|| self.sample_candidate(number), |grid| grid.get(number).cloned())
            else {
                break;
            };
            self.trials.push(SearchTrial { candidate, budget_divisor: 1, scores: Vec::new() });
        }
        let new = &mut self.trials[first..];
        if method == SearchMethod::Halving && !new.is_empty() {
            // Choose the first budget so that the last rung still compares several trials.
            let divisor = HALVING_FACTOR.pow((new.len() as u32 - 1).max(1).ilog(HALVING_FACTOR)).min(MAX_BUDGET_DIVISOR);
            new.iter_mut().for_each(|trial| trial.budget_divisor = divisor);
        }
        let by_fold = prune && method != SearchMethod::Halving;
        SearchRound { trials: (first..self.trials.len()).collect(), folds: 0..if by_fold { 1 } else { folds } }
    }

    /// Samples a candidate that has not been tried. Learners take turns for as long as they have untried points.
    fn sample_candidate(&self, number: usize) -> Option<SearchCandidate> {
        let (space, stream) = (self.config.space, RandomStream::new(self.config.seed, "search", number as u64, 0));
        let mut counter = 0;
        let mut uniform = || {
            counter += 1;
            stream.uniform(counter)
        };
        let ranked: Vec<&SearchCandidate> = self.ranking().into_iter().map(|at| &self.trials[at].candidate).collect();
        let is_guided = self.config.method == SearchMethod::Tpe && number >= TPE_STARTUP_TRIALS;
        let proposed = is_guided.then(|| tpe::propose(space, &ranked, &mut uniform)).flatten();
        let mut random =
            (0..MAX_SAMPLING_ATTEMPTS).map(|attempt| space.sample((number + attempt) % space.learners, &mut uniform));
        proposed.or_else(|| random.find(|point| !ranked.contains(&point)))
    }

    /// Median pruning: advances the trials of the last round that are no worse than the median of all trials that
    /// completed as many folds.
    fn next_fold(&self) -> SearchRound {
        let done = self.last_round.folds.end;
        let mut sums: Vec<f64> = self.trials.iter().filter_map(|trial| trial.score_sum(done as usize)).collect();
        sums.sort_by(f64::total_cmp);
        let median = if sums.len() >= MIN_TRIALS_FOR_PRUNING { sums[sums.len() / 2] } else { f64::NEG_INFINITY };
        let survives = |at: &usize| done < self.config.folds && self.trials[*at].score_sum(done as usize) >= Some(median);
        SearchRound { trials: self.last_round.trials.iter().copied().filter(survives).collect(), folds: done..done + 1 }
    }

    /// Successive halving: promotes the best trials of the last round to a larger budget.
    fn next_rung(&mut self, has_time: bool) -> SearchRound {
        let folds = self.config.folds;
        let is_eligible = |at: &usize| {
            let trial = &self.trials[*at];
            self.last_round.trials.contains(at) && trial.budget_divisor > 1 && trial.score_sum(folds as usize).is_some()
        };
        let promoted = if has_time { self.last_round.trials.len().div_ceil(HALVING_FACTOR as usize) } else { 1 };
        let mut trials: Vec<usize> = self.ranking().into_iter().filter(is_eligible).take(promoted).collect();
        trials.sort_unstable();
        for at in &trials {
            let trial = &mut self.trials[*at];
            trial.budget_divisor = if has_time { trial.budget_divisor / HALVING_FACTOR } else { 1 };
            trial.scores.clear();
        }
        SearchRound { trials, folds: 0..folds }
    }
}

#[cfg(test)]
mod tests;
