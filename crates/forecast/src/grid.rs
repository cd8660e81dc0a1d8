//! The time grid of one series: converts between times and periods, across clock changes and months of any length.
//!
//! Times are microseconds since 1970. An *index* counts all periods from the series' first time, open or closed.

use chrono::{DateTime, Datelike, NaiveDate};
use sheaf_table_spec::time_zone::TimeZoneSpec;

use super::frequency::{DAY_SECONDS, SeriesFrequency};

pub(super) const SECOND: i64 = 1_000_000;
pub(super) const DAY: i64 = DAY_SECONDS as i64 * SECOND;
const UTC: TimeZoneSpec = TimeZoneSpec::FixedOffset(0);
/// The number of latest rows that determine the day of a monthly series.
const RECENT_MONTHS: usize = 36;

/// The day on which a monthly, quarterly or yearly series has its rows.
#[derive(Debug, Clone, Copy)]
enum DayOfMonth {
    /// This day, or the last one of a shorter month.
    Fixed(u32),
    FirstBusinessDay,
    LastBusinessDay,
}

fn count_months(date: NaiveDate) -> i64 {
    i64::from(date.year() - 1970) * 12 + i64::from(date.month0())
}

impl DayOfMonth {
    /// Returns the date in a month that is numbered from 1970.
    fn find_date(self, month: i64) -> Option<NaiveDate> {
        let first =
            NaiveDate::from_ymd_opt(i32::try_from(1970 + month.div_euclid(12)).ok()?, month.rem_euclid(12) as u32 + 1, 1)?;
        let length = u32::from(first.num_days_in_month());
        let mut business_days = (1..=length).filter(|day| (first.weekday().num_days_from_monday() + day - 1) % 7 < 5);
        first.with_day(match self {
            Self::Fixed(day) => day.min(length),
            Self::FirstBusinessDay => business_days.next()?,
            Self::LastBusinessDay => business_days.next_back()?,
        })
    }

    fn matches(self, date: NaiveDate) -> bool {
        self.find_date(count_months(date)) == Some(date)
    }

    /// Returns the rule that fits the most dates. Of equally good ones, the last candidate wins.
    fn infer(dates: &[NaiveDate]) -> Self {
        let mut days: Vec<u32> = dates.iter().map(Datelike::day).chain([31]).collect();
        days.sort_unstable();
        days.dedup();
        let candidates = [Self::FirstBusinessDay, Self::LastBusinessDay].into_iter().chain(days.into_iter().map(Self::Fixed));
        candidates.max_by_key(|rule| dates.iter().filter(|date| rule.matches(**date)).count()).unwrap_or(Self::Fixed(1))
    }
}

/// Returns the wall-clock time.
pub(super) fn to_local(zone: TimeZoneSpec, time: i64) -> i64 {
    time.saturating_add(i64::from(zone.utc_offset(time.div_euclid(SECOND))) * SECOND)
}

/// Returns the first time at which the clocks show `local`. A time that they skip moves forward with them.
fn from_local(zone: TimeZoneSpec, local: i64) -> i64 {
    let [before, after] = [-DAY, DAY].map(|shift| local - (to_local(zone, local + shift) - (local + shift)));
    if to_local(zone, before) != local && to_local(zone, after) == local { after } else { before }
}

fn to_date(local: i64) -> NaiveDate {
    DateTime::from_timestamp_micros(local).unwrap_or_default().date_naive()
}

/// Returns the zone of a series. Times that are all midnight in UTC stand for dates, as `date_trunc` returns them.
pub(super) fn choose_zone(name: Option<&str>, times: &[i64]) -> TimeZoneSpec {
    let zone = name.and_then(TimeZoneSpec::parse).unwrap_or(UTC);
    let are_midnights = |zone: TimeZoneSpec| times.iter().all(|time| to_local(zone, *time) % DAY == 0);
    if are_midnights(UTC) && !are_midnights(zone) { UTC } else { zone }
}

/// Returns whether the latest times fall on the same day of their months, such as the last business day.
pub(super) fn has_monthly_dates(zone: TimeZoneSpec, times: &[i64]) -> bool {
    let dates: Vec<NaiveDate> = times.iter().rev().take(RECENT_MONTHS).map(|time| to_date(to_local(zone, *time))).collect();
    let rule = DayOfMonth::infer(&dates);
    // Holidays can move a few of them.
    4 * dates.iter().filter(|date| rule.matches(**date)).count() > 3 * dates.len()
}

/// Formats a wall-clock time. Midnight is shown as a date.
pub(super) fn format_time(local: i64) -> String {
    let text = DateTime::from_timestamp_micros(local).map_or_else(|| local.to_string(), |time| time.naive_utc().to_string());
    text.trim_end_matches(" 00:00:00").to_owned()
}

/// Returns the number of the period of a wall-clock time, from 1970. Within a day, a time may be slightly early.
pub(super) fn number_period(frequency: SeriesFrequency, local: i64) -> i64 {
    match frequency {
        SeriesFrequency::Months(months) => count_months(to_date(local)).div_euclid(months.into()),
        SeriesFrequency::Seconds(seconds) => {
            let margin = if seconds < DAY_SECONDS { frequency.micros() / 5 } else { 0 };
            local.saturating_add(margin).div_euclid(frequency.micros())
        }
    }
}

/// The times at which a series can have rows.
pub(super) struct TimeGrid {
    pub frequency: SeriesFrequency,
    pub zone: TimeZoneSpec,
    /// The zone on whose clocks the times are evenly spaced: `zone`, or UTC for elapsed time.
    clock: TimeZoneSpec,
    /// The first time on that clock.
    start: i64,
    /// The index and the clock time of a recent, typical row, from which other times are counted.
    anchor: (i64, i64),
    day_of_month: DayOfMonth,
}

impl TimeGrid {
    /// Fits the grid to ascending times, of which there is at least one.
    pub fn new(frequency: SeriesFrequency, zone: Option<&str>, times: &[i64]) -> Self {
        let has_days = frequency.has_whole_days();
        let zone = choose_zone(zone, if has_days { times } else { &[] });

        // As in pandas, days follow the wall clock and hours elapse, unless past clock changes show otherwise.
        let unit = if has_days { DAY } else { frequency.micros() };
        let remainder = |clock: TimeZoneSpec, time: i64| to_local(clock, time).rem_euclid(unit);
        let count_shifts = |clock| times.windows(2).filter(|pair| remainder(clock, pair[0]) != remainder(clock, pair[1])).count();
        let [usual, other] = if has_days { [zone, UTC] } else { [UTC, zone] };
        let clock = if count_shifts(other) < count_shifts(usual) { other } else { usual };

        let mut recent: Vec<i64> = times.iter().rev().take(RECENT_MONTHS).copied().collect();
        let mut day_of_month = DayOfMonth::Fixed(1);
        if matches!(frequency, SeriesFrequency::Months(_)) {
            let date = |time: &i64| to_date(to_local(clock, *time));
            day_of_month = DayOfMonth::infer(&recent.iter().map(date).collect::<Vec<_>>());
            recent.retain(|time| day_of_month.matches(date(time)));
        }
        // The median ignores a row that was late, or that a clock change has moved.
        recent.truncate(3);
        recent.sort_by_key(|time| remainder(clock, *time));
        let typical = recent[recent.len() / 2];

        let grid = Self { frequency, zone, clock, start: to_local(clock, times[0]), anchor: (0, 0), day_of_month };
        Self { anchor: (grid.measure(typical).round() as i64, to_local(clock, typical)), ..grid }
    }

    /// Returns the index of a time, with a fraction if it is off the grid.
    pub fn measure(&self, time: i64) -> f64 {
        (to_local(self.clock, time) as f64 - self.start as f64) / 1e6 / self.frequency.seconds() as f64
    }

    /// Returns the time at an index, unless it is out of range.
    pub fn find_time(&self, index: i64) -> Option<i64> {
        let (anchor_index, anchor) = self.anchor;
        let periods = index - anchor_index;
        let local = match self.frequency {
            SeriesFrequency::Seconds(_) => anchor.checked_add(periods.checked_mul(self.frequency.micros())?)?,
            SeriesFrequency::Months(months) => {
                let date = self.day_of_month.find_date(count_months(to_date(anchor)) + periods.checked_mul(months.into())?)?;
                i64::from(date.to_epoch_days()) * DAY + anchor.rem_euclid(DAY)
            }
        };
        DateTime::from_timestamp_micros(local).map(|_| from_local(self.clock, local))
    }

    /// Returns the number that an index has on the wall clock, from 1970. A clock change skips or repeats numbers.
    pub fn find_period(&self, index: i64) -> Option<i64> {
        let counted_from = if self.frequency.has_whole_days() { self.anchor.0 } else { index };
        Some(number_period(self.frequency, to_local(self.zone, self.find_time(counted_from)?)) + index - counted_from)
    }

    /// Returns the local date of a time.
    pub fn find_date(&self, time: i64) -> NaiveDate {
        to_date(to_local(self.zone, time))
    }
}
