//! What a search chooses among: learners, and settings with their values.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::math::{exp, ln};

/// The values of a setting.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Domain {
    /// These; at least one.
    Choices(Vec<Value>),
    /// Numbers between two ends.
    Range(Interval),
}

/// Numbers from `low` to `high`, both included.
#[derive(Debug, Clone, Copy, PartialEq, Serialize, Deserialize)]
pub struct Interval {
    /// The least; above 0 on a logarithmic scale.
    pub low: f64,
    /// The greatest, above `low`.
    pub high: f64,
    /// Whether every factor of ten is as likely as another.
    pub log: bool,
    /// Whether they are whole.
    pub whole: bool,
}

impl Interval {
    fn scaled(&self, x: f64) -> f64 {
        if self.log { ln(x) } else { x }
    }

    /// The ends on the scale of draws: whole numbers at the ends are as likely as their neighbours.
    fn ends(&self) -> (f64, f64) {
        let half = if self.whole { 0.5 } else { 0.0 };
        (self.scaled(self.low - half), self.scaled(self.high + half))
    }

    /// The value at a share of the way between two ends, with four digits, so that what a leaderboard shows can be typed.
    fn between(&self, (from, to): (f64, f64), share: f64) -> Value {
        let x = from + (to - from) * share;
        let x = if self.log { exp(x) } else { x };
        if self.whole {
            return Value::from(x.round().clamp(self.low, self.high) as i64);
        }
        // A narrow range far from 0 needs more of them.
        let digits = 3 + (ln(self.high.abs() / (self.high - self.low)) / std::f64::consts::LN_10).clamp(0.0, 13.0) as usize;
        Value::from(format!("{x:.digits$e}").parse().unwrap_or(x).clamp(self.low, self.high))
    }

    /// The value of a draw in [0, 1].
    pub fn at(&self, share: f64) -> Value {
        self.between(self.ends(), share)
    }

    /// The draw of a value.
    pub(super) fn share(&self, x: f64) -> f64 {
        let (from, to) = self.ends();
        (self.scaled(x) - from) / (to - from)
    }

    /// So many values at equal distances from end to end, at least two; fewer where whole ones meet.
    pub fn steps(&self, count: usize) -> Vec<Value> {
        let ends = (self.scaled(self.low), self.scaled(self.high));
        let mut values: Vec<Value> = (0..count).map(|step| self.between(ends, step as f64 / (count - 1) as f64)).collect();
        values.dedup();
        values
    }
}

/// A setting that is searched.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Axis {
    /// Its path in a job file: `train.l2`.
    pub path: String,
    /// The learners that it is searched for, by number.
    pub learners: Vec<usize>,
    /// Its values.
    pub domain: Domain,
}

/// One point of a space.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Candidate {
    /// Which learner, from 0.
    pub learner: usize,
    /// Values by their paths.
    pub settings: BTreeMap<String, Value>,
}

/// Learners and settings.
#[derive(Debug, Clone, Copy)]
pub struct Space<'a> {
    /// How many learners compete; at least one.
    pub learners: usize,
    /// The settings.
    pub axes: &'a [Axis],
}

impl<'a> Space<'a> {
    pub(super) fn axes_of(self, learner: usize) -> impl Iterator<Item = &'a Axis> {
        self.axes.iter().filter(move |axis| axis.learners.contains(&learner))
    }

    /// How many points it has; none if it has a range.
    pub fn size(self) -> Option<usize> {
        let values = |axis: &Axis| if let Domain::Choices(values) = &axis.domain { Some(values.len()) } else { None };
        let of = |learner| self.axes_of(learner).try_fold(1_usize, |size, axis| Some(size.saturating_mul(values(axis)?)));
        (0..self.learners).try_fold(0_usize, |size, learner| Some(size.saturating_add(of(learner)?)))
    }

    /// Its first points, learner after learner, the last setting changing fastest; of a range the ends.
    pub fn grid(self, most: usize) -> Vec<Candidate> {
        let of = |learner: usize| {
            self.axes_of(learner).fold(vec![Candidate { learner, ..Candidate::default() }], |before, axis| {
                let values = axis.domain.corners();
                before.iter().flat_map(|one| values.iter().map(|value| one.with(axis, value.clone()))).take(most).collect()
            })
        };
        (0..self.learners).flat_map(of).take(most).collect()
    }

    /// A value of a setting alone, and then beside each value of each other one: some are allowed only together.
    pub fn beside(self, learner: usize, axis: &Axis, value: &Value) -> Vec<Candidate> {
        let alone = Candidate { learner, ..Candidate::default() }.with(axis, value.clone());
        let others = self.axes_of(learner).filter(|other| other.path != axis.path);
        let pairs = others.flat_map(|other| other.domain.corners().into_iter().map(|value| alone.with(other, value)));
        std::iter::once(alone.clone()).chain(pairs).collect()
    }

    /// A point of a learner, from numbers in [0, 1).
    pub(super) fn draw(self, learner: usize, mut uniform: impl FnMut() -> f64) -> Candidate {
        let settings = self.axes_of(learner).map(|axis| (axis.path.clone(), axis.domain.at(uniform()))).collect();
        Candidate { learner, settings }
    }
}

impl Domain {
    /// All choices, or both ends.
    pub fn corners(&self) -> Vec<Value> {
        match self {
            Self::Choices(values) => values.clone(),
            Self::Range(interval) => interval.steps(2),
        }
    }

    pub(super) fn at(&self, share: f64) -> Value {
        match self {
            Self::Choices(values) => values.get((share * values.len() as f64) as usize).cloned().unwrap_or_default(),
            Self::Range(interval) => interval.at(share),
        }
    }
}

impl Candidate {
    /// The same with this value of a setting.
    #[must_use]
    pub fn with(&self, axis: &Axis, value: Value) -> Self {
        let mut out = self.clone();
        out.settings.insert(axis.path.clone(), value);
        out
    }
}
