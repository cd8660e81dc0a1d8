//! Custom metrics: arithmetic formulas over aggregates of per-row terms.
//!
//! A *term* is a per-row number that the caller has already computed into a column, with NaN for null. As in SQL,
//! aggregates ignore nulls. Row weights are not applied.

use serde::{Deserialize, Serialize};
use sheaf_learn_statistics::compensated::CompensatedSum;
use sheaf_numeric::math;
use sheaf_numeric::partial::MergeablePartial;

use super::outcome::MetricOutcome;

/// The expression tree of a custom metric. Aggregates refer to their terms by index.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum MetricFormula {
    /// A constant.
    Number(f64),
    /// The sum of a term, or 0 if there are no rows.
    Sum(usize),
    /// The number of rows in which a term is not null.
    Count(usize),
    /// The minimum of a term.
    Min(usize),
    /// The maximum of a term.
    Max(usize),
    /// One of [`FUNCTIONS`] with its arguments.
    Call(String, Vec<MetricFormula>),
}

/// A scalar function: its name, number of arguments and implementation.
pub type FormulaFunction = (&'static str, usize, fn(&[f64]) -> f64);

/// The operators and functions that can be applied to aggregates.
pub const FUNCTIONS: &[FormulaFunction] = &[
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

/// The sum, count, minimum and maximum of one term over a set of rows.
#[derive(Debug, Clone, Copy, Default, PartialEq, Serialize, Deserialize)]
pub struct TermTotal {
    sum: CompensatedSum,
    count: u64,
    /// The minimum and maximum.
    #[serde(rename = "ends")]
    min_max: Option<(f64, f64)>,
}

impl TermTotal {
    /// Adds the value of one row. NaN is ignored.
    pub fn add(&mut self, value: f64) {
        if !value.is_nan() {
            self.merge(Self { sum: CompensatedSum::from_terms([value]), count: 1, min_max: Some((value, value)) });
        }
    }

    /// Returns true if all values and their sum are finite.
    pub fn is_finite(&self) -> bool {
        self.sum.value().is_finite()
    }
}

impl MergeablePartial for TermTotal {
    fn merge(&mut self, right: Self) {
        self.sum += right.sum;
        self.count += right.count;
        self.min_max = match (self.min_max, right.min_max) {
            (Some(a), Some(b)) => Some((if b.0 < a.0 { b.0 } else { a.0 }, if b.1 > a.1 { b.1 } else { a.1 })),
            (left_range, right_range) => left_range.or(right_range),
        };
    }
}

impl MetricFormula {
    /// Evaluates the formula, given the totals of all terms.
    ///
    /// # Errors
    /// Returns an error if the result is not a finite number.
    pub fn value(&self, totals: &[TermTotal]) -> MetricOutcome {
        Some(self.evaluate(totals))
            .filter(|value| value.is_finite())
            .ok_or("the formula divides by zero, or its result is null or infinite")
    }

    fn evaluate(&self, totals: &[TermTotal]) -> f64 {
        let result = match self {
            MetricFormula::Number(value) => Some(*value),
            MetricFormula::Sum(term) => totals.get(*term).map(|total| total.sum.value()),
            MetricFormula::Count(term) => totals.get(*term).map(|total| total.count as f64),
            MetricFormula::Min(term) => totals.get(*term).and_then(|total| total.min_max).map(|min_max| min_max.0),
            MetricFormula::Max(term) => totals.get(*term).and_then(|total| total.min_max).map(|min_max| min_max.1),
            MetricFormula::Call(name, arguments) => {
                let values: Vec<f64> = arguments.iter().map(|argument| argument.evaluate(totals)).collect();
                FUNCTIONS
                    .iter()
                    .find(|(function_name, arity, _)| function_name == name && *arity == values.len())
                    .map(|(.., function)| function(&values))
            }
        };
        result.unwrap_or(f64::NAN)
    }
}

/// A set of custom metrics, with the columns that hold their terms.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct CustomMetrics {
    /// The name and formula of each metric.
    pub formulas: Vec<(String, MetricFormula)>,
    /// For each term, the column to use for rows predicted negative and the column for rows predicted positive. This
    /// lets one encoding serve every threshold. For tasks other than binary classification, both are the same column.
    pub terms: Vec<[usize; 2]>,
}
