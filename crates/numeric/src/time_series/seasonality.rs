//! Classical seasonal decomposition, updated online: the mean deviation of each phase from a centered moving average.
//!
//! The deviations are shrunk by how well they have predicted later ones, so a series without a season is not adjusted.

/// The smallest weight of a new deviation in the mean of its phase, which lets a season change.
const MIN_UPDATE_WEIGHT: f64 = 0.2;
/// The number of cycles over which the reliability of a season is measured.
const MEMORY_CYCLES: f64 = 8.0;
/// The smallest seasonal factor. Dividing by a smaller one would mostly amplify noise.
const MIN_FACTOR: f64 = 0.05;

/// The seasonal effect in one period.
#[derive(Clone, Copy)]
pub(super) struct SeasonalEffect {
    pub factor: f64,
    pub shift: f64,
}

impl SeasonalEffect {
    pub fn apply(self, adjusted: f64) -> f64 {
        adjusted * self.factor + self.shift
    }

    pub fn remove(self, value: f64) -> f64 {
        (value - self.shift) / self.factor
    }
}

/// The pattern of one season.
#[derive(Default)]
struct SeasonalPattern {
    /// The mean deviation of each phase, and its number of observations.
    phases: Vec<(f64, f64)>,
    /// Discounted sums for the regression of new deviations on their expected values.
    products: f64,
    expected_squares: f64,
    actual_squares: f64,
    /// The slope of that regression, from 0 to 1.
    reliability: f64,
}

impl SeasonalPattern {
    fn update(&mut self, period: usize, deviation: f64) {
        let length = self.phases.len();
        let (mean, count) = &mut self.phases[period % length];
        if *count > 0.0 {
            let discount = 1.0 - 1.0 / (MEMORY_CYCLES * length as f64);
            self.products = discount * self.products + deviation * *mean;
            self.expected_squares = discount * self.expected_squares + *mean * *mean;
            self.actual_squares = discount * self.actual_squares + deviation * deviation;
            self.reliability = (self.products / (self.expected_squares + f64::MIN_POSITIVE)).clamp(0.0, 1.0);
        }
        *count += 1.0;
        *mean += (deviation - *mean) * (1.0 / *count).max(MIN_UPDATE_WEIGHT);
    }

    fn deviation(&self, period: usize) -> f64 {
        self.phases[period % self.phases.len()].0
    }
}

/// A short and a long season. The long one explains what the short one leaves.
pub(super) struct SeasonalDecomposition {
    is_multiplicative: bool,
    patterns: [SeasonalPattern; 2],
}

impl SeasonalDecomposition {
    pub fn new(seasons: [usize; 2], is_multiplicative: bool) -> Self {
        let patterns = seasons.map(|length| SeasonalPattern { phases: vec![(0.0, 0.0); length], ..SeasonalPattern::default() });
        Self { is_multiplicative, patterns }
    }

    /// Records the value of a period, and the moving average around it, for season 0 or 1.
    pub fn update(&mut self, season: usize, period: usize, value: f64, average: f64) {
        let value = if season == 0 { value } else { self.shrunk_effect(0, period).remove(value) };
        if !self.is_multiplicative {
            self.patterns[season].update(period, value - average);
        } else if average > 0.0 {
            self.patterns[season].update(period, value / average - 1.0);
        }
    }

    /// Returns the effect of both seasons.
    pub fn effect(&self, period: usize) -> SeasonalEffect {
        let [short, long] = [0, 1].map(|season| self.shrunk_effect(season, period));
        SeasonalEffect { factor: short.factor * long.factor, shift: short.shift + long.shift }
    }

    /// Returns the effect of the short season without shrinkage.
    pub fn full_effect(&self, period: usize) -> SeasonalEffect {
        self.to_effect(self.patterns[0].deviation(period))
    }

    /// Returns the correlation between the expected and the actual deviations of a season.
    pub fn strength(&self, season: usize) -> f64 {
        let pattern = &self.patterns[season];
        pattern.products / (pattern.expected_squares.sqrt() * pattern.actual_squares.sqrt() + f64::MIN_POSITIVE)
    }

    fn shrunk_effect(&self, season: usize, period: usize) -> SeasonalEffect {
        self.to_effect(self.patterns[season].reliability * self.patterns[season].deviation(period))
    }

    fn to_effect(&self, deviation: f64) -> SeasonalEffect {
        match self.is_multiplicative {
            true => SeasonalEffect { factor: (1.0 + deviation).max(MIN_FACTOR), shift: 0.0 },
            false => SeasonalEffect { factor: 1.0, shift: deviation },
        }
    }
}
