//! Classical seasonal decomposition with empirical Bayes shrinkage, which works from the first full cycle.
//!
//! The deviations from the trend are divided into a rough and a smooth *band*, such as a holiday and the summer. The
//! *reliability* of a band is its correlation between consecutive cycles. While a series has little evidence of its own, the
//! reliability is close to a prior that is pooled over all series.

use super::moments::{RELATIVE_PRECISION, mean, mean_magnitude, moving_averages, prefix_sums, ratio, square};

/// The reliability that is assumed without any evidence.
pub const DEFAULT_RELIABILITY: f64 = 0.3;
/// The prior counts like this many independent pairs of deviations.
const PRIOR_PAIRS: f64 = 8.0;
/// The weight of a cycle falls by this fraction per cycle, if the season is fully reliable.
const MAX_DECAY: f64 = 0.3;
/// Shorter seasons have only the rough band.
const MIN_SMOOTH_SEASON: usize = 12;
/// The smooth band is a moving average whose radius fits this many times into a season.
const RADII_PER_SEASON: usize = 24;

/// What one series shows about the reliability of a band.
#[derive(Debug, Clone, Copy, Default)]
pub struct SeasonEvidence {
    /// The correlation between consecutive cycles.
    pub correlation: f64,
    /// The effective number of independent pairs.
    pairs: f64,
}

impl SeasonEvidence {
    /// Returns the weight of the series in the pooled reliability, from 0 to 1.
    pub fn weight(self) -> f64 {
        self.pairs / (self.pairs + PRIOR_PAIRS)
    }

    /// `width` is the number of periods that count as one, and `size` the magnitude that rounding errors are relative to.
    fn measure(band: &[f64], season: usize, width: usize, size: f64) -> Self {
        let pairs = || band.iter().zip(&band[season..]).filter(|(earlier, later)| !earlier.is_nan() && !later.is_nan());
        let earlier_mean = mean(pairs().map(|pair| *pair.0));
        let later_mean = mean(pairs().map(|pair| *pair.1));
        let [mut products, mut squares, mut count] = [0.0_f64; 3];
        for (earlier, later) in pairs() {
            products += 2.0 * (earlier - earlier_mean) * (later - later_mean);
            squares += square(earlier - earlier_mean) + square(later - later_mean);
            count += 1.0;
        }
        if squares <= square(RELATIVE_PRECISION * size) {
            return Self::default();
        }
        Self { correlation: products / squares, pairs: (count / width as f64 - 1.0).max(0.0) }
    }

    fn estimate_reliability(self, prior: f64) -> f64 {
        // A high correlation has a small standard error, so it needs fewer pairs.
        let prior_pairs = PRIOR_PAIRS * (1.0 - 0.9 * square(self.correlation.max(0.0)));
        ((self.pairs * self.correlation + prior_pairs * prior) / (self.pairs + prior_pairs)).clamp(0.0, 1.0)
    }
}

/// The fitted pattern of one season. It is empty before the first full cycle.
#[derive(Default)]
pub(super) struct FittedSeason {
    /// The shrunk and the full deviation of each phase.
    phases: Vec<[f64; 2]>,
    pub evidence: [SeasonEvidence; 2],
    /// The higher reliability of the two bands.
    pub strength: f64,
    /// The fraction of a recent value's noise that the pattern has absorbed.
    pub leverage: f64,
}

impl FittedSeason {
    /// Fits the values from the period `start`. `priors` are the reliabilities of the rough and the smooth band.
    pub fn fit(values: &[f64], start: usize, season: usize, is_multiplicative: bool, priors: [f64; 2]) -> Self {
        if season < 2 || values.len() < season {
            return Self::default();
        }
        let mut bands = vec![(detrend(values, season, is_multiplicative), 1)];
        if season >= MIN_SMOOTH_SEASON {
            let radius = (season / RADII_PER_SEASON).max(1);
            let smooth = smooth(&bands[0].0, radius);
            bands[0].0.iter_mut().zip(&smooth).for_each(|(rough, smooth)| *rough -= smooth);
            bands.push((smooth, radius));
        }

        let size = if is_multiplicative { 1.0 } else { mean_magnitude(values) };
        let mut fitted = Self { phases: vec![[0.0; 2]; season], ..Self::default() };
        for (index, (band, width)) in bands.iter().enumerate() {
            fitted.evidence[index] = SeasonEvidence::measure(band, season, *width, size);
            fitted.add_band(band, start, fitted.evidence[index].estimate_reliability(priors[index]));
        }
        fitted.leverage /= (bands.len() * season) as f64;
        fitted
    }

    fn add_band(&mut self, band: &[f64], start: usize, reliability: f64) {
        let season = self.phases.len();
        self.strength = self.strength.max(reliability);
        for latest in band.len() - season..band.len() {
            let [mut sum, mut weights, mut squared_weights] = [0.0_f64; 3];
            let mut weight = 1.0_f64;
            for deviation in band[..=latest].iter().rev().step_by(season).filter(|deviation| !deviation.is_nan()) {
                sum += weight * deviation;
                weights += weight;
                squared_weights += weight * weight;
                weight *= 1.0 - MAX_DECAY * reliability;
            }

            // The Spearman-Brown formula gives the reliability of a mean of several cycles.
            let cycles = ratio(weights * weights, squared_weights);
            let shrinkage = ratio(cycles * reliability, 1.0 + (cycles - 1.0) * reliability);
            let [shrunk, full] = &mut self.phases[(start + latest) % season];
            *shrunk += shrinkage * ratio(sum, weights);
            *full += ratio(sum, weights);
            self.leverage += ratio(shrinkage, weights);
        }
    }

    pub fn has_full_cycle(&self) -> bool {
        !self.phases.is_empty()
    }

    /// Returns the shrunk and the full deviation of a period.
    pub fn deviations(&self, period: usize) -> [f64; 2] {
        if self.has_full_cycle() { self.phases[period % self.phases.len()] } else { [0.0; 2] }
    }
}

/// Returns the deviations from a centered moving average, which is extended to both ends with a damped slope.
fn detrend(values: &[f64], season: usize, is_multiplicative: bool) -> Vec<f64> {
    let averages = moving_averages(values, season);
    let last = averages.len() - 1;
    let span = last.min(season);
    let extend = |end: usize, inner: usize, distance: f64| {
        let trend = averages[end] + distance * (averages[end] - averages[inner]) / (span as f64 + season as f64 / 2.0);
        if is_multiplicative { trend.max(averages[end] / 2.0) } else { trend }
    };
    let to_deviation = |(period, value): (usize, &f64)| {
        let position = period as f64 - (season - 1) as f64 / 2.0;
        let trend = if position < 0.0 {
            extend(0, span, -position)
        } else if position > last as f64 {
            extend(last, last - span, position - last as f64)
        } else {
            (averages[period - season / 2] + averages[period - (season - 1) / 2]) / 2.0
        };
        // A value is at most the sum of its cycle. The bound matters only if rounding has erased a tiny average.
        if is_multiplicative { value / trend.max(value / (2 * season) as f64) - 1.0 } else { value - trend }
    };
    values.iter().enumerate().map(to_deviation).collect()
}

/// Returns a centered moving average whose outermost values have half the weight. It narrows towards both ends.
fn smooth(values: &[f64], radius: usize) -> Vec<f64> {
    let sums = prefix_sums(values.iter().map(|value| if value.is_nan() { 0.0 } else { *value }));
    let counts = prefix_sums(values.iter().map(|value| f64::from(!value.is_nan())));
    let average = |period: usize| {
        let radius = radius.min(period).min(values.len() - 1 - period);
        let total = |sums: &[f64]| {
            sums[period + radius + 1] - sums[period - radius] + (sums[period + radius] - sums[period + 1 - radius])
        };
        if total(&counts) > 0.0 && radius > 0 { total(&sums) / total(&counts) } else { values[period] }
    };
    (0..values.len()).map(average).collect()
}
