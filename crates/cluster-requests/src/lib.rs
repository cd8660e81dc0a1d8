//! Requests that clients submit to a cluster, as they are sent and stored: jobs, batch predictions, triggers, data
//! inspections and file transfers. The crate opens no connections to the cluster.

pub mod inspection_task;
pub mod job_request;
pub mod predict_request;
pub mod transfer;
pub mod trigger;
