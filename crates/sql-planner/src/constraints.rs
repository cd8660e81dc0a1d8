//! Table constraints: evaluates the CHECK constraints and the generated columns of a Delta table on the rows of a write.

use std::collections::BTreeMap;
use std::sync::Arc;

use arrow::array::{ArrayRef, AsArray as _, BooleanArray, RecordBatch};
use arrow::compute::kernels::merge::merge;
use arrow::compute::{filter, filter_record_batch, not};
use arrow::datatypes::{DataType, Field, Schema, SchemaRef};
use arrow::error::ArrowError;
use arrow::util::display::{ArrayFormatter, FormatOptions};
use datafusion::common::DataFusionError;
use futures::future::BoxFuture;
use sheaf_data_formats::columns::batches::cast_strict;
use sheaf_data_formats::lake::delta::constraints::{ConstraintEvaluator, TableConstraints};
use sheaf_data_formats::types;
use sheaf_data_storage::stores::StoreRegistry;
use sheaf_errors::JobError;
use sheaf_sql_spec::SqlQuery;
use sheaf_table_spec::SqlDialect;
use tokio::sync::OnceCell;

use crate::frontend::{self, SqlTable};
use crate::open_table::partition_filter::to_memory_table;
use crate::predicate;
use crate::rowwise::RowwiseQuery;
use crate::session::create_session;
use crate::store_assignment::cast_sql;

const ROWS: &str = "written_rows";

/// The evaluator for the rows of one table. It plans the constraints when it gets the first rows.
pub struct SqlConstraintEvaluator {
    /// The stores of the session, which reads no file.
    stores: StoreRegistry,
    compiled: OnceCell<CompiledConstraints>,
}

struct CompiledConstraints {
    /// The index of each generated column, and its expression.
    generated_columns: Vec<(usize, CompiledRule)>,
    conditions: Vec<CompiledRule>,
}

/// An expression over the rows.
struct CompiledRule {
    description: String,
    query: RowwiseQuery,
    /// The table's columns with the types that SQL sees.
    schema: SchemaRef,
}

impl SqlConstraintEvaluator {
    /// Creates an evaluator.
    pub fn new(stores: &StoreRegistry) -> Self {
        Self { stores: stores.clone(), compiled: OnceCell::new() }
    }

    /// Checks that constraints can be evaluated on rows with these columns.
    pub async fn check(&self, constraints: &TableConstraints, columns: &Schema) -> Result<(), JobError> {
        self.compile(constraints, columns).await.map(drop)
    }

    async fn compile(&self, constraints: &TableConstraints, columns: &Schema) -> Result<CompiledConstraints, JobError> {
        let convert =
            |field: &Arc<Field>| Field::new(field.name(), types::source_type(field.data_type()).unwrap_or(DataType::Null), true);
        let schema = Arc::new(Schema::new(columns.fields().iter().map(convert).collect::<Vec<_>>()));
        let table = to_memory_table(ROWS, RecordBatch::new_empty(Arc::clone(&schema)));
        let tables = [table.map_err(|error| JobError::at("", frontend::message(&error)))?];

        let mut compiled = CompiledConstraints { generated_columns: Vec::new(), conditions: Vec::new() };
        for (name, expression) in &constraints.generated_columns {
            let index = schema.index_of(name).map_err(|error| JobError::at("", error.to_string()))?;
            let description = format!("the generated column `{name}` ({expression})");
            let column = SqlDialect::Spark.quote(name);
            let value = cast_sql(&format!("({expression}\n)"), schema.field(index).data_type(), SqlDialect::Spark);
            let filled = self.compile_rule(&tables, description.clone(), &format!("coalesce({column}, {value})")).await?;
            compiled.generated_columns.push((index, filled));
            compiled.conditions.push(self.compile_rule(&tables, description, &format!("{column} <=> {value}")).await?);
        }
        for (name, condition) in &constraints.conditions {
            // As in Delta Lake, null is a violation too.
            let sql = format!("({condition}\n) IS TRUE");
            compiled.conditions.push(self.compile_rule(&tables, format!("{name} ({condition})"), &sql).await?);
        }
        Ok(compiled)
    }

    async fn compile_rule(
        &self,
        tables: &[SqlTable; 1],
        description: String,
        expression: &str,
    ) -> Result<CompiledRule, JobError> {
        let unsupported = |reason: &str| {
            JobError::at("", format!("{description} of the Delta table cannot be evaluated: {reason}"))
                .hint("use only the table's columns and Spark's functions, or drop it with ALTER TABLE")
        };
        let expression = SqlQuery::new(SqlDialect::Spark, expression);
        predicate::check(&expression.encode(), "").map_err(|error| unsupported(&error.message))?;
        let sql = expression.enclose("SELECT ", &format!(" AS value FROM {ROWS}"));
        let session = create_session(&self.stores, 0);
        let planned = frontend::plan_without_bundles(&session, tables, &[], &sql, &BTreeMap::new(), 0, "").await;
        let plan = planned.map_err(|error| unsupported(&error.message))?.plan;
        let query = RowwiseQuery::compile(&session, &plan, None, "").map_err(|error| unsupported(&error.to_string()))?;
        Ok(CompiledRule { description, query, schema: Arc::clone(&tables[0].schema) })
    }
}

impl CompiledRule {
    fn evaluate(&self, columns: &[ArrayRef]) -> Result<ArrayRef, JobError> {
        let evaluate = || -> Result<ArrayRef, DataFusionError> {
            let convert = |index: &usize| cast_strict(&columns[*index], self.schema.field(*index).data_type());
            let inputs = self.query.source_columns.iter().map(convert).collect::<Result<_, _>>()?;
            Ok(Arc::clone(self.query.evaluate(inputs, columns[0].len())?.batch.column(0)))
        };
        evaluate().map_err(|error| self.describe_failure(&error))
    }

    fn describe_failure(&self, error: &DataFusionError) -> JobError {
        JobError::at("", format!("{} of the Delta table failed: {}", self.description, frontend::message(error)))
    }

    /// Fails unless the expression is true in all rows.
    fn check(&self, columns: &[ArrayRef]) -> Result<(), JobError> {
        let Some(row) = self.evaluate(columns)?.as_boolean().iter().position(|holds| holds != Some(true)) else { return Ok(()) };
        let describe = |index: &usize| {
            let options = FormatOptions::new().with_null("NULL");
            let value = ArrayFormatter::try_new(&columns[*index], &options).and_then(|values| values.value(row).try_to_string());
            format!("{} = {:.100}", self.schema.field(*index).name(), value.unwrap_or_else(|error| error.to_string()))
        };
        let values: Vec<String> = self.query.source_columns.iter().map(describe).collect();
        let message = format!("a new row with [{}] violates {} of the Delta table", values.join(", "), self.description);
        Err(JobError::at("", message).hint("correct or filter such rows"))
    }
}

impl ConstraintEvaluator for SqlConstraintEvaluator {
    fn apply<'a>(
        &'a self,
        constraints: &'a TableConstraints,
        rows: RecordBatch,
        is_new: &'a BooleanArray,
    ) -> BoxFuture<'a, Result<RecordBatch, JobError>> {
        Box::pin(async move {
            let compiled = self.compiled.get_or_try_init(|| self.compile(constraints, rows.schema_ref())).await?;
            let internal = |error: ArrowError| JobError::at("", error.to_string());
            let mut new_columns = filter_record_batch(&rows, is_new).map_err(internal)?.columns().to_vec();
            let mut columns = rows.columns().to_vec();
            for (index, rule) in &compiled.generated_columns {
                let values = cast_strict(&rule.evaluate(&new_columns)?, columns[*index].data_type());
                let values = values.map_err(|error| JobError::at("", error.to_string()))?;
                let others = not(is_new).and_then(|is_old| filter(&columns[*index], &is_old));
                columns[*index] = merge(is_new, &values, &others.map_err(internal)?).map_err(internal)?;
                new_columns[*index] = values;
            }
            compiled.conditions.iter().try_for_each(|condition| condition.check(&new_columns))?;
            RecordBatch::try_new(rows.schema(), columns).map_err(internal)
        })
    }
}
