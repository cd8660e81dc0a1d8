//! Summary statistics from sorted value counts: moments, quantiles and the most frequent values.

use super::{ColumnProfile, Frequent, NumberProfile, PROBABILITIES, Runs, TOP, Value};
use crate::drift::Spread;
use crate::statistics::compensated::Compensated;
use crate::statistics::order::{key, value};
use crate::statistics::quantiles::interpolated;
use crate::statistics::runs_of_sorted;

/// Counts the finite numbers by sort key.
pub(crate) fn runs_of(numbers: impl Iterator<Item = f64>) -> Runs<u64, u64> {
    let mut keys: Vec<u64> = numbers.filter(|number| number.is_finite()).map(key).collect();
    keys.sort_unstable();
    runs_of_sorted(keys.into_iter().map(|key| (key, 1)))
}

/// Returns the sum of all counts.
pub(super) fn total<V>(runs: &Runs<V, u64>) -> u64 {
    runs.iter().map(|(_, rows)| rows).sum()
}

/// Distinct numbers with their row counts, in ascending order.
pub(super) struct Summary(Vec<(f64, u64)>);

impl Summary {
    /// Converts counts by sort key back to numbers.
    pub(super) fn new(runs: &Runs<u64, u64>) -> Self {
        Self(runs.iter().map(|(key, rows)| (value(*key), *rows)).collect())
    }

    /// Computes the numeric profile of the values.
    pub(super) fn profile(&self, infinite: u64) -> NumberProfile {
        let [mean, second, third, fourth] = self.moments();
        let known = |value: f64| value.is_finite().then_some(value);
        let zeros = self.0.iter().filter(|(value, _)| *value == 0.0).map(|(_, rows)| rows).sum();
        NumberProfile {
            infinite,
            zeros,
            min: self.0.first().map(|(value, _)| *value),
            max: self.0.last().map(|(value, _)| *value),
            mean: known(mean),
            variance: known(second),
            skewness: known(third / (second * second.sqrt())),
            kurtosis: known(fourth / (second * second) - 3.0),
            quantiles: self.quantiles(),
        }
    }

    /// Returns the drift histogram, or `None` if no edges are requested.
    pub(super) fn spread(&self, edges: Option<u64>) -> Option<Spread> {
        Some(Spread::of_numbers(&self.0, edges?))
    }

    /// Returns the mean and the second, third and fourth central moments, or NaN if there are no values.
    fn moments(&self) -> [f64; 4] {
        let rows = total(&self.0) as f64;
        let mean_of = |term: &dyn Fn(f64) -> f64| {
            Compensated::of(self.0.iter().map(|(value, rows)| term(*value) * *rows as f64)).value() / rows
        };
        let mean = match &self.0[..] {
            [(only, _)] => *only,
            _ => mean_of(&|value| value),
        };
        let power = |exponent: i32| mean_of(&|value| (0..exponent).fold(1.0, |product, _| product * (value - mean)));
        [mean, power(2), power(3), power(4)]
    }

    fn quantiles(&self) -> Vec<f64> {
        let mut ends = Vec::with_capacity(self.0.len());
        let mut rows = 0;
        for (_, more) in &self.0 {
            rows += more;
            ends.push(rows);
        }
        let at = |rank: u64| self.0[ends.partition_point(|end| *end <= rank)].0;
        PROBABILITIES.iter().filter(|_| rows > 0).map(|p| interpolated(rows, *p, at)).collect()
    }
}

/// Returns up to `limit` of the most frequent values. If not all values fit, those that occur once are omitted.
pub(super) fn frequent<V>(mut runs: Runs<V, u64>, most: usize, value: impl Fn(V) -> Value) -> Vec<Frequent> {
    if runs.len() > most {
        runs.retain(|(_, rows)| *rows > 1);
    }
    // The sort is stable, so equally frequent values stay in ascending order.
    runs.sort_by_key(|(_, rows)| std::cmp::Reverse(*rows));
    runs.truncate(most);
    runs.into_iter().map(|(v, rows)| Frequent { value: value(v), rows }).collect()
}

/// Builds the exact profile of a column with `rows` rows from the counts of all its values.
pub(crate) fn of_runs<V>(name: &str, rows: u64, runs: Runs<V, u64>, value: impl Fn(V) -> Value) -> ColumnProfile {
    let (sampled, distinct) = (total(&runs), runs.len() as u64);
    let top = frequent(runs, TOP, value);
    let (name, data_type, missing) = (name.to_owned(), String::new(), rows - sampled);
    ColumnProfile { name, data_type, rows, missing, distinct, exact: true, sampled, top, numbers: None, spread: None }
}

impl ColumnProfile {
    /// Builds the exact profile of a numeric column from its number of infinite values and the counts of its finite
    /// values by sort key.
    pub(crate) fn of_numbers(name: &str, rows: u64, infinite: u64, runs: Runs<u64, u64>, edges: Option<u64>) -> Self {
        let summary = Summary::new(&runs);
        let (numbers, spread) = (Some(summary.profile(infinite)), summary.spread(edges));
        let column = of_runs(name, rows, runs, |key| Value::Number(value(key)));
        Self { missing: column.missing - infinite, numbers, spread, ..column }
    }
}
