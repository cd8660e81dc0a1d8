//! Python subprocesses of a command that computes in its own process.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use sheaf_data_storage::stores::StoreRegistry;
use sheaf_model_score::sql_models::open_model_source;
use sheaf_model_spec::user_code::{UserCodeRunner, UserCodeScope};
use sheaf_python_host::{PythonHost, PythonOptions};
use sheaf_sql_planner::execution_context::ExecutionContext;
use tokio::runtime::Handle;

use crate::command::setup::LOCAL_NAMESPACE;
use crate::watch::interrupted;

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

    /// Returns the runner of the code that runs here.
    pub fn runner(&self) -> UserCodeRunner {
        match &self.host {
            Some(host) => UserCodeRunner { host: Some(Arc::<PythonHost>::clone(host)), scope: Arc::new(self.scope.clone()) },
            None => UserCodeRunner::default(),
        }
    }

    /// Returns a context for `stores` whose Python code runs here, and whose queries call the models in `store`.
    pub fn create_context(&self, stores: StoreRegistry, store: &str) -> ExecutionContext {
        let models = open_model_source(&stores, store);
        ExecutionContext { user_code: self.runner(), models, ..ExecutionContext::new(stores) }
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
