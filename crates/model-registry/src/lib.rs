//! The model registry, and the records that belong to a model or a job: results, history, training profiles and
//! monitoring observations. The crate opens no connections to the cluster.

pub mod job_history;
pub mod job_result;
pub mod model_origin;
pub mod models;
pub mod observation;
pub mod profile;
pub mod versioned;
