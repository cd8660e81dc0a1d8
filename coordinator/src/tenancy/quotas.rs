//! Resource quotas of created namespaces. The scheduler limits their running jobs, submission their queued jobs, and the
//! services their queries and uploads. A budget stops all new jobs, queries and previews.

use std::sync::Arc;
use std::time::Duration;

use sheaf_cluster_requests::transfer::UPLOADS_DIR;
use sheaf_cluster_scheduler::SchedulerEvent;
use sheaf_errors::{ExecutionError, ExecutionErrorKind};
use tokio::sync::{OwnedMutexGuard, oneshot};
use tonic::Status;

use crate::access::{self, NamespaceSettings};
use crate::clock::now;
use crate::context::{CoordinatorContext, stopping_status};
use crate::event_loop::LoopInput;
use crate::monitoring::fleet_status::format_month;
use crate::wire::internal_status;

/// The time between two checks of the budgets of running work.
pub const SPENDING_CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// Sends the current quotas to the scheduler. It is called at the start of a term and after every change of a namespace.
pub async fn apply_quotas(context: &CoordinatorContext) -> Result<(), ExecutionError> {
    // The lock keeps older settings from reaching the scheduler after newer ones.
    let _guard = context.scopes.quota_lock.lock().await;
    let namespaces = access::list_namespaces(context.unscoped()).await?;
    let quotas = namespaces.into_iter().map(|(namespace, settings)| (namespace, settings.max_running_jobs)).collect();
    context.events.send(LoopInput::Event(SchedulerEvent::QuotasChanged { quotas }));
    Ok(())
}

/// Fails if the namespace of a scoped context may not queue another job. The caller must keep the result until it has
/// sent the job to the scheduler.
pub async fn reserve_queue_slot(context: &CoordinatorContext) -> Result<Option<OwnedMutexGuard<()>>, Status> {
    let Some((namespace, limit)) = context.namespace().zip(find_settings(context).await?.max_queued_jobs) else {
        return Ok(None);
    };
    let guard = Arc::clone(&context.scopes.quota_lock).lock_owned().await;
    // Ask the scheduler, because the log still lists a job as queued for a moment after it has been started.
    let (reply, queued_jobs) = oneshot::channel();
    context.events.send(LoopInput::CountQueuedJobs(namespace.to_owned(), reply));
    if queued_jobs.await.map_err(|_| stopping_status())? >= limit {
        return Err(Status::resource_exhausted(format!(
            "namespace {namespace} has reached its limit of queued jobs ({limit}); wait for a job to start, cancel one, or ask \
             a cluster administrator to raise the limit with `sheaf namespaces update`"
        )));
    }
    Ok(Some(guard))
}

/// Fails if the namespace of a scoped context has spent its budget for this month.
pub async fn check_budget(context: &CoordinatorContext) -> Result<(), ExecutionError> {
    let Some(namespace) = context.namespace() else { return Ok(()) };
    let settings = access::find_namespace(context.unscoped(), namespace).await?;
    let Some(budget) = settings.and_then(|settings| settings.monthly_budget) else { return Ok(()) };
    refuse(describe_spent_budget(context, namespace, budget))
}

/// Fails if the cluster has reached its spending limit, or the namespace of a scoped context its budget.
pub async fn check_spending(context: &CoordinatorContext) -> Result<(), ExecutionError> {
    refuse(context.fleet.describe_spending_limit())?;
    check_budget(context).await
}

fn refuse(refusal: Option<String>) -> Result<(), ExecutionError> {
    refusal.map_or(Ok(()), |message| Err(ExecutionError::new(ExecutionErrorKind::Job, message)))
}

/// Returns the refusal of a namespace's work, if it has spent its budget.
pub fn describe_spent_budget(context: &CoordinatorContext, namespace: &str, budget: f64) -> Option<String> {
    let spent = context.fleet.find_monthly_cost(namespace);
    let problem = match (context.fleet.has_price, spent < budget) {
        (true, true) => return None,
        (true, false) => format!("has spent {spent:.4} of its budget of {budget} for {}", format_month(now())),
        (false, _) => "has a budget, but the coordinator was started without a price for its workers".to_owned(),
    };
    Some(format!(
        "namespace {namespace} {problem}; ask a cluster administrator to change --monthly-budget with `sheaf namespaces update`"
    ))
}

/// Waits until the spending limit or a hard budget ends a running query or preview, and returns its error.
pub async fn wait_for_hard_limit(context: &CoordinatorContext) -> Status {
    loop {
        tokio::time::sleep(SPENDING_CHECK_INTERVAL).await;
        let result = match context.fleet.has_hard_budgets {
            true => check_spending(context).await,
            false => refuse(context.fleet.describe_spending_limit()),
        };
        // The settings cannot be read while the term is ending, which the caller reports itself.
        if let Some(error) = result.err().filter(|error| error.kind != ExecutionErrorKind::Internal) {
            return Status::resource_exhausted(error.message);
        }
    }
}

/// Waits until a query that starts now has used up the time that its namespace allows, and returns its error.
pub async fn wait_for_time_limit(namespace: &str, max_query_ms: Option<u64>) -> Status {
    let Some(limit) = max_query_ms.map(Duration::from_millis) else { return std::future::pending().await };
    tokio::time::sleep(limit).await;
    Status::resource_exhausted(format!(
        "the query has run for {} s, which is the limit of namespace {namespace}; put it into a job file, or ask a cluster \
         administrator to raise --max-query-time with `sheaf namespaces update`",
        limit.as_secs_f64()
    ))
}

/// Returns the settings of the namespace of a scoped context, and the defaults for the cluster-wide one.
pub async fn find_settings(context: &CoordinatorContext) -> Result<NamespaceSettings, Status> {
    let Some(namespace) = context.namespace() else { return Ok(NamespaceSettings::default()) };
    Ok(access::find_namespace(context.unscoped(), namespace).await.map_err(internal_status)?.unwrap_or_default())
}

/// Fails if the namespace of a scoped context may not upload a table of `bytes`. Concurrent uploads do not see each other.
pub async fn check_upload_quota(context: &CoordinatorContext, bytes: u64) -> Result<(), Status> {
    let Some(namespace) = context.namespace() else { return Ok(()) };
    let limit = find_settings(context).await?.upload_limit();
    let files = context.registry.json_store().list(UPLOADS_DIR).await.map_err(internal_status)?;
    let used: u64 = files.iter().map(|file| file.bytes).sum();
    if used + bytes > limit {
        return Err(Status::resource_exhausted(format!(
            "namespace {namespace} has uploaded {used} bytes, and {bytes} more would exceed its limit of {limit}; put the table in \
             a location that the cluster can read, or ask a cluster administrator to remove old uploads with `sheaf store clean` or to \
             raise --max-upload-size with `sheaf namespaces update`"
        )));
    }
    Ok(())
}
