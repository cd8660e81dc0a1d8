//! The `prepare` query of a dataset whose rows the distributed query engine computes.

use std::collections::BTreeMap;
use std::sync::Arc;

use arrow::datatypes::{Schema, SchemaRef};
use datafusion::logical_expr::{LogicalPlan, LogicalPlanBuilder, col};
use datafusion::physical_plan::execute_stream;
use datafusion::prelude::SessionContext;
use futures::TryStreamExt;
use futures::future::BoxFuture;
use sheaf_data_formats::columns::batches;
use sheaf_data_formats::source::{DatasetSource, StoredView};
use sheaf_data_formats::table::{self, OpenTable};
use sheaf_data_storage::error::DataError;
use sheaf_errors::JobError;
use sheaf_sql_operators::expressions::models::with_model_functions;
use sheaf_sql_operators::result_types::declare_coerced_types;
use sheaf_sql_operators::{rules, scan};
use sheaf_sql_planner::execution_context::ExecutionContext;
use sheaf_sql_planner::frontend::{self, SqlTable, bundles, result_order};
use sheaf_sql_planner::open_table;
use sheaf_sql_spec::SqlQuery;
use sheaf_sql_spec::sql_models::SqlModels;
use sheaf_table_spec::JobParam;
use sheaf_table_spec::python::PythonCall;

use crate::plan::{DatasetPlan, SingleTaskPlan};
use crate::{Dataset, sink};

/// The SQL text of a query, with its parameters and timestamp. The tables are stored in the dataset.
#[derive(Debug)]
pub struct DistributedQuery {
    /// The SQL text.
    pub text: String,
    /// The location of the query in the job file, for error messages.
    pub path: String,
    /// The values of the `$name` placeholders.
    pub params: BTreeMap<String, JobParam>,
    /// The Python functions that the query calls.
    pub functions: BTreeMap<String, PythonCall>,
    /// The models that the query calls.
    pub sql_models: SqlModels,
    /// The job's timestamp, in nanoseconds since the Unix epoch.
    pub now_ns: i64,
    /// The single-task plan, if the query is small enough.
    pub single_task: Option<SingleTaskPlan>,
    /// The limit on the batch size, if the rows carry large binary values.
    pub max_batch_rows: Option<usize>,
    /// Whether the rows are stored in the order of the query. Its plan then ends with [`result_order::ROW_NUMBER`].
    pub is_ordered: bool,
}

impl DistributedQuery {
    /// Returns the single-task plan, if the query is small enough.
    pub fn single_task(&self) -> Option<&SingleTaskPlan> {
        self.single_task.as_ref()
    }

    /// Plans the query in `session` over the dataset's pinned tables. The output has the prepared column types.
    #[inline(never)]
    pub fn plan<'a>(
        &'a self,
        session: &'a SessionContext,
        execution: &'a ExecutionContext,
        dataset: &'a Dataset,
    ) -> BoxFuture<'a, Result<LogicalPlan, DataError>> {
        Box::pin(async move {
            let DatasetSource::Query(tables) = &dataset.source else {
                return Err(DataError::internal("prepare", "the dataset is not a query"));
            };
            let mut open_tables = Vec::with_capacity(tables.len());
            for table in tables {
                open_tables.push((table.name.clone(), open_table::open_pinned(execution.inference(), table).await?));
            }
            self.plan_over_tables(session, execution, &open_tables, &dataset.views).await.map(|(plan, _)| plan)
        })
    }

    /// Plans the query over open tables. Returns the plan and the schema of the prepared columns.
    pub async fn plan_over_tables(
        &self,
        session: &SessionContext,
        execution: &ExecutionContext,
        tables: &[(String, OpenTable)],
        views: &[StoredView],
    ) -> Result<(LogicalPlan, SchemaRef), DataError> {
        let to_sql_table = |(name, open): &(String, OpenTable)| -> Result<SqlTable, DataError> {
            let provider = Some(scan::table_provider(&execution.stores, name, open)?);
            Ok(SqlTable { name: name.clone(), schema: table::planning_schema(&open.columns), provider })
        };
        let sql_tables = tables.iter().map(to_sql_table).collect::<Result<Vec<_>, _>>()?;
        let views = frontend::to_sql_views(views);
        let session = frontend::with_python_functions(session, &self.functions)?;
        let session = with_model_functions(&session, &self.sql_models, &execution.models)?;
        let sql = SqlQuery::decode(&self.text);
        let query = frontend::plan(&session, &sql_tables, &views, &sql, &self.params, self.now_ns, &self.path).await?;
        let plan = if self.is_ordered {
            result_order::number_rows(&query.plan, &self.path)?
        } else {
            query.without_ordering(&self.path).plan
        };
        let is_statement = views.iter().map(|view| &view.sql).chain([&sql]).any(SqlQuery::has_exact_decimals);
        let plan = declare_coerced_types(plan, /* keeps_widths */ !is_statement)
            .map_err(|e| JobError::at(&self.path, frontend::message(&e)))?;
        let schema = batches::prepared_schema(&bundles::flat_schema(plan.schema().as_arrow()), &self.path)?;
        if schema.fields().is_empty() {
            return Err(JobError::at(&self.path, "the query returns no columns").into());
        }
        let stored_fields = schema.fields()[..schema.fields().len() - usize::from(self.is_ordered)].to_vec();
        Ok((self.cast_to_prepared(plan, &schema)?, Arc::new(Schema::new(stored_fields))))
    }

    /// Adds a projection that casts each column to its prepared type and drops its table qualifier.
    fn cast_to_prepared(&self, plan: LogicalPlan, schema: &SchemaRef) -> Result<LogicalPlan, DataError> {
        let to_job_error = |e| DataError::Job(JobError::at(&self.path, frontend::message(&e)));
        let input_schema = Arc::clone(plan.schema());
        // Very wide tables are planned with their columns bundled together, so expand the bundles into plain columns.
        if bundles::has_bundles(input_schema.as_arrow()) {
            return bundles::expand(plan, /* prepared */ true).map_err(to_job_error);
        }
        // Skip a no-op projection for wide tables, where it is slow to plan.
        let has_prepared_types = input_schema
            .fields()
            .iter()
            .zip(schema.fields())
            .all(|(input_field, prepared_field)| input_field.data_type() == prepared_field.data_type());
        if has_prepared_types && input_schema.fields().len() >= sheaf_data_formats::types::WIDE_COLUMNS {
            return Ok(plan);
        }
        let columns = input_schema.columns().into_iter().zip(schema.fields()).map(|(column, field)| {
            let name = column.name.clone();
            Ok(datafusion::logical_expr::ExprSchemable::cast_to(col(column), field.data_type(), &input_schema)?.alias(name))
        });
        let columns = columns.collect::<Result<Vec<_>, datafusion::common::DataFusionError>>().map_err(to_job_error)?;
        LogicalPlanBuilder::from(plan).project(columns).and_then(LogicalPlanBuilder::build).map_err(to_job_error)
    }
}

impl DatasetPlan {
    /// Runs the query in this process and materializes its rows under `output_dir`, as the distributed query engine
    /// would on a cluster.
    pub async fn materialize_locally(&self, execution: &ExecutionContext, output_dir: &str) -> Result<Dataset, DataError> {
        let distributed =
            self.distributed_query.as_ref().ok_or_else(|| DataError::internal("prepare", "no query was planned"))?;
        let session = execution.create_session(distributed.now_ns);
        if let Some(rows) = distributed.max_batch_rows {
            let config = session.copied_config().with_batch_size(rows.min(batches::BATCH_ROWS));
            *session.state_ref().write().config_mut() = config;
        }
        let to_data_error = |e| crate::query::to_data_error(&e);
        let logical = distributed.plan(&session, execution, &self.dataset).await?;
        let plan = session.state().create_physical_plan(&logical).await.map_err(to_data_error)?;
        let rows = execute_stream(rules::substitute_operators(plan).map_err(to_data_error)?, session.task_ctx())
            .map_err(to_data_error)?;
        // Only a cluster writes ordered output, so the row numbers are not needed here.
        let rows = rows.map_ok(|mut batch| {
            if distributed.is_ordered {
                batch.remove_column(batch.num_columns() - 1);
            }
            batch
        });
        sink::materialize_rows(&self.dataset, &execution.stores, output_dir, rows.map_err(|e| crate::query::to_data_error(&e)))
            .await
    }
}
