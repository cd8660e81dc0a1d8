//! A single-process SQL runner over Parquet files. It uses the planner of jobs, except that it does not bundle
//! the columns of wide tables.
//!
//! It is the reference that tests compare distributed execution with. It does not distribute work or spill.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use arrow::array::RecordBatch;
use arrow::datatypes::SchemaRef;
use datafusion::catalog::TableProvider;
use datafusion::common::{DataFusionError, Result as QueryResult};
use datafusion::datasource::file_format::parquet::ParquetFormat;
use datafusion::datasource::listing::{ListingOptions, ListingTable, ListingTableConfig, ListingTableUrl};
use datafusion::execution::SessionStateBuilder;
use datafusion::physical_plan::collect;
use datafusion::prelude::SessionContext;
use sheaf_data_storage::error::DataError;
use sheaf_data_storage::stores::StoreRegistry;
use sheaf_errors::JobError;
use sheaf_sql_spec::SqlQuery;
use sheaf_table_spec::JobParam;

use crate::frontend::{SqlTable, SqlView, message, plan_without_bundles};
use crate::session::create_session;

/// A single-process SQL session with its tables, views and parameters.
pub struct LocalSqlSession {
    session: SessionContext,
    tables: Vec<SqlTable>,
    views: Vec<SqlView>,
    params: BTreeMap<String, JobParam>,
    now_ns: i64,
}

/// The result of a query.
#[derive(Debug, Clone)]
pub struct LocalQueryResult {
    /// The schema of the result.
    pub schema: SchemaRef,
    /// The rows. Their order is unspecified unless the query has an ORDER BY.
    pub batches: Vec<RecordBatch>,
    /// Warnings from planning.
    pub warnings: Vec<String>,
    /// The base tables that the query read.
    pub tables: BTreeSet<String>,
}

impl LocalSqlSession {
    /// Creates a session without tables.
    ///
    /// `partitions` is DataFusion's target number of partitions, `batch_rows` is its batch size, and `now_ns` is the
    /// value of `now()` in nanoseconds since the Unix epoch.
    pub fn new(stores: &StoreRegistry, partitions: usize, batch_rows: usize, now_ns: i64) -> Self {
        let state = create_session(stores, now_ns).state();
        let config = state.config().clone().with_target_partitions(partitions).with_batch_size(batch_rows);
        let state = SessionStateBuilder::new_from_existing(state).with_config(config).build();
        let session = SessionContext::new_with_state(state);
        Self { session, tables: Vec::new(), views: Vec::new(), params: BTreeMap::new(), now_ns }
    }

    /// Adds a table from the locations of its Parquet files. Rows are read in file order.
    pub async fn add_table(&mut self, name: &str, files: &[String]) -> Result<(), DataError> {
        let to_table_error = |e: DataFusionError| DataError::from(JobError::at(format!("tables.{name}"), message(&e)));
        let provider = self.scan(files).await.map_err(to_table_error)?;
        self.tables.push(SqlTable { name: name.to_owned(), schema: provider.schema(), provider: Some(provider) });
        Ok(())
    }

    /// Adds a view over the tables and views before it.
    pub fn add_view(&mut self, name: &str, sql: &str) {
        self.views.push(SqlView {
            name: name.to_owned(),
            sql: SqlQuery::decode(sql),
            path: format!("tables.{name}.sql"),
            replaces_existing: false,
            python: None,
        });
    }

    /// Sets a parameter.
    pub fn set_param(&mut self, name: &str, value: JobParam) {
        self.params.insert(name.to_owned(), value);
    }

    /// Runs a query.
    pub async fn run(&self, sql: &str) -> Result<LocalQueryResult, DataError> {
        let sql = &SqlQuery::decode(sql);
        let query = plan_without_bundles(&self.session, &self.tables, &self.views, sql, &self.params, self.now_ns, "sql").await?;
        let schema = Arc::clone(query.plan.schema().inner());
        let run = async {
            let physical = self.session.state().create_physical_plan(&query.plan).await?;
            collect(physical, self.session.task_ctx()).await
        };
        let batches = run.await.map_err(|e| DataError::from(JobError::at("sql", message(&e))))?;
        Ok(LocalQueryResult { schema, batches, warnings: query.warnings, tables: query.tables })
    }

    /// Returns a table provider that scans the Parquet files.
    async fn scan(&self, files: &[String]) -> QueryResult<Arc<dyn TableProvider>> {
        let urls = files.iter().map(ListingTableUrl::parse).collect::<QueryResult<Vec<_>>>()?;
        let options = ListingOptions::new(Arc::new(ParquetFormat::default().with_force_view_types(false)));
        let config = ListingTableConfig::new_with_multi_paths(urls).with_listing_options(options);
        let config = config.infer_schema(&self.session.state()).await?;
        Ok(Arc::new(ListingTable::try_new(config)?))
    }
}
