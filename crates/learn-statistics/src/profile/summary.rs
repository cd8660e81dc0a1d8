//! Summary statistics for column profiles: moments, quantiles and the most frequent values. They are computed from
//! [`SortedRuns`], which are sorted lists of distinct values and their counts. Numbers are represented by their
//! order-preserving integer sort keys.

use sheaf_learn_core::radix_sort::sort_float_keys;
use sheaf_numeric::simd::{SimdKernel, SimdLevel, SimdVector};

use super::{ColumnProfile, FrequentValue, MAX_TOP_VALUES, NumberProfile, PROBABILITIES, ProfileValue, SortedRuns};
use crate::compensated::CompensatedSum;
use crate::histogram::ColumnDistribution;
use crate::quantiles::interpolated_quantile;
use crate::sort_key::{from_sort_key, to_sort_key};

/// Counts the finite numbers by sort key.
pub fn count_finite_numbers(numbers: impl Iterator<Item = f64>) -> SortedRuns<u64, u64> {
    let mut numbers: Vec<f64> = numbers.collect();
    numbers.retain(|number| number.is_finite());
    let used_bits = numbers.iter().fold(0u64, |bits, number| bits | number.to_bits());
    let keys = sort_float_keys(numbers.into_iter().map(to_sort_key).collect(), used_bits.trailing_zeros());
    let mut runs = Vec::with_capacity(keys.len());
    for run in keys.chunk_by(|left, right| left == right) {
        runs.push((run[0], run.len() as u64));
    }
    runs.shrink_to_fit();
    runs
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
        let rows = total_count(&self.0);
        let [mean, variance, third_moment, fourth_moment] =
            SimdLevel::detect().run(CentralMomentsKernel { counts: &self.0, rows: rows as f64 });
        let if_finite = |value: f64| value.is_finite().then_some(value);
        let zeros = self.0.binary_search_by(|(value, _)| value.total_cmp(&0.0)).map_or(0, |index| self.0[index].1);
        NumberProfile {
            infinite,
            zeros,
            min: self.0.first().map(|(value, _)| *value),
            max: self.0.last().map(|(value, _)| *value),
            mean: if_finite(mean),
            variance: if_finite(variance),
            skewness: if_finite(third_moment / (variance * variance.sqrt())),
            kurtosis: if_finite(fourth_moment / (variance * variance) - 3.0),
            quantiles: self.quantiles(rows),
        }
    }

    /// Returns the drift histogram, or `None` if no edges are requested.
    pub(super) fn histogram(&self, edges: Option<u64>) -> Option<ColumnDistribution> {
        Some(ColumnDistribution::from_numbers(&self.0, edges?))
    }

    /// Returns the quantiles at [`PROBABILITIES`], or an empty list if there are no values.
    fn quantiles(&self, rows: u64) -> Vec<f64> {
        let mut end = 0;
        let accumulate = move |(_, count): &(f64, u64)| {
            end += count;
            end
        };
        let cumulative_counts: Vec<u64> = self.0.iter().map(accumulate).collect();
        let value_at_rank = |rank: u64| self.0[cumulative_counts.partition_point(|end| *end <= rank)].0;
        PROBABILITIES.iter().filter(|_| rows > 0).map(|p| interpolated_quantile(rows, *p, value_at_rank)).collect()
    }
}

/// A SIMD kernel that returns the mean and the second, third and fourth central moments, or NaN if there are no values.
struct CentralMomentsKernel<'a> {
    counts: &'a [(f64, u64)],
    rows: f64,
}

impl SimdKernel for CentralMomentsKernel<'_> {
    type Output = [f64; 4];

    #[inline(always)]
    fn run<V: SimdVector>(self) -> [f64; 4] {
        let mut total = CompensatedSum::default();
        for &(value, count) in self.counts {
            total.add(value * count as f64);
        }
        let mean = if let [(constant, _)] = self.counts { *constant } else { total.value() / self.rows };
        let mut sums = [CompensatedSum::default(); 3];
        for &(value, count) in self.counts {
            let deviation = value - mean;
            let mut power = deviation;
            for sum in &mut sums {
                power *= deviation;
                sum.add(power * count as f64);
            }
        }
        let [variance, third_moment, fourth_moment] = sums.map(|sum| sum.value() / self.rows);
        [mean, variance, third_moment, fourth_moment]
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
        mean_words: None,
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
