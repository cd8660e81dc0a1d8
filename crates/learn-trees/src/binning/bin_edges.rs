//! Quantile binning: computes a column's bin edges from a sorted sample.
//!
//! A column with few distinct values gets one bin per value. Otherwise the bins have about equal counts, and very
//! frequent values get their own bins. This follows LightGBM's `GreedyFindBin` and its `min_data_in_bin`.

use super::bins::{FeatureBins, is_exact_f32, round_up};

/// The minimum number of sampled rows per bin, used if leaves need at least that many rows. Thresholds between single
/// rows would mostly fit noise.
pub const MIN_DATA_IN_BIN: usize = 3;
/// With one bin per value, an edge may move this fraction of the gap away from the midpoint to become representable as
/// `f32`.
const EDGE_TOLERANCE: f64 = 0.125;

/// A run of equal or nearly equal values in the sorted sample.
#[derive(Debug, Clone, Copy, PartialEq)]
struct ValueRun {
    low: f64,
    high: f64,
    rows: usize,
}

/// Computes at most `max_bins` bins from the sorted nonzero values of a sample and its number of zeros.
///
/// If there are more distinct values than bins, the bins are sized to hold at least `min_data_in_bin` rows.
///
/// # Panics
/// Panics if `max_bins` or `min_data_in_bin` is 0.
pub(crate) fn find_bins(sorted: &[f64], zeros: usize, max_bins: usize, min_data_in_bin: usize) -> FeatureBins {
    let (negative, positive) = sorted.split_at(sorted.partition_point(|value| *value < 0.0));
    let mut runs = Vec::with_capacity(sorted.len() + 1);
    append_to_runs(&mut runs, negative, 1);
    if zeros > 0 {
        append_to_runs(&mut runs, &[0.0], zeros);
    }
    append_to_runs(&mut runs, positive, 1);
    bins_from_runs(runs, sorted.len() + zeros, max_bins, min_data_in_bin)
}

/// Computes the bins from the runs of distinct values, which cover `rows` rows in total.
fn bins_from_runs(mut runs: Vec<ValueRun>, rows: usize, max_bins: usize, min_data_in_bin: usize) -> FeatureBins {
    assert!(max_bins > 0 && min_data_in_bin > 0, "the bin count and the rows per bin must be positive");
    // A boundary is the index of the first run of a bin. Start with one bin per run.
    let mut boundaries: Vec<usize> = (1..runs.len().min(max_bins)).collect();
    // The fraction of a gap by which an edge may move to become representable as `f32`.
    let mut tolerance = EDGE_TOLERANCE;
    if runs.len() > max_bins {
        if runs.iter().all(|run| run.low == run.high && is_exact_f32(run.high)) {
            tolerance = 1.0;
        } else if let Some(rounded_runs) = round_runs_to_f32(&runs, rows / max_bins) {
            (runs, tolerance) = (rounded_runs, 1.0);
        }
        boundaries = greedy_boundaries(&runs, rows, max_bins.min(rows / min_data_in_bin).max(1));
    }
    let edges = boundaries.iter().map(|&end| edge_between(runs[end - 1].high, runs[end].low, tolerance)).collect();
    let starts = std::iter::once(0).chain(boundaries.iter().copied());
    let run_ranges = starts.zip(boundaries.iter().copied().chain([runs.len()]));
    let center = |(start, end): (usize, usize)| match runs.get(start..end) {
        Some([first, .., last]) => (first.low + last.high) * 0.5,
        Some([only]) => (only.low + only.high) * 0.5,
        _ => 0.0,
    };
    FeatureBins::Numeric { edges, centers: run_ranges.map(center).collect() }
}

/// Appends the next larger values, each of which occurs in `rows` rows. Adjacent `f64` values count as equal, because
/// they usually differ only by rounding.
fn append_to_runs(runs: &mut Vec<ValueRun>, values: &[f64], rows: usize) {
    let Some(&first) = values.first() else { return };
    let mut run = runs.pop().unwrap_or(ValueRun { low: first, high: first, rows: 0 });
    for &value in values {
        if value > run.high.next_up() {
            runs.push(run);
            run = ValueRun { low: value, high: value, rows: 0 };
        }
        run.high = value;
        run.rows += rows;
    }
    runs.push(run);
}

/// Rounds the runs up to `f32`, which is faster to compare. Returns `None` if that would merge distinct values into a
/// run of at least half of `rows_per_bin`.
fn round_runs_to_f32(runs: &[ValueRun], rows_per_bin: usize) -> Option<Vec<ValueRun>> {
    let mut rounded_runs: Vec<ValueRun> = Vec::with_capacity(runs.len());
    for run in runs {
        let value = f64::from(round_up(run.high));
        match rounded_runs.last_mut() {
            Some(last) if last.high == value => {
                last.rows += run.rows;
                if 2 * last.rows >= rows_per_bin {
                    return None;
                }
            }
            _ => rounded_runs.push(ValueRun { low: value, high: value, rows: run.rows }),
        }
    }
    Some(rounded_runs)
}

/// Groups the runs into bins of about equal counts. Returns the index of the first run of every bin except the first.
fn greedy_boundaries(runs: &[ValueRun], total: usize, max_bins: usize) -> Vec<usize> {
    let rows_per_bin = total.div_ceil(max_bins);
    // A value that fills a bin by itself gets its own bin, and the other rows share the remaining bins.
    let is_heavy = |i: usize| runs[i].rows >= rows_per_bin;
    let mut bins_left = max_bins;
    let mut rows_left = total;
    for (i, run) in runs.iter().enumerate() {
        if is_heavy(i) {
            bins_left -= 1;
            rows_left -= run.rows;
        }
    }
    let mean_bin_size = |rows: usize, bins: usize| if bins == 0 { usize::MAX } else { rows.div_ceil(bins) };
    let mut target_bin_size = mean_bin_size(rows_left, bins_left);
    let mut boundaries = Vec::with_capacity(max_bins - 1);
    let mut rows = 0;
    for (i, run) in runs.iter().enumerate().take(runs.len() - 1) {
        if boundaries.len() + 1 == max_bins {
            break;
        }
        if !is_heavy(i) {
            rows_left -= run.rows;
        }
        rows += run.rows;
        let is_full = rows >= target_bin_size;
        // Close a bin that is at least half full if the next value needs a bin of its own.
        let closes_before_heavy = is_heavy(i + 1) && rows >= target_bin_size.div_ceil(2).max(1);
        if is_heavy(i) || is_full || closes_before_heavy {
            boundaries.push(i + 1);
            rows = 0;
            if !is_heavy(i) {
                bins_left = bins_left.saturating_sub(1);
                target_bin_size = mean_bin_size(rows_left, bins_left);
            }
        }
    }
    boundaries
}

/// Returns an edge `t` with `low <= t < high`: the midpoint, or the nearest `f32` if that is within `tolerance` times
/// the gap.
fn edge_between(low: f64, high: f64, tolerance: f64) -> f64 {
    let middle = (low + high) * 0.5;
    let nearest_f32 = f64::from(middle as f32);
    if low <= nearest_f32 && nearest_f32 < high && (nearest_f32 - middle).abs() <= (high - low) * tolerance {
        return nearest_f32;
    }
    // There is no `f32` between two adjacent `f32` values, so use the lower one.
    let are_adjacent = is_exact_f32(low) && is_exact_f32(high) && (low as f32).next_up() == high as f32;
    if are_adjacent || !(low <= middle && middle < high) { low } else { middle }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::binning::bin_sample::{key_of, value_of};

    fn keys(values: impl IntoIterator<Item = f64>) -> Vec<u64> {
        let mut out: Vec<u64> = values.into_iter().map(key_of).collect();
        out.sort_unstable();
        out
    }

    /// Returns the edges and the centers of the bins.
    fn bins(sorted: &[u64], max_bins: usize, min_data_in_bin: usize) -> (Vec<f64>, Vec<f64>) {
        let values: Vec<f64> = sorted.iter().copied().map(value_of).filter(|x| *x != 0.0).collect();
        match find_bins(&values, sorted.len() - values.len(), max_bins, min_data_in_bin) {
            FeatureBins::Numeric { edges, centers } => (edges, centers),
            FeatureBins::Categories { .. } => (Vec::new(), Vec::new()),
        }
    }

    fn edges(sorted: &[u64], max_bins: usize, min_data_in_bin: usize) -> Vec<f64> {
        bins(sorted, max_bins, min_data_in_bin).0
    }

    #[test]
    fn few_distinct_values_get_one_bin_each() {
        assert_eq!(bins(&keys([3.0, 1.0, 1.0, 2.0]), 255, MIN_DATA_IN_BIN), (vec![1.5, 2.5], vec![1.0, 2.0, 3.0]));
        assert_eq!(bins(&keys([7.0; 9]), 255, 1), (vec![], vec![7.0]));
        assert_eq!(bins(&[], 255, 1), (vec![], vec![0.0]));
        let adjacent_values = [1.0f32, 1.0f32.next_up()].map(f64::from);
        assert_eq!(edges(&keys(adjacent_values), 255, 1), [1.0]);
        assert_eq!(edges(&keys([0.1 + 0.2, 0.3, 0.5]), 255, 1), [f64::from(0.4f32)]);
        assert_eq!(edges(&keys([f32::MIN, f32::MAX].map(f64::from)), 255, 1), [0.0]);
        // At this magnitude, adjacent `f32` values are 128 apart.
        let seconds = keys((0..60).map(|s| 1_750_000_000.0 + f64::from(s)));
        assert_eq!(edges(&seconds, 255, MIN_DATA_IN_BIN), (0..59).map(|s| 1_750_000_000.5 + f64::from(s)).collect::<Vec<_>>());
        let tenths = edges(&keys((1..9).map(|i| f64::from(i) * 0.1)), 255, 1);
        assert!(tenths.iter().all(|&edge| is_exact_f32(edge)));
    }

    #[test]
    fn bins_respect_min_data_in_bin() {
        let sorted_keys = keys((0..30).map(f64::from));
        assert_eq!(edges(&sorted_keys, 20, 3), (0..9).map(|i| f64::from(3 * i + 3) - 0.5).collect::<Vec<_>>());
        assert_eq!(bins(&sorted_keys, 20, 3).1[..3], [1.0, 4.0, 7.0]);
        assert_eq!(edges(&sorted_keys, 20, 1).len(), 19);
        assert!(edges(&keys([1.0, 2.0]), 1, 3).is_empty());
    }

    #[test]
    fn edges_are_f32_when_its_precision_suffices() {
        let edges_for =
            |origin: f64, step: f64| edges(&keys((0..50_000).map(|i| origin + f64::from(i) * step)), 255, MIN_DATA_IN_BIN);
        let fine_edges = edges_for(0.3, 1e-5);
        assert!(fine_edges.len() > 250 && fine_edges.iter().all(|&edge| is_exact_f32(edge)));
        // Millisecond timestamps within one minute. At this magnitude, adjacent `f32` values are 131,072 apart.
        let timestamp_edges = edges_for(1.75e12, 1.0);
        assert!(
            timestamp_edges.len() > 250 && timestamp_edges.iter().all(|&edge| (1.75e12..1.75e12 + 5e4).contains(&edge)),
            "{}",
            timestamp_edges.len()
        );
    }

    #[test]
    fn bins_are_balanced_and_frequent_values_end_a_bin() {
        let sorted = keys((0..10_000).map(|i| if i % 4 == 0 { 17.0 } else { f64::from(i) }));
        let edges = edges(&sorted, 100, MIN_DATA_IN_BIN);
        assert!(edges.len() >= 95 && edges.len() < 100, "{}", edges.len());
        assert!(edges.windows(2).all(|w| w[0] < w[1]));
        let bin = |x: f64| edges.iter().filter(|&&e| x > e).count();
        assert!(bin(17.0) < bin(18.0));
        let mut counts = vec![0; edges.len() + 1];
        for &key in &sorted {
            counts[bin(value_of(key))] += 1;
        }
        assert!(counts.iter().filter(|&&c| c > 150).count() == 1 && counts[bin(17.0)] < 2_500 + 38, "{counts:?}");
    }
}
