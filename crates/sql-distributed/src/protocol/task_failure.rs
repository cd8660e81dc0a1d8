//! Task failures: their classification on a worker, and their way through Ballista.
//!
//! Ballista reports only the `Debug` text of a task's error, and retries the task if that is an I/O error. A worker therefore
//! classifies every error by its type, and wraps it in a [`TaskFailure`], whose `Debug` text is JSON. The scheduler restores
//! the cause from that JSON and never from a message, which may quote the user's data.

use std::error::Error;
use std::path::Path;
use std::{fmt, io};

use ballista_core::error::BallistaError;
use datafusion::common::DataFusionError;
use serde::{Deserialize, Serialize};
use sheaf_data_shards::query::{JOB_PATH, find_changed_input, find_footer_failure};
use sheaf_data_storage::error::{DataError, OutsideSandbox, is_store_outage, list_causes};
use sheaf_errors::{ErrorCode, ExecutionError, JobError, UserCodeError, format_error_chain};
use sheaf_sql_operators::python::PythonQueryError;
use sheaf_sql_planner::frontend::{find_error_code, normalize_error_message};

use super::error_messages::{describe_ballista_failure, describe_root, strip_error_prefixes, unescape};
use crate::shuffle::fetch::FetchError;

/// The text that precedes the JSON.
const MARKER: &str = "TaskFailure";

/// The error number of a failed device, which has no [`io::ErrorKind`].
const EIO: i32 = 5;

/// The cause of a [`TaskFailure`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum FailureCause {
    /// The worker's disk is full or broken.
    Disk,
    /// A file is missing or not allowed, perhaps only on this worker.
    Access,
    /// A pinned file has changed or is gone, perhaps only on this worker. The message is its location.
    InputChanged,
    /// A store was unavailable for longer than its requests are retried.
    StoreOutage,
    /// Shuffle data could be read neither from its worker nor from a replica.
    Fetch,
    /// Anything else that may pass.
    Transient,
    /// An operator that cannot spill ran out of memory. Another plan may need less.
    Memory,
    /// The worker may not run the query's Python code.
    UserCodeNotAllowed,
    /// The query's Python code failed.
    UserCodeFailed,
    /// The query or its data is at fault.
    Query(Option<ErrorCode>),
}

impl FailureCause {
    /// Returns whether the task must go to another worker.
    pub(crate) fn is_worker_local(self) -> bool {
        matches!(self, Self::Disk | Self::Access | Self::InputChanged)
    }

    /// Returns whether the task may succeed later on any worker.
    pub(crate) fn may_pass(self) -> bool {
        matches!(self, Self::StoreOutage | Self::Fetch | Self::Transient)
    }
}

/// The error of a task, as it travels to the scheduler.
#[derive(Serialize, Deserialize)]
pub(crate) struct TaskFailure {
    pub(crate) cause: FailureCause,
    pub(crate) message: String,
}

impl TaskFailure {
    /// Classifies the error of a task whose shuffle and spill files are in `directory`.
    pub(crate) fn classify(error: &DataFusionError, directory: &Path) -> Self {
        let (cause, message) = if let Some(error) = PythonQueryError::find(error) {
            match error {
                UserCodeError::Unavailable(message) => (FailureCause::Transient, message),
                UserCodeError::DiskFailed(message) => (FailureCause::Disk, message),
                UserCodeError::NotAllowed(message) => (FailureCause::UserCodeNotAllowed, message),
                UserCodeError::Failed(message) => (FailureCause::UserCodeFailed, message),
            }
        } else if let Some(code) = find_error_code(error) {
            (FailureCause::Query(Some(code)), describe_root(error))
        } else if let Some(message) = describe_disk_failure(error, directory) {
            (FailureCause::Disk, message)
        } else if is_store_outage(error) {
            (FailureCause::StoreOutage, strip_error_prefixes(&format_error_chain(error)))
        } else if let Some(file) = find_changed_input(error) {
            (FailureCause::InputChanged, file.to_owned())
        } else if is_access_failure(error) {
            (FailureCause::Access, describe_root(error))
        } else if list_causes(error).any(|cause| cause.is::<FetchError>()) {
            (FailureCause::Fetch, strip_error_prefixes(&format_error_chain(error)))
        } else if is_transient(error) {
            (FailureCause::Transient, strip_error_prefixes(&format_error_chain(error)))
        } else if matches!(error.find_root(), DataFusionError::ResourcesExhausted(_)) {
            (FailureCause::Memory, describe_root(error))
        } else {
            (FailureCause::Query(None), describe_root(error))
        };
        Self { cause, message }
    }

    /// Returns the error that a task hands to Ballista.
    pub(crate) fn into_task_error(self) -> DataFusionError {
        match self.cause.is_worker_local() || self.cause.may_pass() {
            true => DataFusionError::IoError(io::Error::other(self)),
            false => DataFusionError::External(Box::new(self)),
        }
    }

    /// Restores the failure in the `Debug` text of an error. Its quotes are escaped inside a string, so data cannot imitate it.
    pub(crate) fn parse(text: &str) -> Option<Self> {
        // After the last retry of a task, Ballista quotes its error once more.
        if let Some((summary, reason)) = text.split_once("most recent failure reason: \"")
            && !summary.contains('"')
        {
            return Self::parse(&unescape(reason));
        }
        serde_json::Deserializer::from_str(text.split_once(MARKER)?.1).into_iter().next()?.ok()
    }

    fn into_data_error(self) -> DataError {
        let Self { cause, message } = self;
        let subject = "query".to_owned();
        match cause {
            FailureCause::Disk | FailureCause::Access | FailureCause::Fetch | FailureCause::Transient => {
                DataError::input(subject, message)
            }
            FailureCause::InputChanged => DataError::InputChanged { file: message },
            FailureCause::StoreOutage => DataError::Outage(message),
            FailureCause::Memory => DataError::Memory { subject, message },
            FailureCause::UserCodeNotAllowed => UserCodeError::NotAllowed(message).into(),
            FailureCause::UserCodeFailed => UserCodeError::Failed(message).into(),
            FailureCause::Query(code) => DataError::Input { subject, message, code },
        }
    }
}

/// Converts the text with which Ballista reports a failed task or query.
pub(crate) fn parse_reported_error(text: &str) -> DataError {
    match TaskFailure::parse(text) {
        Some(failure) => failure.into_data_error(),
        None => DataError::input("query", describe_ballista_failure(text)),
    }
}

/// Converts an error from dividing a plan into stages.
pub(crate) fn convert_planning_error(error: impl Into<BallistaError>) -> DataError {
    let error = error.into();
    if let BallistaError::DataFusionError(error) = &error
        && let DataFusionError::NotImplemented(feature) = error.find_root()
    {
        return JobError::at(JOB_PATH, normalize_error_message(feature)).into();
    }
    DataError::input("query", describe_ballista_failure(&error.to_string()))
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

/// Returns whether a file is missing or not allowed here.
fn is_access_failure(error: &DataFusionError) -> bool {
    use object_store::Error as Store;
    let is_local = |cause: &(dyn Error + 'static)| {
        cause.downcast_ref().is_some_and(DataError::is_host_specific)
            || cause.is::<OutsideSandbox>()
            || matches!(cause.downcast_ref(), Some(Store::Precondition { .. } | Store::NotFound { .. }))
    };
    list_causes(error).any(is_local) || find_footer_failure(error).is_some_and(|text| text.contains(&OutsideSandbox.to_string()))
}

fn is_transient(error: &DataFusionError) -> bool {
    let may_pass = |cause: &(dyn Error + 'static)| {
        cause.downcast_ref().is_some_and(DataError::is_retryable)
            || matches!(cause.downcast_ref(), Some(object_store::Error::Generic { .. }))
    };
    list_causes(error).any(may_pass) || matches!(error.find_root(), DataFusionError::IoError(_))
}

#[cfg(test)]
#[expect(clippy::unwrap_used, reason = "tests")]
mod tests {
    use std::sync::Arc;

    use arrow::error::ArrowError;
    use ballista_core::serde::protobuf::FailedTask;

    use super::*;
    use crate::shuffle::fetch::fetch_error;

    fn classify(error: DataFusionError) -> TaskFailure {
        TaskFailure::classify(&DataFusionError::Shared(Arc::new(error)), Path::new("/spill"))
    }

    /// Passes an error from a task to the scheduler with Ballista's own conversions.
    fn transport(error: DataFusionError) -> DataError {
        let failed = FailedTask::from(BallistaError::from(classify(error).into_task_error()));
        parse_reported_error(&format!("Job failed due to stage 1 failed: {}\n", failed.error))
    }

    #[test]
    fn a_broken_shuffle_transfer_is_a_fetch_failure() {
        assert_eq!(classify(fetch_error("h2 protocol error")).cause, FailureCause::Fetch);
        assert_eq!(classify(ArrowError::IpcError("range out of bounds".to_owned()).into()).cause, FailureCause::Query(None));
    }

    #[test]
    fn causes_survive_the_transport() {
        let memory = transport(DataFusionError::ResourcesExhausted("Failed to allocate".to_owned()).context("sort"));
        assert!(matches!(&memory, DataError::Memory { message, .. } if message == "Failed to allocate"), "{memory:?}");

        let division = transport(ArrowError::DivideByZero.into());
        assert!(matches!(division, DataError::Input { code: Some(ErrorCode::ArithmeticError), .. }), "{division:?}");

        let changed = transport(DataFusionError::External(Box::new(DataError::InputChanged { file: "/a \"b\")".to_owned() })));
        assert!(matches!(&changed, DataError::InputChanged { file } if file == "/a \"b\")"), "{changed:?}");

        let traceback = UserCodeError::Failed("File \"a.py\", line 2\n  ValueError: \\d \u{1b} Resources exhausted.".to_owned());
        let python = transport(DataFusionError::External(Box::new(PythonQueryError(traceback.clone()))));
        assert!(matches!(&python, DataError::UserCode(error) if *error == traceback), "{python:?}");
    }

    #[test]
    fn no_value_is_taken_for_a_cause() {
        let imitation = format!("{:?}", TaskFailure { cause: FailureCause::Memory, message: String::new() });
        let values = [
            "Resources exhausted",
            "ResourcesExhausted(",
            "input changed: x",
            "outside the allowed folders",
            "failed to fetch shuffle data: x",
            "This feature is not implemented: x",
            "most recent failure reason: \"",
            &imitation,
        ];
        for value in values {
            let expected = format!("Cannot cast string '{value}' to value of Int32 type");
            let cast_error = || DataFusionError::from(ArrowError::CastError(expected.clone()));
            assert_eq!(classify(cast_error()).cause, FailureCause::Query(None), "{value}");
            let error = transport(cast_error());
            assert!(matches!(&error, DataError::Input { message, code: None, .. } if *message == expected), "{error:?}");
        }
    }

    #[test]
    fn a_task_keeps_its_failure_after_the_last_retry() {
        let failure = TaskFailure { cause: FailureCause::StoreOutage, message: "failed to write \"a\"\n".to_owned() };
        let reason = FailedTask::from(BallistaError::from(failure.into_task_error())).error;
        let text = format!("Task 0 in Stage 1 failed 8 times, fail the stage, most recent failure reason: {reason:?}\n");
        let error = parse_reported_error(&text);
        assert!(matches!(&error, DataError::Outage(text) if text == "failed to write \"a\"\n"), "{error:?}");
    }

    #[test]
    fn an_unsupported_plan_is_an_error_of_the_job() {
        let feature = "Physical plan does not support logical expression ScalarSubquery(<subquery>)";
        let error = convert_planning_error(DataFusionError::NotImplemented(feature.to_owned()));
        let expected = "sql: a subquery that refers to the outer query in this way is not supported yet";
        assert!(error.is_job_error() && error.to_string().starts_with(expected), "{error}");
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
            let failure = classify(error);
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
