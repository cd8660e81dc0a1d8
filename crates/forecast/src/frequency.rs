//! The frequency of a time series: the length of its periods, and the seasons of the calendar that follow from it.

use std::fmt;

use chrono::{DateTime, Datelike, Days, Months, Utc};
use serde::{Deserialize, Serialize};
use sheaf_table_spec::duration::JobDuration;

const HOUR_SECONDS: u64 = 3_600;
pub(super) const DAY_SECONDS: u64 = 24 * HOUR_SECONDS;
const WEEK_SECONDS: u64 = 7 * DAY_SECONDS;
/// The mean length of a Gregorian month.
const MONTH_SECONDS: u64 = 2_629_746;
/// A bound on the difference between consecutive months and as many mean months.
const MONTH_TOLERANCE_SECONDS: u64 = 3 * DAY_SECONDS;

/// The longest season, in periods.
pub const MAX_SEASON: usize = 20_000;

/// The length of a period.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum SeriesFrequency {
    /// A fixed duration.
    Seconds(u64),
    /// Calendar months.
    Months(u32),
}

const NAMED_FREQUENCIES: [(&str, SeriesFrequency); 6] = [
    ("hour", SeriesFrequency::Seconds(HOUR_SECONDS)),
    ("day", SeriesFrequency::Seconds(DAY_SECONDS)),
    ("week", SeriesFrequency::Seconds(WEEK_SECONDS)),
    ("month", SeriesFrequency::Months(1)),
    ("quarter", SeriesFrequency::Months(3)),
    ("year", SeriesFrequency::Months(12)),
];

impl SeriesFrequency {
    /// Parses a name such as `month`, or a duration such as `15min`.
    pub fn parse(text: &str) -> Option<Self> {
        let named = NAMED_FREQUENCIES.into_iter().find(|(name, _)| *name == text).map(|(_, frequency)| frequency);
        named.or_else(|| Some(Self::Seconds(JobDuration::parse(text)?.seconds)))
    }

    /// Returns the frequency of a series whose rows are usually this far apart. Exactly four or 13 weeks are not a month
    /// or a quarter, whose most common lengths are 31 and 92 days.
    pub fn from_usual_gap(seconds: u64) -> Self {
        let months = (seconds + MONTH_SECONDS / 2) / MONTH_SECONDS;
        let is_monthly = months > 0 && seconds.abs_diff(months * MONTH_SECONDS) <= MONTH_TOLERANCE_SECONDS;
        if is_monthly && !seconds.is_multiple_of(WEEK_SECONDS) {
            Self::Months(months as u32)
        } else {
            Self::Seconds(seconds.max(1))
        }
    }

    /// Returns the whole months that a gap is close to. Weekends can move the rows at both of its ends.
    pub(super) fn round_to_months(seconds: u64) -> Option<Self> {
        let months = (seconds + MONTH_SECONDS / 2) / MONTH_SECONDS;
        (months > 0 && seconds.abs_diff(months * MONTH_SECONDS) <= 2 * MONTH_TOLERANCE_SECONDS)
            .then_some(Self::Months(months as u32))
    }

    /// Returns the number of periods in a day, if they are whole minutes that divide it. Opening hours need this.
    pub(super) fn slots_per_day(self) -> Option<u16> {
        let seconds = self.seconds();
        (seconds.is_multiple_of(60) && DAY_SECONDS.is_multiple_of(seconds)).then(|| (DAY_SECONDS / seconds) as u16)
    }

    pub(super) fn micros(self) -> i64 {
        i64::try_from(self.seconds()).unwrap_or(i64::MAX).saturating_mul(1_000_000)
    }

    /// Returns the mean length of a period in seconds.
    pub fn seconds(self) -> u64 {
        match self {
            Self::Seconds(seconds) => seconds,
            Self::Months(months) => u64::from(months) * MONTH_SECONDS,
        }
    }

    /// Returns the duration that covers exactly this many periods when it is counted back from a row.
    pub fn span_seconds(self, periods: u32) -> u64 {
        let margin = if matches!(self, Self::Months(_)) { MONTH_TOLERANCE_SECONDS } else { 0 };
        self.seconds().saturating_mul(periods.into()).saturating_sub(margin)
    }

    /// Returns whether dates can represent the periods.
    pub fn has_whole_days(self) -> bool {
        matches!(self, Self::Months(_)) || self.seconds().is_multiple_of(DAY_SECONDS)
    }

    /// Returns the two shortest of the day, the week and the year that consist of whole periods.
    pub fn calendar_seasons(self) -> Vec<usize> {
        let cycles = match self {
            Self::Months(_) => vec![12 * MONTH_SECONDS],
            // A year of 52 weeks keeps the day of the week.
            Self::Seconds(_) => vec![DAY_SECONDS, WEEK_SECONDS, 52 * WEEK_SECONDS],
        };
        let lengths = cycles.into_iter().filter(|cycle| cycle.is_multiple_of(self.seconds())).map(|cycle| cycle / self.seconds());
        lengths.map(|length| length as usize).filter(|length| (2..=MAX_SEASON).contains(length)).take(2).collect()
    }

    /// Adds periods to the last time of a series, in microseconds. If its last two times end a month, so does the result.
    /// Only models without a calendar use this.
    pub(super) fn advance(self, [previous, last]: [i64; 2], periods: usize) -> Option<i64> {
        let Self::Months(months) = self else {
            return last.checked_add(i64::try_from(self.seconds()).ok()?.checked_mul(periods as i64 * 1_000_000)?);
        };
        let previous = DateTime::from_timestamp_micros(previous)?;
        let last = DateTime::from_timestamp_micros(last)?;
        let ends_month = |time: DateTime<Utc>| time.date_naive().succ_opt().is_some_and(|next| next.day() == 1);
        let shift = Days::new((ends_month(previous) && ends_month(last)).into());
        let months = Months::new(months.checked_mul(periods as u32)?);
        Some(last.checked_add_days(shift)?.checked_add_months(months)?.checked_sub_days(shift)?.timestamp_micros())
    }
}

impl fmt::Display for SeriesFrequency {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if let Some((name, _)) = NAMED_FREQUENCIES.iter().find(|(_, frequency)| frequency == self) {
            return f.write_str(name);
        }
        if let Self::Months(months) = self {
            return write!(f, "{months} months");
        }
        let units = [(DAY_SECONDS, "d"), (HOUR_SECONDS, "h"), (60, "min")];
        let (length, unit) = units.into_iter().find(|(length, _)| self.seconds().is_multiple_of(*length)).unwrap_or((1, "s"));
        write!(f, "{}{unit}", self.seconds() / length)
    }
}
