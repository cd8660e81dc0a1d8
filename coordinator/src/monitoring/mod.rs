//! Monitoring: the health, metrics and usage of the cluster, and its running queries.

pub(crate) mod fleet_status;
pub mod health;
pub mod metrics;
pub(crate) mod program_usage;
pub mod query_registry;
pub(crate) mod store_health;
