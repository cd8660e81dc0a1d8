//! Hyperparameter search (grid, random, TPE and successive halving) with an ask-and-tell interface.
//!
//! The search proceeds in rounds. The trials of a round depend only on the seed and on the results of earlier complete
//! rounds, never on the order in which results arrive.

mod search_space;
mod tpe;

use std::cmp::Ordering;
use std::ops::Range;

use serde::{Deserialize, Serialize};
use sheaf_numeric::philox::RandomStream;

pub use search_space::{SearchCandidate, SearchDimension, SearchDomain, SearchInterval, SearchSpace};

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
    /// The first trials, which are never pruned.
    portfolio: &'a [SearchCandidate],
}

impl<'a> HyperparameterSearch<'a> {
    /// Creates a search that has not started.
    pub fn new(config: SearchConfig<'a>) -> Self {
        // A space with no more points than trials is enumerated, whatever the method.
        let is_exhaustive = config.method == SearchMethod::Grid || config.space.size().is_some_and(|size| size <= config.trials);
        Self {
            config,
            trials: Vec::new(),
            last_round: SearchRound::default(),
            portfolio: &[],
            enumerated: is_exhaustive.then(|| config.space.grid(config.trials)),
        }
    }

    /// Creates a search that tries a single candidate.
    pub fn with_single_candidate(config: SearchConfig<'a>, candidate: SearchCandidate) -> Self {
        Self { enumerated: Some(vec![candidate]), ..Self::new(config) }
    }

    /// Starts with these candidates before any are sampled.
    #[must_use]
    pub fn with_portfolio(self, portfolio: &'a [SearchCandidate]) -> Self {
        Self { portfolio, ..self }
    }

    /// Returns all trials so far, in order of creation.
    pub fn trials(&self) -> &[SearchTrial] {
        &self.trials
    }

    /// Returns the trial indices from best to worst. Ties go to the earlier trial.
    pub fn ranking(&self) -> Vec<usize> {
        let mut indices: Vec<usize> = (0..self.trials.len()).collect();
        indices.sort_by(|a, b| self.trials[*a].compare(&self.trials[*b]));
        indices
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

    /// Creates the next batch of trials, and returns their first round.
    fn start_trials(&mut self) -> SearchRound {
        let (SearchConfig { method, trials, trials_per_round: round_limit, folds, prune, .. }, first_trial) =
            (self.config, self.trials.len());
        let trial_count = match method {
            SearchMethod::Halving => trials,
            SearchMethod::Tpe => TPE_STARTUP_TRIALS.saturating_sub(first_trial).max(TPE_BATCH_SIZE).min(round_limit),
            SearchMethod::Grid | SearchMethod::Random => round_limit,
        };
        let end = first_trial.saturating_add(trial_count).min(trials);
        for trial_index in first_trial..end {
            let Some(candidate) = self
                .enumerated
                .as_ref()
                .map_or_else(|| self.sample_candidate(trial_index), |grid| grid.get(trial_index).cloned())
            else {
                break;
            };
            self.trials.push(SearchTrial { candidate, budget_divisor: 1, scores: Vec::new() });
        }
        let new_trials = &mut self.trials[first_trial..];
        if method == SearchMethod::Halving && !new_trials.is_empty() {
            // Choose the first budget so that the last rung still compares several trials.
            let divisor = HALVING_FACTOR.pow((new_trials.len() as u32 - 1).max(1).ilog(HALVING_FACTOR)).min(MAX_BUDGET_DIVISOR);
            new_trials.iter_mut().for_each(|trial| trial.budget_divisor = divisor);
        }
        // Pruning evaluates one fold per round, so that poor trials can stop after each.
        let prunes_by_fold = prune && method != SearchMethod::Halving;
        SearchRound { trials: (first_trial..self.trials.len()).collect(), folds: 0..if prunes_by_fold { 1 } else { folds } }
    }

    /// Samples a candidate that has not been tried. Learners take turns for as long as they have untried points.
    fn sample_candidate(&self, trial_index: usize) -> Option<SearchCandidate> {
        if let Some(candidate) = self.portfolio.get(trial_index) {
            return Some(candidate.clone());
        }
        let (space, stream) = (self.config.space, RandomStream::new(self.config.seed, "search", trial_index as u64, 0));
        let mut counter = 0;
        let mut uniform = || {
            counter += 1;
            stream.uniform(counter)
        };
        let ranked_candidates: Vec<&SearchCandidate> =
            self.ranking().into_iter().map(|index| &self.trials[index].candidate).collect();
        let is_guided = self.config.method == SearchMethod::Tpe && trial_index >= TPE_STARTUP_TRIALS;
        let proposal = is_guided.then(|| tpe::propose(space, &ranked_candidates, &mut uniform)).flatten();
        let mut random_candidates =
            (0..MAX_SAMPLING_ATTEMPTS).map(|attempt| space.sample((trial_index + attempt) % space.learners, &mut uniform));
        proposal.or_else(|| random_candidates.find(|point| !ranked_candidates.contains(&point)))
    }

    /// Median pruning: advances the trials of the last round that are no worse than the median of all trials that
    /// completed as many folds.
    fn next_fold(&self) -> SearchRound {
        let completed_folds = self.last_round.folds.end;
        let mut sums: Vec<f64> = self.trials.iter().filter_map(|trial| trial.score_sum(completed_folds as usize)).collect();
        sums.sort_by(f64::total_cmp);
        let median = if sums.len() >= MIN_TRIALS_FOR_PRUNING { sums[sums.len() / 2] } else { f64::NEG_INFINITY };
        let survives = |index: &usize| {
            let bar = if *index < self.portfolio.len() { f64::NEG_INFINITY } else { median };
            completed_folds < self.config.folds && self.trials[*index].score_sum(completed_folds as usize) >= Some(bar)
        };
        SearchRound {
            trials: self.last_round.trials.iter().copied().filter(survives).collect(),
            folds: completed_folds..completed_folds + 1,
        }
    }

    /// Successive halving: promotes the best trials of the last round to a larger budget.
    fn next_rung(&mut self, has_time: bool) -> SearchRound {
        let folds = self.config.folds;
        let is_eligible = |index: &usize| {
            let trial = &self.trials[*index];
            self.last_round.trials.contains(index) && trial.budget_divisor > 1 && trial.score_sum(folds as usize).is_some()
        };
        let promotion_count = if has_time { self.last_round.trials.len().div_ceil(HALVING_FACTOR as usize) } else { 1 };
        let mut trials: Vec<usize> = self.ranking().into_iter().filter(is_eligible).take(promotion_count).collect();
        trials.sort_unstable();
        for index in &trials {
            let trial = &mut self.trials[*index];
            trial.budget_divisor = if has_time { trial.budget_divisor / HALVING_FACTOR } else { 1 };
            trial.scores.clear();
        }
        SearchRound { trials, folds: 0..folds }
    }
}

#[cfg(test)]
mod tests;
