//! Task failures that are not the query's fault: their classification on a worker, and their way through Ballista.
//!
//! Ballista retries a task after an I/O error, and reports only the error's `Debug` text. The `Debug` text of a
//! [`TaskFailure`] is therefore JSON, from which the scheduler restores it.

use std::error::Error;
use std::path::Path;
use std::{fmt, io};

use datafusion::common::DataFusionError;
use serde::{Deserialize, Serialize};
use sheaf_data_shards::query::INPUT_CHANGED_PREFIX;
use sheaf_data_storage::error::{DataError, is_store_outage, list_causes};
use sheaf_errors::{ExecutionError, UserCodeError, format_error_chain};
use sheaf_sql_operators::python::PythonQueryError;

use crate::shuffle::fetch::FETCH_FAILED_PREFIX;

/// The text that precedes the JSON.
const MARKER: &str = "TaskFailure";

/// The error number of a failed device, which has no [`io::ErrorKind`].
const EIO: i32 = 5;

/// The cause of a [`TaskFailure`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum FailureCause {
    /// The worker's disk is full or broken.
    Disk,
    /// A file is missing, changed or not allowed, perhaps only on this worker.
    Access,
    /// A store was unavailable for longer than its requests are retried.
    StoreOutage,
    /// Anything else that may pass, such as the loss of the worker that holds shuffle data.
    Transient,
}

impl FailureCause {
    /// Returns whether the task must go to another worker.
    pub(crate) fn is_worker_local(self) -> bool {
        matches!(self, Self::Disk | Self::Access)
    }
}

/// A failure after which another attempt of the task may succeed.
#[derive(Serialize, Deserialize)]
pub(crate) struct TaskFailure {
    pub(crate) cause: FailureCause,
    pub(crate) message: String,
}

impl TaskFailure {
    /// Classifies the error of a task whose shuffle and spill files are in `directory`. Returns `None` if the query is at
    /// fault.
    pub(crate) fn classify(error: &DataFusionError, directory: &Path) -> Option<Self> {
        match PythonQueryError::find(error) {
            Some(UserCodeError::Unavailable(message)) => return Some(Self { cause: FailureCause::Transient, message }),
            Some(UserCodeError::DiskFailed(message)) => return Some(Self { cause: FailureCause::Disk, message }),
            // A traceback or a quoted value may contain any of the patterns that are searched for below.
            Some(_) => return None,
            None if sheaf_sql_planner::frontend::find_error_code(error).is_some() => return None,
            None => {}
        }
        if let Some(message) = describe_disk_failure(error, directory) {
            return Some(Self { cause: FailureCause::Disk, message });
        }

        let cause = if is_store_outage(error) {
            FailureCause::StoreOutage
        } else if is_access_failure(error) {
            FailureCause::Access
        } else if is_transient(error) {
            FailureCause::Transient
        } else {
            return None;
        };
        let message = if cause == FailureCause::Access { error.strip_backtrace() } else { format_error_chain(error) };
        Some(Self { cause, message })
    }

    /// Restores the failure in the `Debug` text of an error. Its quotes are escaped inside a string, so data cannot imitate it.
    pub(crate) fn parse(text: &str) -> Option<Self> {
        serde_json::Deserializer::from_str(text.split_once(MARKER)?.1).into_iter().next()?.ok()
    }
}

impl fmt::Debug for TaskFailure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{MARKER}{}", serde_json::to_string(self).map_err(|_| fmt::Error)?)
    }
}

impl fmt::Display for TaskFailure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.message)
    }
}

impl Error for TaskFailure {}

/// Returns a message with the directory if a local disk has failed. It goes by the operating system's error, and so covers
/// every operator that writes a file.
fn describe_disk_failure(error: &DataFusionError, directory: &Path) -> Option<String> {
    use io::ErrorKind::{
        FileTooLarge, NotADirectory, NotFound, PermissionDenied, QuotaExceeded, ReadOnlyFilesystem, StorageFull,
    };
    let is_disk_error = |error: &&io::Error| {
        matches!(error.kind(), StorageFull | QuotaExceeded | FileTooLarge | ReadOnlyFilesystem)
            || error.raw_os_error() == Some(EIO)
    };
    // Input files are read through a store, so this is the error of a shuffle or spill file.
    let find_lost_directory = |cause| match <dyn Error>::downcast_ref(cause) {
        Some(DataFusionError::IoError(error)) if matches!(error.kind(), NotFound | NotADirectory | PermissionDenied) => {
            Some(error)
        }
        _ => None,
    };
    let disk_error = list_causes(error).filter_map(|cause| cause.downcast_ref()).find(is_disk_error);

    // Sheaf's own errors have the path, which may be in another directory.
    for cause in list_causes(error) {
        let is_disk_failure = match cause.downcast_ref::<DataError>() {
            Some(error) => disk_error.is_some() || matches!(error, DataError::Spill { .. }),
            None => cause.downcast_ref().is_some_and(|error: &ExecutionError| error.own && error.retry),
        };
        if is_disk_failure {
            return Some(format_error_chain(cause));
        }
    }
    let cause = disk_error.or_else(|| list_causes(error).find_map(find_lost_directory))?;
    let remedy = "free disk space, or give the worker another --spill directory";
    Some(format!("failed to write shuffle or spill files in {}: {cause}; {remedy}", directory.display()))
}

/// Returns whether a file is missing, changed or not allowed here.
fn is_access_failure(error: &DataFusionError) -> bool {
    let is_local = |cause: &(dyn Error + 'static)| {
        cause.downcast_ref().is_some_and(DataError::is_host_specific)
            || matches!(
                cause.downcast_ref(),
                Some(object_store::Error::Precondition { .. } | object_store::Error::NotFound { .. })
            )
    };
    list_causes(error).any(is_local)
        // The Parquet footer reader reports errors as strings.
        || ["outside the allowed folders", INPUT_CHANGED_PREFIX].iter().any(|pattern| error.to_string().contains(pattern))
}

fn is_transient(error: &DataFusionError) -> bool {
    let may_pass = |cause: &(dyn Error + 'static)| {
        cause.downcast_ref().is_some_and(DataError::is_retryable)
            || matches!(cause.downcast_ref(), Some(object_store::Error::Generic { .. }))
    };
    list_causes(error).any(may_pass) || error.to_string().contains(FETCH_FAILED_PREFIX)
}

#[cfg(test)]
#[expect(clippy::unwrap_used, reason = "tests")]
mod tests {
    use std::sync::Arc;

    use arrow::error::ArrowError;

    use super::*;

    fn classify(error: DataFusionError) -> Option<TaskFailure> {
        TaskFailure::classify(&DataFusionError::Shared(Arc::new(error)), Path::new("/spill"))
    }

    #[test]
    fn a_broken_shuffle_transfer_is_a_transient_error() {
        let ipc = |text: &str| classify(ArrowError::IpcError(text.to_owned()).into()).map(|failure| failure.cause);
        let broken = format!("{FETCH_FAILED_PREFIX}h2 protocol error: error reading a body from connection");
        assert_eq!(ipc(&broken), Some(FailureCause::Transient));
        assert_eq!(ipc("Unable to get root as message: range out of bounds"), None);
    }

    #[test]
    fn a_full_disk_is_recognized_through_any_wrapper() {
        let full = || io::Error::from(io::ErrorKind::StorageFull);
        let errors = [
            (DataFusionError::IoError(full()), "/spill"),
            (ArrowError::from(full()).into(), "/spill"),
            (ArrowError::from(io::Error::other(DataFusionError::IoError(full()))).into(), "/spill"),
            (DataFusionError::IoError(io::ErrorKind::NotFound.into()).context("sort"), "/spill"),
            (DataFusionError::External(Box::new(DataError::spill("write rows", Path::new("/copies"), &full()))), "/copies"),
            (DataFusionError::External(Box::new(PythonQueryError(UserCodeError::DiskFailed("/tmp is full".into())))), "/tmp"),
        ];
        for (error, directory) in errors {
            let failure = classify(error).unwrap();
            assert!(failure.cause == FailureCause::Disk && failure.message.contains(directory), "{failure:?}");
        }
    }

    #[test]
    fn a_failure_survives_its_debug_text_and_data_cannot_imitate_it() {
        let failure = TaskFailure { cause: FailureCause::Disk, message: "\"a\"\n})))".to_owned() };
        let imitation = DataFusionError::Execution(format!("{failure:?}"));
        let restored = TaskFailure::parse(&format!("{:?}", DataFusionError::IoError(io::Error::other(failure)))).unwrap();
        assert_eq!((restored.cause, restored.message.as_str()), (FailureCause::Disk, "\"a\"\n})))"));
        assert!(TaskFailure::parse(&format!("{imitation:?}")).is_none());
    }
}
