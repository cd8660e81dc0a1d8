//! A search by ask and tell. It goes in rounds: what a round tries follows from the seed and from the results of whole rounds before it,
//! never from which of them came first.

mod space;
mod tpe;

use std::cmp::Ordering;
use std::ops::Range;

use serde::{Deserialize, Serialize};

pub use space::{Axis, Candidate, Domain, Interval, Space};

use crate::philox::Stream;

/// Trials that are drawn blindly before TPE proposes any.
const BLIND: usize = 10;
/// Trials that TPE proposes at once.
const PROPOSED: usize = 2;
/// Trials that must have come as far as a fold before one is stopped there.
const WITNESSES: usize = 5;
/// Of so many trials one goes on to the next rung of halving, with as many times the trees or epochs.
const FACTOR: u32 = 3;
/// The first rung has at least one part in so many of them.
const MOST_PARTS: u32 = 27;
/// Draws after which a space is taken to have no new point.
const ATTEMPTS: usize = 10_000;

/// How trials are chosen.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Method {
    /// Every combination.
    Grid,
    /// Drawn, none twice.
    Random,
    /// Near the best so far.
    Tpe,
    /// Successive halving (Jamieson and Talwalkar 2016): all with few trees or epochs, the best with more.
    Halving,
}

/// What a search is to do.
#[derive(Debug, Clone, Copy)]
pub struct Plan<'a> {
    /// How trials are chosen.
    pub method: Method,
    /// Among what.
    pub space: Space<'a>,
    /// How many at most.
    pub trials: usize,
    /// How many begin together at most, but in halving.
    pub at_once: usize,
    /// On how many folds each is measured; at least one.
    pub folds: u32,
    /// Whether a trial stops that is worse than the median after a fold.
    pub prune: bool,
    /// Of all draws.
    pub seed: u64,
}

/// A candidate and what is known of it.
#[derive(Debug, Clone, PartialEq)]
pub struct Trial {
    /// What is tried.
    pub candidate: Candidate,
    /// It was last trained with one part in so many of its trees or epochs.
    pub parts: u32,
    /// By fold, larger is better; none where it failed.
    pub scores: Vec<Option<f64>>,
}

impl Trial {
    /// The sum of its first scores, if it has them.
    fn sum(&self, folds: usize) -> Option<f64> {
        self.scores.get(..folds)?.iter().copied().sum()
    }

    /// Better ones first: who did not fail, came further, scored more.
    fn order(&self, other: &Self) -> Ordering {
        let key = |trial: &Self| {
            let sum = trial.sum(trial.scores.len()).filter(|_| !trial.scores.is_empty());
            (sum.is_some(), std::cmp::Reverse(trial.parts), trial.scores.len(), sum)
        };
        key(other).partial_cmp(&key(self)).unwrap_or(Ordering::Equal)
    }
}

/// What is to be trained and measured next.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Round {
    /// By number, ascending.
    pub trials: Vec<usize>,
    /// On these folds.
    pub folds: Range<u32>,
}

/// A search under way.
pub struct Search<'a> {
    plan: Plan<'a>,
    trials: Vec<Trial>,
    last: Round,
    /// What is tried, where nothing is drawn.
    listed: Option<Vec<Candidate>>,
}

impl<'a> Search<'a> {
    /// Before its first round.
    pub fn new(plan: Plan<'a>) -> Self {
        let is_all = plan.method == Method::Grid || plan.space.size().is_some_and(|size| size <= plan.trials);
        Self { plan, trials: Vec::new(), last: Round::default(), listed: is_all.then(|| plan.space.grid(plan.trials)) }
    }

    /// A search that tries one candidate and no other.
    pub fn of_one(plan: Plan<'a>, candidate: Candidate) -> Self {
        Self { listed: Some(vec![candidate]), ..Self::new(plan) }
    }

    /// All trials so far, by number.
    pub fn trials(&self) -> &[Trial] {
        &self.trials
    }

    /// Their numbers, the best first; of equally good ones the earlier.
    pub fn ranking(&self) -> Vec<usize> {
        let mut numbers: Vec<usize> = (0..self.trials.len()).collect();
        numbers.sort_by(|a, b| self.trials[*a].order(&self.trials[*b]));
        numbers
    }

    /// Takes in the score of a trial on its next fold.
    pub fn tell(&mut self, trial: usize, score: Option<f64>) {
        self.trials[trial].scores.push(score);
    }

    /// The next round, when all scores of the last are told; none at the end. Without time left no trial begins, and halving goes to its
    /// last rung with the best one.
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
            // The last rung still has a choice.
            let parts = FACTOR.pow((new.len() as u32 - 1).max(1).ilog(FACTOR)).min(MOST_PARTS);
            new.iter_mut().for_each(|trial| trial.parts = parts);
        }
        let by_fold = prune && method != Method::Halving;
        Round { trials: (first..self.trials.len()).collect(), folds: 0..if by_fold { 1 } else { folds } }
    }

    /// A point that was not tried. Learners take turns as long as they have some.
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

    /// Those of the last round that are no worse than the median of all that came as far.
    fn next_fold(&self) -> Round {
        let done = self.last.folds.end;
        let mut sums: Vec<f64> = self.trials.iter().filter_map(|trial| trial.sum(done as usize)).collect();
        sums.sort_by(f64::total_cmp);
        let least = if sums.len() >= WITNESSES { sums[sums.len() / 2] } else { f64::NEG_INFINITY };
        let goes_on = |at: &usize| done < self.plan.folds && self.trials[*at].sum(done as usize) >= Some(least);
        Round { trials: self.last.trials.iter().copied().filter(goes_on).collect(), folds: done..done + 1 }
    }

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
