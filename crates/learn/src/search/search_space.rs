//! The search space of a hyperparameter search: learners, and the values of each hyperparameter.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use serde_json::Value;
use sheaf_numeric::math::{exp, ln};

/// The values that a hyperparameter can take.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum SearchDomain {
    /// A non-empty list of values.
    Choices(Vec<Value>),
    /// A numeric interval.
    Range(SearchInterval),
}

/// Numbers from `low` to `high`, both included.
#[derive(Debug, Clone, Copy, PartialEq, Serialize, Deserialize)]
pub struct SearchInterval {
    /// The lower bound, which must be positive on a logarithmic scale.
    pub low: f64,
    /// The upper bound, which must be greater than `low`.
    pub high: f64,
    /// Whether values are sampled on a logarithmic scale.
    pub log: bool,
    /// Whether the values are integers.
    #[serde(rename = "whole")]
    pub is_integer: bool,
}

impl SearchInterval {
    /// Maps a value to the sampling scale, which is linear or logarithmic.
    fn scaled(&self, x: f64) -> f64 {
        if self.log { ln(x) } else { x }
    }

    /// Returns the bounds on the sampling scale. Integer ranges are widened by 0.5, so that their end values are as
    /// likely as their neighbors.
    fn sampling_bounds(&self) -> (f64, f64) {
        let padding = if self.is_integer { 0.5 } else { 0.0 };
        (self.scaled(self.low - padding), self.scaled(self.high + padding))
    }

    /// Interpolates between two bounds on the sampling scale. The result is rounded to four significant digits, so that
    /// it can be copied from the leaderboard.
    fn interpolate(&self, (lower, upper): (f64, f64), fraction: f64) -> Value {
        let x = lower + (upper - lower) * fraction;
        let x = if self.log { exp(x) } else { x };
        if self.is_integer {
            return Value::from(x.round().clamp(self.low, self.high) as i64);
        }
        // A narrow range far from 0 needs more digits.
        let digits = 3 + (ln(self.high.abs() / (self.high - self.low)) / std::f64::consts::LN_10).clamp(0.0, 13.0) as usize;
        Value::from(format!("{x:.digits$e}").parse().unwrap_or(x).clamp(self.low, self.high))
    }

    /// Maps a number in [0, 1] to a value in the interval.
    pub fn value_at(&self, fraction: f64) -> Value {
        self.interpolate(self.sampling_bounds(), fraction)
    }

    /// Maps a value to its position in [0, 1]. It is the inverse of `value_at`.
    pub(super) fn fraction_of(&self, x: f64) -> f64 {
        let (lower, upper) = self.sampling_bounds();
        (self.scaled(x) - lower) / (upper - lower)
    }

    /// Returns `count` evenly spaced values that include both bounds; `count` must be at least 2. Duplicates from
    /// rounding are removed.
    pub fn evenly_spaced(&self, count: usize) -> Vec<Value> {
        let bounds = (self.scaled(self.low), self.scaled(self.high));
        let mut values: Vec<Value> = (0..count).map(|step| self.interpolate(bounds, step as f64 / (count - 1) as f64)).collect();
        values.dedup();
        values
    }
}

/// A hyperparameter that is searched.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct SearchDimension {
    /// Its path in a job file: `train.l2`.
    pub path: String,
    /// The indices of the learners that it applies to.
    pub learners: Vec<usize>,
    /// Its values.
    pub domain: SearchDomain,
}

/// One point of a search space.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct SearchCandidate {
    /// The index of the learner.
    pub learner: usize,
    /// The hyperparameter values, keyed by [`SearchDimension::path`].
    pub settings: BTreeMap<String, Value>,
}

/// A search space: the competing learners and their hyperparameters.
#[derive(Debug, Clone, Copy)]
pub struct SearchSpace<'a> {
    /// The number of learners; at least one.
    pub learners: usize,
    /// The hyperparameters.
    pub dimensions: &'a [SearchDimension],
}

impl<'a> SearchSpace<'a> {
    pub(super) fn dimensions_of(self, learner: usize) -> impl Iterator<Item = &'a SearchDimension> {
        self.dimensions.iter().filter(move |dimension| dimension.learners.contains(&learner))
    }

    /// Returns the number of points, or `None` if a hyperparameter is an interval.
    pub fn size(self) -> Option<usize> {
        let choice_count = |dimension: &SearchDimension| {
            if let SearchDomain::Choices(choice_count) = &dimension.domain { Some(choice_count.len()) } else { None }
        };
        let learner_size = |learner| {
            self.dimensions_of(learner).try_fold(1_usize, |size, dimension| Some(size.saturating_mul(choice_count(dimension)?)))
        };
        (0..self.learners).try_fold(0_usize, |size, learner| Some(size.saturating_add(learner_size(learner)?)))
    }

    /// Returns the first `limit` points of the grid, ordered by learner, with the last hyperparameter varying fastest.
    /// An interval contributes its two bounds.
    pub fn grid(self, limit: usize) -> Vec<SearchCandidate> {
        let learner_grid = |learner: usize| {
            self.dimensions_of(learner).fold(
                vec![SearchCandidate { learner, ..SearchCandidate::default() }],
                |candidates, dimension| {
                    let values = dimension.domain.boundary_values();
                    candidates
                        .iter()
                        .flat_map(|candidate| values.iter().map(|value| candidate.with_value(dimension, value.clone())))
                        .take(limit)
                        .collect()
                },
            )
        };
        (0..self.learners).flat_map(learner_grid).take(limit).collect()
    }

    /// Returns candidates for validating one value: the value alone, then paired with each boundary value of every
    /// other hyperparameter. Some values are valid only in combination.
    pub fn validation_candidates(self, learner: usize, dimension: &SearchDimension, value: &Value) -> Vec<SearchCandidate> {
        let base_candidate = SearchCandidate { learner, ..SearchCandidate::default() }.with_value(dimension, value.clone());
        let others = self.dimensions_of(learner).filter(|other| other.path != dimension.path);
        let pairs = others
            .flat_map(|other| other.domain.boundary_values().into_iter().map(|value| base_candidate.with_value(other, value)));
        std::iter::once(base_candidate.clone()).chain(pairs).collect()
    }

    /// Samples a candidate for a learner, using uniform random numbers in [0, 1).
    pub(super) fn sample(self, learner: usize, mut uniform: impl FnMut() -> f64) -> SearchCandidate {
        let settings =
            self.dimensions_of(learner).map(|dimension| (dimension.path.clone(), dimension.domain.value_at(uniform()))).collect();
        SearchCandidate { learner, settings }
    }
}

impl SearchDomain {
    /// Returns all choices, or both bounds of an interval.
    pub fn boundary_values(&self) -> Vec<Value> {
        match self {
            Self::Choices(values) => values.clone(),
            Self::Range(interval) => interval.evenly_spaced(2),
        }
    }

    /// Maps a number in [0, 1) to a choice, or to a value in the interval.
    pub(super) fn value_at(&self, fraction: f64) -> Value {
        match self {
            Self::Choices(values) => values.get((fraction * values.len() as f64) as usize).cloned().unwrap_or_default(),
            Self::Range(interval) => interval.value_at(fraction),
        }
    }
}

impl SearchCandidate {
    /// Returns a copy with one hyperparameter set to `value`.
    #[must_use]
    pub fn with_value(&self, dimension: &SearchDimension, value: Value) -> Self {
        let mut out = self.clone();
        out.settings.insert(dimension.path.clone(), value);
        out
    }
}
