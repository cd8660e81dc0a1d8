//! The permission of a namespace to run Python code.
//!
//! Workers run code only under a scope that the coordinator has sent them, and it creates one only after this check. A
//! request that hides its code from validation therefore fails on the worker.

use sheaf_errors::{ExecutionError, JobError};

use crate::access;
use crate::context::CoordinatorContext;

/// Returns whether work in this context may run Python code. For a namespace that was never created, only the workers
/// decide.
pub async fn may_run_python(context: &CoordinatorContext) -> Result<bool, ExecutionError> {
    let Some(namespace) = context.namespace() else { return Ok(true) };
    Ok(access::find_namespace(context, namespace).await?.is_some_and(|settings| settings.allow_python))
}

/// Fails with a job error at `path` unless work in this context may run Python code.
pub async fn check_python_permission(context: &CoordinatorContext, path: &str) -> Result<(), ExecutionError> {
    match may_run_python(context).await? {
        true => Ok(()),
        false => Err(JobError::at(path, describe_python_denial(context)).into()),
    }
}

/// Returns the error message for a namespace that may not run Python code.
pub fn describe_python_denial(context: &CoordinatorContext) -> String {
    let namespace = context.namespace().unwrap_or_default();
    format!(
        "namespace {namespace} may not run Python code; a cluster administrator can allow it with \
         `sheaf namespaces update {namespace} --allow-python`"
    )
}
