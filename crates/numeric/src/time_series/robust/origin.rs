//! Features at a forecast's origin: a baseline from exponential smoothing, and the deviations of other simple forecasts.
//!
//! Deviations are divided by the series' typical change, so that one model serves series of any size. No feature is ever
//! missing: a forecast that needs more history than there is equals the baseline.

use super::decomposition::SeriesDecomposition;
use super::level_shift::{LevelShift, find_level_shift};
use super::moments::{RELATIVE_PRECISION, differences, mean, mean_magnitude, ratio, slope, square};
use super::observations::{EventCalendar, SeriesObservations};
use super::season::SeasonEvidence;
use crate::time_series::features::{FEATURE_NAMES, StepFeatures};

/// The names of the first values of [`RobustFeatures::extra`].
pub const EXTRA_FEATURE_NAMES: [&str; 4] = ["trend_strength", "zero_fraction", "full_seasons", "known_effect"];

/// The rates of the exponential smoothers, which are weighted by their recent errors.
const SMOOTHING_RATES: [f64; 6] = [1.0, 0.6, 0.3, 0.15, 0.05, 0.01];
/// The prior weights of the smoothers in a short series, where the slowest ones are all close to the mean.
const SHORT_SERIES_WEIGHTS: [f64; 6] = [1.0, 1.0, 1.0, 1.0, 0.2, 0.2];
/// The bounds on the number of recent observations that determine the level and the scale.
const MIN_RECENT: usize = 48;
const MAX_RECENT: usize = 256;
const SHORT_TREND_PERIODS: usize = 12;
const AVERAGED_CYCLES: usize = 4;
/// The age marks only new series. Beyond that it would act as a date, from which a model memorizes past shocks.
const MAX_AGE: usize = 8;
/// The bound on a scaled deviation, which keeps outliers from dominating a linear model.
const MAX_DEVIATION: f64 = 20.0;
/// The bound on the learner's correction of an event that the baseline owns, in units of the scale: if its effect is beyond
/// doubt, and if it is within the noise.
const EVENT_CORRECTIONS: [f64; 2] = [0.25, 2.0];
/// The fraction of its effect by which a rare event typically differs from its earlier occurrences.
const EVENT_VARIATION: f64 = 0.15;

/// Rounds a ratio to 16 binary places. This removes the rounding errors that depend on a series' unit, on which a tree
/// could otherwise split.
pub fn round_ratio(value: f64) -> f64 {
    // The offset keeps simple fractions, which small counts produce, away from the boundaries.
    (value * 65_536.0 + 0.499).floor() / 65_536.0
}

/// The features of one step of a forecast.
pub struct RobustFeatures {
    /// The baseline, the scale and the features of all models. The scale of a series of zeros is 0.
    pub common: StepFeatures,
    /// The values of [`EXTRA_FEATURE_NAMES`], and then each covariate's relative change from the origin and from its
    /// recent mean.
    pub extra: Vec<f32>,
    /// The largest change between consecutive periods so far, in units of the scale.
    pub largest_change: f64,
    /// If the baseline owns an event in the period, the largest distance of the forecast from the baseline.
    pub max_correction: Option<f64>,
}

/// The values of a series so far. Periods are numbered from 0, the first observation.
pub struct RobustHistory {
    series: SeriesObservations,
    priors: [[f64; 2]; 2],
    parts: SeriesDecomposition,
}

impl RobustHistory {
    /// Creates an empty history. `priors` has the pooled reliabilities of each season's rough and smooth band. A covariate
    /// needs a value or NaN for every period that is observed or forecast, and so do the columns of the `calendar`. Without
    /// one, the features are those of version 0.5.
    pub fn new(seasons: [usize; 2], priors: [[f64; 2]; 2], covariates: Vec<Vec<f64>>, calendar: Option<EventCalendar>) -> Self {
        Self { series: SeriesObservations::new(seasons, covariates, calendar), priors, parts: SeriesDecomposition::default() }
    }

    /// Appends an observation.
    ///
    /// # Panics
    /// Panics unless the periods increase.
    pub fn observe(&mut self, period: usize, value: f64) {
        self.series.push(period, value);
    }

    /// Returns the number of observations that are ignored as gross errors.
    pub fn count_gross_errors(&self) -> usize {
        self.series.periods.iter().filter(|period| self.series.lagged(**period, 0).is_nan()).count()
    }

    /// Returns the evidence for the priors from a history that has at least one observation.
    pub fn measure_seasons(&mut self) -> [[SeasonEvidence; 2]; 2] {
        self.decompose();
        self.parts.seasons.each_ref().map(|season| season.evidence)
    }

    /// Returns the periods that stand out although nothing marks them, and whether they are peaks instead of dips. The history
    /// needs at least one observation.
    pub fn list_spikes(&mut self) -> &[(usize, bool)] {
        self.decompose();
        &self.parts.events.spikes
    }

    /// Summarizes a history that has at least one observation.
    pub fn summarize(&mut self, horizon: usize) -> RobustOrigin<'_> {
        self.decompose();
        RobustOrigin::new(&self.series, &self.parts, horizon)
    }

    fn decompose(&mut self) {
        let window = SeriesDecomposition::choose_window(&self.series);
        if window != self.parts.window {
            self.parts = SeriesDecomposition::fit(&self.series, window, self.priors);
        }
    }
}

/// Exponential smoothers with a common drift.
struct SmootherEnsemble {
    levels: [f64; SMOOTHING_RATES.len()],
    /// The weighted means of the levels and of the rates.
    level: f64,
    rate: f64,
    /// The root mean squared one-step error of the best smoother.
    error: f64,
}

impl SmootherEnsemble {
    /// `earlier` is the level and the number of the observations before these, from which the slowest smoother starts.
    fn fit(periods: &[usize], values: &[f64], drift: f64, earlier: Option<(f64, usize)>) -> Self {
        let mut levels = [values[0]; SMOOTHING_RATES.len()];
        let mut counts = [1_usize; SMOOTHING_RATES.len()];
        let mut weights = SHORT_SERIES_WEIGHTS;
        if let Some((level, count)) = earlier {
            levels[SMOOTHING_RATES.len() - 1] = level;
            counts[SMOOTHING_RATES.len() - 1] = count;
            weights.fill(1.0);
        }

        let mut errors = [square(RELATIVE_PRECISION * mean_magnitude(values)) + f64::MIN_POSITIVE; SMOOTHING_RATES.len()];
        for (pair, value) in periods.windows(2).zip(&values[1..]) {
            for (index, rate) in SMOOTHING_RATES.into_iter().enumerate() {
                let expected = levels[index] + drift * (pair[1] - pair[0]) as f64;
                errors[index] += square(value - expected);
                // A smoother starts as a running mean, so that its first value has no more weight than the others.
                counts[index] += 1;
                levels[index] = expected + rate.max(1.0 / counts[index] as f64) * (value - expected);
            }
        }

        let least_error = errors.into_iter().fold(f64::INFINITY, f64::min);
        weights.iter_mut().zip(errors).for_each(|(weight, error)| *weight *= square(square(least_error / error)));
        let [level, rate] = [levels, SMOOTHING_RATES].map(|terms| {
            terms.iter().zip(weights).map(|(term, weight)| term * weight).sum::<f64>() / weights.iter().sum::<f64>()
        });
        Self { levels, level, rate, error: (least_error / values.len() as f64).sqrt() }
    }
}

/// The part of the features that all steps from one origin share.
pub struct RobustOrigin<'a> {
    series: &'a SeriesObservations,
    parts: &'a SeriesDecomposition,
    /// The recent observations without the effects of seasons and covariates, and their mean magnitude.
    recent: Vec<f64>,
    size: f64,
    /// The mean relative noise of those observations.
    noise: f64,
    /// The first period after a recent level shift, or 0, and the long-term mean at the current level.
    level_start: usize,
    mean_level: f64,
    smoothers: SmootherEnsemble,
    /// The change per period of the baseline, and the short-term, medium-term and long-term one.
    drift: f64,
    slopes: [f64; 3],
    /// The recent mean change over the short season.
    growth: f64,
    /// The recent mean and mean magnitude of each covariate.
    covariate_means: Vec<[f64; 2]>,
}

/// Returns the value `lag` periods before a period, unless it is from before `level_start` or contains an event.
fn find_comparable(
    series: &SeriesObservations,
    parts: &SeriesDecomposition,
    level_start: usize,
    period: usize,
    lag: usize,
) -> f64 {
    let is_comparable = period >= level_start + lag && parts.events.at(series, period - lag).is_ordinary();
    if is_comparable { series.lagged(period, lag) } else { f64::NAN }
}

impl<'a> RobustOrigin<'a> {
    fn new(series: &'a SeriesObservations, parts: &'a SeriesDecomposition, horizon: usize) -> Self {
        let count = series.periods.len();
        let skipped = count.saturating_sub((2 * horizon).clamp(MIN_RECENT, MAX_RECENT));
        let adjust = |period: &usize| (*period, parts.effect(series, *period).remove(series.lagged(*period, 0)));
        // An event that has ended says nothing about the level, even if the decomposition is too old to know its effect.
        let is_new_event = |period: usize| parts.events.at(series, period).has_new;
        let is_usable = |period: usize| period < parts.window.end || !is_new_event(period) || is_new_event(series.length());
        let mut adjusted = series.periods[skipped..].iter().map(adjust).filter(|(_, value)| !value.is_nan());
        let first = adjusted.next();
        let (periods, mut recent): (Vec<usize>, Vec<f64>) =
            first.into_iter().chain(adjusted.filter(|(period, _)| is_usable(*period))).unzip();
        parts.clip_spikes(&mut recent, [1; 2]);

        // After a level shift, the earlier values move to the new level, or the learner would predict a return to the old one.
        let shift = series.calendar.as_ref().and_then(|_| find_level_shift(&recent));
        let shift = shift.filter(|shift| !is_new_event(periods[shift.start]));
        let level_start = shift.map_or(0, |shift| periods[shift.start]);
        let mut mean_level = parts.centroid.1;
        let mut long_slope = parts.slope;
        if let Some(LevelShift { start, change }) = shift {
            recent[..start].iter_mut().for_each(|value| *value += change);
            let window: Vec<usize> = parts.window.clone().collect();
            let moves: Vec<f64> = window.iter().map(|period| if *period < level_start { change } else { 0.0 }).collect();
            mean_level += mean(moves.iter().copied());
            long_slope += slope(&window, &moves);
        }

        let drift = long_slope * (0.1 + 0.9 * parts.trend_strength) * count as f64 / (count + 2) as f64;
        let earlier = (skipped > 0).then_some((mean_level + drift * (periods[0] as f64 - parts.centroid.0), skipped));
        let short = recent.len().saturating_sub(SHORT_TREND_PERIODS);
        let season = series.seasons[0];
        let lagged = |period: usize, lag: usize| find_comparable(series, parts, level_start, period, lag);
        let changes = periods.iter().rev().take(season).map(|period| lagged(*period, 0) - lagged(*period, season));
        let covariate_means = series.covariates.iter().map(|values| {
            let values = periods.iter().map(|period| values[*period]);
            [mean(values.clone()), mean(values.map(f64::abs))]
        });
        Self {
            series,
            parts,
            size: mean_magnitude(&recent),
            noise: mean(periods.iter().map(|period| parts.relative_noise(parts.effect(series, *period).factor))),
            level_start,
            mean_level,
            smoothers: SmootherEnsemble::fit(&periods, &recent, drift, earlier),
            drift,
            slopes: [slope(&periods[short..], &recent[short..]), slope(&periods, &recent), long_slope],
            growth: mean(changes),
            covariate_means: covariate_means.collect(),
            recent,
        }
    }

    /// Returns the features of the period `step` periods after the origin.
    pub fn features(&self, step: usize) -> RobustFeatures {
        let Self { series, parts, smoothers, .. } = self;
        let period = series.length() - 1 + step;
        let effect = parts.effect(series, period);
        let level = smoothers.level + self.drift * step as f64;
        let baseline = effect.apply(level);
        let known_change = parts.known_effect(series, period).remove(baseline) - baseline;
        let ordinary_scale = self.scale(step, effect.factor * (parts.relative_noise(effect.factor) / self.noise));
        let event_trust = parts.find_owned_event(series, period);
        let scale =
            event_trust.map_or(ordinary_scale, |_| (square(ordinary_scale) + square(EVENT_VARIATION * known_change)).sqrt());
        let to_deviation = |forecast: f64| ratio(forecast - baseline, scale).clamp(-MAX_DEVIATION, MAX_DEVIATION);

        let [last, previous] = [1, 2].map(|lag| self.recent[self.recent.len().saturating_sub(lag)]);
        let levels = [last, previous, smoothers.levels[2], smoothers.levels[4], self.mean_level];
        let trends = self.slopes.map(|slope| level + slope * step as f64);
        let lags = series.seasons.map(|season| self.seasonal_lags(season, step));
        let grown = lags[0][0] + self.growth * step.div_ceil(series.seasons[0]) as f64;
        let forecasts = std::iter::once(self.lagged(period, step))
            .chain(levels.into_iter().chain(trends).map(|adjusted| effect.apply(adjusted)))
            .chain([parts.full_effect(series, period).apply(level), grown])
            .chain(lags.into_iter().flatten());
        let properties = [
            parts.seasons[0].strength,
            parts.seasons[1].strength,
            effect.factor,
            smoothers.rate,
            ratio(scale, scale + baseline.abs()),
            ratio(smoothers.error, scale).min(MAX_DEVIATION),
            series.periods.len().min(MAX_AGE) as f64,
            step as f64,
        ];
        let mut values = [0.0_f32; FEATURE_NAMES.len()];
        for (slot, value) in values.iter_mut().zip(forecasts.map(to_deviation).chain(properties)) {
            *slot = round_ratio(value) as f32;
        }

        let full_seasons = parts.seasons.iter().filter(|season| season.has_full_cycle()).count();
        let known_effect = -to_deviation(parts.known_effect(series, period).remove(baseline));
        let [clear, doubtful] = EVENT_CORRECTIONS;
        let covariate_changes = series.covariates.iter().zip(&self.covariate_means).flat_map(|(values, [mean, size])| {
            [values[period - step], *mean].map(|reference| ratio(values[period] - reference, (size + values[period].abs()) / 2.0))
        });
        let extra = [parts.trend_strength, parts.zero_fraction, full_seasons as f64, known_effect];
        RobustFeatures {
            common: StepFeatures { baseline, scale, values },
            extra: extra.into_iter().chain(covariate_changes).map(|value| round_ratio(value) as f32).collect(),
            largest_change: ratio(parts.largest_change, scale),
            max_correction: event_trust.map(|trust| ordinary_scale * (doubtful + trust * (clear - doubtful))),
        }
    }

    fn lagged(&self, period: usize, lag: usize) -> f64 {
        find_comparable(self.series, self.parts, self.level_start, period, lag)
    }

    /// Blends the recent change over `step` periods with the long-term change over a season.
    fn scale(&self, step: usize, factor: f64) -> f64 {
        let lag = step.min(self.recent.len() / 2).max(1);
        // Beyond the lags that can be measured, changes are assumed to grow like those of a random walk.
        let change = mean(differences(&self.recent, lag).map(f64::abs)) * (step as f64 / lag as f64).sqrt() * factor;
        // Seasons that were fitted to few cycles hide a part of the noise.
        let visible_noise = (1.0 - self.parts.seasons[0].leverage).max(0.1) * (1.0 - self.parts.seasons[1].leverage).max(0.25);
        // A series that is new or has been constant is scaled by its size.
        let minimum = self.size * (1e-4 + 1.0 / square(self.series.periods.len() as f64));
        0.75 * change / visible_noise.sqrt() + 0.25 * self.parts.seasonal_change + minimum
    }

    /// Returns the latest value in the step's phase, that value plus the change since, and the recent mean of the phase.
    fn seasonal_lags(&self, season: usize, step: usize) -> [f64; 3] {
        let origin = self.series.length() - 1;
        let lag = step.next_multiple_of(season);
        let cycles: [f64; AVERAGED_CYCLES] = std::array::from_fn(|cycle| self.lagged(origin + step, lag + cycle * season));
        let average = if cycles.iter().all(|value| value.is_nan()) { f64::NAN } else { mean(cycles.into_iter()) };
        [cycles[0], cycles[0] + self.lagged(origin, 0) - self.lagged(origin, lag), average]
    }
}
