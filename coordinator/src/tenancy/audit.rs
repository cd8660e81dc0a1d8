//! Audit records of the actions that users take in a namespace.

use sheaf_cluster_scheduler::id::JobId;
use sheaf_cluster_scheduler::replicated_state::JobRecord;
use sheaf_errors::ExecutionError;

use crate::access::{self, AuditAction, AuditEvent};
use crate::catalog::shared::{ForeignChange, SharedRead};
use crate::context::{AcceptedJobSpec, CoordinatorContext};

/// Returns the event that describes an action in a namespace.
pub fn describe_action(user: &str, namespace: &str, action: AuditAction, object: &str) -> AuditEvent {
    AuditEvent { user: user.to_owned(), namespace: Some(namespace.to_owned()), action, object: object.to_owned() }
}

/// Records an action. There is one audit log, whatever the scope of `context` is.
pub async fn record_action(
    context: &CoordinatorContext,
    user: &str,
    namespace: &str,
    action: AuditAction,
    object: &str,
) -> Result<(), ExecutionError> {
    access::audit(context.unscoped(), describe_action(user, namespace, action, object)).await
}

/// Records that a job was submitted or retried, unless that has been recorded before. A job of an older release names
/// no submitter, and gets no record.
pub async fn record_submission(
    context: &CoordinatorContext,
    job: &JobId,
    namespace: &str,
    spec: &AcceptedJobSpec,
) -> Result<(), ExecutionError> {
    let Some(user) = &spec.submitted_by else { return Ok(()) };
    let action = if spec.retry_of.is_some() { AuditAction::JobRetried } else { AuditAction::JobSubmitted };
    for output in &spec.table_outputs {
        record_table_change(context, user, namespace, &job.0, &output.description).await?;
    }
    record_foreign_changes(context, user, namespace, &job.0, &spec.foreign_changes).await?;
    record_shared_reads(context, user, namespace, &job.0, &spec.shared_reads).await?;
    record_action(context, user, namespace, action, &job.0).await
}

/// Records once that the job or request `id` changes a table, view or database.
pub async fn record_table_change(
    context: &CoordinatorContext,
    user: &str,
    namespace: &str,
    id: &str,
    description: &str,
) -> Result<(), ExecutionError> {
    record_action(context, user, namespace, AuditAction::TableChanged, &describe_object(id, description)).await
}

/// Records once, for each owner, that the job or request `id` of a namespace changes its table.
pub async fn record_foreign_changes(
    context: &CoordinatorContext,
    user: &str,
    namespace: &str,
    id: &str,
    changes: &[ForeignChange],
) -> Result<(), ExecutionError> {
    for ForeignChange { owner, table } in changes {
        record_table_change(context, user, owner, id, &format!("WRITE {table} by namespace {namespace}")).await?;
    }
    Ok(())
}

/// Records once, for each owner, that the job or query `id` of a namespace reads its table or view.
pub async fn record_shared_reads(
    context: &CoordinatorContext,
    user: &str,
    namespace: &str,
    id: &str,
    reads: &[SharedRead],
) -> Result<(), ExecutionError> {
    for SharedRead { owner, object, .. } in reads {
        let object = describe_object(id, &format!("{object} by namespace {namespace}"));
        record_action(context, user, owner, AuditAction::TableRead, &object).await?;
    }
    Ok(())
}

fn describe_object(id: &str, description: &str) -> String {
    const MAX_OBJECT_BYTES: usize = 256;
    let mut object = format!("{id:.32} {description}");
    object.truncate(object.floor_char_boundary(MAX_OBJECT_BYTES));
    object
}

/// Records the submission of a job if the leader that accepted it may have failed before it could. A job is queued only
/// after its record is written, so this does not concern one that has started.
pub async fn recover_submission_record(
    context: &CoordinatorContext,
    job: &JobId,
    record: &JobRecord,
    spec: &AcceptedJobSpec,
) -> Result<(), ExecutionError> {
    if record.started.is_some() || spec.accepted_epoch == context.epoch {
        return Ok(());
    }
    record_submission(context, job, &record.namespace, spec).await
}
