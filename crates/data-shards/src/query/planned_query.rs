//! Planning of ad-hoc queries, shared by local and distributed execution.

use std::sync::{Arc, OnceLock};

use arrow::datatypes::Schema;
use datafusion::execution::SessionState;
use datafusion::logical_expr::{LogicalPlan, LogicalPlanBuilder};
use datafusion::physical_plan::{ExecutionPlan, displayable};
use datafusion::prelude::SessionContext;
use futures::future::BoxFuture;
use sheaf_data_formats::pinned;
use sheaf_data_formats::read_options::{self, LEGACY_CSV_RULES_WARNING};
use sheaf_data_formats::table::versions::read_history;
use sheaf_data_formats::table::{self, OpenTable};
use sheaf_data_storage::error::DataError;
use sheaf_sql_core::deadline;
use sheaf_sql_operators::expressions::models::with_model_functions;
use sheaf_sql_operators::scan;
use sheaf_sql_planner::execution_context::ExecutionContext;
use sheaf_sql_planner::frontend::{self, PlannedQuery, SqlTable, SqlView, bundles};
use sheaf_sql_planner::open_table::partition_filter::to_memory_table;
use sheaf_sql_planner::open_table::{self, PruningQuery, QueryResultUse};
use sheaf_sql_spec::SqlQuery;
use sheaf_sql_spec::table_change::{find_table, not_delta_error};
use sheaf_sql_spec::table_copies::is_version_of;
use sheaf_sql_syntax::{SqlStatement, StatementKind, time_travel};
use sheaf_table_spec::TableSpec;

use super::{QueryRequest, to_data_error};

/// A planned ad-hoc query.
pub struct AdhocQueryPlan {
    tables: Vec<(String, OpenTable)>,
    query: PlannedQuery,
    /// The optimized logical plan, with the request's row limit applied.
    pub logical: LogicalPlan,
}

impl AdhocQueryPlan {
    /// Opens the query's tables, pins their files to their current versions, and plans the query in `session`. Errors
    /// in the statement are reported at `path`.
    #[inline(never)]
    pub fn plan<'a>(
        session: &'a SessionContext,
        execution: &'a ExecutionContext,
        request: &'a QueryRequest,
        path: &'a str,
    ) -> BoxFuture<'a, Result<Self, DataError>> {
        Box::pin(async move {
            let session = &frontend::with_python_functions(session, &request.functions)?;
            let session = &with_model_functions(session, &request.sql_models, &execution.models)?;
            let mut request = request.clone();
            time_travel::expand(&mut request.tables, vec![&mut request.sql], &request.params, path)?;
            let request = &request;
            let result = Self::plan_once(session, execution, request, &request.tables, /* uses_row_counts */ true, path).await;
            // If planning fails, retry with the legacy rules for reading text tables, so that older queries keep
            // working.
            let (Err(DataError::Job(_)), Some(tables)) = (&result, read_options::with_legacy_csv_rules(&request.tables)) else {
                return result;
            };
            match Self::plan_once(session, execution, request, &tables, /* uses_row_counts */ true, path).await {
                Ok(mut fallback) => {
                    fallback.query.warnings.push(LEGACY_CSV_RULES_WARNING.to_owned());
                    Ok(fallback)
                }
                Err(_) => result,
            }
        })
    }

    /// Plans the query over `tables`, without the fallback to legacy CSV rules.
    async fn plan_once(
        session: &SessionContext,
        execution: &ExecutionContext,
        request: &QueryRequest,
        tables: &[TableSpec],
        uses_row_counts: bool,
        path: &str,
    ) -> Result<Self, DataError> {
        let statement = SqlQuery::decode(&request.sql);
        if let Ok(SqlStatement { kind: StatementKind::History { table, limit }, .. }) = SqlStatement::parse(&statement) {
            return Self::plan_history(session, execution, request, find_table(tables, &table, path)?, limit, path).await;
        }
        let views: Vec<_> = tables.iter().filter_map(to_sql_view).collect();
        let (mentioned_tables, other_tables): (Vec<&TableSpec>, _) =
            tables.iter().filter(|table| table.sql.is_none()).partition(|table| is_mentioned(&table.name, &statement, &views));
        let need = OnceLock::new();
        let result_use = if uses_row_counts {
            QueryResultUse::Shown { row_limit: request.row_limit, need: &need }
        } else {
            QueryResultUse::Written
        };
        let pruning_query = PruningQuery {
            sql: &statement,
            views: &views,
            params: &request.params,
            functions: &request.functions,
            sql_models: &request.sql_models,
            now_ns: request.now_ns,
            unpruned_tables: Vec::new(),
            result_use,
        };
        let opened = open_table::open_for_query(execution, &mentioned_tables, &pruning_query).await?;
        for table in &other_tables {
            table::check_path_allowed(&execution.stores, table).await?;
        }
        let to_sql_table = |(name, opened): &(String, OpenTable)| -> Result<SqlTable, DataError> {
            let provider = Some(scan::table_provider(&execution.stores, name, opened)?);
            Ok(SqlTable { name: name.clone(), schema: table::planning_schema(&opened.columns), provider })
        };
        let mut sql_tables = opened.iter().map(to_sql_table).collect::<Result<Vec<_>, _>>()?;
        // Unopened tables are registered by name only, for error messages and to detect duplicate names.
        sql_tables.extend(other_tables.iter().map(|table| SqlTable {
            name: table.name.clone(),
            schema: Arc::new(Schema::empty()),
            provider: None,
        }));
        let query =
            frontend::plan_ad_hoc_query(session, &sql_tables, &views, &statement, &request.params, request.now_ns, path).await?;
        let logical = deadline::optimize(session, &with_limit(&query, request.row_limit)?);
        let mut logical = logical.map_err(|e| to_data_error(&e))?;
        if let Some(need) = need.get() {
            let counted = opened.iter().find(|(_, table)| table.files.is_empty() && table.rows() > 0);
            let rows = counted.map_or(0, |(_, table)| table.rows());
            logical = match open_table::adapt_to_need(logical, *need, rows).map_err(|e| to_data_error(&e))? {
                Some(adapted) => adapted,
                None => {
                    return Box::pin(Self::plan_once(
                        session, execution, request, tables, /* uses_row_counts */ false, path,
                    ))
                    .await;
                }
            };
        }
        let logical = bundles::expand(logical, /* prepared */ false).map_err(|e| to_data_error(&e))?;
        Ok(Self { tables: opened, query, logical })
    }

    /// Plans `DESCRIBE HISTORY` as a query over the commits, which this process reads from the log.
    async fn plan_history(
        session: &SessionContext,
        execution: &ExecutionContext,
        request: &QueryRequest,
        table: &TableSpec,
        limit: Option<usize>,
        path: &str,
    ) -> Result<Self, DataError> {
        let commits = read_history(&execution.stores, table, limit.unwrap_or(usize::MAX), path).await?;
        let (commits, has_ordered_versions) = commits.ok_or_else(|| not_delta_error(&table.name, path))?;
        let tables = [to_memory_table(&table.name, commits).map_err(|e| to_data_error(&e))?];
        let key = if has_ordered_versions { "version" } else { "\"timestamp\"" };
        let statement = SqlQuery::plain(format!("{} ORDER BY {key} DESC", frontend::select_all_sql(&table.name)));
        let query = frontend::plan_ad_hoc_query(session, &tables, &[], &statement, &request.params, request.now_ns, path).await?;
        let logical = deadline::optimize(session, &with_limit(&query, request.row_limit)?).map_err(|e| to_data_error(&e))?;
        Ok(Self { tables: Vec::new(), query, logical })
    }

    /// Creates the physical plan for the session `state`.
    pub async fn create_physical_plan(&self, state: &SessionState) -> Result<Arc<dyn ExecutionPlan>, DataError> {
        state.query_planner().create_physical_plan(&self.logical, state).await.map_err(|e| to_data_error(&e))
    }

    /// Returns the warnings for the user, including one for each unused table.
    pub fn warnings(&self, request: &QueryRequest) -> Vec<String> {
        // Unused views are not reported, because their use is not tracked.
        let is_read = |name: &String| self.query.tables.iter().any(|read| is_version_of(read, name));
        let unused_tables = request.tables.iter().filter(|t| t.sql.is_none() && !is_read(&t.name));
        let unused_tables = unused_tables.map(|t| format!("tables.{}: the query does not read this table", t.name));
        let table_warnings = self.tables.iter().flat_map(|(_, table)| table.warnings.clone());
        table_warnings.chain(self.query.warnings.iter().cloned()).chain(unused_tables).collect()
    }

    /// Returns a human-readable description of the tables and of the logical and physical plans.
    pub async fn explain(&self, state: &SessionState) -> Result<String, DataError> {
        let mut text = String::new();
        for (name, open_table) in &self.tables {
            let rows = open_table.rows();
            let bytes: u64 = open_table.files.iter().map(|file| file.size).sum();
            text.push_str(&format!("table {name}: {} files, {rows} rows, {bytes} bytes\n", open_table.files.len()));
        }
        text.push_str(&format!("\n{}\n\n", self.logical.display_indent()));
        let physical = displayable(self.create_physical_plan(state).await?.as_ref()).indent(/* verbose */ false).to_string();
        let files = self.tables.iter().flat_map(|(_, table)| &table.files);
        // Remove the version pins from the file paths that the plan displays.
        text.push_str(files.fold(physical, |text, file| pinned::without_pin(&text, file)).trim_end());
        Ok(text)
    }
}

/// Returns whether `name` occurs anywhere in the text of the statement or its views. Other tables are not opened, but
/// their paths must still be allowed.
fn is_mentioned(name: &str, statement: &SqlQuery, views: &[SqlView]) -> bool {
    // A quote in a name is doubled in SQL, so a substring search would miss it.
    name.contains('"') || statement.mentions(name) || views.iter().any(|view| view.sql.mentions(name))
}

/// Returns the table as a view, or `None` if it is not defined by SQL.
fn to_sql_view(table: &TableSpec) -> Option<SqlView> {
    let sql = SqlQuery::decode(table.sql.as_deref()?);
    Some(SqlView {
        name: table.name.clone(),
        sql,
        path: format!("tables.{}.sql", table.name),
        replaces_existing: table.replaces_existing,
        python: table.python.clone(),
    })
}

/// Returns the query's plan, limited to `rows` rows.
fn with_limit(query: &PlannedQuery, rows: Option<u64>) -> Result<LogicalPlan, DataError> {
    let Some(rows) = rows.and_then(|rows| usize::try_from(rows).ok()) else { return Ok(query.plan.clone()) };
    let limited = LogicalPlanBuilder::from(query.plan.clone()).limit(0, Some(rows)).and_then(LogicalPlanBuilder::build);
    limited.map_err(|e| to_data_error(&e))
}
