//! Metadata for the calls and records of Ballista that require an executor's, but read at most its ID.

use ballista_core::serde::scheduler::{ExecutorMetadata, ExecutorOperatingSystemSpecification, ExecutorSpecification};

/// Returns executor metadata with only the ID set.
pub(crate) fn placeholder_metadata(executor_id: &str) -> ExecutorMetadata {
    ExecutorMetadata {
        id: executor_id.to_owned(),
        host: String::new(),
        port: 0,
        grpc_port: 0,
        specification: ExecutorSpecification::default(),
        os_info: ExecutorOperatingSystemSpecification::default(),
    }
}
