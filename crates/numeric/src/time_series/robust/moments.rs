//! Means, differences and slopes of series with missing values.

/// Differences below this fraction of a series' size are rounding errors.
pub(super) const RELATIVE_PRECISION: f64 = 1e-7;

/// Returns the mean of the values that are not missing, or 0 if there are none.
pub(super) fn mean(values: impl Iterator<Item = f64>) -> f64 {
    let (sum, count) = values.filter(|value| !value.is_nan()).fold((0.0, 0.0), |(sum, count), value| (sum + value, count + 1.0));
    ratio(sum, count)
}

pub(super) fn mean_magnitude(values: &[f64]) -> f64 {
    mean(values.iter().map(|value| value.abs()))
}

/// Returns the quotient, or 0 if it is missing or the denominator is 0.
pub(super) fn ratio(numerator: f64, denominator: f64) -> f64 {
    if denominator > 0.0 && !numerator.is_nan() { numerator / denominator } else { 0.0 }
}

pub(super) fn square(value: f64) -> f64 {
    value * value
}

/// Returns the change of each value over `lag` periods.
pub(super) fn differences(values: &[f64], lag: usize) -> impl Iterator<Item = f64> {
    values.iter().zip(&values[lag.min(values.len())..]).map(|(earlier, later)| later - earlier)
}

/// Returns the mean period and the mean value of some observations.
pub(super) fn centroid(periods: &[usize], values: &[f64]) -> (f64, f64) {
    (mean(periods.iter().map(|period| *period as f64)), mean(values.iter().copied()))
}

/// Returns the change per period between the first and the second half of some observations.
pub(super) fn slope(periods: &[usize], values: &[f64]) -> f64 {
    let half = values.len() / 2;
    let [first, second] = [0, values.len() - half].map(|start| centroid(&periods[start..][..half], &values[start..][..half]));
    ratio(second.1 - first.1, second.0 - first.0)
}

/// Returns the sum of the values before each index, up to and including their number.
pub(super) fn prefix_sums(values: impl ExactSizeIterator<Item = f64>) -> Vec<f64> {
    let mut sums = vec![0.0; values.len() + 1];
    for (index, value) in values.enumerate() {
        sums[index + 1] = sums[index] + value;
    }
    sums
}

/// Returns the mean of every `length` consecutive periods. A missing value counts as the previous one.
pub(super) fn moving_averages(values: &[f64], length: usize) -> Vec<f64> {
    let mut latest = values.iter().copied().find(|value| !value.is_nan()).unwrap_or_default();
    let sums = prefix_sums(values.iter().map(|value| {
        if !value.is_nan() {
            latest = *value;
        }
        latest
    }));
    differences(&sums, length).map(|sum| sum / length as f64).collect()
}
