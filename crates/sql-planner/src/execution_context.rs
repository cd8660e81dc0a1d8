//! The execution context: the stores and the services with which a process plans and runs a job's SQL.

use std::sync::{Arc, Mutex, PoisonError};

use datafusion::prelude::SessionContext;
use sheaf_data_formats::database::scope::ExtractScope;
use sheaf_data_formats::inference::schema_workers::{InferenceContext, SchemaWorkers};
use sheaf_data_formats::table::OpenTable;
use sheaf_data_storage::stores::StoreRegistry;
use sheaf_model_spec::user_code::UserCodeRunner;
use sheaf_sql_operators::expressions::model_source::ModelSource;
use sheaf_table_spec::TableSpec;

use crate::session::create_session;

/// Open tables, by their definitions without the names.
type OpenTables = Mutex<Vec<(TableSpec, OpenTable)>>;

/// Everything outside a query that planning or running it may use. It is cheap to clone.
#[derive(Debug, Clone)]
pub struct ExecutionContext {
    /// The locations that may be read and written.
    pub stores: StoreRegistry,
    /// The workers that read large inputs for schema inference. Only a coordinator has them.
    pub schema_workers: Option<Arc<dyn SchemaWorkers>>,
    /// The runner of the Python code in queries, feature steps and models.
    pub user_code: UserCodeRunner,
    /// The origin of the models that queries call.
    pub models: ModelSource,
    /// The extracts of the current job, query or command. Without them, no database can be read.
    pub extracts: Option<Arc<ExtractScope>>,
    /// The tables that earlier queries of the same statement have opened.
    pub open_tables: Option<Arc<OpenTables>>,
}

impl ExecutionContext {
    /// Returns a context without services. It infers schemas in this process, and runs neither Python nor models.
    pub fn new(stores: StoreRegistry) -> Self {
        Self {
            stores,
            schema_workers: None,
            user_code: UserCodeRunner::default(),
            models: ModelSource::default(),
            extracts: None,
            open_tables: None,
        }
    }

    /// Returns a context that reads databases through `scope`.
    #[must_use]
    pub fn with_extracts(&self, scope: &Arc<ExtractScope>) -> Self {
        Self { extracts: Some(Arc::clone(scope)), ..self.clone() }
    }

    /// Returns a context whose queries share their listings and open tables, and so do not see later changes.
    #[must_use]
    pub fn with_shared_tables(&self) -> Self {
        Self { stores: self.stores.with_read_cache(), open_tables: Some(Arc::default()), ..self.clone() }
    }

    pub(crate) fn find_open_table(&self, table: &TableSpec) -> Option<OpenTable> {
        let tables = self.open_tables.as_ref()?.lock().unwrap_or_else(PoisonError::into_inner);
        let key = TableSpec { name: String::new(), ..table.clone() };
        tables.iter().find(|(other, _)| *other == key).map(|(_, opened)| opened.clone())
    }

    pub(crate) fn keep_open_table(&self, table: &TableSpec, opened: &OpenTable) {
        let Some(tables) = &self.open_tables else { return };
        let key = TableSpec { name: String::new(), ..table.clone() };
        tables.lock().unwrap_or_else(PoisonError::into_inner).push((key, opened.clone()));
    }

    /// Returns the part of the context that opening a table needs.
    pub fn inference(&self) -> InferenceContext<'_> {
        InferenceContext { stores: &self.stores, workers: self.schema_workers.as_ref() }
    }

    /// Like [`create_session`], but the session can call Python and models.
    pub fn create_session(&self, now_ns: i64) -> SessionContext {
        let session = create_session(&self.stores, now_ns);
        let config = session.copied_config();
        let config = config.with_extension(Arc::new(self.user_code.clone())).with_extension(Arc::new(self.models.clone()));
        *session.state_ref().write().config_mut() = config;
        session
    }
}
