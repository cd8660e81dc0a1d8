//! Hyperparameter search (grid, random, TPE and successive halving) with an ask-and-tell interface.
//!
//! The search proceeds in rounds. The trials of a round depend only on the seed and on the results of earlier complete
//! rounds, never on the order in which results arrive.

mod space;
mod tpe;

use std::cmp::Ordering;
use std::ops::Range;

use serde::{Deserialize, Serialize};

pub use space::{Axis, Candidate, Domain, Interval, Space};

use crate::philox::Stream;

/// The number of random startup trials before TPE proposes any.
const BLIND: usize = 10;
/// The number of trials that TPE proposes per round.
const PROPOSED: usize = 2;
/// The number of trials that must have completed a fold before any is pruned at that fold.
const WITNESSES: usize = 5;
/// In successive halving, one in this many trials advances to the next rung, with this many times the trees or epochs.
const FACTOR: u32 = 3;
/// The first rung trains with at least the full budget divided by this.
const MOST_PARTS: u32 = 27;
/// The number of samples after which the search space is assumed to have no untried point.
const ATTEMPTS: usize = 10_000;

/// The search strategy.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Method {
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
pub struct Plan<'a> {
    /// The search strategy.
    pub method: Method,
    /// The search space.
    pub space: Space<'a>,
    /// The maximum number of trials.
    pub trials: usize,
    /// The maximum number of trials that start in one round. Successive halving ignores it.
    pub at_once: usize,
    /// The number of folds on which each trial is evaluated; at least one.
    pub folds: u32,
    /// Whether to prune a trial that is worse than the median after a fold.
    pub prune: bool,
    /// The random seed.
    pub seed: u64,
}

/// A candidate and its results so far.
#[derive(Debug, Clone, PartialEq)]
pub struct Trial {
    /// The learner and hyperparameters.
    pub candidate: Candidate,
    /// The trial was last trained with its number of trees or epochs divided by this.
    pub parts: u32,
    /// The score on each fold, where higher is better; `None` if training or evaluation failed.
    pub scores: Vec<Option<f64>>,
}

impl Trial {
    /// Returns the sum of the scores on the first `folds` folds, or `None` if one is missing or failed.
    fn sum(&self, folds: usize) -> Option<f64> {
        self.scores.get(..folds)?.iter().copied().sum()
    }

    /// Orders the better trial first: by success, then budget, then number of folds completed, then score.
    fn order(&self, other: &Self) -> Ordering {
        let key = |trial: &Self| {
            let sum = trial.sum(trial.scores.len()).filter(|_| !trial.scores.is_empty());
            (sum.is_some(), std::cmp::Reverse(trial.parts), trial.scores.len(), sum)
        };
        key(other).partial_cmp(&key(self)).unwrap_or(Ordering::Equal)
    }
}

/// The trials to train and evaluate next.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Round {
    /// The trial indices, in ascending order.
    pub trials: Vec<usize>,
    /// The folds to evaluate them on.
    pub folds: Range<u32>,
}

/// A running hyperparameter search.
pub struct Search<'a> {
    plan: Plan<'a>,
    trials: Vec<Trial>,
    last: Round,
    /// The fixed list of candidates, if they are enumerated instead of sampled.
    listed: Option<Vec<Candidate>>,
}

impl<'a> Search<'a> {
    /// Creates a search that has not started.
    pub fn new(plan: Plan<'a>) -> Self {
        let is_all = plan.method == Method::Grid || plan.space.size().is_some_and(|size| size <= plan.trials);
        Self { plan, trials: Vec::new(), last: Round::default(), listed: is_all.then(|| plan.space.grid(plan.trials)) }
    }

    /// Creates a search that tries a single candidate.
    pub fn of_one(plan: Plan<'a>, candidate: Candidate) -> Self {
        Self { listed: Some(vec![candidate]), ..Self::new(plan) }
    }

    /// Returns all trials so far, in order of creation.
    pub fn trials(&self) -> &[Trial] {
        &self.trials
    }

    /// Returns the trial indices from best to worst. Ties go to the earlier trial.
    pub fn ranking(&self) -> Vec<usize> {
        let mut numbers: Vec<usize> = (0..self.trials.len()).collect();
        numbers.sort_by(|a, b| self.trials[*a].order(&self.trials[*b]));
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
    pub fn ask(&mut self, has_time: bool) -> Option<Round> {
        let mut round = match self.plan.method {
            Method::Halving => self.next_rung(has_time),
            _ => self.next_fold(),
        };
        if round.trials.is_empty() && (has_time || self.trials.is_empty()) {
            round = self.begin();
        }
        self.last = round.clone();
        Some(round).filter(|round| !round.trials.is_empty())
    }

    fn begin(&mut self) -> Round {
        let (Plan { method, trials, at_once, folds, prune, .. }, first) = (self.plan, self.trials.len());
        let wanted = match method {
            Method::Halving => trials,
            Method::Tpe => BLIND.saturating_sub(first).max(PROPOSED).min(at_once),
            Method::Grid | Method::Random => at_once,
        };
        let end = first.saturating_add(wanted).min(trials);
        for number in first..end {
            let Some(candidate) = self.listed.as_ref().map_or_else(|| self.draw(number), |grid| grid.get(number).cloned()) else {
                break;
            };
            self.trials.push(Trial { candidate, parts: 1, scores: Vec::new() });
        }
        let new = &mut self.trials[first..];
        if method == Method::Halving && !new.is_empty() {
            // Choose the first budget so that the last rung still compares several trials.
            let parts = FACTOR.pow((new.len() as u32 - 1).max(1).ilog(FACTOR)).min(MOST_PARTS);
            new.iter_mut().for_each(|trial| trial.parts = parts);
        }
        let by_fold = prune && method != Method::Halving;
        Round { trials: (first..self.trials.len()).collect(), folds: 0..if by_fold { 1 } else { folds } }
    }

    /// Samples a candidate that has not been tried. Learners take turns for as long as they have untried points.
    fn draw(&self, number: usize) -> Option<Candidate> {
        let (space, stream) = (self.plan.space, Stream::new(self.plan.seed, "search", number as u64, 0));
        let mut counter = 0;
        let mut uniform = || {
            counter += 1;
            stream.uniform(counter)
        };
        let ranked: Vec<&Candidate> = self.ranking().into_iter().map(|at| &self.trials[at].candidate).collect();
        let is_guided = self.plan.method == Method::Tpe && number >= BLIND;
        let proposed = is_guided.then(|| tpe::propose(space, &ranked, &mut uniform)).flatten();
        let mut blind = (0..ATTEMPTS).map(|attempt| space.draw((number + attempt) % space.learners, &mut uniform));
        proposed.or_else(|| blind.find(|point| !ranked.contains(&point)))
    }

    /// Median pruning: advances the trials of the last round that are no worse than the median of all trials that
    /// completed as many folds.
    fn next_fold(&self) -> Round {
        let done = self.last.folds.end;
        let mut sums: Vec<f64> = self.trials.iter().filter_map(|trial| trial.sum(done as usize)).collect();
        sums.sort_by(f64::total_cmp);
        let least = if sums.len() >= WITNESSES { sums[sums.len() / 2] } else { f64::NEG_INFINITY };
        let goes_on = |at: &usize| done < self.plan.folds && self.trials[*at].sum(done as usize) >= Some(least);
        Round { trials: self.last.trials.iter().copied().filter(goes_on).collect(), folds: done..done + 1 }
    }

    /// Successive halving: promotes the best trials of the last round to a larger budget.
    fn next_rung(&mut self, has_time: bool) -> Round {
        let folds = self.plan.folds;
        let may = |at: &usize| {
            let trial = &self.trials[*at];
            self.last.trials.contains(at) && trial.parts > 1 && trial.sum(folds as usize).is_some()
        };
        let most = if has_time { self.last.trials.len().div_ceil(FACTOR as usize) } else { 1 };
        let mut trials: Vec<usize> = self.ranking().into_iter().filter(may).take(most).collect();
        trials.sort_unstable();
        for at in &trials {
            let trial = &mut self.trials[*at];
            trial.parts = if has_time { trial.parts / FACTOR } else { 1 };
            trial.scores.clear();
        }
        Round { trials, folds: 0..folds }
    }
}

#[cfg(test)]
mod tests;
