//! The history of a time series up to a forecast's origin, with running sums and its seasonal decomposition.

use std::ops::Range;

use super::seasonality::SeasonalDecomposition;

/// The values of a series so far. Periods are numbered from 0, the first observation.
pub struct SeriesHistory {
    pub(super) seasons: [usize; 2],
    /// The value of every period, with gaps filled.
    pub(super) values: Vec<f64>,
    is_observed: Vec<bool>,
    /// The sum of the values before each period.
    prefix_sums: Vec<f64>,
    /// The latest observation in each phase of the short season.
    latest_by_phase: Vec<Option<f64>>,
    /// The sum and the number of absolute differences between observations: one season apart, and one period apart.
    differences: [(f64, f64); 2],
    minimum: f64,
    additive: SeasonalDecomposition,
    multiplicative: SeasonalDecomposition,
}

impl SeriesHistory {
    /// Creates an empty history with the lengths of a short and a long season. The length 1 means no season.
    pub fn new(seasons: [usize; 2]) -> Self {
        Self {
            seasons,
            values: Vec::new(),
            is_observed: Vec::new(),
            prefix_sums: vec![0.0],
            latest_by_phase: vec![None; seasons[0]],
            differences: [(0.0, 0.0); 2],
            minimum: f64::INFINITY,
            additive: SeasonalDecomposition::new(seasons, false),
            multiplicative: SeasonalDecomposition::new(seasons, true),
        }
    }

    /// Appends an observation. The periods since the previous one get its seasonally adjusted value.
    ///
    /// # Panics
    /// Panics unless the periods start at 0 and increase.
    pub fn observe(&mut self, period: usize, value: f64) {
        assert!(period >= self.values.len(), "periods must increase");
        if period > self.values.len() {
            let level = self.adjusted_value(self.values.len() - 1);
            for missing in self.values.len()..period {
                self.push(self.decomposition().effect(missing).apply(level), false);
            }
        }
        for (lag, (sum, count)) in [self.seasons[0], 1].into_iter().zip(&mut self.differences) {
            if period >= lag && self.is_observed[period - lag] {
                *sum += (value - self.values[period - lag]).abs();
                *count += 1.0;
            }
        }
        self.minimum = self.minimum.min(value);
        self.latest_by_phase[period % self.seasons[0]] = Some(value);
        self.push(value, true);
    }

    fn push(&mut self, value: f64, is_observed: bool) {
        let period = self.values.len();
        self.values.push(value);
        self.is_observed.push(is_observed);
        self.prefix_sums.push(self.prefix_sums[period] + value);
        // This value completes the centered moving average of the period half a season ago.
        for (season, length) in self.seasons.into_iter().enumerate() {
            let half = length / 2;
            if half == 0 || period < 2 * half || !self.is_observed[period - half] {
                continue;
            }
            let start = period - 2 * half;
            let average = (self.mean(start..start + length) + self.mean(period + 1 - length..period + 1)) / 2.0;
            for decomposition in [&mut self.additive, &mut self.multiplicative] {
                decomposition.update(season, period - half, self.values[period - half], average);
            }
        }
    }

    /// Returns the seasonal naive forecast: the latest observation in the same phase, or else the latest of all.
    pub fn seasonal_naive(&self, step: usize) -> f64 {
        let origin = self.values.len() - 1;
        self.latest_by_phase[(origin + step) % self.seasons[0]].unwrap_or(self.values[origin])
    }

    /// Returns the denominator of MASE: the mean absolute difference over one season, or in a short series over one period.
    pub fn naive_error(&self) -> f64 {
        self.differences.iter().find(|(_, count)| *count > 0.0).map_or(0.0, |(sum, count)| sum / count)
    }

    /// Returns whether any observation was negative.
    pub fn has_negative_values(&self) -> bool {
        self.minimum < 0.0
    }

    pub(super) fn decomposition(&self) -> &SeasonalDecomposition {
        if self.minimum > 0.0 { &self.multiplicative } else { &self.additive }
    }

    pub(super) fn adjusted_value(&self, period: usize) -> f64 {
        self.decomposition().effect(period).remove(self.values[period])
    }

    pub(super) fn mean(&self, periods: Range<usize>) -> f64 {
        (self.prefix_sums[periods.end] - self.prefix_sums[periods.start]) / periods.len() as f64
    }
}
