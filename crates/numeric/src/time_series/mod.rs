//! Time series features for forecasting: simple forecasts of one series, which a regression model then combines.
//!
//! A history receives a series one period at a time, and features are computed from it alone. They therefore cannot
//! depend on any value after the forecast's *origin*, the last period that it has received.
//!
//! New models use the features of [`robust`]. Models of version 0.4.0 need those of [`ForecastOrigin`], unchanged.

mod features;
mod history;
pub mod robust;
mod seasonality;

pub use features::{FEATURE_NAMES, ForecastOrigin, StepFeatures};
pub use history::SeriesHistory;
