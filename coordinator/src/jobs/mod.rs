//! Job admission and records: validates and submits a job, and stores its log, activity and outcome.

pub mod dead_jobs;
pub(crate) mod evaluation_view;
pub(crate) mod job_activity;
pub mod job_log;
pub(crate) mod kept_training;
pub(crate) mod keyed_slots;
pub(crate) mod placement;
pub(crate) mod stored_outcome;
pub(crate) mod submit;
pub mod validate;
