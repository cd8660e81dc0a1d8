//! Local baselines: compares each value with the medians of the comparable periods before and after it.

use super::moments::{RELATIVE_PRECISION, mean, mean_magnitude};

/// The number of periods that are searched on each side, as a multiple of the number that is needed.
const SEARCH_FACTOR: usize = 3;
/// The ratio of the standard deviation of a normal distribution to its mean absolute deviation.
const DEVIATIONS_PER_MEAN: f64 = 1.25;
const WINSORIZING_ROUNDS: usize = 3;

/// The periods that show what a value would have been without an event.
#[derive(Clone, Copy)]
pub(super) struct Neighborhood {
    /// The distance between comparable periods, such as 7 for the same day of the week.
    pub stride: usize,
    /// The number of neighbors on each side.
    pub count: usize,
    /// Whether to take their mean, because the median of an intermittent series is zero.
    pub is_intermittent: bool,
}

/// The values of a window, from which the effects of events are subtracted one after the other.
pub(super) struct LocalDeviations {
    pub values: Vec<f64>,
    /// The usual value before and after each period.
    sides: Vec<[f64; 2]>,
    /// The standard deviation of an ordinary value from its neighbors.
    pub noise: f64,
}

impl LocalDeviations {
    /// `is_marked` tells the periods with an event, which are no neighbors. Rounding errors are relative to `unit`, or else
    /// to the values.
    pub fn new(values: Vec<f64>, is_marked: &[bool], neighborhood: Neighborhood, unit: Option<f64>) -> Self {
        let Neighborhood { stride, count, is_intermittent } = neighborhood;
        let is_ordinary = |index: &usize| values.get(*index).is_some_and(|value| !value.is_nan()) && !is_marked[*index];
        let mut nearest = Vec::with_capacity(count);
        let mut summarize = |index: usize, direction: isize| {
            let distances = (1..=SEARCH_FACTOR * count).map(|step| direction * (step * stride) as isize);
            let neighbors = distances.filter_map(|distance| index.checked_add_signed(distance)).filter(is_ordinary);
            nearest.clear();
            nearest.extend(neighbors.take(count).map(|neighbor| values[neighbor]));
            nearest.sort_unstable_by(f64::total_cmp);
            match nearest.len() {
                0 => f64::NAN,
                _ if is_intermittent => mean(nearest.iter().copied()),
                length => (nearest[(length - 1) / 2] + nearest[length / 2]) / 2.0,
            }
        };
        let sides = (0..values.len()).map(|index| [summarize(index, -1), summarize(index, 1)]).collect();

        let precision = RELATIVE_PRECISION * unit.unwrap_or_else(|| mean_magnitude(&values));
        let ordinary: Vec<usize> = (0..values.len()).filter(is_ordinary).collect();
        let mut local = Self { values, sides, noise: 0.0 };
        let sizes: Vec<f64> = ordinary.iter().map(|index| local.deviation(*index).abs()).filter(|size| !size.is_nan()).collect();
        // The large values of an intermittent series are its noise.
        let rounds = if is_intermittent { 0 } else { WINSORIZING_ROUNDS };
        let winsorize = |typical: f64, _| mean(sizes.iter().map(|size| size.min(3.0 * typical)));
        local.noise = DEVIATIONS_PER_MEAN * (0..rounds).fold(mean_magnitude(&sizes), winsorize) + precision;
        local
    }

    /// Returns the difference between a value and its neighbors. It is missing if there are none.
    pub fn deviation(&self, index: usize) -> f64 {
        let usual = match self.sides[index] {
            [before, after] if before.is_nan() => after,
            [before, after] if after.is_nan() => before,
            [before, after] => (before + after) / 2.0,
        };
        self.values[index] - usual
    }

    /// Returns how far a value lies beyond both sides, in units of the noise. Unlike the deviation, this is 0 at a new level.
    pub fn prominence(&self, index: usize) -> f64 {
        let [before, after] = self.sides[index];
        if before.is_nan() || after.is_nan() {
            return f64::NAN;
        }
        (self.values[index] - self.values[index].clamp(before.min(after), before.max(after))) / self.noise
    }
}
