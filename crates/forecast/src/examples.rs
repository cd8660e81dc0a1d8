//! Direct multi-step forecasting examples: computes the features of one series at each origin and step.

use sheaf_numeric::time_series::robust::{RobustFeatures, round_ratio};
use sheaf_numeric::time_series::{FEATURE_NAMES, ForecastOrigin, SeriesHistory, StepFeatures};

use super::aligned::{AlignedSeries, SeriesRows};
use super::calendar::CALENDAR_NAMES;
use super::settings::ExampleSettings;

/// The bounds on a scaled target, which limit the influence of outliers. Known columns, such as promotions, can explain
/// much larger jumps than the history can.
const MAX_SCALED_TARGET: f64 = 10.0;
const MAX_EXPLAINED_TARGET: f64 = 100.0;
/// With the robust features, the bound follows the series' largest change, so that rare orders keep their size. It is at
/// least one of these, without and with known columns.
const MIN_TARGET_BOUNDS: [f64; 2] = [5.0, 20.0];
/// The bound in a period in which many series had a peak that no column can explain.
const MAX_PEAK_TARGET: f64 = 2.0;
/// A forecast is implausible if it leaves the series' range by these fractions of the range's width and of its magnitude.
const RANGE_MARGIN: f64 = 0.4;
const MAGNITUDE_MARGIN: f64 = 0.2;

/// One step of a forecast from one origin.
pub struct ForecastExample {
    /// The series' latest row at the origin.
    pub origin_row: usize,
    /// The time of the origin, in microseconds.
    pub origin_time: i64,
    /// The series' row in the forecast period, if it has one.
    pub row: Option<usize>,
    /// The value in the forecast period.
    pub target: Option<f64>,
    /// The time of the forecast period, in microseconds.
    pub time: i64,
    /// The number of periods after the origin.
    pub step: usize,
    /// The position of the period in the short season, such as the day of the week.
    pub phase: usize,
    /// The values of `NUMBER_NAMES`. A forecast is `max(level + scale * scaled_target, floor)`, within the limits.
    pub numbers: [Option<f64>; 10],
    /// The values of [`FEATURE_NAMES`].
    pub features: [f32; FEATURE_NAMES.len()],
    /// The values of [`RobustFeatures::extra`], if the model has them.
    pub extra: Vec<f32>,
    /// The values of [`CALENDAR_NAMES`].
    pub calendar: [f32; CALENDAR_NAMES.len()],
}

/// Returns the examples of a series, ordered by origin. A survey reports the series that have none.
///
/// # Errors
/// Returns the end of a sentence about the series if its rows do not fit the frequency.
pub fn build_examples(settings: &ExampleSettings, rows: &SeriesRows) -> Result<Vec<ForecastExample>, String> {
    let Some(series) = AlignedSeries::new(settings, rows)? else { return Ok(Vec::new()) };
    let pairs = series.select_pairs(settings, rows)?;
    let seasons = series.list_seasons(settings);
    let is_explained = rows.has_known_columns() || series.calendar.is_some_and(|calendar| !calendar.holidays.is_empty());
    let mut history = SeriesHistory::new(seasons);
    let shared_peaks = settings.events.as_ref().map_or(&[][..], |events| &events.shared_peaks);
    let mut robust_history =
        settings.method.map(|method| series.create_history(settings, method.season_reliability, shared_peaks, rows, &pairs));
    let mut pairs = pairs.into_iter().peekable();
    let mut range = [f64::INFINITY, f64::NEG_INFINITY];
    let mut latest_period = -1;
    let mut examples = Vec::with_capacity(pairs.len());
    for (number, start) in series.points.iter().enumerate() {
        let Some(value) = start.value else { continue };
        range = [range[0].min(value), range[1].max(value)];
        // The history follows the wall clock, so it skips the hour that repeats when the clocks go back.
        if start.period > latest_period {
            latest_period = start.period;
            history.observe(latest_period as usize, value);
            robust_history.iter_mut().for_each(|history| history.observe(latest_period as usize, value));
        }
        if pairs.peek().is_none_or(|(origin, _)| *origin != number) {
            continue;
        }
        let robust_origin = robust_history.as_mut().map(|history| history.summarize(settings.horizon));
        let mut origin = None;
        while let Some((_, point)) = pairs.next_if(|(origin, _)| *origin == number) {
            // This differs from the step only across a clock change, where it can exceed the horizon.
            let lead = (point.period - latest_period).max(1) as usize;
            let RobustFeatures { common: features, extra, largest_change, max_correction } = match &robust_origin {
                Some(origin) => origin.features(lead),
                None => {
                    let common = origin.get_or_insert_with(|| ForecastOrigin::new(&history, settings.horizon)).features(lead);
                    RobustFeatures { common, extra: Vec::new(), largest_change: 0.0, max_correction: None }
                }
            };
            let (level, scale) = choose_level_and_scale(&features, settings.predicts_ratio);
            let margin = (RANGE_MARGIN * (range[1] - range[0])).max(MAGNITUDE_MARGIN * range[0].abs().max(range[1].abs()));
            let target = point.value;
            // The learner must not learn what the baseline owns, or it would spread a peak over the neighboring dates.
            let is_peak = !is_explained && shared_peaks.binary_search(&(series.first_period + point.period)).is_ok();
            let max_change = max_correction.or(is_peak.then_some(MAX_PEAK_TARGET * features.scale));
            let learned = match max_change.filter(|_| features.baseline > 0.0 || !settings.predicts_ratio) {
                Some(change) => target.map(|target| target.max(features.baseline - change).min(features.baseline + change)),
                None => target,
            };
            let scaled_target = learned.map(|target| if scale > 0.0 { (target - level) / scale } else { 0.0 });
            examples.push(ForecastExample {
                origin_row: start.row,
                origin_time: start.time,
                row: point.has_row.then_some(point.row),
                target,
                time: point.time,
                step: point.position - start.position,
                phase: (series.first_period + point.period).rem_euclid(seasons[0] as i64) as usize,
                numbers: [
                    Some(level),
                    Some(scale),
                    (!history.has_negative_values()).then_some(0.0),
                    scaled_target.map(|target| bound_target(target, settings, is_explained, largest_change)),
                    Some(history.seasonal_naive(lead)),
                    Some(history.naive_error()).filter(|error| *error > 0.0),
                    max_correction.map(|correction| features.baseline - correction),
                    max_correction.map(|correction| features.baseline + correction),
                    Some(range[0] - margin),
                    Some(range[1] + margin),
                ],
                features: features.values,
                extra,
                calendar: series.compute_calendar_features(start, &point),
            });
        }
    }
    Ok(examples)
}

fn bound_target(target: f64, settings: &ExampleSettings, is_explained: bool, largest_change: f64) -> f64 {
    let clamp = |bound: f64| target.clamp(-bound, bound);
    match settings.method {
        None if is_explained || settings.predicts_ratio => clamp(MAX_EXPLAINED_TARGET),
        None => clamp(MAX_SCALED_TARGET),
        // Unlike `round_ratio`, this keeps a small ratio positive.
        Some(_) if settings.predicts_ratio => f64::from(clamp(MAX_EXPLAINED_TARGET) as f32),
        Some(_) => {
            let min_bound = MIN_TARGET_BOUNDS[usize::from(is_explained)];
            round_ratio(clamp((1.5 * largest_change).clamp(min_bound, MAX_EXPLAINED_TARGET)))
        }
    }
}

fn choose_level_and_scale(features: &StepFeatures, predicts_ratio: bool) -> (f64, f64) {
    if predicts_ratio { (0.0, features.baseline.max(features.scale)) } else { (features.baseline, features.scale) }
}
