//! Forecast features: a baseline in the style of the Theta method, and the deviations of other simple forecasts from it.
//!
//! Deviations are divided by the series' typical change, so that one model serves series of any size. No feature is ever
//! missing: a forecast that needs more history than there is equals the baseline.

use super::history::SeriesHistory;

/// The names of [`StepFeatures::values`]: first the simple forecasts, and then properties of the series.
pub const FEATURE_NAMES: [&str; 25] = [
    "last",
    "last_adjusted",
    "previous_adjusted",
    "smoothed_fast",
    "smoothed_slow",
    "mean",
    "trend_short",
    "trend_medium",
    "trend_long",
    "season_full",
    "season_growth",
    "season_lag",
    "season_change",
    "season_mean",
    "long_season_lag",
    "long_season_change",
    "long_season_mean",
    "season_strength",
    "long_season_strength",
    "season_factor",
    "smoothing_rate",
    "volatility",
    "noise",
    "age",
    "lead",
];

/// The rates of the exponential smoothers, which are weighted by their recent errors.
const SMOOTHING_RATES: [f64; 5] = [1.0, 0.6, 0.3, 0.15, 0.05];
/// The bounds on the number of recent periods that determine the level and the scale.
const MIN_WINDOW: usize = 48;
const MAX_WINDOW: usize = 256;
const SHORT_TREND_PERIODS: usize = 12;
const AVERAGED_CYCLES: usize = 4;
/// The age marks only new series. Beyond that it would act as a date, from which a model memorizes past shocks.
const MAX_AGE: usize = 8;
/// The bound on a scaled deviation, which keeps outliers from dominating a linear model.
const MAX_DEVIATION: f64 = 20.0;

/// The features of one step of a forecast.
pub struct StepFeatures {
    /// Exponential smoothing with half the long-term trend and the seasons.
    pub baseline: f64,
    /// The typical change of the series over this many steps. It is positive.
    pub scale: f64,
    /// The values of [`FEATURE_NAMES`].
    pub values: [f32; FEATURE_NAMES.len()],
}

/// The part of the features that all steps from one origin share.
pub struct ForecastOrigin<'a> {
    history: &'a SeriesHistory,
    /// The seasonally adjusted values of the recent periods.
    recent: Vec<f64>,
    /// The level of each smoother, and its weight.
    levels: [f64; SMOOTHING_RATES.len()],
    weights: [f64; SMOOTHING_RATES.len()],
    /// The mean absolute one-step error of the best smoother.
    error: f64,
    /// The short-term, medium-term and long-term change per period.
    slopes: [f64; 3],
}

impl<'a> ForecastOrigin<'a> {
    /// Summarizes a history that has at least one observation.
    pub fn new(history: &'a SeriesHistory, horizon: usize) -> Self {
        let length = history.values.len();
        let start = length.saturating_sub((2 * horizon).clamp(MIN_WINDOW, MAX_WINDOW));
        let recent: Vec<f64> = (start..length).map(|period| history.adjusted_value(period)).collect();
        let mut levels = [mean(recent.iter().take(3).copied()); SMOOTHING_RATES.len()];
        let mut errors = [f64::MIN_POSITIVE; SMOOTHING_RATES.len()];
        for value in &recent {
            for ((level, error), rate) in levels.iter_mut().zip(&mut errors).zip(SMOOTHING_RATES) {
                *error += (value - *level).abs();
                *level += rate * (value - *level);
            }
        }
        let least_error = errors.into_iter().fold(f64::INFINITY, f64::min);
        // The 16th power of the ratio gives a smoother with a 4% higher error half the weight.
        let weights = errors.map(|error| (0..4).fold(least_error / error, |power, _| power * power));
        let slope_of = |values: &[f64]| slope(values.len(), |range| mean(values[range].iter().copied()));
        let latest = &recent[recent.len().saturating_sub(SHORT_TREND_PERIODS)..];
        let slopes = [slope_of(latest), slope_of(&recent), slope(length, |range| history.mean(range))];
        Self { history, levels, weights, error: least_error / recent.len() as f64, slopes, recent }
    }

    /// Returns the features of the period `step` periods after the origin.
    pub fn features(&self, step: usize) -> StepFeatures {
        let length = self.history.values.len();
        let seasons = self.history.decomposition();
        let effect = seasons.effect(length - 1 + step);
        let level = self.average_over_smoothers(&self.levels);
        let trended_level = level + 0.5 * self.slopes[2] * step as f64;
        let baseline = effect.apply(trended_level);
        let scale = self.scale(step, effect.factor);

        let [last, previous] = [1, 2].map(|lag| self.recent[self.recent.len().saturating_sub(lag)]);
        let levels = [last, previous, self.levels[2], self.levels[4], self.history.mean(0..length)];
        let trends = self.slopes.map(|slope| trended_level + slope * step as f64);
        let seasonal_lags = self.history.seasons.into_iter().flat_map(|season| self.seasonal_lags(season, step));
        let forecasts = std::iter::once(self.history.values[length - 1])
            .chain(levels.into_iter().chain(trends).map(|adjusted| effect.apply(adjusted)))
            .chain([seasons.full_effect(length - 1 + step).apply(level), self.seasonal_growth(step).unwrap_or(baseline)])
            .chain(seasonal_lags.map(|forecast| forecast.unwrap_or(baseline)));
        let deviations = forecasts.map(|forecast| ((forecast - baseline) / scale).clamp(-MAX_DEVIATION, MAX_DEVIATION));
        let properties = [
            seasons.strength(0),
            seasons.strength(1),
            effect.factor,
            self.average_over_smoothers(&SMOOTHING_RATES),
            scale / (scale + baseline.abs()),
            (self.error / scale).min(MAX_DEVIATION),
            length.min(MAX_AGE) as f64,
            step as f64,
        ];
        let mut values = [0.0; FEATURE_NAMES.len()];
        values.iter_mut().zip(deviations.chain(properties)).for_each(|(slot, value)| *slot = value as f32);
        StepFeatures { baseline, scale, values }
    }

    fn average_over_smoothers(&self, values: &[f64]) -> f64 {
        values.iter().zip(self.weights).map(|(value, weight)| value * weight).sum::<f64>() / self.weights.iter().sum::<f64>()
    }

    /// Blends the recent change over `step` periods with the long-term change over a season.
    fn scale(&self, step: usize, seasonal_factor: f64) -> f64 {
        let lag = step.min(self.recent.len() / 2).max(1);
        let change = mean(self.recent.iter().zip(&self.recent[lag..]).map(|(earlier, later)| (later - earlier).abs()));
        // Beyond the lags that can be measured, changes are assumed to grow like those of a random walk.
        let change = change * (step as f64 / lag as f64).sqrt() * seasonal_factor;
        // A series that is new or has been constant is scaled by its size.
        let length = self.history.values.len() as f64;
        let minimum = mean(self.recent.iter().map(|value| value.abs())) * (1e-4 + 1.0 / (length * length));
        let scale = 0.75 * change + 0.25 * self.history.naive_error() + minimum;
        if scale > 0.0 { scale } else { 1.0 }
    }

    /// Returns the latest value in the step's phase, that value plus the change since, and the recent mean of the phase.
    fn seasonal_lags(&self, season: usize, step: usize) -> [Option<f64>; 3] {
        let values = &self.history.values;
        let origin = values.len() - 1;
        let lag = step.next_multiple_of(season);
        let Some(period) = (origin + step).checked_sub(lag) else { return [None; 3] };
        [
            Some(values[period]),
            origin.checked_sub(lag).map(|earlier| values[period] + values[origin] - values[earlier]),
            Some(mean(values[..=period].iter().rev().step_by(season).take(AVERAGED_CYCLES).copied())),
        ]
    }

    /// Returns the latest value in the step's phase, plus the growth between the last two cycles for each cycle ahead.
    fn seasonal_growth(&self, step: usize) -> Option<f64> {
        let season = self.history.seasons[0];
        let length = self.history.values.len();
        let start = length.checked_sub(2 * season)?;
        let growth = self.history.mean(start + season..length) - self.history.mean(start..start + season);
        let cycles = step.div_ceil(season);
        Some(self.history.values[length - 1 + step - cycles * season] + growth * cycles as f64)
    }
}

/// Returns the mean, or 0 if there are no values.
fn mean(values: impl ExactSizeIterator<Item = f64>) -> f64 {
    let count = values.len().max(1);
    values.sum::<f64>() / count as f64
}

/// Returns the change per period between the means of the first and the second half of `length` periods.
fn slope(length: usize, mean_of: impl Fn(std::ops::Range<usize>) -> f64) -> f64 {
    let half = length / 2;
    if half == 0 { 0.0 } else { (mean_of(length - half..length) - mean_of(0..half)) / (length - half) as f64 }
}
