//! Conversions of job results and errors to the forms that clients receive.

use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::json;
use sheaf_cluster_scheduler::replicated_state::FailKind;
use sheaf_errors::{ErrorCode, ExecutionError, ExecutionErrorKind, JobError};
use sheaf_model_registry::job_result::JobResult;
use sheaf_proto::v1;
use tonic::Status;

use crate::context::CoordinatorContext;

/// Converts a failure kind to protobuf.
pub fn fail_kind_to_proto(kind: FailKind) -> v1::FailKind {
    match kind {
        FailKind::Job => v1::FailKind::Job,
        FailKind::Input | FailKind::Data => v1::FailKind::Data,
        FailKind::Limit => v1::FailKind::Limit,
        FailKind::Deadline => v1::FailKind::Deadline,
        FailKind::Internal => v1::FailKind::Internal,
    }
}

/// Converts a job error to protobuf.
pub fn job_error_to_proto(error: &JobError) -> v1::JobError {
    v1::JobError {
        path: error.path.clone(),
        message: error.message.clone(),
        hint: error.hint.clone().unwrap_or_default(),
        code: ErrorCode::encode(error.code()),
    }
}

pub(crate) fn internal_status(error: ExecutionError) -> Status {
    Status::internal(error.message)
}

/// Converts the failure of a request that is the client's mistake unless its kind is internal.
pub(crate) fn request_status(error: ExecutionError) -> Status {
    if error.kind == ExecutionErrorKind::Internal { internal_status(error) } else { Status::invalid_argument(error.message) }
}

/// Converts the failure of a check against a quota.
pub(crate) fn quota_status(error: ExecutionError) -> Status {
    if error.kind == ExecutionErrorKind::Internal { internal_status(error) } else { Status::resource_exhausted(error.message) }
}

pub(crate) fn unavailable_status(error: impl std::fmt::Display) -> Status {
    Status::unavailable(error.to_string())
}

/// Serializes a field of a response that holds JSON.
pub(crate) fn to_json<T: Serialize>(value: &T) -> Result<String, Status> {
    serde_json::to_string(value).map_err(|e| Status::internal(e.to_string()))
}

/// Parses a field of a request that holds JSON.
pub(crate) fn parse_json<T: DeserializeOwned>(text: &str, field: &str) -> Result<T, Status> {
    serde_json::from_slice(text.as_bytes()).map_err(|e| Status::invalid_argument(format!("malformed {field}: {e}")))
}

/// Serializes a job's result for clients, adding the store location so that they can find the model.
pub fn serialize_result(context: &CoordinatorContext, result: JobResult) -> String {
    json!(JobResult { store: Some(context.store_root.clone()), ..result }).to_string()
}
