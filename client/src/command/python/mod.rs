//! Python user code in commands: snapshots of a job's files, the decision to trust a model, and local subprocesses.

mod files;
mod host;
mod hub;
mod module_memory;
mod snapshot;
pub(super) mod trust;

pub use host::{LocalPython, create_scope};
pub use module_memory::{describe_module_memory, measure_module};
pub use snapshot::{CodeSnapshot, pin_job};
pub use trust::{check_imported_code, check_remote_job};
