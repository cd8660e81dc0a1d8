//! The settings that determine the examples of a forecast.

use serde::{Deserialize, Serialize};

use super::calendar::{AbsentPeriods, OpeningHours, SeriesCalendar};
use super::frequency::{MAX_SEASON, SeriesFrequency};
use super::grid::TimeGrid;

/// The longest horizon, in periods.
pub const MAX_HORIZON: usize = 1_000;

/// The longest series, which is processed in memory.
pub(super) const MAX_PERIODS: i64 = 2_000_000;

/// Specifies how a series becomes examples.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ExampleSettings {
    /// The number of periods to forecast.
    pub horizon: usize,
    /// The length of a period. Training fills it in; until then, as in a preview, each series has its own.
    pub frequency: Option<SeriesFrequency>,
    /// The lengths of at most two seasons, in ascending order. The default follows from the frequency.
    pub seasons: Option<Vec<usize>>,
    /// The calendar. Models from before version 0.5 have none, and count elapsed time in UTC.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub calendar: Option<SeriesCalendar>,
    /// The settings of the robust features. Models from before version 0.5 have none, and keep their own features.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub method: Option<ForecastMethod>,
    /// The settings of events. Models from before version 0.6 have none, and their baseline knows neither events nor level shifts.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub events: Option<EventSettings>,
    /// Whether the learner predicts a multiple of the baseline instead of a deviation, because it rejects negative targets.
    pub predicts_ratio: bool,
    /// The pairs of an origin and a later period that become examples.
    pub selection: ExampleSelection,
}

/// The settings of the robust features, and of the backtest that calibrates a model before it is refitted.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ForecastMethod {
    /// Whether the job file has no validation period or folds, so that training chooses a period. It fills in the other fields.
    pub is_validation_automatic: bool,
    /// Whether the first cutoff starts that period. Its rows are forecast from rolling origins.
    pub has_rolling_origins: bool,
    /// The number of series.
    pub series: u64,
    /// The reliability of the rough and the smooth part of each season over all series, in thousandths.
    pub season_reliability: [[u16; 2]; 2],
}

/// The evidence of all series together about events.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct EventSettings {
    /// The ascending numbers of the periods in which many series had an unmarked peak or dip. Training fills them in.
    pub shared_peaks: Vec<i64>,
}

/// The purpose of the examples, which determines their origins.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ExampleSelection {
    /// Training and backtests.
    History {
        /// The number of origins from which each row before the first cutoff is forecast.
        origins_per_row: usize,
        /// The ascending start times of the held-out periods, in microseconds. Their rows are forecast once each.
        cutoffs: Vec<i64>,
    },
    /// The last observed horizon of each series, to evaluate an existing model.
    Latest,
    /// The periods after the last observation of each series.
    Future,
}

impl ExampleSettings {
    /// Returns whether all values are in range, as they are if they come from a job file.
    pub fn is_valid(&self) -> bool {
        (1..=MAX_HORIZON).contains(&self.horizon)
            && self.frequency.is_none_or(|frequency| frequency.seconds() > 0)
            && self.seasons.iter().flatten().all(|season| (1..=MAX_SEASON).contains(season))
            && self.calendar.as_ref().is_none_or(|calendar| calendar.is_valid(self.frequency))
    }

    /// Returns the configured seasons, or those of the calendar.
    pub fn seasons_at(&self, frequency: SeriesFrequency) -> Vec<usize> {
        let seasons = self.seasons.clone().or_else(|| self.opening_hours().map(OpeningHours::list_seasons));
        seasons.unwrap_or_else(|| frequency.calendar_seasons())
    }

    /// Returns whether training chooses the validation period, and may then refit the model on its rows.
    pub fn has_automatic_validation(&self) -> bool {
        self.method.is_some_and(|method| method.is_validation_automatic)
    }

    /// Divides the cutoffs into the start of the rolling origins, if there are any, and the others.
    pub(super) fn divide_cutoffs<'a>(&self, cutoffs: &'a [i64]) -> (Option<i64>, &'a [i64]) {
        match cutoffs {
            [start, others @ ..] if self.method.is_some_and(|method| method.has_rolling_origins) => (Some(*start), others),
            _ => (None, cutoffs),
        }
    }

    /// Returns the name of the time zone, unless it is UTC.
    pub fn zone(&self) -> Option<&str> {
        self.calendar.as_ref()?.zone.as_deref()
    }

    pub(super) fn opening_hours(&self) -> Option<&OpeningHours> {
        self.calendar.as_ref()?.open.as_ref()
    }

    /// Returns whether absent periods are zero.
    pub fn fills_zeros(&self) -> bool {
        self.calendar.as_ref().is_some_and(|calendar| calendar.absent == Some(AbsentPeriods::Zero))
    }

    /// Returns the name of the frequency, with the opening hours.
    pub fn describe_frequency(&self, frequency: SeriesFrequency) -> String {
        match self.opening_hours() {
            Some(open) if *open == OpeningHours::business_days() => "business_day".to_owned(),
            Some(open) => format!("{frequency}, {} per week", open.count_per_week()),
            None => frequency.to_string(),
        }
    }

    /// Returns a time shortly before the last `periods` open periods that precede `end`. `newest` is the time of the latest
    /// row, and all times are microseconds. Returns `None` without a frequency, or if the time is out of range.
    pub fn count_back(&self, newest: i64, end: i64, periods: u32) -> Option<i64> {
        let grid = TimeGrid::new(self.frequency?, self.zone(), &[newest]);
        let mut index = grid.measure(end).round() as i64;
        index += i64::from(grid.find_time(index)? < end);
        match self.opening_hours() {
            None => index -= i64::from(periods),
            Some(_) if i64::from(periods) > MAX_PERIODS => return None,
            Some(open) => {
                for _ in 0..periods {
                    index -= 1;
                    while open.rank(grid.find_period(index)?).is_none() {
                        index -= 1;
                    }
                }
            }
        }
        // Other series may have their rows earlier in the period.
        grid.find_time(index)?.checked_sub(grid.frequency.micros() / 4 * 3)
    }
}
