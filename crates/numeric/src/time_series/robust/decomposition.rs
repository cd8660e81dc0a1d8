//! Decomposition of a window of a series into the effects of its covariates and events, two seasons and a linear trend.

use std::ops::Range;

use super::covariates::{CovariateEffect, fit_effects};
use super::events::FittedEvents;
use super::moments::{RELATIVE_PRECISION, centroid, differences, mean, mean_magnitude, moving_averages, ratio, slope, square};
use super::observations::SeriesObservations;
use super::season::FittedSeason;
use super::spikes::clip_spikes;
use crate::math;
use crate::time_series::seasonality::SeasonalEffect;

/// The window has at least this many periods, and this many cycles of the short and the long season.
const MIN_WINDOW: usize = 256;
const WINDOW_CYCLES: [usize; 2] = [8, 5];
/// The window advances in this many steps per length, so the cost per row does not depend on the seasons.
const STEPS_PER_WINDOW: usize = 32;
/// The smallest factor of an effect. Dividing by a smaller one would mostly amplify noise.
const MIN_FACTOR: f64 = 0.05;
/// The largest logarithm of the factor of all covariates.
const MAX_LOG_FACTOR: f64 = 5.0;
/// With a larger fraction of zeros, demand is intermittent, and its spikes are its orders.
const MAX_ZERO_FRACTION: f64 = 0.3;
/// The squared t-statistic at which the strength of a trend is one half.
const TREND_SQUARED_T: f64 = 4.0;
/// The number of changes over a season from which a young series can show that it is additive.
const MIN_ADDITIVE_CHANGES: usize = 24;
/// The prior mean and standard deviation of [`SeriesDecomposition::noise_exponent`].
const NOISE_EXPONENT_PRIOR: [f64; 2] = [-0.25, 0.5];

/// The parts of a series that change slowly.
#[derive(Default)]
pub(super) struct SeriesDecomposition {
    pub window: Range<usize>,
    is_multiplicative: bool,
    covariates: Vec<CovariateEffect>,
    pub events: FittedEvents,
    pub seasons: [FittedSeason; 2],
    pub zero_fraction: f64,
    /// The largest change over one period, and the mean absolute change over the short season.
    pub largest_change: f64,
    pub seasonal_change: f64,
    /// The mean period and the mean of the adjusted values, and their change per period.
    pub centroid: (f64, f64),
    pub slope: f64,
    /// How clearly the slope differs from the drift that a random walk shows by chance, from 0 to 1.
    pub trend_strength: f64,
    /// The noise of the adjusted values follows this power of the effect's factor: 0 if the noise of the series is proportional
    /// to its season, and -1 if it is constant.
    noise_exponent: f64,
}

impl SeriesDecomposition {
    /// Returns the periods to decompose. They depend only on the observations, not on the origins that were used before.
    pub fn choose_window(series: &SeriesObservations) -> Range<usize> {
        let length = MIN_WINDOW.max(WINDOW_CYCLES[0] * series.seasons[0]).max(WINDOW_CYCLES[1] * series.seasons[1]);
        let count = series.periods.len();
        let stride = 1_usize << (count.min(length) / STEPS_PER_WINDOW).max(1).ilog2();
        let end = series.periods[count - count % stride - 1] + 1;
        // A season is used as soon as its first cycle is complete.
        let end = series.seasons.into_iter().filter(|season| *season <= series.length()).fold(end, usize::max);
        end.saturating_sub(length)..end
    }

    pub fn fit(series: &SeriesObservations, window: Range<usize>, priors: [[f64; 2]; 2]) -> Self {
        let mut values: Vec<f64> = window.clone().map(|period| series.value_as_of(period, window.end)).collect();
        let season = series.seasons[0];
        let has_covariates = !series.covariates.is_empty();
        let is_positive = !values.iter().any(|value| *value <= 0.0);
        let is_additive =
            || has_additive_season(&values, season) || (series.calendar.is_some() && starts_additively(&values, season));
        let mut parts = Self {
            window: window.clone(),
            is_multiplicative: is_positive && (has_covariates || !is_additive()),
            zero_fraction: mean(values.iter().filter(|value| !value.is_nan()).map(|value| f64::from(*value == 0.0))),
            largest_change: differences(&values, 1).map(f64::abs).fold(0.0, f64::max),
            ..Self::default()
        };

        let is_multiplicative = parts.is_multiplicative;
        let linearize = |value: &f64| if is_multiplicative && !value.is_nan() { math::ln(*value) } else { *value };
        if has_covariates {
            let targets: Vec<f64> = values.iter().map(linearize).collect();
            let covariates: Vec<&[f64]> = series.covariates.iter().map(|covariate| &covariate[window.clone()]).collect();
            parts.covariates = fit_effects(&targets, &covariates, season);
        }
        if let Some(calendar) = &series.calendar {
            let rest =
                values.iter().zip(window.clone()).map(|(value, period)| linearize(value) - parts.sum_covariates(series, period));
            let is_intermittent = parts.zero_fraction > MAX_ZERO_FRACTION;
            parts.events =
                FittedEvents::fit(series, calendar, window.clone(), rest.collect(), is_multiplicative, is_intermittent);
        }
        for (value, period) in values.iter_mut().zip(window.clone()) {
            *value = parts.known_effect(series, period).remove(*value);
        }
        parts.clip_spikes(&mut values, series.seasons);
        parts.seasonal_change = mean(differences(&values, if values.len() > season { season } else { 1 }).map(f64::abs));

        // The long season explains what the short one leaves.
        for (index, priors) in priors.into_iter().enumerate() {
            let fitted = FittedSeason::fit(&values, window.start, series.seasons[index], parts.is_multiplicative, priors);
            for (value, period) in values.iter_mut().zip(window.clone()) {
                *value = parts.combine([fitted.deviations(period)[0]]).remove(*value);
            }
            parts.seasons[index] = fitted;
        }
        parts.clip_spikes(&mut values, [1; 2]);
        parts.fit_trend(&values);
        if is_multiplicative && series.calendar.is_some() {
            parts.fit_noise_exponent(series, &values);
        }
        parts
    }

    /// Regresses the relative size of the changes of the adjusted values on the logarithm of the factor.
    fn fit_noise_exponent(&mut self, series: &SeriesObservations, values: &[f64]) {
        let logarithms: Vec<f64> = self.window.clone().map(|period| math::ln(self.effect(series, period).factor)).collect();
        let changes = logarithms.windows(2).zip(differences(values, 1)).filter(|(_, change)| !change.is_nan());
        let (factors, sizes): (Vec<f64>, Vec<f64>) =
            changes.map(|(pair, change)| ((pair[0] + pair[1]) / 2.0, change.abs())).unzip();
        let center = mean(factors.iter().copied());
        let typical = mean_magnitude(&sizes) + RELATIVE_PRECISION * mean_magnitude(values);

        // A relative size has a variance of about 1.
        let [prior, deviation] = NOISE_EXPONENT_PRIOR;
        let products: f64 = factors.iter().zip(&sizes).map(|(factor, size)| (factor - center) * ratio(*size, typical)).sum();
        let squares: f64 = factors.iter().map(|factor| square(factor - center)).sum();
        self.noise_exponent = ((products + prior / square(deviation)) / (squares + 1.0 / square(deviation))).clamp(-1.0, 0.0);
    }

    /// Returns the relative noise of an adjusted value whose effect has this factor.
    pub fn relative_noise(&self, factor: f64) -> f64 {
        if self.noise_exponent == 0.0 { 1.0 } else { math::exp(self.noise_exponent * math::ln(factor)) }
    }

    fn fit_trend(&mut self, values: &[f64]) {
        let (periods, observed): (Vec<usize>, Vec<f64>) =
            self.window.clone().zip(values.iter().copied()).filter(|(_, value)| !value.is_nan()).unzip();
        self.centroid = centroid(&periods, &observed);
        self.slope = slope(&periods, &observed);
        if observed.len() < 4 {
            return;
        }

        // Changes over a sixth of the window measure the steps of a random walk, and are little affected by noise.
        let lag = (observed.len() / 6).max(1);
        let drift = self.slope * values.len() as f64 / observed.len() as f64;
        let step_variance = mean(differences(&observed, lag).map(|change| square(change - lag as f64 * drift))) / lag as f64;
        let variance = step_variance / (observed.len() - lag) as f64 + square(RELATIVE_PRECISION * mean_magnitude(&observed));
        self.trend_strength = ratio(square(drift), square(drift) + TREND_SQUARED_T * variance);
    }

    /// Clips the spikes of a series that is not intermittent.
    pub fn clip_spikes(&self, values: &mut [f64], seasons: [usize; 2]) {
        if self.zero_fraction <= MAX_ZERO_FRACTION {
            clip_spikes(values, seasons);
        }
    }

    /// Returns the effect of the seasons, the covariates and the events.
    pub fn effect(&self, series: &SeriesObservations, period: usize) -> SeasonalEffect {
        let [short, long] = self.seasons.each_ref().map(|season| season.deviations(period)[0]);
        self.combine([short, long, self.known_deviation(series, period)])
    }

    /// Returns the same without the shrinkage of the short season.
    pub fn full_effect(&self, series: &SeriesObservations, period: usize) -> SeasonalEffect {
        let [short, long] = self.seasons.each_ref().map(|season| season.deviations(period));
        self.combine([short[1], long[0], self.known_deviation(series, period)])
    }

    /// Returns the effect of the covariates and the events.
    pub fn known_effect(&self, series: &SeriesObservations, period: usize) -> SeasonalEffect {
        self.combine([self.known_deviation(series, period)])
    }

    /// If the baseline owns a rare event in the period, returns how clearly its effect differs from noise, from 0 to 1.
    pub fn find_owned_event(&self, series: &SeriesObservations, period: usize) -> Option<f64> {
        let events = self.events.at(series, period);
        let trust = self.events.measure_trust(self.sum_covariates(series, period) + events.effect);
        // An event without an effect must not keep the learner from predicting a new one in the same period.
        (events.has_rare && (trust > 0.0 || !events.has_new)).then_some(trust)
    }

    fn sum_covariates(&self, series: &SeriesObservations, period: usize) -> f64 {
        self.covariates.iter().zip(&series.covariates).map(|(effect, values)| effect.at(values[period])).sum()
    }

    fn known_deviation(&self, series: &SeriesObservations, period: usize) -> f64 {
        let sum = self.sum_covariates(series, period) + self.events.at(series, period).effect;
        if self.is_multiplicative && sum != 0.0 { math::expm1(sum.clamp(-MAX_LOG_FACTOR, MAX_LOG_FACTOR)) } else { sum }
    }

    fn combine<const N: usize>(&self, deviations: [f64; N]) -> SeasonalEffect {
        if self.is_multiplicative {
            SeasonalEffect { factor: deviations.iter().map(|deviation| (1.0 + deviation).max(MIN_FACTOR)).product(), shift: 0.0 }
        } else {
            SeasonalEffect { factor: 1.0, shift: deviations.iter().sum() }
        }
    }
}

/// Returns whether the swings of a positive series repeat clearly better as they are than in proportion to its level.
fn has_additive_season(values: &[f64], season: usize) -> bool {
    if season < 2 || 2 * values.len() < 5 * season {
        return false;
    }
    let averages = moving_averages(values, season);
    let mean_error = |is_proportional: bool| {
        mean((2 * season..values.len()).map(|period| {
            let growth = if is_proportional { (averages[period - season] / averages[period - 2 * season]).sqrt() } else { 1.0 };
            let [later, earlier] = [period, period - season].map(|end| values[end] - values[end - season / 2]);
            (later / growth - earlier * growth).abs()
        }))
    };
    mean_error(false) + RELATIVE_PRECISION * averages[0] < 0.95 * mean_error(true)
}

/// Answers the same for a series that is too young for [`has_additive_season`], if its season is long.
fn starts_additively(values: &[f64], season: usize) -> bool {
    let pairs = || values.iter().zip(values.iter().skip(season)).filter(|(earlier, later)| !earlier.is_nan() && !later.is_nan());
    if season < 2 || 2 * values.len() >= 5 * season || pairs().count() < MIN_ADDITIVE_CHANGES {
        return false;
    }
    let [before, after] = [mean(pairs().map(|pair| *pair.0)), mean(pairs().map(|pair| *pair.1))];
    let growth = (after / before).sqrt();
    let additive_error = mean(pairs().map(|(earlier, later)| (later - earlier - (after - before)).abs()));
    let proportional_error = mean(pairs().map(|(earlier, later)| (later / growth - earlier * growth).abs()));
    additive_error + RELATIVE_PRECISION * before < 0.9 * proportional_error
}
