//! Direct multi-step forecasting examples: chooses the origins and steps of one series, and computes their features.

use chrono::DateTime;
use sheaf_numeric::hash::salted_bits;
use sheaf_numeric::time_series::{FEATURE_NAMES, ForecastOrigin, SeriesHistory, StepFeatures};

use super::frequency::SeriesFrequency;
use super::settings::{ExampleSelection, ExampleSettings};

/// The longest series, which is processed in memory.
const MAX_PERIODS: usize = 2_000_000;
/// The fraction of a period by which a time may be off. It allows for months and daylight saving time.
const TIME_TOLERANCE: f64 = 0.25;
/// The largest magnitude of a value, whose square must be finite.
const MAX_VALUE: f64 = 1e100;
/// The bounds on a scaled target, which limit the influence of outliers. Known columns, such as promotions, can explain
/// much larger jumps than the history can.
const MAX_SCALED_TARGET: f64 = 10.0;
const MAX_EXPLAINED_TARGET: f64 = 100.0;

/// One step of a forecast from one origin.
pub struct ForecastExample {
    /// The series' row at the origin.
    pub origin_row: usize,
    /// The series' row in the forecast period, unless that is a future period without a row.
    pub row: Option<usize>,
    /// The time of the forecast period, in microseconds.
    pub time: i64,
    /// The number of periods after the origin.
    pub step: usize,
    /// The position of the period in the short season, such as the day of the week.
    pub phase: usize,
    /// The values of `NUMBER_NAMES`. A forecast is `max(level + scale * scaled_target, floor)`.
    pub numbers: [Option<f64>; 6],
    /// The values of [`FEATURE_NAMES`].
    pub features: [f32; FEATURE_NAMES.len()],
}

/// The rows of a series from its first observation, each with the number of its period.
struct AlignedSeries<'a> {
    times: &'a [i64],
    values: &'a [Option<f64>],
    periods: Vec<usize>,
    /// The rows that have a value.
    observed: Vec<usize>,
}

/// Returns the examples of a series, ordered by origin. `times` are ascending microseconds.
///
/// # Errors
/// Returns the end of a sentence about the series if its rows do not fit the frequency, or do not allow a forecast.
pub fn build_examples(
    settings: &ExampleSettings,
    times: &[i64],
    values: &[Option<f64>],
    has_known_columns: bool,
) -> Result<Vec<ForecastExample>, String> {
    let Some(first_row) = values.iter().position(Option::is_some) else {
        return match settings.selection {
            ExampleSelection::Future => Err("has no observed value to forecast from; add its history, or remove its rows".into()),
            _ => Ok(Vec::new()),
        };
    };
    let frequency = settings.frequency.unwrap_or_else(|| guess_frequency(times));
    let series = AlignedSeries::new(&times[first_row..], &values[first_row..], frequency)?;
    let mut pairs = series.select_pairs(settings, has_known_columns)?.into_iter().peekable();
    let seasons = settings.seasons_at(frequency);
    let seasons = [0, 1].map(|index: usize| seasons.get(index).copied().unwrap_or(1));
    let first_phase = (count_periods(0, series.times[0], frequency) + 0.2).floor().rem_euclid(seasons[0] as f64) as usize;
    let max_target = if has_known_columns || settings.predicts_ratio { MAX_EXPLAINED_TARGET } else { MAX_SCALED_TARGET };
    let mut history = SeriesHistory::new(seasons);
    let mut examples = Vec::with_capacity(pairs.len());
    for (origin_row, value) in series.values.iter().enumerate().filter_map(|(row, value)| Some((row, (*value)?))) {
        history.observe(series.periods[origin_row], value);
        let mut origin = None;
        while let Some((_, step)) = pairs.next_if(|(row, _)| *row == origin_row) {
            let features = origin.get_or_insert_with(|| ForecastOrigin::new(&history, settings.horizon)).features(step);
            let period = series.periods[origin_row] + step;
            let row = series.periods.binary_search(&period).ok();
            let latest_times = [series.times[origin_row.saturating_sub(1)], series.times[origin_row]];
            let time = row.map(|row| series.times[row]).or_else(|| frequency.advance(latest_times, step));
            let (level, scale) = choose_level_and_scale(&features, settings.predicts_ratio);
            let target = row.and_then(|row| series.values[row]);
            examples.push(ForecastExample {
                origin_row: first_row + origin_row,
                row: row.map(|row| first_row + row),
                time: time.ok_or("would be forecast beyond the range of times; shorten `forecast.horizon`")?,
                step,
                phase: (first_phase + period) % seasons[0],
                numbers: [
                    Some(level),
                    Some(scale),
                    (!history.has_negative_values()).then_some(0.0),
                    target.map(|target| ((target - level) / scale).clamp(-max_target, max_target)),
                    Some(history.seasonal_naive(step)),
                    Some(history.naive_error()).filter(|error| *error > 0.0),
                ],
                features: features.values,
            });
        }
    }
    Ok(examples)
}

fn choose_level_and_scale(features: &StepFeatures, predicts_ratio: bool) -> (f64, f64) {
    if predicts_ratio { (0.0, features.baseline.max(features.scale)) } else { (features.baseline, features.scale) }
}

/// Returns the frequency of the median gap.
fn guess_frequency(times: &[i64]) -> SeriesFrequency {
    let mut gaps: Vec<u64> = times.windows(2).map(|pair| pair[1].abs_diff(pair[0]) / 1_000_000).collect();
    gaps.sort_unstable();
    SeriesFrequency::from_usual_gap(gaps.get(gaps.len() / 2).copied().unwrap_or_default())
}

fn count_periods(from: i64, to: i64, frequency: SeriesFrequency) -> f64 {
    (to as f64 - from as f64) / 1e6 / frequency.seconds() as f64
}

fn format_time(micros: i64) -> String {
    let text = DateTime::from_timestamp_micros(micros).map_or_else(|| micros.to_string(), |time| time.naive_utc().to_string());
    text.trim_end_matches(" 00:00:00").to_owned()
}

impl<'a> AlignedSeries<'a> {
    fn new(times: &'a [i64], values: &'a [Option<f64>], frequency: SeriesFrequency) -> Result<Self, String> {
        let mut periods: Vec<usize> = Vec::with_capacity(times.len());
        for (time, value) in times.iter().zip(values) {
            let exact = count_periods(times[0], *time, frequency);
            let period = exact.round() as usize;
            let problem = if periods.last().is_some_and(|previous| *previous >= period) {
                format!(
                    "in the same period ({frequency}) as the previous row; list every column that identifies a series in \
                     `columns.group`, or aggregate the rows in `prepare`"
                )
            } else if (exact - exact.round()).abs() > TIME_TOLERANCE {
                format!(
                    "between two periods ({frequency}); set `forecast.frequency`, or round the times with `date_trunc` in `prepare`"
                )
            } else if period >= MAX_PERIODS {
                format!(
                    "more than {MAX_PERIODS} periods ({frequency}) after its first; aggregate or filter the rows in `prepare`"
                )
            } else if value.is_some_and(|value| value.abs() > MAX_VALUE) {
                "whose target is infinite or too large; replace it with NULL in `prepare`".to_owned()
            } else {
                periods.push(period);
                continue;
            };
            return Err(format!("has a row at {}, {problem}", format_time(*time)));
        }
        Ok(Self { times, values, periods, observed: (0..values.len()).filter(|row| values[*row].is_some()).collect() })
    }

    /// Returns the origin's row and the step of each example, in ascending order.
    fn select_pairs(&self, settings: &ExampleSettings, has_known_columns: bool) -> Result<Vec<(usize, usize)>, String> {
        let horizon = settings.horizon;
        let last_row = self.observed[self.observed.len() - 1];
        let mut pairs: Vec<(usize, usize)> = match &settings.selection {
            ExampleSelection::History { origins_per_row, cutoffs } => {
                let end = cutoffs.first().copied().unwrap_or(i64::MAX);
                [self.sample_pairs(end, horizon, *origins_per_row), self.backtest_pairs(cutoffs, horizon)].concat()
            }
            ExampleSelection::Latest => {
                let start = self.periods.partition_point(|period| period + horizon <= self.periods[last_row]);
                self.backtest_pairs(&[self.times[start]], horizon)
            }
            ExampleSelection::Future if has_known_columns => {
                let steps = self.periods[last_row + 1..].iter().map(|period| period - self.periods[last_row]);
                steps.take_while(|step| *step <= horizon).map(|step| (last_row, step)).collect()
            }
            ExampleSelection::Future => (1..=horizon).map(|step| (last_row, step)).collect(),
        };
        if pairs.is_empty() && settings.selection == ExampleSelection::Future {
            return Err(format!(
                "has no values of `forecast.known` for the periods after {}; add a row with a null target for each period to \
                 forecast, or remove the series",
                format_time(self.times[last_row])
            ));
        }
        pairs.sort_unstable();
        Ok(pairs)
    }

    /// Pairs each observation before `end` with evenly spaced origins, from a pseudorandom offset.
    fn sample_pairs(&self, end: i64, horizon: usize, origins_per_row: usize) -> Vec<(usize, usize)> {
        let mut pairs = Vec::new();
        for (index, row) in self.observed.iter().enumerate().skip(1).take_while(|(_, row)| self.times[**row] < end) {
            let earlier = &self.observed[index.saturating_sub(horizon)..index];
            let origins = &earlier[earlier.partition_point(|origin| self.periods[*origin] + horizon < self.periods[*row])..];
            // The previous value gives each series its own offsets.
            let previous = self.values[self.observed[index - 1]].map_or(0, f64::to_bits);
            let offset = (salted_bits(*row as u128, "forecast origin", previous) >> 32) as usize;
            let count = origins_per_row.min(origins.len());
            let chosen = (0..count).map(|sample| origins[(offset + sample * origins.len() / count) % origins.len()]);
            pairs.extend(chosen.map(|origin| (origin, self.periods[*row] - self.periods[origin])));
        }
        pairs
    }

    /// Forecasts from the last observation before each cutoff, and again whenever the horizon is used up.
    fn backtest_pairs(&self, cutoffs: &[i64], horizon: usize) -> Vec<(usize, usize)> {
        let cutoffs_passed = |row: usize| cutoffs.partition_point(|cutoff| *cutoff <= self.times[row]);
        let mut pairs = Vec::new();
        let mut origin: usize = 0;
        for (&previous, &row) in self.observed.iter().zip(&self.observed[1..]).filter(|(_, row)| cutoffs_passed(**row) > 0) {
            if cutoffs_passed(previous) != cutoffs_passed(row) || self.periods[row] - self.periods[origin] > horizon {
                origin = previous;
            }
            let step = self.periods[row] - self.periods[origin];
            pairs.extend((step <= horizon).then_some((origin, step)));
        }
        pairs
    }
}
