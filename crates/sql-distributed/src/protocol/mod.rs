//! Extensions of the protocol between Ballista's scheduler and its executors, of which both sides hold a part.

pub(crate) mod error_messages;
pub(crate) mod idle_polling;
pub(crate) mod stage_metrics;
pub(crate) mod task_failure;
