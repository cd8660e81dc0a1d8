//! Level shift detection: finds the one change point after which a series has stayed at a clearly different level.

use super::moments::{RELATIVE_PRECISION, mean_magnitude, prefix_sums, square};

/// The number of values that each level needs. Fewer new ones may be a promotion.
const MIN_OLD_VALUES: usize = 12;
const MIN_NEW_VALUES: usize = 5;
/// The levels must differ by this many standard deviations of the values around them.
const MIN_DEVIATIONS: f64 = 3.0;
/// The two levels must leave at most this multiple of the noise that consecutive values show. A trend or a random walk, whose
/// halves differ too, leaves more.
const MAX_VARIANCE_RATIO: f64 = 1.6;

/// A lasting change of the level.
#[derive(Clone, Copy)]
pub(super) struct LevelShift {
    /// The index of the first value at the new level.
    pub start: usize,
    /// The new level minus the old one.
    pub change: f64,
}

/// Returns the shift in some values, none of which is missing.
pub(super) fn find_level_shift(values: &[f64]) -> Option<LevelShift> {
    let count = values.len();
    let sums = prefix_sums(values.iter().copied());
    let split = |start: usize| LevelShift {
        start,
        change: (sums[count] - sums[start]) / (count - start) as f64 - sums[start] / start as f64,
    };
    let explained = |shift: &LevelShift| square(shift.change) * (shift.start * (count - shift.start)) as f64;
    let shift = (1..count).map(split).max_by(|left, right| explained(left).total_cmp(&explained(right)))?;
    if shift.start < MIN_OLD_VALUES || count - shift.start < MIN_NEW_VALUES {
        return None;
    }

    let LevelShift { start, change } = shift;
    let old_level = sums[start] / start as f64;
    let to_residual = |(index, value): (usize, &f64)| value - old_level - if index < start { 0.0 } else { change };
    let residuals: Vec<f64> = values.iter().enumerate().map(to_residual).collect();
    let precision = square(RELATIVE_PRECISION * mean_magnitude(values));
    let variance = residuals.iter().copied().map(square).sum::<f64>() / (count - 2) as f64;
    let noise = residuals.windows(2).map(|pair| square(pair[1] - pair[0])).sum::<f64>() / (2 * (count - 2)) as f64;
    let is_clear = square(change) > square(MIN_DEVIATIONS) * (variance + precision);
    let is_step = variance <= MAX_VARIANCE_RATIO * noise + precision;
    // The latest value must not be on its way back.
    let lasts = residuals[count - 1] / change > -0.5;
    (is_clear && is_step && lasts).then_some(shift)
}
