//! Series histories: passes an aligned series with its known columns and its events to the robust features.

use sheaf_numeric::time_series::robust::{EventCalendar, RobustHistory};

use super::aligned::{AlignedSeries, MAX_VALUE, SeriesPoint, SeriesRows};
use super::calendar::number_in_year;
use super::frequency::DAY_SECONDS;
use super::origins::ForecastPair;
use super::settings::{ExampleSelection, ExampleSettings};

impl AlignedSeries<'_> {
    /// Returns the short and the long season. The length 1 means no season.
    pub(super) fn list_seasons(&self, settings: &ExampleSettings) -> [usize; 2] {
        let seasons = settings.seasons_at(self.grid.frequency);
        [0, 1].map(|index: usize| seasons.get(index).copied().unwrap_or(1))
    }

    /// Returns the length of the season in which peaks recur, or 1. With periods below a day, the seasons recur too often
    /// for a peak to be rare.
    fn find_peak_cycle(&self, settings: &ExampleSettings) -> usize {
        let [short, long] = self.list_seasons(settings);
        if self.grid.frequency.seconds() >= DAY_SECONDS { short.max(long) } else { 1 }
    }

    /// Returns a history without observations, from which the periods of `pairs` can be forecast. `reliability` is in
    /// thousandths.
    pub(super) fn create_history(
        &self,
        settings: &ExampleSettings,
        reliability: [[u16; 2]; 2],
        shared_peaks: &[i64],
        rows: &SeriesRows,
        pairs: &[ForecastPair],
    ) -> RobustHistory {
        let last_point = self.points[self.points.len() - 1];
        let future = pairs.iter().map(|(_, point)| point).filter(|point| point.position > last_point.position);
        let points: Vec<&SeriesPoint> = self.points.iter().chain(future).collect();
        // A row in an hour that repeats counts as the next period.
        let length = points.iter().map(|point| point.period).fold(0, i64::max) as usize + 2;
        let align = |column: &Vec<f64>| {
            let mut values = vec![f64::NAN; length];
            for point in self.points.iter().rev().filter(|point| point.has_row && column[point.row].abs() <= MAX_VALUE) {
                values[point.period.max(0) as usize] = column[point.row];
            }
            values
        };
        let priors = reliability.map(|bands| bands.map(|thousandths| f64::from(thousandths) / 1e3));
        let calendar = settings.events.as_ref().map(|_| EventCalendar {
            labels: rows.labels.iter().map(align).collect(),
            cycle: self.find_peak_cycle(settings),
            shared_peaks: shared_peaks.iter().filter_map(|period| usize::try_from(period - self.first_period).ok()).collect(),
            ..self.describe_dates(&points, length)
        });
        RobustHistory::new(self.list_seasons(settings), priors, rows.known.iter().map(align).collect(), calendar)
    }

    /// Returns the holidays and the dates of `length` periods. Periods above a week contain the same holidays in most years,
    /// and with periods below a day the baseline does not look back as far as the last one.
    fn describe_dates(&self, points: &[&SeriesPoint], length: usize) -> EventCalendar {
        let days = self.grid.frequency.seconds() / DAY_SECONDS;
        let dates = || points.iter().map(|point| (point.period.max(0) as usize, self.grid.find_date(point.time)));
        let mut described = EventCalendar::default();
        if days == 1 {
            described.dates = vec![0; length];
            dates().for_each(|(period, date)| described.dates[period] = number_in_year(date) as usize);
        }
        if let Some(calendar) = self.calendar.filter(|calendar| !calendar.holidays.is_empty() && (1..=7).contains(&days)) {
            // The date of a week may be its first or its last day.
            let reach = (days as u32 - 1).max(1);
            described.holidays = vec![0.0; length];
            dates().for_each(|(period, date)| described.holidays[period] = calendar.encode_nearby_holidays(date, reach));
        }
        described
    }

    /// Counts the forecasts for periods in which many series had a peak or a dip one cycle earlier, but not two.
    pub(super) fn count_unconfirmed_peaks(&self, settings: &ExampleSettings, pairs: &[ForecastPair]) -> usize {
        let Some(events) = &settings.events else { return 0 };
        let cycle = self.find_peak_cycle(settings) as i64;
        let is_shared = |period: i64| period >= 0 && events.shared_peaks.binary_search(&(self.first_period + period)).is_ok();
        // A fixed date moves by up to two periods in a cycle of whole weeks.
        let is_confirmed = |period: i64| (0..=2).any(|drift| is_shared(period - cycle - drift));
        pairs.iter().map(|(_, point)| point.period - cycle).filter(|period| is_shared(*period) && !is_confirmed(*period)).count()
    }

    /// In training, returns the history before any period that the job file holds out.
    pub(super) fn observe_training_periods(&self, settings: &ExampleSettings, rows: &SeriesRows) -> Option<RobustHistory> {
        let ExampleSelection::History { cutoffs, .. } = &settings.selection else { return None };
        let end = settings.divide_cutoffs(cutoffs).1.first().copied().unwrap_or(i64::MAX);
        self.observe_before(end, settings, rows)
    }

    /// Returns the history before a time, unless it is empty.
    pub(super) fn observe_before(&self, end: i64, settings: &ExampleSettings, rows: &SeriesRows) -> Option<RobustHistory> {
        // The priors of an earlier training must not affect the next one.
        let mut history = self.create_history(settings, [[0; 2]; 2], &[], rows, &[]);
        let mut latest_period = -1;
        for point in self.points.iter().take_while(|point| point.time < end) {
            if let Some(value) = point.value.filter(|_| point.period > latest_period) {
                latest_period = point.period;
                history.observe(latest_period as usize, value);
            }
        }
        (latest_period >= 0).then_some(history)
    }
}
