//! The business calendar of a forecast: its time zone, opening hours and holidays, and the features of a date.

use chrono::{Datelike, NaiveDate};
use serde::{Deserialize, Serialize};
use sheaf_table_spec::time_zone::TimeZoneSpec;

use super::frequency::{DAY_SECONDS, MAX_SEASON, SeriesFrequency};

/// The names of the calendar's features.
pub const CALENDAR_NAMES: [&str; 8] = [
    "day_of_month",
    "days_to_month_end",
    "day_of_year",
    "is_holiday",
    "nearest_holiday",
    "days_to_holiday",
    "days_since_holiday",
    "origin_days_since_holiday",
];
/// The number of the first features, which need no holidays.
pub const DATE_FEATURES: usize = 3;

/// The history that the days of the month and of the year need. With less, trees would memorize single dates.
const MIN_DAYS_FOR_MONTHS: u32 = 180;
const MIN_DAYS_FOR_YEARS: u32 = 730;
/// The distance in days from which a holiday has no effect, unless the periods are longer.
const HOLIDAY_REACH: u64 = 8;
/// The history from which closed periods are inferred: three working weeks.
const MIN_DAYS_FOR_CLOSURES: i64 = 18;

/// The meaning of a period in which a series has no row.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum AbsentPeriods {
    /// The value is zero.
    Zero,
    /// The value is unknown.
    Missing,
    /// There is no value, and none is forecast for the times of the week and the holidays that have never had one.
    Closed,
}

/// The calendar that all series of a forecast share. Training completes it, and the model keeps it.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct SeriesCalendar {
    /// The time zone, unless it is UTC.
    pub zone: Option<String>,
    /// Whether the files stated that zone in training, so that later times without one are probably local.
    pub is_zone_stored: bool,
    /// By default, absent periods are closed if they clearly recur, and otherwise missing, with a warning.
    pub absent: Option<AbsentPeriods>,
    /// The times of the week that count as periods, unless all do.
    pub open: Option<OpeningHours>,
    /// The holidays in ascending order: the day since 1970, and the number of the holiday's name.
    pub holidays: Vec<(i32, u32)>,
    /// The length of the longest series in training.
    pub history_days: u32,
}

/// Business days or business hours. A *slot* is the position of a period in the week, from Monday.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct OpeningHours {
    slots_per_day: u16,
    /// The ascending ranges of open slots, with exclusive ends.
    ranges: Vec<[u16; 2]>,
}

/// Returns the week and the slot of a period that is numbered from 1970, which began on a Thursday.
pub(super) fn locate_in_week(period: i64, slots_per_day: u16) -> (i64, u16) {
    let day = i64::from(slots_per_day);
    ((period + 3 * day).div_euclid(7 * day), (period + 3 * day).rem_euclid(7 * day) as u16)
}

/// Returns the day of the year. A date has the same number in leap years and in others.
pub(super) fn number_in_year(date: NaiveDate) -> u32 {
    date.ordinal() + u32::from(!date.leap_year() && date.month() > 2)
}

impl OpeningHours {
    /// Returns the days from Monday to Friday.
    pub fn business_days() -> Self {
        Self { slots_per_day: 1, ranges: vec![[0, 5]] }
    }

    /// Takes a flag for each slot of the week.
    pub(super) fn from_flags(is_open: &[bool]) -> Self {
        let mut ranges: Vec<[u16; 2]> = Vec::new();
        for slot in (0..is_open.len() as u16).filter(|slot| is_open[usize::from(*slot)]) {
            match ranges.last_mut() {
                Some([_, end]) if *end == slot => *end += 1,
                _ => ranges.push([slot, slot + 1]),
            }
        }
        Self { slots_per_day: (is_open.len() / 7) as u16, ranges }
    }

    fn count_before(&self, slot: u16) -> usize {
        self.ranges.iter().map(|[start, end]| usize::from(slot.min(*end).saturating_sub(*start))).sum()
    }

    /// Returns the number of open periods in a week.
    pub fn count_per_week(&self) -> usize {
        self.count_before(7 * self.slots_per_day)
    }

    /// Converts the number of a period to its number among the open ones. Returns `None` if it is closed.
    pub(super) fn rank(&self, period: i64) -> Option<i64> {
        let (week, slot) = locate_in_week(period, self.slots_per_day);
        let is_open = self.ranges.iter().any(|[start, end]| (*start..*end).contains(&slot));
        is_open.then(|| week * self.count_per_week() as i64 + self.count_before(slot) as i64)
    }

    /// Returns the two shortest of the day, the week and the year. The day is a season only if all have the same length.
    pub(super) fn list_seasons(&self) -> Vec<usize> {
        let before_day = |day: u16| self.count_before(day * self.slots_per_day);
        let mut days: Vec<usize> = (0..7).map(|day| before_day(day + 1) - before_day(day)).filter(|count| *count > 0).collect();
        days.dedup();
        let mut seasons = if days.len() == 1 { days } else { Vec::new() };
        seasons.extend([self.count_per_week(), 52 * self.count_per_week()]);
        seasons.dedup();
        seasons.into_iter().filter(|length| (2..=MAX_SEASON).contains(length)).take(2).collect()
    }
}

impl SeriesCalendar {
    pub(super) fn is_valid(&self, frequency: Option<SeriesFrequency>) -> bool {
        let slots_per_day = frequency.and_then(SeriesFrequency::slots_per_day);
        self.zone.as_deref().is_none_or(|zone| TimeZoneSpec::parse(zone).is_some())
            && self.open.as_ref().is_none_or(|open| Some(open.slots_per_day) == slots_per_day && open.count_per_week() > 0)
    }

    /// Decides whether the slots that have no value in a history of some `days` are closed. The other slots have `values` in
    /// their `periods`.
    pub(super) fn closes_unused_slots(&self, is_used: &[bool], days: i64, values: f64, periods: f64) -> bool {
        let used = is_used.iter().filter(|is_used| **is_used).count();
        match self.absent {
            _ if used == 0 || used == is_used.len() => false,
            Some(absent) => absent == AbsentPeriods::Closed && days >= 7,
            None => {
                // If rows were missing at random, it must be unlikely that any slot has none.
                let missing_share = (1.0 - values / periods).max(0.0);
                let weeks = ((periods / used as f64) as usize).min(10_000);
                let expected_unused = (0..weeks).fold(is_used.len() as f64, |count, _| count * missing_share);
                used > 1 && days >= MIN_DAYS_FOR_CLOSURES && expected_unused < 0.001
            }
        }
    }

    /// Returns the number of the holiday on a date.
    pub(super) fn find_holiday(&self, date: NaiveDate) -> Option<u32> {
        let index = self.holidays.binary_search_by_key(&date.to_epoch_days(), |(day, _)| *day).ok()?;
        Some(self.holidays[index].1)
    }

    /// Returns a warning if `date` is past the anniversary of a holiday that would follow the last listed one.
    pub(super) fn check_holiday_range(&self, date: NaiveDate) -> Option<String> {
        let (last, _) = *self.holidays.last()?;
        let (recurring, _) = self.holidays.iter().find(|(day, _)| last.abs_diff(*day) < 364)?;
        let last = NaiveDate::from_epoch_days(last).filter(|_| date.to_epoch_days() - 365 >= *recurring)?;
        Some(format!(
            "forecast.holidays: the model knows no holiday after {last}, but is used until {date}; add the later ones to the \
             table, and train again"
        ))
    }

    /// Returns the distance and the number of the previous and of the next holiday. Both include the date itself.
    fn find_adjacent_holidays(&self, date: NaiveDate, reach: u32) -> [(u32, u32); 2] {
        let today = date.to_epoch_days();
        let previous = self.holidays[..self.holidays.partition_point(|(day, _)| *day <= today)].last();
        let next = self.holidays.get(self.holidays.partition_point(|(day, _)| *day < today));
        [previous, next].map(|holiday| holiday.map_or((reach, 0), |(day, number)| (day.abs_diff(today), *number).min((reach, 0))))
    }

    /// Returns a code for the last holiday and the next one, if they are at most `reach` days from a date, or else 0.
    pub(super) fn encode_nearby_holidays(&self, date: NaiveDate, reach: u32) -> f64 {
        let nearby = self.find_adjacent_holidays(date, reach + 1);
        let [previous, next] = nearby.map(|(distance, number)| if distance <= reach { f64::from(number) } else { 0.0 });
        // A day between two holidays of one name differs from such a holiday.
        let is_holiday = nearby[0].0 == 0;
        if is_holiday { -previous } else { previous * (self.holidays.len() + 1) as f64 + next }
    }

    /// Returns the values of [`CALENDAR_NAMES`] for a forecast of `date`. Those that do not apply are 0.
    pub(super) fn compute_features(
        &self,
        frequency: SeriesFrequency,
        origin: NaiveDate,
        date: NaiveDate,
    ) -> [f32; CALENDAR_NAMES.len()] {
        let applies = |min_days: u32| u32::from(frequency.seconds() <= DAY_SECONDS && self.history_days >= min_days);
        let reach = (frequency.seconds() / DAY_SECONDS + 1).clamp(HOLIDAY_REACH, 366) as u32;
        let [previous, next] = self.find_adjacent_holidays(date, reach);
        let values = [
            applies(MIN_DAYS_FOR_MONTHS) * date.day(),
            applies(MIN_DAYS_FOR_MONTHS) * (u32::from(date.num_days_in_month()) - date.day()),
            applies(MIN_DAYS_FOR_YEARS) * number_in_year(date),
            u32::from(next.0 == 0),
            previous.min(next).1,
            next.0,
            previous.0,
            self.find_adjacent_holidays(origin, reach)[0].0,
        ];
        values.map(|value| value as f32)
    }
}
