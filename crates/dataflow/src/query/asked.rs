//! Planning of ad-hoc queries, shared by local and distributed execution.

use std::sync::Arc;

use arrow::datatypes::Schema;
use datafusion::execution::SessionState;
use datafusion::logical_expr::{LogicalPlan, LogicalPlanBuilder};
use datafusion::physical_plan::{ExecutionPlan, displayable};
use datafusion::prelude::SessionContext;
use futures::future::BoxFuture;
use sheaf_job::Table;

use super::{QueryRequest, failure};
use crate::deadline;
use crate::error::DataError;
use crate::open_table;
use crate::open_table::Question;
use crate::pinned;
use crate::reading::{self, BY_FIRST_RULES};
use crate::scan;
use crate::sql::{self, Query, TableShape, ViewText, bundles};
use crate::stores::Stores;
use crate::table::{self, OpenTable};

/// A planned ad-hoc query.
pub struct Asked {
    tables: Vec<(String, OpenTable)>,
    query: Query,
    /// The optimized logical plan, with the request's row limit applied.
    pub logical: LogicalPlan,
}

impl Asked {
    /// Pins the query's tables and plans it in `session`. Errors in the statement are reported at `path`.
    #[inline(never)]
    pub fn plan<'a>(
        session: &'a SessionContext,
        stores: &'a Stores,
        request: &'a QueryRequest,
        path: &'a str,
    ) -> BoxFuture<'a, Result<Self, DataError>> {
        Box::pin(async move {
            let planned = Self::plan_once(session, stores, request, &request.tables, path).await;
            // If planning fails, retry with the legacy rules for reading text tables, so that older queries keep
            // working.
            let (Err(DataError::Job(_)), Some(tables)) = (&planned, reading::by_first_rules(&request.tables)) else {
                return planned;
            };
            match Self::plan_once(session, stores, request, &tables, path).await {
                Ok(mut again) => {
                    again.query.warnings.push(BY_FIRST_RULES.to_owned());
                    Ok(again)
                }
                Err(_) => planned,
            }
        })
    }

    async fn plan_once(
        session: &SessionContext,
        stores: &Stores,
        request: &QueryRequest,
        tables: &[Table],
        path: &str,
    ) -> Result<Self, DataError> {
        let (named, rest): (Vec<&Table>, _) =
            tables.iter().filter(|table| table.sql.is_none()).partition(|table| is_named(&table.name, request));
        let views: Vec<_> = tables.iter().filter_map(view).collect();
        let question =
            Question { sql: &request.sql, views: &views, params: &request.params, now_ns: request.now_ns, whole: Vec::new() };
        let open = open_table::open_for(stores, &named, &question).await?;
        for table in &rest {
            table::is_allowed(stores, table).await?;
        }
        let shape = |(name, open): &(String, OpenTable)| -> Result<TableShape, DataError> {
            let provider = Some(scan::provider(stores, name, open)?);
            Ok(TableShape { name: name.clone(), schema: table::planning_schema(&open.columns), provider })
        };
        let mut shapes = open.iter().map(shape).collect::<Result<Vec<_>, _>>()?;
        // Unopened tables are registered by name only, for error messages and to detect duplicate names.
        shapes.extend(rest.iter().map(|table| TableShape {
            name: table.name.clone(),
            schema: Arc::new(Schema::empty()),
            provider: None,
        }));
        let query = sql::plan_question(session, &shapes, &views, &request.sql, &request.params, request.now_ns, path).await?;
        let logical = deadline::optimize(session, &limited(&query, request.stop_after)?);
        let logical = logical.and_then(|plan| bundles::expand(plan, false)).map_err(|e| failure(&e))?;
        Ok(Self { tables: open, query, logical })
    }

    /// Creates the physical plan for the session `state`.
    pub async fn physical(&self, state: &SessionState) -> Result<Arc<dyn ExecutionPlan>, DataError> {
        state.query_planner().create_physical_plan(&self.logical, state).await.map_err(|e| failure(&e))
    }

    /// Returns the warnings for the user, including one for each unused table.
    pub fn warnings(&self, request: &QueryRequest) -> Vec<String> {
        // Unused views are not reported, because their use is not tracked.
        let unread = request.tables.iter().filter(|t| t.sql.is_none() && !self.query.tables.contains(&t.name));
        let unread = unread.map(|t| format!("tables.{}: the query does not read this table", t.name));
        let odd = self.tables.iter().flat_map(|(_, table)| table.warnings.clone());
        odd.chain(self.query.warnings.iter().cloned()).chain(unread).collect()
    }

    /// Returns a human-readable description of the tables and of the logical and physical plans.
    pub async fn explain(&self, state: &SessionState) -> Result<String, DataError> {
        let mut text = String::new();
        for (name, open) in &self.tables {
            let rows: u64 = open.units.iter().map(|unit| unit.source_rows).sum();
            let bytes: u64 = open.files.iter().map(|file| file.size).sum();
            text.push_str(&format!("table {name}: {} files, {rows} rows, {bytes} bytes\n", open.files.len()));
        }
        text.push_str(&format!("\n{}\n\n", self.logical.display_indent()));
        let physical = displayable(self.physical(state).await?.as_ref()).indent(false).to_string();
        let files = self.tables.iter().flat_map(|(_, table)| &table.files);
        text.push_str(files.fold(physical, |text, file| pinned::without_pin(&text, file)).trim_end());
        Ok(text)
    }
}

/// Returns whether `name` occurs anywhere in the text of the statement or its views. Other tables are not opened, but
/// their paths must still be allowed.
fn is_named(name: &str, request: &QueryRequest) -> bool {
    let views = request.tables.iter().filter_map(|table| table.sql.as_deref());
    // A quote in a name is doubled in SQL, so a substring search would miss it.
    name.contains('"') || views.chain([request.sql.as_str()]).any(|text| text.contains(name))
}

fn view(table: &Table) -> Option<ViewText> {
    let sql = table.sql.clone()?;
    Some(ViewText { name: table.name.clone(), sql, path: format!("tables.{}.sql", table.name), again: table.again })
}

/// Returns the query's plan, limited to `rows` rows.
fn limited(query: &Query, rows: Option<u64>) -> Result<LogicalPlan, DataError> {
    let Some(rows) = rows.and_then(|rows| usize::try_from(rows).ok()) else { return Ok(query.plan.clone()) };
    let limited = LogicalPlanBuilder::from(query.plan.clone()).limit(0, Some(rows)).and_then(LogicalPlanBuilder::build);
    limited.map_err(|e| failure(&e))
}
