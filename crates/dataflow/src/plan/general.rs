//! Planning of `prepare` queries that run on the distributed query engine, such as joins and aggregates.
//!
//! The query is validated down to a DataFusion physical plan before anything runs.

use std::collections::BTreeMap;
use std::sync::Arc;

use arrow::datatypes::SchemaRef;
use datafusion::logical_expr::{LogicalPlan, LogicalPlanBuilder, col};
use datafusion::physical_plan::execute_stream;
use datafusion::prelude::SessionContext;
use futures::TryStreamExt;
use futures::future::BoxFuture;
use sheaf_job::{Job, JobError, Param};

use super::{Lone, Needs, Planned, check_key, of_tables, shard_rows, specs, warnings};
use crate::dataset::{Dataset, FORMAT};
use crate::error::DataError;
use crate::open_table;
use crate::session::create_session;
use crate::source::{QueryTable, Source, View};
use crate::sql::{self, Query, QueryShape, TableShape, bundles};
use crate::stores::Stores;
use crate::table::{self, OpenTable};
use crate::{batches, deadline};
use crate::{physical, queries, scan, sink};

/// The SQL text of a query, with its parameters and timestamp. The tables are stored in the dataset.
#[derive(Debug)]
pub struct General {
    pub(super) text: String,
    pub(super) path: String,
    pub(super) params: BTreeMap<String, Param>,
    pub(super) now_ns: i64,
    pub(super) lone: Option<Lone>,
}

impl General {
    /// Returns the single-task plan, if the query is small enough.
    pub fn lone(&self) -> Option<&Lone> {
        self.lone.as_ref()
    }

    /// Plans the query in `session` over the dataset's pinned tables. The output has the prepared column types.
    #[inline(never)]
    pub fn plan<'a>(
        &'a self,
        session: &'a SessionContext,
        stores: &'a Stores,
        dataset: &'a Dataset,
    ) -> BoxFuture<'a, Result<LogicalPlan, DataError>> {
        Box::pin(async move {
            let Source::Query(tables) = &dataset.source else {
                return Err(DataError::internal("prepare", "the dataset is not a query"));
            };
            let mut open = Vec::with_capacity(tables.len());
            for table in tables {
                open.push((table.name.clone(), open_table::pinned(stores, table).await?));
            }
            self.over(session, stores, &open, &dataset.views).await.map(|(plan, _)| plan)
        })
    }

    async fn over(
        &self,
        session: &SessionContext,
        stores: &Stores,
        tables: &[(String, OpenTable)],
        views: &[View],
    ) -> Result<(LogicalPlan, SchemaRef), DataError> {
        let shape = |(name, open): &(String, OpenTable)| -> Result<TableShape, DataError> {
            let provider = Some(scan::provider(stores, name, open)?);
            Ok(TableShape { name: name.clone(), schema: table::planning_schema(&open.columns), provider })
        };
        let shapes = tables.iter().map(shape).collect::<Result<Vec<_>, _>>()?;
        let views = sql::view_texts(views);
        let query = sql::plan(session, &shapes, &views, &self.text, &self.params, self.now_ns, &self.path).await?;
        let plan = query.unordered(&self.path).plan;
        let schema = batches::prepared_schema(&bundles::flat_schema(plan.schema().as_arrow()), &self.path)?;
        if schema.fields().is_empty() {
            return Err(JobError::at(&self.path, "the query returns no columns").into());
        }
        Ok((self.prepared(plan, &schema)?, schema))
    }

    /// Adds a projection that casts each column to its prepared type and drops its table qualifier.
    fn prepared(&self, plan: LogicalPlan, schema: &SchemaRef) -> Result<LogicalPlan, DataError> {
        let failed = |e| DataError::Job(JobError::at(&self.path, sql::message(&e)));
        let given = Arc::clone(plan.schema());
        if bundles::has_bundles(given.as_arrow()) {
            return bundles::expand(plan, true).map_err(failed);
        }
        // Skip a no-op projection for wide tables, where it is slow to plan.
        let has_prepared_types = given.fields().iter().zip(schema.fields()).all(|(own, to)| own.data_type() == to.data_type());
        if has_prepared_types && given.fields().len() >= crate::types::WIDE_COLUMNS {
            return Ok(plan);
        }
        let columns = given.columns().into_iter().zip(schema.fields()).map(|(column, field)| {
            let name = column.name.clone();
            Ok(datafusion::logical_expr::ExprSchemable::cast_to(col(column), field.data_type(), &given)?.alias(name))
        });
        let columns = columns.collect::<Result<Vec<_>, datafusion::common::DataFusionError>>().map_err(failed)?;
        LogicalPlanBuilder::from(plan).project(columns).and_then(LogicalPlanBuilder::build).map_err(failed)
    }
}

impl Planned {
    /// Runs the query in this process and materializes its rows under `area`, as the distributed query engine would on
    /// a cluster.
    pub async fn materialise_here(&self, stores: &Stores, area: &str) -> Result<Dataset, DataError> {
        let general = self.general.as_ref().ok_or_else(|| DataError::internal("prepare", "no query was planned"))?;
        let session = create_session(stores, general.now_ns);
        let failed = |e| crate::query::failure(&e);
        let logical = general.plan(&session, stores, &self.dataset).await?;
        let plan = session.state().create_physical_plan(&logical).await.map_err(failed)?;
        let rows = execute_stream(physical::quick(plan).map_err(failed)?, session.task_ctx()).map_err(failed)?;
        sink::materialise_rows(&self.dataset, stores, area, rows.map_err(|e| crate::query::failure(&e))).await
    }
}

/// Validates a query down to its physical plan, and returns the plan of its dataset.
pub(super) async fn plan(
    job: &Job,
    stores: &Stores,
    open: Vec<(String, OpenTable)>,
    views: Vec<View>,
    general: General,
    query: &Query,
) -> Result<Planned, DataError> {
    let session = create_session(stores, general.now_ns);
    // Match the workers' configuration, since they may receive this plan: all strings are `Utf8`.
    session.state_ref().write().config_mut().options_mut().sql_parser.map_string_types_to_utf8view = false;
    session.state_ref().write().config_mut().options_mut().execution.parquet.schema_force_view_types = false;
    let (logical, schema) = general.over(&session, stores, &open, &views).await?;
    check_key(job, &schema)?;
    queries::check_column(job, &schema)?;
    let failed = |e| DataError::Job(JobError::at(&general.path, sql::message(&e)));
    let state = session.state();
    let optimised = deadline::optimize(&session, &logical).map_err(failed)?;
    let operators = state.query_planner().create_physical_plan(&optimised, &state).await.map_err(failed)?;
    let odd = [of_tables(&open, query), sql::history::zone_warnings(job, &open)?].concat();
    let rows = match &query.shape {
        QueryShape::RowWise { table, .. } => open.iter().find(|(name, _)| name == table).map_or(0, |(_, table)| table.rows()),
        QueryShape::General => 0,
    };
    let tables = documents(open, |name| query.tables.contains(name));
    let explain = explain(&tables, &optimised);
    let bytes = tables.iter().flat_map(|table| &table.files).fold(0, |bytes, file| u64::saturating_add(bytes, file.size));
    let lone = Lone::of(&optimised, operators, bytes).map_err(failed)?;
    let params = general.params.iter().filter(|(name, _)| query.params.contains(*name));
    let dataset = Dataset {
        format: FORMAT,
        table: "prepared".to_owned(),
        source: Source::Query(tables),
        files: Vec::new(),
        table_columns: Vec::new(),
        sql: Some(general.text.clone()),
        views,
        params: params.map(|(name, value)| (name.clone(), value.clone())).collect(),
        now_ns: query.uses_now.then_some(general.now_ns),
        columns: specs(&schema),
        key: job.columns.key.clone(),
        query: job.columns.query.clone(),
        shard_rows: shard_rows(job, &schema)?,
        counted: true,
        units: Vec::new(),
        origin: None,
    };
    let warnings = [odd, query.warnings.clone(), warnings(job, query, dataset.key.is_empty(), Needs::Query)].concat();
    let (now_ns, general) = (general.now_ns, Some(Arc::new(General { lone, ..general })));
    Ok(Planned { schema, dataset, rows, needs: Needs::Query, explain, warnings, now_ns, general })
}

/// Converts the open tables selected by `is_read` to their form in a dataset descriptor.
pub(super) fn documents(open: Vec<(String, OpenTable)>, is_read: impl Fn(&String) -> bool) -> Vec<QueryTable> {
    open.into_iter().filter(|(name, _)| is_read(name)).map(|(name, table)| document(name, table)).collect()
}

fn document(name: String, table: OpenTable) -> QueryTable {
    let (surveyed, stated) = (table.surveyed(), table.stated());
    let (csv, format) = match table.source {
        Source::Csv(options) => (Some(options), None),
        Source::Rows(format) => (None, Some(format)),
        Source::Parquet | Source::Sink | Source::Query(_) => (None, None),
    };
    QueryTable { name, csv, format, surveyed, stated, files: table.files, columns: table.columns }
}

fn explain(tables: &[QueryTable], plan: &LogicalPlan) -> String {
    let mut text = String::new();
    for table in tables {
        let bytes: u64 = table.files.iter().map(|f| f.size).sum();
        text.push_str(&format!("table {}: {} files, {bytes} bytes\n", table.name, table.files.len()));
    }
    text.push_str("materialized: the query engine computes the rows, and they are written once in canonical order\n");
    text.push_str(&plan.display_indent().to_string());
    text
}
