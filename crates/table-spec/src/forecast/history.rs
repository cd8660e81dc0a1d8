//! Series histories: passes an aligned series and its known columns to the robust features.

use sheaf_numeric::time_series::robust::{RobustHistory, SeasonEvidence};

use super::aligned::{AlignedSeries, MAX_VALUE, SeriesRows};
use super::settings::{ExampleSelection, ExampleSettings};

impl AlignedSeries<'_> {
    /// Returns the short and the long season. The length 1 means no season.
    pub(super) fn list_seasons(&self, settings: &ExampleSettings) -> [usize; 2] {
        let seasons = settings.seasons_at(self.grid.frequency);
        [0, 1].map(|index: usize| seasons.get(index).copied().unwrap_or(1))
    }

    /// Returns a history without observations. `reliability` is in thousandths.
    pub(super) fn create_history(&self, seasons: [usize; 2], reliability: [[u16; 2]; 2], rows: &SeriesRows) -> RobustHistory {
        // With known columns, every forecast period has a row. In an hour that repeats, it counts as the next period.
        let length = self.points.iter().map(|point| point.period).fold(0, i64::max) as usize + 2;
        let align = |column: &Vec<f64>| {
            let mut values = vec![f64::NAN; length];
            for point in self.points.iter().rev().filter(|point| point.has_row && column[point.row].abs() <= MAX_VALUE) {
                values[point.period.max(0) as usize] = column[point.row];
            }
            values
        };
        let priors = reliability.map(|bands| bands.map(|thousandths| f64::from(thousandths) / 1e3));
        RobustHistory::new(seasons, priors, rows.known.iter().map(align).collect())
    }

    /// In training, returns what the series shows about its seasons before any period that the job file holds out.
    pub(super) fn measure_seasons(&self, settings: &ExampleSettings, rows: &SeriesRows) -> Option<[[SeasonEvidence; 2]; 2]> {
        let ExampleSelection::History { cutoffs, .. } = &settings.selection else { return None };
        let end = settings.divide_cutoffs(cutoffs).1.first().copied().unwrap_or(i64::MAX);
        Some(self.observe_before(end, settings, rows)?.measure_seasons())
    }

    /// Returns the history before a time, unless it is empty.
    pub(super) fn observe_before(&self, end: i64, settings: &ExampleSettings, rows: &SeriesRows) -> Option<RobustHistory> {
        // The priors of an earlier training must not affect the next one.
        let mut history = self.create_history(self.list_seasons(settings), [[0; 2]; 2], rows);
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
