//! Python user code in ad-hoc queries, under the same permission and placement rules as in jobs.

use std::sync::Arc;

use sheaf_cluster_scheduler::id::JobId;
use sheaf_cluster_scheduler::{WorkerCapabilities, WorkerRequirement};
use sheaf_errors::{ExecutionError, JobError};
use sheaf_job_spec::Job;
use sheaf_model_spec::user_code::{ComputeDevice, UserCodeScope};
use sheaf_sql_distributed::DistributedQueryRunner;

use crate::context::CoordinatorContext;
use crate::event_loop::{LoopHandle, LoopInput};
use crate::jobs::submit::list_workers;
use crate::jobs::validate::user_code::check_job_code;

/// Stops the Python calls of a query when it is dropped. Cancelling the query's tasks does not interrupt a call.
pub(super) struct PythonCallGuard {
    events: LoopHandle,
    query: JobId,
}

impl Drop for PythonCallGuard {
    fn drop(&mut self) {
        self.events.send(LoopInput::PythonQueryEnded(self.query.clone()));
    }
}

/// Lets `runner` call the functions and Python tables of `code`, if it has any and the namespace may run them.
pub(super) async fn enable_python(
    context: &CoordinatorContext,
    runner: &mut DistributedQueryRunner,
    namespace: &str,
    query_id: &str,
    code: &Job,
) -> Result<Option<PythonCallGuard>, ExecutionError> {
    if !code.uses_python() {
        return Ok(None);
    }
    check_job_code(context, code).await?;
    let needs_gpu = code.python_environment().device == ComputeDevice::Cuda;
    let requirement = WorkerRequirement { namespace: namespace.to_owned(), needs_gpu };
    check_workers(context, &requirement).await?;
    let mut execution = context.execution.clone();
    execution.user_code.scope = Arc::new(UserCodeScope {
        namespace: namespace.to_owned(),
        store: context.store_root.clone(),
        job: Some(query_id.to_owned()),
        job_directory: None,
        timeout_seconds: code.python_timeout_seconds(),
    });
    *runner = runner.with_execution_context(execution).with_requirement(Some(requirement));
    Ok(Some(PythonCallGuard { events: context.events.clone(), query: JobId(query_id.to_owned()) }))
}

/// Fails if the cluster has workers, but none that may run the code. A job would wait, but a query is interactive.
async fn check_workers(context: &CoordinatorContext, requirement: &WorkerRequirement) -> Result<(), ExecutionError> {
    let workers = list_workers(context).await.map_err(|status| ExecutionError::internal(status.message()))?;
    let mut offers = workers.iter().filter_map(|worker| worker.python.clone()).map(WorkerCapabilities::from);
    if workers.is_empty() || offers.any(|offer| offer.satisfies(requirement)) {
        return Ok(());
    }
    let gpu_flag = if requirement.needs_gpu { " and `--gpus`" } else { "" };
    let hint = format!("start a worker with `--allow-python={}`{gpu_flag}", requirement.namespace);
    Err(JobError::at("python", "no worker may run the query's Python code").hint(hint).into())
}
