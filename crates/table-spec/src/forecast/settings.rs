//! The settings that determine the examples of a forecast.

use serde::{Deserialize, Serialize};

use super::frequency::{MAX_SEASON, SeriesFrequency};

/// The longest horizon, in periods.
pub const MAX_HORIZON: usize = 1_000;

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
    /// Whether the learner predicts a multiple of the baseline instead of a deviation, because it rejects negative targets.
    pub predicts_ratio: bool,
    /// The pairs of an origin and a later period that become examples.
    pub selection: ExampleSelection,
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
    }

    /// Returns the configured seasons, or those of the calendar.
    pub fn seasons_at(&self, frequency: SeriesFrequency) -> Vec<usize> {
        self.seasons.clone().unwrap_or_else(|| frequency.calendar_seasons())
    }
}
