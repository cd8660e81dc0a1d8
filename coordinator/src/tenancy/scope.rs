//! Scoped contexts: confines a context to the store and the allowed locations of a created namespace.
//!
//! A namespace can be created after it has been used, so a job's namespace does not tell where its files are. The log
//! refers to the specification of a job in a namespace's own store as `namespace:HASH`, and to any other as `HASH`. A
//! coordinator that does not know the first form fails the job instead of running it unconfined.
//!
//! Every function here accepts a context of any scope.

use std::sync::{Arc, PoisonError};

use sheaf_cluster_scheduler::id::JobId;
use sheaf_cluster_scheduler::replicated_state::JobRecord;
use sheaf_data_storage::documents::join;
use sheaf_errors::ExecutionError;
use sheaf_model_registry::models::ModelRegistry;
use sheaf_sql_operators::expressions::model_source::ModelSource;
use sheaf_sql_planner::execution_context::ExecutionContext;
use tonic::{Response, Status};

use super::locations::{namespace_directory, resolve_namespace};
use crate::access::{self, Caller, NamespaceRole};
use crate::catalog::warehouse::overlaps;
use crate::context::{AcceptedJobSpec, CoordinatorContext, NamespaceScopes, NamespaceStore};
use crate::plan_cache::JobPlanCache;
use crate::wire::internal_status;

/// The prefix of a reference to a job specification that is in the store of the job's namespace.
const SCOPED_SPEC_PREFIX: &str = "namespace:";

/// Returns the context for new work in a namespace: a scoped one if it has been created, otherwise the cluster-wide one.
pub async fn enter_namespace(context: &CoordinatorContext, namespace: &str) -> Result<CoordinatorContext, ExecutionError> {
    let context = &*load_connections(context).await?;
    let Some(settings) = access::find_namespace(context, namespace).await? else {
        return Ok(limit_connections(context, namespace));
    };
    // The settings were checked when they were stored, but the store may have been moved since.
    let (shared_store, mut locations) = (context.execution.stores.canonical(&context.store_root)?, settings.allowed_locations);
    locations.retain(|location| !overlaps(location, &shared_store));
    create_scope(context, namespace, Some(locations))
}

/// Serves a call that needs `role` in a namespace, with the context of that namespace. The call is cancelled if the
/// caller loses access or the term ends.
pub async fn serve_in_namespace<T, F: Future<Output = Result<T, Status>>>(
    context: &CoordinatorContext,
    caller: &Caller,
    namespace: &str,
    role: NamespaceRole,
    call: impl FnOnce(CoordinatorContext) -> F,
) -> Result<Response<T>, Status> {
    let namespace = resolve_namespace(namespace);
    caller.require(namespace, role)?;
    let scoped_call = async { Box::pin(call(enter_namespace(context, namespace).await.map_err(internal_status)?)).await };
    tokio::select! {
        result = context.serve_as_leader(scoped_call) => result.map(Response::new),
        status = caller.revoked() => Err(status),
    }
}

/// Returns the context in which a job runs.
pub async fn enter_job_namespace(context: &CoordinatorContext, record: &JobRecord) -> Result<CoordinatorContext, ExecutionError> {
    if !record.spec.starts_with(SCOPED_SPEC_PREFIX) {
        return Ok(limit_connections(&*load_connections(context).await?, &record.namespace));
    }
    let scoped = enter_namespace(context, &record.namespace).await?;
    match scoped.namespace().is_some() {
        true => Ok(scoped),
        false => Err(ExecutionError::internal(format!("the settings of namespace {} are missing", record.namespace))),
    }
}

/// Returns a context whose store holds a job's documents and files. It is not meant for reading the job's input.
pub fn open_job_store(context: &CoordinatorContext, record: &JobRecord) -> Result<CoordinatorContext, ExecutionError> {
    match record.spec.starts_with(SCOPED_SPEC_PREFIX) {
        true => create_scope(context.unscoped(), &record.namespace, None),
        false => Ok(context.unscoped().clone()),
    }
}

/// Like [`open_job_store`], but looks the job up in the log. It fails instead of waiting if the log has stopped.
pub async fn find_job_store(context: &CoordinatorContext, job: &JobId) -> Result<CoordinatorContext, ExecutionError> {
    let record = context.log.read_under_lease(|jobs| jobs.0.jobs.get(job).cloned()).await.map_err(ExecutionError::internal)?;
    open_job_store(context, &record.ok_or_else(|| ExecutionError::internal(format!("job {job} not found in the log")))?)
}

/// Returns a context for the shared store, followed by one for the store of each created namespace. A store that cannot
/// be opened yields an error in its place.
pub async fn list_stores(context: &CoordinatorContext) -> Vec<Result<CoordinatorContext, ExecutionError>> {
    let context = context.unscoped();
    let mut stores = vec![Ok(context.clone())];
    match access::list_namespaces(context).await {
        Ok(namespaces) => stores.extend(namespaces.keys().map(|namespace| create_scope(context, namespace, None))),
        Err(error) => stores.push(Err(error)),
    }
    stores
}

/// Returns the text by which the log refers to a job specification in the store of `context`.
pub fn create_spec_reference(context: &CoordinatorContext, hash: &str) -> String {
    format!("{}{hash}", if context.namespace().is_some() { SCOPED_SPEC_PREFIX } else { "" })
}

/// Returns the document hash in a reference to a job specification.
pub fn parse_spec_hash(reference: &str) -> &str {
    reference.strip_prefix(SCOPED_SPEC_PREFIX).unwrap_or(reference)
}

/// Reads the specification of a job.
pub async fn load_spec(context: &CoordinatorContext, record: &JobRecord) -> Result<AcceptedJobSpec, ExecutionError> {
    let documents = open_job_store(context, record)?.documents;
    documents.get_record(parse_spec_hash(&record.spec)).await
}

/// Returns the cluster-wide context with the connections that the cluster has now.
async fn load_connections(context: &CoordinatorContext) -> Result<Box<CoordinatorContext>, ExecutionError> {
    let context = context.unscoped();
    let stored = access::connections::list_connections(context).await?;
    Ok(Box::new(context.with_stores(context.execution.stores.with_stored_connections(stored))))
}

/// Returns the cluster-wide context with only the connections of a namespace that has not been created.
fn limit_connections(context: &CoordinatorContext, namespace: &str) -> CoordinatorContext {
    let stores =
        context.execution.stores.with_connections(|connection| connection.permits(namespace, /* is_created */ false));
    context.with_execution(ExecutionContext { stores, ..context.execution.clone() })
}

/// Derives a scoped context from the cluster-wide one. Without `data_locations`, it can access only the namespace's
/// store.
fn create_scope(
    context: &CoordinatorContext,
    namespace: &str,
    data_locations: Option<Vec<String>>,
) -> Result<CoordinatorContext, ExecutionError> {
    let NamespaceStore { location, documents, registry, plans, .. } = open_store(context, namespace, data_locations.as_deref())?;
    let (stores, plans) = match data_locations {
        Some(mut locations) => {
            locations.push(location);
            (context.execution.stores.narrow_to(&locations, describe_access(namespace, &locations)), plans)
        }
        None => (registry.json_store().stores.clone(), JobPlanCache::default()),
    };
    let stores = stores.with_connections(|connection| connection.permits(namespace, /* is_created */ true));
    let models = ModelSource { store: registry.json_store().base.clone(), ..context.execution.models.clone() };
    let execution = ExecutionContext { stores, models, ..context.execution.clone() };
    Ok(CoordinatorContext {
        store_root: registry.json_store().base.clone(),
        queries: context.queries.with_execution_context(execution.clone()),
        scopes: NamespaceScopes { current: Some((namespace.to_owned(), Arc::new(context.clone()))), ..context.scopes.clone() },
        documents,
        registry,
        execution,
        plans,
        ..context.clone()
    })
}

/// Returns the store of a namespace, and opens it on first use. Its cached plans are dropped if they were made under
/// other locations than `data_locations`.
fn open_store(
    context: &CoordinatorContext,
    namespace: &str,
    data_locations: Option<&[String]>,
) -> Result<NamespaceStore, ExecutionError> {
    let mut open_stores = context.scopes.stores.lock().unwrap_or_else(PoisonError::into_inner);
    let mut store = match open_stores.remove(namespace) {
        Some(store) => store,
        None => {
            let root = join(&context.store_root, &namespace_directory(namespace));
            // The caller's own handle may have a read cache and a meter, which must not outlive its request.
            let stores = &context.registry.json_store().stores;
            let location = stores.canonical(&root)?;
            let registry = ModelRegistry::new(stores.narrow_to(std::slice::from_ref(&location), String::new()), root);
            let (documents, plans) = (registry.documents(), JobPlanCache::default());
            NamespaceStore { location, documents, registry, plans, planned_locations: Vec::new() }
        }
    };
    if let Some(locations) = data_locations.filter(|locations| store.planned_locations != **locations) {
        (store.plans, store.planned_locations) = (JobPlanCache::default(), locations.to_vec());
    }
    open_stores.insert(namespace.to_owned(), store.clone());
    Ok(store)
}

/// Returns the hint in the error for a location that a namespace may not access.
fn describe_access(namespace: &str, locations: &[String]) -> String {
    format!(
        "namespace {namespace} may access only {}; a cluster administrator can change this with `sheaf namespaces update`",
        locations.join(", ")
    )
}
