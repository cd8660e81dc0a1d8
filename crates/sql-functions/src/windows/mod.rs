//! Internal window functions, for ASOF joins and forecasts.

pub mod asof_value;
pub mod forecast;
pub mod forecast_survey;
