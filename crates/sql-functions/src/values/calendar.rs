//! Fields of dates in the proleptic Gregorian calendar.

use crate::values::cast::{to_epoch_days, to_year_month_day};
use crate::values::datum::MICROS_PER_DAY;

pub(crate) const DAY_NAMES: [&str; 7] = ["Monday", "Tuesday", "Wednesday", "Thursday", "Friday", "Saturday", "Sunday"];
pub(crate) const MONTH_NAMES: [&str; 12] =
    ["January", "February", "March", "April", "May", "June", "July", "August", "September", "October", "November", "December"];

#[derive(Debug, Clone, Copy)]
pub(crate) struct CalendarDate {
    /// The days since 1970.
    pub(crate) epoch_days: i64,
    pub(crate) year: i64,
    pub(crate) month: i64,
    pub(crate) day: i64,
}

impl CalendarDate {
    pub(crate) fn new(epoch_days: i64) -> Self {
        let (year, month, day) = to_year_month_day(epoch_days);
        Self { epoch_days, year, month, day }
    }

    /// Returns the date of a timestamp in UTC.
    pub(crate) fn at(micros: i64) -> Self {
        Self::new(micros.div_euclid(MICROS_PER_DAY))
    }

    /// Returns the months since the start of year 0.
    pub(crate) fn month_index(self) -> i64 {
        self.year * 12 + self.month - 1
    }

    /// Returns the first day of the month that is `months` after this one, in days since 1970.
    pub(crate) fn month_start(self, months: i64) -> i64 {
        let index = self.month_index() + months;
        to_epoch_days(index.div_euclid(12), index.rem_euclid(12) + 1, 1).expect("every month has a first day")
    }

    pub(crate) fn quarter(self) -> i64 {
        (self.month - 1) / 3 + 1
    }

    pub(crate) fn day_of_year(self) -> i64 {
        self.epoch_days - self.month_start(1 - self.month) + 1
    }

    /// Returns 0 for Monday and 6 for Sunday.
    pub(crate) fn weekday(self) -> i64 {
        (self.epoch_days + 3).rem_euclid(7)
    }

    /// Returns 1 for Sunday and 7 for Saturday.
    pub(crate) fn day_of_week(self) -> i64 {
        (self.weekday() + 1) % 7 + 1
    }

    /// Returns the year and the number of the ISO week, which are those of its Thursday.
    pub(crate) fn iso_week(self) -> (i64, i64) {
        let thursday = Self::new(self.epoch_days - self.weekday() + 3);
        (thursday.year, (thursday.day_of_year() - 1) / 7 + 1)
    }
}
