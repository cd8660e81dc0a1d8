//! Series alignment: assigns the rows of one series to the periods of the calendar, and finds its closed periods.

use std::collections::{BTreeMap, BTreeSet};

use super::calendar::{AbsentPeriods, CALENDAR_NAMES, SeriesCalendar, locate_in_week};
use super::frequency::{DAY_SECONDS, SeriesFrequency};
use super::grid::{DAY, TimeGrid, format_time, to_local};
use super::settings::{ExampleSettings, MAX_PERIODS};

/// The fraction of a period by which a time may be off. It allows for months and daylight saving time.
const TIME_TOLERANCE: f64 = 0.25;
/// The largest magnitude of a value, whose square must be finite.
pub(super) const MAX_VALUE: f64 = 1e100;
/// The number of evenly spaced rows that show a lower frequency. Rare orders between zeros can be so by chance, and need more.
const MIN_SPACED_ROWS: usize = 4;
const MIN_SPACED_ORDERS: usize = 8;
/// The number of past dates from which a holiday's effect can be learned.
const MIN_HOLIDAY_DATES: usize = 3;
pub(super) const OUT_OF_RANGE: &str = "would be forecast beyond the range of times; shorten `forecast.horizon`";

/// The rows of one series.
pub struct SeriesRows {
    /// The ascending times, in microseconds.
    pub times: Vec<i64>,
    /// The targets.
    pub values: Vec<Option<f64>>,
    /// The columns that are known in advance. A value that is missing or not a number is NaN.
    pub known: Vec<Vec<f64>>,
    /// A code for each value of those of them that are not numbers.
    pub labels: Vec<Vec<f64>>,
    /// A hash of the series' name, from which its origins are sampled.
    pub seed: u128,
    /// If absent periods are zero, the latest time at which any series has a value.
    pub table_end: Option<i64>,
}

impl SeriesRows {
    pub(super) fn has_known_columns(&self) -> bool {
        !self.known.is_empty()
    }
}

/// An open period of a series.
#[derive(Clone, Copy)]
pub(super) struct SeriesPoint {
    pub time: i64,
    pub value: Option<f64>,
    /// The latest row at or before this time.
    pub row: usize,
    /// Whether that row is in this period.
    pub has_row: bool,
    /// The index in the time grid.
    pub index: i64,
    /// The number of open periods since the first value. Steps and the horizon count these.
    pub position: usize,
    /// The same on the wall clock, which seasons follow. It differs only after a clock change.
    pub period: i64,
}

/// A series from its first value.
pub(super) struct AlignedSeries<'a> {
    pub grid: TimeGrid,
    pub calendar: Option<&'a SeriesCalendar>,
    /// The number of the first period. All series count from the same one.
    pub first_period: i64,
    /// The rows in open periods, and the zeros of absent periods.
    pub points: Vec<SeriesPoint>,
    /// The points that have a value. There is at least one.
    pub observed: Vec<usize>,
}

/// The times at which one series is closed, although others may be open.
#[derive(Default)]
pub(super) struct SeriesClosures {
    /// Whether each slot of the week is open. Empty if all are.
    open_slots: Vec<bool>,
    /// Whether the series has ever had a value on each holiday that it has passed.
    open_holidays: BTreeMap<u32, bool>,
}

/// Returns the frequency of the median gap.
fn guess_frequency(times: &[i64]) -> SeriesFrequency {
    let mut gaps: Vec<u64> = times.windows(2).map(|pair| pair[1].abs_diff(pair[0]) / 1_000_000).collect();
    gaps.sort_unstable();
    SeriesFrequency::from_usual_gap(gaps.get(gaps.len() / 2).copied().unwrap_or_default())
}

/// Returns the index of a row, or what is wrong with it.
fn index_row(grid: &TimeGrid, time: i64, value: Option<f64>, previous: i64) -> Result<i64, String> {
    let frequency = grid.frequency;
    let exact = grid.measure(time);
    let index = exact.round() as i64;
    let problem = if index <= previous && frequency.seconds() == 1 {
        "in the same second as the previous row; a period is at least a second, so aggregate the rows in `prepare`, and list \
         every column that identifies a series in `columns.group`"
            .to_owned()
    } else if index <= previous {
        format!(
            "in the same period ({frequency}) as the previous row; list every column that identifies a series in \
             `columns.group`, or aggregate the rows in `prepare`"
        )
    } else if (exact - exact.round()).abs() > TIME_TOLERANCE {
        format!(
            "between two periods ({frequency}); a period is a fixed duration or whole months, so set `forecast.frequency`, or \
             aggregate the rows by `date_trunc` in `prepare`"
        )
    } else if index >= MAX_PERIODS {
        format!("more than {MAX_PERIODS} periods ({frequency}) after its first; aggregate or filter the rows in `prepare`")
    } else if value.is_some_and(|value| value.abs() > MAX_VALUE) {
        "whose target is infinite or too large; replace it with NULL in `prepare`".to_owned()
    } else {
        return Ok(index);
    };
    Err(format!("has a row at {}, {problem}", format_time(to_local(grid.zone, time))))
}

impl<'a> AlignedSeries<'a> {
    /// Returns `None` if no open period has a value.
    pub fn new(settings: &'a ExampleSettings, rows: &SeriesRows) -> Result<Option<Self>, String> {
        let Some(first_row) = rows.values.iter().position(Option::is_some) else { return Ok(None) };
        let frequency = settings.frequency.unwrap_or_else(|| guess_frequency(&rows.times));
        let grid = TimeGrid::new(frequency, settings.zone(), &rows.times[first_row..]);
        let end = rows.table_end.filter(|_| settings.frequency.is_some());
        let zeros_end = end.map_or(0, |end| (grid.measure(end) + TIME_TOLERANCE) as i64 + 1);
        if zeros_end > MAX_PERIODS {
            return Err(format!("would have more than {MAX_PERIODS} periods ({frequency}); aggregate the rows in `prepare`"));
        }

        let calendar = settings.calendar.as_ref();
        let mut series = Self { grid, calendar, first_period: 0, points: Vec::new(), observed: Vec::new() };
        let mut index = -1;
        for (row, (&time, &value)) in rows.times.iter().zip(&rows.values).enumerate().skip(first_row) {
            index = index_row(&series.grid, time, value, index)?;
            series.fill_zeros(index.min(zeros_end))?;
            let Some(period) = series.rank(index)? else { continue };
            let point = match series.points.last() {
                Some(previous) => series.follow(previous, index, period, time),
                None if value.is_none() => continue,
                None => {
                    series.first_period = period;
                    SeriesPoint { time, value, row, has_row: true, index, position: 0, period: 0 }
                }
            };
            series.points.push(SeriesPoint { value, row, has_row: true, ..point });
        }
        series.fill_zeros(zeros_end)?;

        series.observed = (0..series.points.len()).filter(|point| series.points[*point].value.is_some()).collect();
        Ok((!series.observed.is_empty()).then_some(series))
    }

    /// Returns the number of an index among the open periods of the calendar, or `None` if it is closed.
    fn rank(&self, index: i64) -> Result<Option<i64>, String> {
        // Without a calendar, all months have the mean length.
        let Some(calendar) = self.calendar else { return Ok(Some((0.2 - self.grid.measure(0)).floor() as i64 + index)) };
        let period = self.grid.find_period(index).ok_or(OUT_OF_RANGE)?;
        Ok(calendar.open.as_ref().map_or(Some(period), |open| open.rank(period)))
    }

    /// Returns a later point without a row.
    fn follow(&self, previous: &SeriesPoint, index: i64, rank: i64, time: i64) -> SeriesPoint {
        let period = rank - self.first_period;
        let elapsed = index - previous.index;
        let has_opening_hours = self.calendar.is_some_and(|calendar| calendar.open.is_some());
        let steps = if has_opening_hours { (period - previous.period).clamp(1, elapsed) } else { elapsed };
        let position = previous.position + steps as usize;
        SeriesPoint { time, value: None, row: previous.row, has_row: false, index, position, period }
    }

    /// Returns the next open period, without a row.
    pub fn advance(&self, point: &SeriesPoint) -> Result<SeriesPoint, String> {
        let mut index = point.index;
        loop {
            index += 1;
            if let Some(rank) = self.rank(index)? {
                return Ok(self.follow(point, index, rank, self.grid.find_time(index).ok_or(OUT_OF_RANGE)?));
            }
        }
    }

    /// Returns the open periods after a point and before an index.
    fn list_between(&self, mut point: SeriesPoint, end: i64) -> Result<Vec<SeriesPoint>, String> {
        let mut points = Vec::new();
        while point.index + 1 < end {
            point = self.advance(&point)?;
            points.extend((point.index < end).then_some(point));
        }
        Ok(points)
    }

    fn fill_zeros(&mut self, end: i64) -> Result<(), String> {
        let Some(last) = self.points.last() else { return Ok(()) };
        let absent = self.list_between(*last, end)?;
        self.points.extend(absent.into_iter().map(|point| SeriesPoint { value: Some(0.0), ..point }));
        Ok(())
    }

    /// Returns the point with the last value.
    pub fn last_observed(&self) -> usize {
        self.observed[self.observed.len() - 1]
    }

    /// Returns the open periods before the last value that have no row.
    pub fn list_absent(&self) -> Result<Vec<SeriesPoint>, String> {
        let mut absent = Vec::new();
        for pair in self.points[..=self.last_observed()].windows(2) {
            absent.extend(self.list_between(pair[0], pair[1].index)?);
        }
        Ok(absent)
    }

    /// Returns whether the rows with a value are evenly spaced, but several periods apart.
    pub fn has_lower_frequency(&self) -> bool {
        let rows: Vec<&SeriesPoint> =
            self.observed.iter().map(|point| &self.points[*point]).filter(|point| point.has_row).collect();
        let min_rows = if rows.len() < self.observed.len() { MIN_SPACED_ORDERS } else { MIN_SPACED_ROWS };
        let pairs = || rows.windows(2).map(|pair| (pair[0], pair[1]));
        if rows.len() < min_rows || pairs().any(|(earlier, later)| later.position == earlier.position + 1) {
            return false;
        }
        let mut gaps: Vec<i64> = pairs().map(|(earlier, later)| later.index - earlier.index).collect();
        gaps.sort_unstable();
        // Months differ in length, and a few rows may be missing.
        5 * gaps[gaps.len() * 3 / 4] <= 6 * gaps[0]
    }

    fn find_slot(&self, point: &SeriesPoint) -> Option<usize> {
        Some(locate_in_week(self.grid.find_period(point.index)?, self.grid.frequency.slots_per_day()?).1.into())
    }

    fn find_holiday(&self, point: &SeriesPoint) -> Option<u32> {
        self.calendar?.find_holiday(self.grid.find_date(point.time))
    }

    /// Counts the points on a holiday at which the series has had values on too few dates to show its effect.
    pub fn count_rare_holidays<'p>(&self, points: impl Iterator<Item = &'p SeriesPoint>) -> usize {
        // A longer period covers a holiday, whatever its own date.
        if self.grid.frequency.seconds() > DAY_SECONDS {
            return 0;
        }
        let is_rare = |holiday: &u32| {
            let past =
                self.observed.iter().map(|point| &self.points[*point]).filter(|point| self.find_holiday(point) == Some(*holiday));
            past.map(|point| self.grid.find_date(point.time)).collect::<BTreeSet<_>>().len() < MIN_HOLIDAY_DATES
        };
        let mut counts: BTreeMap<u32, usize> = BTreeMap::new();
        points.filter_map(|point| self.find_holiday(point)).for_each(|holiday| *counts.entry(holiday).or_default() += 1);
        counts.into_iter().filter(|(holiday, _)| is_rare(holiday)).map(|(_, count)| count).sum()
    }

    /// Finds the times of the week and the holidays at which the series has never had a value.
    pub fn find_closures(&self) -> Result<SeriesClosures, String> {
        let mut closures = SeriesClosures::default();
        let calendar = self.calendar.filter(|calendar| matches!(calendar.absent, None | Some(AbsentPeriods::Closed)));
        let Some((calendar, slots_per_day)) = calendar.zip(self.grid.frequency.slots_per_day()) else { return Ok(closures) };
        let history = &self.points[..=self.last_observed()];
        let mut unobserved = self.list_absent()?;
        unobserved.extend(history.iter().filter(|point| point.value.is_none()));
        if unobserved.is_empty() {
            return Ok(closures);
        }

        let mut is_used = vec![false; 7 * usize::from(slots_per_day)];
        let observed = self.observed.iter().map(|point| &self.points[*point]);
        observed.clone().filter_map(|point| self.find_slot(point)).for_each(|slot| is_used[slot] = true);
        unobserved.retain(|point| self.find_slot(point).is_some_and(|slot| is_used[slot]));
        let values = self.observed.len();
        let missing = unobserved.iter().filter(|point| self.find_holiday(point).is_none()).count();
        let days = history[history.len() - 1].time.saturating_sub(history[0].time) / DAY;
        if calendar.closes_unused_slots(&is_used, days, values as f64, (values + missing) as f64) {
            closures.open_slots = is_used;
        }

        // A holiday is rare, so its absence means something only if few other rows are missing.
        if calendar.absent.is_some() || 20 * missing < values {
            let holidays = unobserved.iter().chain(observed);
            closures.open_holidays.extend(holidays.filter_map(|point| Some((self.find_holiday(point)?, point.value.is_some()))));
        }
        Ok(closures)
    }

    /// Returns whether the series is closed at a point. A new holiday is closed if all earlier ones were.
    pub fn is_closed(&self, closures: &SeriesClosures, point: &SeriesPoint) -> bool {
        let SeriesClosures { open_slots, open_holidays } = closures;
        let is_open_on = |holiday: u32| match open_holidays.get(&holiday) {
            Some(is_open) => *is_open,
            None => open_holidays.is_empty() || open_holidays.values().any(|is_open| *is_open),
        };
        self.find_slot(point).is_some_and(|slot| open_slots.get(slot) == Some(&false))
            || !self.find_holiday(point).is_none_or(is_open_on)
    }

    /// Returns the values of [`CALENDAR_NAMES`].
    pub fn compute_calendar_features(&self, origin: &SeriesPoint, target: &SeriesPoint) -> [f32; CALENDAR_NAMES.len()] {
        let [origin, date] = [origin, target].map(|point| self.grid.find_date(point.time));
        self.calendar.map(|calendar| calendar.compute_features(self.grid.frequency, origin, date)).unwrap_or_default()
    }
}
