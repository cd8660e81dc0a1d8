//! Forecasting as regression: turns each time series into *examples*, rows that pair an origin with a later period.
//!
//! The SQL window function [`EXAMPLES_FUNCTION`] calls [`build_examples`] for each series.

mod aligned;
mod calendar;
mod examples;
mod frequency;
mod grid;
mod history;
mod origins;
mod settings;
mod survey;

pub use aligned::SeriesRows;
pub use calendar::{AbsentPeriods, CALENDAR_NAMES, DATE_FEATURES, OpeningHours, SeriesCalendar};
pub use examples::{ForecastExample, build_examples};
pub use frequency::{MAX_SEASON, SeriesFrequency};
pub use settings::{EventSettings, ExampleSelection, ExampleSettings, ForecastMethod, MAX_HORIZON};
pub use survey::{FactTotal, SeriesFact, SeriesFacts, SeriesSizes, SeriesSurvey, SurveyPurpose, list_facts};

/// The name of the window function. Its arguments are [`ExampleSettings`] as JSON, the series' name, the time, the value,
/// and the columns that are known in advance. It returns the list of the examples whose origin is the row.
///
/// If absent periods are zero, the second argument is a struct of the name and the latest time of all series.
pub const EXAMPLES_FUNCTION: &str = "forecast_examples";

/// The name of the window function that calls [`list_facts`], and returns them in the first row of a series. Its arguments are
/// the [`SurveyPurpose`] as JSON, and then those of [`EXAMPLES_FUNCTION`].
pub const SURVEY_FUNCTION: &str = "forecast_survey";

/// The names of [`ForecastExample::numbers`]. The learner's forecast is kept between the limits, and a forecast outside the
/// plausible range causes a warning.
pub const NUMBER_NAMES: [&str; 10] = [
    "level",
    "scale",
    "floor",
    "scaled_target",
    "naive",
    "naive_error",
    "lower_limit",
    "upper_limit",
    "plausible_min",
    "plausible_max",
];
/// The number of the first names, which the jobs of all releases list in `columns.ignore`.
pub const ORIGINAL_NUMBERS: usize = 6;
