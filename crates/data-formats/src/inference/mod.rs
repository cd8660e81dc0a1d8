//! Distributed schema inference: its tasks, the workers that run them, and the cache of their results.

pub(crate) mod inference_cache;
pub mod schema_tasks;
pub mod schema_workers;
