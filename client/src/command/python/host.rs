//! Python subprocesses of a command that computes in its own process.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use sheaf_model_spec::user_code::UserCodeScope;
use sheaf_python::{PythonHost, PythonOptions};
use sheaf_registry::models::ModelRegistry;
use sheaf_storage::stores::StoreRegistry;
use tokio::runtime::Handle;

use crate::watch::interrupted;

/// The namespace of local commands and of the jobs of their embedded clusters.
pub const LOCAL_NAMESPACE: &str = "default";

/// Returns the scope of a local command whose bundles are in `store`.
pub fn create_scope(store: &str, timeout_seconds: Option<u64>) -> UserCodeScope {
    UserCodeScope { namespace: LOCAL_NAMESPACE.to_owned(), store: store.to_owned(), timeout_seconds, ..UserCodeScope::default() }
}

/// A host with its scope. Dropping it ends the subprocesses.
pub struct LocalPython {
    /// `None` if the options do not allow the scope's namespace.
    host: Option<Arc<PythonHost>>,
    scope: UserCodeScope,
}

impl LocalPython {
    /// Creates a host that reads bundles through `stores`. It starts nothing until its first call.
    pub fn new(options: PythonOptions, stores: &StoreRegistry, scope: UserCodeScope) -> Self {
        let host = options.allows(&scope.namespace).then(|| PythonHost::new(options, stores.clone(), Handle::current()));
        Self { host, scope }
    }

    /// Returns a handle to `stores` whose user code runs here.
    pub fn attach(&self, stores: &StoreRegistry) -> StoreRegistry {
        match &self.host {
            Some(host) => stores.with_user_code_host(Arc::<PythonHost>::clone(host)).with_user_code_scope(self.scope.clone()),
            None => stores.clone(),
        }
    }

    /// Returns a handle to `registry` whose models run their code here.
    pub fn attach_registry(&self, registry: &ModelRegistry) -> ModelRegistry {
        ModelRegistry::new(self.attach(&registry.json_store().stores), &registry.json_store().base)
    }

    /// Ends the calls on Ctrl-C, which a task cannot notice while it waits for one. The returned flag is set first.
    pub fn stop_on_interrupt(&self) -> Arc<AtomicBool> {
        let is_interrupted = Arc::new(AtomicBool::new(false));
        if let Some(host) = self.host.clone() {
            let is_interrupted = Arc::clone(&is_interrupted);
            tokio::spawn(async move {
                interrupted().await;
                is_interrupted.store(true, Ordering::SeqCst);
                host.shutdown();
            });
        }
        is_interrupted
    }
}

impl Drop for LocalPython {
    fn drop(&mut self) {
        if let Some(host) = &self.host {
            host.shutdown();
        }
    }
}
