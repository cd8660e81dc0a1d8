//! Job placement on a pool, and jobs that run Python code: their scope, their capable workers, and the provenance of their models.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use serde::Deserialize;
use sheaf_cluster_scheduler::id::JobId;
use sheaf_cluster_scheduler::stage::StagePlan;
use sheaf_cluster_scheduler::{SchedulerEvent, WaitReason, WorkerCapabilities, WorkerRequirement};
use sheaf_data_features::pipeline::artifact::{ModelArtifact, PythonProvenance};
use sheaf_data_features::stage_spec::StageSpecification;
use sheaf_errors::{ExecutionError, ExecutionErrorKind};
use sheaf_job_spec::Job;
use sheaf_model_registry::models::ModelId;
use sheaf_model_spec::user_code::UserCodeScope;

use super::{JobDriver, phases};
use crate::context::{AcceptedJobSpec, CoordinatorContext};
use crate::event_loop::LoopInput;
use crate::jobs::placement::choose_workers;
use crate::jobs::submit::list_workers;
use crate::plan_cache::JobPlanCache;

/// The interval between checks of whether the workers of an embedded cluster have connected.
const STARTUP_POLL_INTERVAL: Duration = Duration::from_millis(10);

/// The output of [`StageSpecification::DescribeEnvironment`].
#[derive(Deserialize)]
struct EnvironmentDescription {
    packages: BTreeMap<String, String>,
}

/// Restricts a job to its pool, before the autoscaler sees it. Returns its whole requirement, for [`enable`].
pub fn select_pool(
    context: &mut CoordinatorContext,
    job: &JobId,
    namespace: &str,
    spec: &AcceptedJobSpec,
) -> Result<WorkerRequirement, ExecutionError> {
    let chosen = choose_workers(context, namespace, spec.request.job(), spec.python_device)?;
    if !chosen.pool_or_default().is_empty() {
        context.fleet.lock().job_pools.insert(job.clone(), chosen.pool_or_default().to_owned());
        let requirement = WorkerRequirement { pool: chosen.pool.clone(), python: None };
        context.queries = context.queries.with_requirement(requirement.clone());
        context.events.send(LoopInput::Event(SchedulerEvent::RequirementSet { job: job.clone(), requirement }));
    }
    Ok(chosen)
}

/// Returns the directory of the stored batches of Python functions. All attempts of a job share it.
pub(super) fn locate_results(driver: &JobDriver) -> String {
    let first_job = driver.first_job.as_ref().unwrap_or(&driver.job.0);
    sheaf_data_storage::documents::join(&driver.context.store_root, &format!("jobs/{first_job}/results"))
}

/// Removes the stored batches of a job that has run to its end.
pub(super) async fn remove_results(driver: &JobDriver) {
    if let Err(error) = driver.context.registry.json_store().stores.delete_directory(&locate_results(driver)).await {
        driver.log(None, format!("the stored batches remain until the job is removed from the store: {error}"));
    }
}

/// Lets the stages and queries of a job run Python code, and restricts them to the workers that can.
pub async fn enable(
    driver: &mut JobDriver,
    job: &Job,
    mut requirement: WorkerRequirement,
    only_scores: bool,
) -> Result<(), ExecutionError> {
    // A trained module can move to the CPU, but a user's function chooses its device itself.
    let is_gpu_optional = only_scores && job.python_calls().next().is_none() && job.python_steps().next().is_none();
    check_workers(driver, &mut requirement, is_gpu_optional).await?;
    let scope = UserCodeScope {
        namespace: driver.namespace.clone(),
        store: driver.context.store_root.clone(),
        job: Some(driver.job.0.clone()),
        job_directory: Some(locate_results(driver)),
        timeout_seconds: job.python_timeout_seconds(),
    };
    driver.user_code_scope = Some(serde_json::to_string(&scope).map_err(ExecutionError::internal)?);
    let context = &mut driver.context;
    context.execution.user_code.scope = Arc::new(scope);
    context.queries = context.queries.with_execution_context(context.execution.clone()).with_requirement(requirement.clone());
    // The plan from validation was made before the job had a scope.
    context.plans = JobPlanCache::default();
    context.events.send(LoopInput::Event(SchedulerEvent::RequirementSet { job: driver.job.clone(), requirement }));
    Ok(())
}

/// Logs that the job must wait if no worker can run it. In an embedded cluster, no other kind of worker will join, so the
/// job fails instead. An optional GPU is not waited for.
async fn check_workers(
    driver: &JobDriver,
    requirement: &mut WorkerRequirement,
    is_gpu_optional: bool,
) -> Result<(), ExecutionError> {
    let workers = loop {
        let workers = list_workers(&driver.context).await.map_err(|status| ExecutionError::internal(status.message()))?;
        if driver.context.is_durable || !workers.is_empty() {
            break workers;
        }
        tokio::time::sleep(STARTUP_POLL_INTERVAL).await;
    };
    let offers: Vec<WorkerCapabilities> = workers.iter().map(WorkerCapabilities::from).collect();
    if is_gpu_optional
        && !offers.iter().any(|offer| offer.satisfies(requirement))
        && let Some(python) = &mut requirement.python
    {
        python.needs_gpu = false;
    }
    if offers.iter().any(|offer| offer.satisfies(requirement)) {
        return Ok(());
    }
    if driver.context.is_durable {
        driver.log(None, format!("the job {}", WaitReason::NoCapableWorker(requirement.clone())));
        return Ok(());
    }
    let message = match offers.iter().any(|offer| offer.allows_python(&driver.namespace)) {
        true => "the job or its model has `device: cuda`, but the workers have no GPU; list the GPUs with `--gpus`",
        false => "the job or a model that it refers to runs Python code; if you trust it, pass `--allow-python`",
    };
    Err(ExecutionError::new(ExecutionErrorKind::Job, message))
}

/// Runs the `environment` phase if the job has code. It reports a broken environment before any rows are read.
pub async fn describe_environment(driver: &mut JobDriver, job: &Job) -> Result<Option<PythonProvenance>, ExecutionError> {
    if !job.uses_python() {
        return Ok(None);
    }
    let environment = job.python_environment();
    if let Some(packages) = driver.enter_phase("environment", "Python").await? {
        return Ok(Some(PythonProvenance { environment, packages }));
    }
    let spec = StageSpecification::DescribeEnvironment { environment: environment.clone() };
    let stage = driver.run_next_stage(StagePlan::one_task(), spec, /* use_checkpoints */ false).await?;
    let description = phases::task_outputs::<EnvironmentDescription>(&stage)?.pop();
    let packages = description.ok_or_else(|| ExecutionError::internal("the Python environment was not described"))?.packages;
    driver.finish_phase(&packages).await?;
    Ok(Some(PythonProvenance { environment, packages }))
}

/// Returns whether a warm start takes over the feature steps of a model whose code was imported.
pub async fn inherits_imported_code(driver: &JobDriver) -> Result<bool, ExecutionError> {
    let (Some(model), Some(_)) = (&driver.warm_start_model, &driver.user_code_scope) else { return Ok(false) };
    Ok(driver.context.registry.resolve(&model.pinned_reference()).await?.has_imported_code)
}

/// Fails if a baseline's alias has moved to a model with code since a job without code was accepted.
pub fn check_baseline(driver: &JobDriver, model: &ModelId, artifact: &ModelArtifact) -> Result<(), ExecutionError> {
    if artifact.python.is_none() || driver.user_code_scope.is_some() {
        return Ok(());
    }
    let reference = model.pinned_reference();
    let message = format!("{reference} runs Python code, and became the baseline after the job was accepted; retry the job");
    Err(ExecutionError::new(ExecutionErrorKind::Data, message))
}
