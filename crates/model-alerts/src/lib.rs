//! Notifications about models in production: webhook alerts and Prometheus gauges.

pub mod alert;
pub mod gauges;
pub mod webhook;
