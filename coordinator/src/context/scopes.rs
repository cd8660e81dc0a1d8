//! The state behind contexts that are scoped to a created namespace. The `tenancy` module creates such contexts.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};

use sheaf_cluster_scheduler::id::JobId;
use sheaf_data_storage::documents::DocumentStore;
use sheaf_model_registry::models::ModelRegistry;

use super::CoordinatorContext;
use crate::plan_cache::JobPlanCache;

/// The scope of one context, and the state that all contexts of a term share. The default is the cluster-wide scope of
/// a new term.
#[derive(Clone, Default)]
pub struct NamespaceScopes {
    /// The created namespace to which the context is scoped, and the cluster-wide context from which it was derived.
    pub(crate) current: Option<(String, Arc<CoordinatorContext>)>,
    /// The stores of the created namespaces that have been used in this term.
    pub(crate) stores: Arc<Mutex<BTreeMap<String, NamespaceStore>>>,
    /// The documents of the running jobs of created namespaces, which workers fetch by hash alone.
    pub(crate) running_documents: Arc<Mutex<BTreeMap<JobId, DocumentStore>>>,
    /// Serializes updates of the scheduler's quotas, and each check of a quota with the queueing that follows it.
    pub(crate) quota_lock: Arc<tokio::sync::Mutex<()>>,
}

/// The store of a created namespace, with its caches.
#[derive(Clone)]
pub(crate) struct NamespaceStore {
    /// The canonical location of the store.
    pub location: String,
    pub documents: DocumentStore,
    pub registry: ModelRegistry,
    pub plans: JobPlanCache,
    /// The allowed locations under which the cached plans were made.
    pub planned_locations: Vec<String>,
}

impl CoordinatorContext {
    /// Returns the created namespace to which this context is scoped, or `None` if it is cluster-wide.
    pub fn namespace(&self) -> Option<&str> {
        self.scopes.current.as_ref().map(|(namespace, _)| namespace.as_str())
    }

    /// Returns the cluster-wide context, which has the shared store and all locations of the coordinator.
    pub fn unscoped(&self) -> &Self {
        self.scopes.current.as_ref().map_or(self, |(_, context)| context.as_ref())
    }
}
