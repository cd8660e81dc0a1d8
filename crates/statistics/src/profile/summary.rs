//! Summary statistics for column profiles: moments, quantiles and the most frequent values. They are computed from
//! [`SortedRuns`], which are sorted lists of distinct values and their counts. Numbers are represented by their
//! order-preserving integer sort keys.

use sheaf_learn_core::radix_sort::sort_float_keys;

use super::{ColumnProfile, FrequentValue, MAX_TOP_VALUES, NumberProfile, PROBABILITIES, ProfileValue, SortedRuns};
use crate::compensated::CompensatedSum;
use crate::histogram::ColumnDistribution;
use crate::quantiles::interpolated_quantile;
use crate::runs_from_sorted;
use crate::sort_key::{from_sort_key, to_sort_key};

/// Counts the finite numbers by sort key.
pub fn count_finite_numbers(numbers: impl Iterator<Item = f64>) -> SortedRuns<u64, u64> {
    let mut keys: Vec<u64> = Vec::with_capacity(numbers.size_hint().0);
    keys.extend(numbers.filter(|number| number.is_finite()).map(to_sort_key));
    let used_bits = keys.iter().fold(0u64, |bits, key| bits | from_sort_key(*key).to_bits());
    runs_from_sorted(sort_float_keys(keys, used_bits.trailing_zeros()).into_iter().map(|key| (key, 1)))
}

/// Returns the sum of all counts.
pub(super) fn total_count<V>(runs: &SortedRuns<V, u64>) -> u64 {
    runs.iter().map(|(_, rows)| rows).sum()
}

/// Distinct numbers with their row counts, in ascending order.
pub(super) struct NumberCounts(Vec<(f64, u64)>);

impl NumberCounts {
    /// Converts counts by sort key back to numbers.
    pub(super) fn new(runs: &SortedRuns<u64, u64>) -> Self {
        Self(runs.iter().map(|(key, rows)| (from_sort_key(*key), *rows)).collect())
    }

    /// Computes the numeric profile of the values.
    pub(super) fn profile(&self, infinite: u64) -> NumberProfile {
        let [mean, variance, third_moment, fourth_moment] = self.moments();
        let if_finite = |value: f64| value.is_finite().then_some(value);
        let zeros = self.0.iter().filter(|(value, _)| *value == 0.0).map(|(_, rows)| rows).sum();
        NumberProfile {
            infinite,
            zeros,
            min: self.0.first().map(|(value, _)| *value),
            max: self.0.last().map(|(value, _)| *value),
            mean: if_finite(mean),
            variance: if_finite(variance),
            skewness: if_finite(third_moment / (variance * variance.sqrt())),
            kurtosis: if_finite(fourth_moment / (variance * variance) - 3.0),
            quantiles: self.quantiles(),
        }
    }

    /// Returns the drift histogram, or `None` if no edges are requested.
    pub(super) fn histogram(&self, edges: Option<u64>) -> Option<ColumnDistribution> {
        Some(ColumnDistribution::from_numbers(&self.0, edges?))
    }

    /// Returns the mean and the second, third and fourth central moments, or NaN if there are no values.
    fn moments(&self) -> [f64; 4] {
        let rows = total_count(&self.0) as f64;
        let mean = match &self.0[..] {
            [(constant, _)] => *constant,
            counts => CompensatedSum::from_terms(counts.iter().map(|(value, count)| value * *count as f64)).value() / rows,
        };
        let mut sums = [CompensatedSum::default(); 3];
        for &(value, count) in &self.0 {
            let deviation = value - mean;
            let mut power = deviation;
            for sum in &mut sums {
                power *= deviation;
                sum.add(power * count as f64);
            }
        }
        let [variance, third_moment, fourth_moment] = sums.map(|sum| sum.value() / rows);
        [mean, variance, third_moment, fourth_moment]
    }

    /// Returns the quantiles at [`PROBABILITIES`], or an empty list if there are no values.
    fn quantiles(&self) -> Vec<f64> {
        let mut cumulative_counts = Vec::with_capacity(self.0.len());
        let mut rows = 0;
        for (_, count) in &self.0 {
            rows += count;
            cumulative_counts.push(rows);
        }
        let value_at_rank = |rank: u64| self.0[cumulative_counts.partition_point(|end| *end <= rank)].0;
        PROBABILITIES.iter().filter(|_| rows > 0).map(|p| interpolated_quantile(rows, *p, value_at_rank)).collect()
    }
}

/// Returns up to `limit` of the most frequent values. If not all values fit, those that occur once are omitted.
pub(super) fn most_frequent_values<V>(
    mut runs: SortedRuns<V, u64>,
    limit: usize,
    value: impl Fn(V) -> ProfileValue,
) -> Vec<FrequentValue> {
    if runs.len() > limit {
        runs.retain(|(_, rows)| *rows > 1);
    }
    // The sort is stable, so equally frequent values stay in ascending order.
    runs.sort_by_key(|(_, rows)| std::cmp::Reverse(*rows));
    runs.truncate(limit);
    runs.into_iter().map(|(v, rows)| FrequentValue { value: value(v), rows }).collect()
}

/// Builds the exact profile of a column with `rows` rows from the counts of all its values.
pub fn profile_from_counts<V>(
    name: &str,
    rows: u64,
    runs: SortedRuns<V, u64>,
    value: impl Fn(V) -> ProfileValue,
) -> ColumnProfile {
    let (sampled, distinct) = (total_count(&runs), runs.len() as u64);
    let top = most_frequent_values(runs, MAX_TOP_VALUES, value);
    let (name, data_type, missing) = (name.to_owned(), String::new(), rows - sampled);
    ColumnProfile {
        name,
        data_type,
        rows,
        missing,
        distinct,
        exact: true,
        sampled,
        top,
        lacks_words: false,
        numbers: None,
        histogram: None,
    }
}

impl ColumnProfile {
    /// Builds the exact profile of a numeric column from its number of infinite values and the counts of its finite
    /// values by sort key.
    pub fn from_number_counts(name: &str, rows: u64, infinite: u64, runs: SortedRuns<u64, u64>, edges: Option<u64>) -> Self {
        let summary = NumberCounts::new(&runs);
        let (numbers, histogram) = (Some(summary.profile(infinite)), summary.histogram(edges));
        let column = profile_from_counts(name, rows, runs, |key| ProfileValue::Number(from_sort_key(key)));
        Self { missing: column.missing - infinite, numbers, histogram, ..column }
    }
}
