//! Time-based splits: the most recent rows are the test split, the rows before them are the validation split, and the
//! rest are for training. The boundaries are resolved from the rows' timestamps.

use serde::{Deserialize, Serialize};
use sheaf_errors::JobError;
use sheaf_forecast::{ExampleSettings, SeriesFrequency};

const SECOND_NS: i64 = 1_000_000_000;
/// Timestamps are measured as 64-bit floats, whose resolution in this century is 256 ns.
const RESOLUTION_NS: i64 = 256;

/// A split by time. Rows with the same timestamp are always in the same split.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct TimeSplit {
    /// The prepared time column. Defaults to `columns.time`.
    pub column: Option<String>,
    /// Start of the test period, or `None` for no test rows.
    pub test: Option<PeriodStart>,
    /// Start of the validation period, or `None` for no validation rows.
    pub validation: Option<PeriodStart>,
    /// Gap in seconds between consecutive splits. Rows in a gap are excluded.
    pub gap: u64,
    /// Number of backtesting folds. Each is a past period as long as the test period, and evaluates a model trained on
    /// the rows before it.
    pub folds: Option<u32>,
    /// The resolved boundaries. Filled in once the rows' timestamps are known.
    pub bounds: Option<TimeSplitBounds>,
    /// The starts of the folds, newest first, if they count periods of a calendar. Filled in together with `bounds`.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub fold_starts: Vec<i64>,
    /// Evenly spaced quantiles of the timestamps. Filled in together with `bounds`.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    #[serde(rename = "parts")]
    pub quantiles: Vec<i64>,
    /// Whether the column holds dates rather than timestamps. Filled in together with `bounds`.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    #[serde(rename = "dates")]
    pub is_date_column: bool,
}

/// Number of equal-sized intervals that the quantiles divide the rows into.
const QUANTILE_INTERVALS: u32 = 40;

/// The start of a test or validation period.
#[derive(Debug, Clone, Copy, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum PeriodStart {
    /// This many seconds before the end of the period.
    #[serde(rename = "ago")]
    SecondsBeforeEnd(u64),
    /// The time at which the period contains this fraction of all rows.
    #[serde(rename = "share")]
    Fraction(f64),
    /// An absolute time, in nanoseconds since the Unix epoch.
    #[serde(rename = "from")]
    Timestamp(i64),
    /// This many periods of a forecast before the end.
    Periods(u32),
}

/// The boundaries of a time-based split, in nanoseconds since the Unix epoch. Ends are exclusive. Rows outside all
/// periods are excluded.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct TimeSplitBounds {
    /// End of the training period.
    #[serde(rename = "train")]
    pub train_end: i64,
    /// Start and end of the validation period.
    pub validation: [i64; 2],
    /// Start and end of the test period.
    pub test: [i64; 2],
}

impl TimeSplit {
    /// Converts numbers of periods to durations, for a forecast without a calendar.
    pub fn convert_periods(&mut self, frequency: SeriesFrequency) {
        for start in self.test.iter_mut().chain(&mut self.validation) {
            if let PeriodStart::Periods(periods) = *start {
                *start = PeriodStart::SecondsBeforeEnd(frequency.span_seconds(periods));
            }
        }
    }

    /// Returns the probabilities of the timestamp quantiles that [`Self::resolve`] needs: the minimum, the maximum, the
    /// starts of the test and validation periods, and then evenly spaced quantiles.
    pub fn quantile_probabilities(&self) -> Vec<f64> {
        let fraction = |period_start: &Option<PeriodStart>| match period_start {
            Some(PeriodStart::Fraction(fraction)) => *fraction,
            _ => 0.0,
        };
        let test_start = 1.0 - fraction(&self.test);
        let boundary_probabilities = [0.0, 1.0, test_start, (test_start - fraction(&self.validation)).max(0.0)];
        boundary_probabilities
            .into_iter()
            .chain((1..QUANTILE_INTERVALS).map(|part| f64::from(part) / f64::from(QUANTILE_INTERVALS)))
            .collect()
    }

    /// Returns the timestamps that divide the training rows into about `period_count` periods of equal size. Tied
    /// timestamps can result in fewer. A row belongs to the period that starts at the last of these timestamps at or
    /// before its time.
    pub fn training_period_boundaries(&self, period_count: u32) -> Vec<i64> {
        let train_end = self.bounds.map_or(i64::MIN, |bounds| bounds.train_end);
        let mut train_quantiles: Vec<i64> = self.quantiles.iter().copied().filter(|time| *time < train_end).collect();
        train_quantiles.dedup();
        let mut cuts: Vec<i64> = (1..period_count as usize)
            .filter_map(|part| train_quantiles.get(train_quantiles.len() * part / period_count as usize).copied())
            .collect();
        cuts.dedup();
        cuts
    }

    /// Returns the split with its boundaries resolved. `times` are the quantiles at [`Self::quantile_probabilities`].
    /// The settings of a `forecast` define its periods.
    ///
    /// # Errors
    /// Fails if a split would have no rows.
    pub fn resolve(&self, times: &[i64], forecast: Option<&ExampleSettings>) -> Result<Self, JobError> {
        let (&[oldest, newest, test_start, validation_start, ref even_quantiles @ ..], gap) = (times, seconds_to_ns(self.gap))
        else {
            return Err(JobError::at("split", "the rows have no timestamps"));
        };
        // Ends are exclusive, so the last period ends just after the newest row.
        let end = newest.saturating_add(RESOLUTION_NS);
        let period_start = |start: &Option<PeriodStart>, end: i64, quantile_time: i64| match start {
            None => end,
            Some(PeriodStart::Periods(periods)) => {
                let [newest, end] = [newest.saturating_add(500), end.saturating_add(999)].map(|ns| ns.div_euclid(1_000));
                let start = forecast.and_then(|settings| settings.count_back(newest, end, *periods));
                start.map_or(oldest, |micros| micros.saturating_mul(1_000))
            }
            Some(PeriodStart::SecondsBeforeEnd(seconds)) => end.saturating_sub(seconds_to_ns(*seconds)),
            Some(PeriodStart::Fraction(_)) => quantile_time.min(end),
            Some(PeriodStart::Timestamp(time)) => (*time).min(end),
        };
        // Lay out the periods from the newest to the oldest, with a gap between them.
        let test = [period_start(&self.test, end, test_start), end];
        let before_test = if self.test.is_some() { test[0].saturating_sub(gap) } else { end };
        let mut validation = [period_start(&self.validation, before_test, validation_start), before_test];
        if self.validation.is_some() && forecast.is_some_and(ExampleSettings::has_automatic_validation) {
            // This period gets at most a third of the rows, and is left out unless two times remain for training.
            let earlier = &even_quantiles[..even_quantiles.partition_point(|time| *time < before_test)];
            validation[0] = earlier.get(earlier.len() * 2 / 3).map_or(oldest, |limit| validation[0].max(*limit));
            if !earlier.iter().any(|time| *time > oldest && *time < validation[0].saturating_sub(gap)) {
                return Self { validation: None, ..self.clone() }.resolve(times, forecast);
            }
        }
        let train_end = if self.validation.is_some() { validation[0].saturating_sub(gap) } else { before_test };
        for (name, is_requested, [from, to]) in
            [("test", self.test.is_some(), test), ("validation", self.validation.is_some(), validation)]
        {
            if is_requested && from >= to {
                return Err(self.empty_split_error(
                    &format!("split.{name}"),
                    &format!("no rows are left for {name}"),
                    [oldest, newest],
                ));
            }
        }
        if train_end <= oldest {
            return Err(self.empty_split_error("split", "no rows are left for training", [oldest, newest]));
        }
        let counted_folds = self.folds.filter(|_| matches!(self.test, Some(PeriodStart::Periods(_)))).unwrap_or(0);
        let starts = std::iter::successors(Some(train_end), |end| Some(period_start(&self.test, *end, *end)));
        let resolved = Self {
            fold_starts: starts.skip(1).take(counted_folds as usize).collect(),
            bounds: Some(TimeSplitBounds { train_end, validation, test }),
            quantiles: even_quantiles.to_vec(),
            ..self.clone()
        };
        // The oldest backtesting fold also needs training rows.
        match resolved.folds {
            Some(_) if resolved.backtest_fold(0).and_then(|fold| fold.bounds).is_none_or(|bounds| bounds.train_end <= oldest) => {
                Err(self.empty_split_error(
                    "split.folds",
                    "no rows are left for training before the first fold",
                    [oldest, newest],
                ))
            }
            _ => Ok(resolved),
        }
    }

    /// Rounds a bound up to the next day, or for timestamps to the next full second.
    ///
    /// A duration is counted back from just after the most recent row, so a row at the rounded-down time is in the
    /// earlier split.
    pub fn round_up(&self, bound: i64) -> i64 {
        let unit = if self.is_date_column { 86_400 * SECOND_NS } else { SECOND_NS };
        bound.saturating_add((unit - bound.rem_euclid(unit)) % unit)
    }

    fn empty_split_error(&self, path: &str, message: &str, [oldest, newest]: [i64; 2]) -> JobError {
        let (from, to) = (format_time(oldest), format_time(newest));
        JobError::at(path, format!("{message}: the data ranges from {from} to {to}"))
            .hint("use a shorter duration or an earlier date")
    }

    /// Returns the split for a backtesting fold, where fold 0 is the oldest. It validates on a past period and trains
    /// on the rows before it. Returns `None` until the split is resolved.
    pub fn backtest_fold(&self, fold: u32) -> Option<Self> {
        let TimeSplitBounds { train_end: train, test, .. } = self.bounds?;
        let (folds, length) = (i64::from(self.folds?), test[1] - test[0]);
        let start_of = |fold: i64| {
            let counted = usize::try_from(folds - fold - 1).ok().and_then(|index| self.fold_starts.get(index));
            counted.copied().unwrap_or(train.saturating_sub(length.saturating_mul(folds - fold)))
        };
        let validation_start = start_of(fold.into());
        let validation = [validation_start, start_of(i64::from(fold) + 1)];
        let bounds = TimeSplitBounds {
            train_end: validation_start.saturating_sub(seconds_to_ns(self.gap)),
            validation,
            test: [i64::MAX; 2],
        };
        Some(Self { folds: None, bounds: Some(bounds), ..self.clone() })
    }
}

fn seconds_to_ns(seconds: u64) -> i64 {
    i64::try_from(seconds).unwrap_or(i64::MAX).saturating_mul(SECOND_NS)
}

/// Formats a time for display, to the second. Midnight is shown as a date.
pub fn format_time(ns: i64) -> String {
    let second = ns.div_euclid(SECOND_NS);
    let time = chrono::DateTime::from_timestamp_nanos(second * SECOND_NS);
    let midnight = second.rem_euclid(86_400) == 0;
    time.format(if midnight { "%Y-%m-%d" } else { "%Y-%m-%dT%H:%M:%SZ" }).to_string()
}

#[cfg(test)]
mod tests {
    #![expect(clippy::unwrap_used, reason = "tests")]
    use super::*;

    const DAY: i64 = 86_400 * SECOND_NS;

    /// Resolves a split over rows from day 0 to `newest_day`. A fractional test or validation period starts at half or
    /// a quarter of that range.
    fn resolve_bounds(split: &TimeSplit, newest_day: i64) -> TimeSplitBounds {
        split.resolve(&[0, newest_day * DAY, newest_day * DAY / 2, newest_day * DAY / 4], None).unwrap().bounds.unwrap()
    }

    #[test]
    fn durations_count_back_from_the_most_recent_row() {
        let split = TimeSplit {
            test: Some(PeriodStart::SecondsBeforeEnd(10 * 86_400)),
            validation: Some(PeriodStart::SecondsBeforeEnd(5 * 86_400)),
            gap: 86_400,
            ..Default::default()
        };
        let bounds = resolve_bounds(&split, 100);
        // The most recent row is at the very end of the ten-day test period.
        assert_eq!(bounds.test, [90 * DAY + RESOLUTION_NS, 100 * DAY + RESOLUTION_NS]);
        assert_eq!(bounds.validation, [84 * DAY + RESOLUTION_NS, 89 * DAY + RESOLUTION_NS]);
        assert_eq!(bounds.train_end, 83 * DAY + RESOLUTION_NS);
    }

    #[test]
    fn bounds_round_up_to_the_resolution_of_the_column() {
        let (dates, timestamps) = (TimeSplit { is_date_column: true, ..Default::default() }, TimeSplit::default());
        let bounds = [-DAY + RESOLUTION_NS, 3 * DAY - RESOLUTION_NS, 3 * DAY, 3 * DAY + RESOLUTION_NS];
        assert_eq!(bounds.map(|bound| dates.round_up(bound)), [0, 3 * DAY, 3 * DAY, 4 * DAY]);
        assert_eq!(bounds.map(|bound| timestamps.round_up(bound)), [-DAY + SECOND_NS, 3 * DAY, 3 * DAY, 3 * DAY + SECOND_NS]);
    }

    #[test]
    fn dates_and_fractions_set_period_starts() {
        let split = TimeSplit { test: Some(PeriodStart::Timestamp(60 * DAY)), ..Default::default() };
        let bounds = resolve_bounds(&split, 100);
        assert_eq!((bounds.train_end, bounds.test[0], bounds.validation), (60 * DAY, 60 * DAY, [60 * DAY; 2]));
        let split = TimeSplit {
            test: Some(PeriodStart::Fraction(0.5)),
            validation: Some(PeriodStart::Fraction(0.25)),
            ..Default::default()
        };
        assert_eq!(split.quantile_probabilities()[..4], [0.0, 1.0, 0.5, 0.25]);
        let bounds = resolve_bounds(&split, 100);
        assert_eq!((bounds.train_end, bounds.validation, bounds.test[0]), (25 * DAY, [25 * DAY, 50 * DAY], 50 * DAY));
    }

    #[test]
    fn folds_are_consecutive_periods_before_the_test_period() {
        let split = TimeSplit {
            test: Some(PeriodStart::SecondsBeforeEnd(10 * 86_400)),
            folds: Some(3),
            gap: 2 * 86_400,
            ..Default::default()
        };
        let split = split.resolve(&[0, 100 * DAY, 0, 0], None).unwrap();
        let folds: Vec<TimeSplitBounds> = (0..3).map(|fold| split.backtest_fold(fold).unwrap().bounds.unwrap()).collect();
        assert_eq!(
            folds[2].validation,
            [78 * DAY + RESOLUTION_NS, 88 * DAY + RESOLUTION_NS],
            "the last fold ends with the training period"
        );
        assert_eq!(
            (folds[0].train_end, folds[0].validation),
            (56 * DAY + RESOLUTION_NS, [58 * DAY + RESOLUTION_NS, 68 * DAY + RESOLUTION_NS])
        );
    }

    #[test]
    fn cuts_fall_on_distinct_training_timestamps() {
        let times: Vec<i64> = [0, 100, 0, 0].into_iter().chain([10, 10, 20, 30, 40, 50, 60, 95]).collect();
        let split = TimeSplit { test: Some(PeriodStart::Timestamp(55)), ..Default::default() }.resolve(&times, None).unwrap();
        assert_eq!((split.training_period_boundaries(2), split.training_period_boundaries(5)), (vec![30], vec![20, 30, 40, 50]));
        assert_eq!(TimeSplit::default().training_period_boundaries(5), [0; 0]);
    }

    #[test]
    fn empty_split_error_reports_the_time_range() {
        let error_message = |split: TimeSplit| split.resolve(&[0, 100 * DAY, 0, 0], None).unwrap_err().message;
        let split = TimeSplit { test: Some(PeriodStart::SecondsBeforeEnd(200 * 86_400)), ..Default::default() };
        assert_eq!(error_message(split), "no rows are left for training: the data ranges from 1970-01-01 to 1970-04-11");
        let split = TimeSplit { test: Some(PeriodStart::Timestamp(500 * DAY)), ..Default::default() };
        assert!(error_message(split).starts_with("no rows are left for test"));
        let split = TimeSplit { test: Some(PeriodStart::SecondsBeforeEnd(30 * 86_400)), folds: Some(4), ..Default::default() };
        assert!(error_message(split).starts_with("no rows are left for training before the first fold"));
    }
}
