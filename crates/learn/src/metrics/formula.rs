//! Measures of one's own: arithmetic over aggregates of terms. A term is a number of each row that somebody else has computed into a
//! column, NaN for null; as in SQL nulls do not count, and rows have no weights.

use serde::{Deserialize, Serialize};

use super::table::Outcome;
use crate::algorithm::Merge;
use crate::math;
use crate::statistics::compensated::Compensated;

/// A measure. Aggregates name their terms by number.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Formula {
    /// A constant.
    Number(f64),
    /// The sum of a term; 0 of no row.
    Sum(usize),
    /// Rows that have the term.
    Count(usize),
    /// Its least value.
    Min(usize),
    /// Its greatest value.
    Max(usize),
    /// One of [`FUNCTIONS`] with its arguments.
    Call(String, Vec<Formula>),
}

/// Name, number of arguments, and what it computes.
pub type Function = (&'static str, usize, fn(&[f64]) -> f64);

/// What may stand around aggregates.
pub const FUNCTIONS: &[Function] = &[
    ("+", 2, |x| x[0] + x[1]),
    ("-", 2, |x| x[0] - x[1]),
    ("*", 2, |x| x[0] * x[1]),
    ("/", 2, |x| if x[1] == 0.0 { f64::NAN } else { x[0] / x[1] }),
    ("abs", 1, |x| x[0].abs()),
    ("sqrt", 1, |x| x[0].sqrt()),
    ("ln", 1, |x| math::ln(x[0])),
    ("exp", 1, |x| math::exp(x[0])),
    ("power", 2, |x| math::pow(x[0], x[1])),
    ("least", 2, |x| x[0].min(x[1])),
    ("greatest", 2, |x| x[0].max(x[1])),
    ("nullif", 2, |x| if x[0] == x[1] { f64::NAN } else { x[0] }),
    ("coalesce", 2, |x| if x[0].is_nan() { x[1] } else { x[0] }),
];

/// What aggregates need of a term over some rows.
#[derive(Debug, Clone, Copy, Default, PartialEq, Serialize, Deserialize)]
pub struct Total {
    sum: Compensated,
    count: u64,
    /// Least and greatest value.
    ends: Option<(f64, f64)>,
}

impl Total {
    /// Takes in a row.
    pub fn add(&mut self, value: f64) {
        if !value.is_nan() {
            self.merge(Self { sum: Compensated::of([value]), count: 1, ends: Some((value, value)) });
        }
    }

    /// Whether no term was infinite, nor their sum.
    pub fn is_finite(&self) -> bool {
        self.sum.value().is_finite()
    }
}

impl Merge for Total {
    fn merge(&mut self, right: Self) {
        self.sum += right.sum;
        self.count += right.count;
        self.ends = match (self.ends, right.ends) {
            (Some(a), Some(b)) => Some((if b.0 < a.0 { b.0 } else { a.0 }, if b.1 > a.1 { b.1 } else { a.1 })),
            (one, other) => one.or(other),
        };
    }
}

impl Formula {
    /// Its value, from the totals of all terms.
    ///
    /// # Errors
    /// It is no finite number.
    pub fn value(&self, totals: &[Total]) -> Outcome {
        Some(self.number(totals)).filter(|value| value.is_finite()).ok_or("it divides by 0, or is null or infinite")
    }

    fn number(&self, totals: &[Total]) -> f64 {
        let found = match self {
            Formula::Number(value) => Some(*value),
            Formula::Sum(term) => totals.get(*term).map(|total| total.sum.value()),
            Formula::Count(term) => totals.get(*term).map(|total| total.count as f64),
            Formula::Min(term) => totals.get(*term).and_then(|total| total.ends).map(|ends| ends.0),
            Formula::Max(term) => totals.get(*term).and_then(|total| total.ends).map(|ends| ends.1),
            Formula::Call(name, arguments) => {
                let values: Vec<f64> = arguments.iter().map(|argument| argument.number(totals)).collect();
                FUNCTIONS.iter().find(|(known, takes, _)| known == name && *takes == values.len()).map(|(.., of)| of(&values))
            }
        };
        found.unwrap_or(f64::NAN)
    }
}

/// Measures with the columns of their terms.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Measures {
    /// Each by its name.
    pub formulas: Vec<(String, Formula)>,
    /// Of each term the column for rows that are predicted negative, and that for positive ones: so one encoding serves every
    /// threshold. Where there are no two classes, one column twice.
    pub terms: Vec<[usize; 2]>,
}
