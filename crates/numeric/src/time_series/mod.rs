//! Time series features for forecasting: simple forecasts of one series, which a regression model then combines.
//!
//! A [`SeriesHistory`] receives a series one period at a time, and features are computed from it alone. They therefore
//! cannot depend on anything after the forecast's *origin*, the last period that it has received.

mod features;
mod history;
mod seasonality;

pub use features::{FEATURE_NAMES, ForecastOrigin, StepFeatures};
pub use history::SeriesHistory;
