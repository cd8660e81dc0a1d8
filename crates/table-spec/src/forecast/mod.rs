//! Forecasting as regression: turns each time series into *examples*, rows that pair an origin with a later period.
//!
//! The SQL window function [`EXAMPLES_FUNCTION`] calls [`build_examples`] for each series.

mod examples;
mod frequency;
mod settings;

pub use examples::{ForecastExample, build_examples};
pub use frequency::{MAX_SEASON, SeriesFrequency};
pub use settings::{ExampleSelection, ExampleSettings, MAX_HORIZON};

/// The name of the window function. Its arguments are [`ExampleSettings`] as JSON, the series' name, the time, the value,
/// and the columns that are known in advance. It returns the list of the examples whose origin is the row.
pub const EXAMPLES_FUNCTION: &str = "forecast_examples";

/// The names of [`ForecastExample::numbers`].
pub const NUMBER_NAMES: [&str; 6] = ["level", "scale", "floor", "scaled_target", "naive", "naive_error"];
