//! Filters Parquet string columns as Arrow string views (`Utf8View`).
//!
//! A string column that a filter only compares with constants is read as views into the Parquet pages and dictionaries,
//! so no bytes are copied for rejected rows. The filter's output is cast back to the planned types.

use std::collections::BTreeSet;
use std::fmt;
use std::sync::Arc;

use arrow::array::{RecordBatch, RecordBatchOptions};
use arrow::compute::cast;
use arrow::datatypes::{DataType, Field, FieldRef, Schema};
use datafusion::common::tree_node::{Transformed, TreeNodeRecursion};
use datafusion::common::{Result, ScalarValue, Statistics};
use datafusion::datasource::physical_plan::{FileScanConfig, FileScanConfigBuilder, FileSource, ParquetSource};
use datafusion::datasource::source::DataSourceExec;
use datafusion::datasource::table_schema::TableSchema;
use datafusion::execution::{SendableRecordBatchStream, TaskContext};
use datafusion::logical_expr::Operator;
use datafusion::physical_expr::PhysicalExpr;
use datafusion::physical_expr::expressions::{BinaryExpr, Column, InListExpr, LikeExpr, Literal};
use datafusion::physical_plan::filter::{FilterExec, FilterExecBuilder};
use datafusion::physical_plan::stream::RecordBatchStreamAdapter;
use datafusion::physical_plan::{DisplayAs, DisplayFormatType, ExecutionPlan, PlanProperties};
use futures::StreamExt;
use sheaf_sql_core::traversal::TreeTraversal;
use sheaf_sql_core::unary;

type Expr = Arc<dyn PhysicalExpr>;

/// Returns a replacement for a filter over a Parquet scan, if a string column is only compared with constants.
pub(crate) fn substitute_string_view_filter(node: &Arc<dyn ExecutionPlan>) -> Result<Option<Arc<dyn ExecutionPlan>>> {
    let Some(filter) = node.downcast_ref::<FilterExec>() else { return Ok(None) };
    let Some((config, source)) = plain_scan(filter.input().as_ref()) else { return Ok(None) };
    let (table, predicates) = (source.table_schema(), [Some(Arc::clone(filter.predicate())), source.filter()]);
    let mut string_columns = columns_only_compared_with_literals(predicates.iter().flatten())?;
    string_columns
        .retain(|name| table.file_schema().field_with_name(name).is_ok_and(|field| *field.data_type() == DataType::Utf8));
    if string_columns.is_empty() {
        return Ok(None);
    }
    let Some(scan) = scan_with_string_views(config, source, &string_columns)? else { return Ok(None) };
    let input = FilterExecBuilder::new(rewrite_for_string_views(filter.predicate(), &string_columns, &scan.schema())?, scan)
        .apply_projection_by_ref(filter.projection().as_ref())?
        .with_batch_size(filter.batch_size())
        .with_fetch(filter.fetch())
        .build()?;
    Ok(Some(Arc::new(StringViewFilterExec { input: Arc::new(input), properties: Arc::clone(node.properties()) })))
}

/// Matches a Parquet scan that returns its columns unchanged and without renaming them.
pub(crate) fn plain_scan(node: &dyn ExecutionPlan) -> Option<(&FileScanConfig, &ParquetSource)> {
    let config = crate::scan::row_source::file_scan_config(node)?;
    let source = config.file_source().downcast_ref::<ParquetSource>()?;
    let mut columns = source.projection()?.iter();
    let is_plain = columns.all(|projected_column| {
        projected_column.expr.downcast_ref::<Column>().is_some_and(|column| column.name() == projected_column.alias)
    });
    (is_plain && source.table_schema().virtual_columns().is_empty()).then_some((config, source))
}

/// Returns the same scan with the columns in `names` read as string views.
pub(crate) fn scan_with_string_views(
    config: &FileScanConfig,
    source: &ParquetSource,
    names: &BTreeSet<String>,
) -> Result<Option<Arc<dyn ExecutionPlan>>> {
    let to_view_field = |field: &FieldRef| match names.contains(field.name()) {
        true => Field::clone(field).with_data_type(DataType::Utf8View),
        false => Field::clone(field),
    };
    let fields: Vec<Field> = source.table_schema().file_schema().fields().iter().map(to_view_field).collect();
    let partition_columns = source.table_schema().table_partition_cols().clone();
    let table = TableSchema::builder(Arc::new(Schema::new(fields))).with_table_partition_cols(partition_columns).build();
    let schema = Arc::clone(table.table_schema());
    let mut view_source = ParquetSource::new(table).with_table_parquet_options(source.table_parquet_options().clone());
    if let Some(readers) = source.parquet_file_reader_factory() {
        view_source = view_source.with_parquet_file_reader_factory(Arc::clone(readers));
    }
    if let Some(predicate) = source.filter() {
        view_source = view_source.with_predicate(rewrite_for_string_views(&predicate, names, &schema)?);
    }
    let view_source = source.projection().map(|columns| view_source.try_pushdown_projection(columns)).transpose()?.flatten();
    Ok(view_source.map(|view_source| {
        let config = FileScanConfigBuilder::from(config.clone()).with_statistics(Statistics::new_unknown(&schema));
        DataSourceExec::from_data_source(config.with_source(view_source).build()) as _
    }))
}

/// Returns the column name if `expr` only compares one column with string literals.
fn compared_column(expr: &Expr) -> Option<&str> {
    use Operator::{Eq, Gt, GtEq, Lt, LtEq, NotEq};
    let is_comparison =
        expr.downcast_ref::<BinaryExpr>().is_some_and(|binary| matches!(binary.op(), Eq | NotEq | Lt | LtEq | Gt | GtEq));
    if !(is_comparison || expr.is::<InListExpr>() || expr.is::<LikeExpr>()) {
        return None;
    }
    let children = expr.children();
    let (column, others) = children.split_first()?;
    let column = column.downcast_ref::<Column>()?;
    others.iter().all(|other| to_view_literal(other).is_some()).then(|| column.name())
}

/// Converts a string literal to a `Utf8View` literal.
fn to_view_literal(expr: &Expr) -> Option<Expr> {
    let ScalarValue::Utf8(text) = expr.downcast_ref::<Literal>()?.value() else { return None };
    Some(Arc::new(Literal::new(ScalarValue::Utf8View(text.clone()))))
}

/// Returns the columns that the predicates compare with string literals and do not use in any other way.
fn columns_only_compared_with_literals<'e>(predicates: impl Iterator<Item = &'e Expr>) -> Result<BTreeSet<String>> {
    let (mut compared_columns, mut other_columns) = (BTreeSet::new(), BTreeSet::new());
    for predicate in predicates {
        predicate.apply(|expr| {
            if let Some(name) = compared_column(expr) {
                compared_columns.insert(name.to_owned());
                return Ok(TreeNodeRecursion::Jump);
            }
            other_columns.extend(expr.downcast_ref::<Column>().map(|column| column.name().to_owned()));
            Ok(TreeNodeRecursion::Continue)
        })?;
    }
    Ok(&compared_columns - &other_columns)
}

/// Rewrites a predicate for `schema`, in which the columns in `names` are string views.
fn rewrite_for_string_views(predicate: &Expr, names: &BTreeSet<String>, schema: &Schema) -> Result<Expr> {
    let transformed = Arc::clone(predicate).transform_up(|expr| {
        if !compared_column(&expr).is_some_and(|name| names.contains(name)) {
            return Ok(Transformed::no(expr));
        }
        let mut children: Vec<Expr> =
            expr.children().into_iter().map(|child| to_view_literal(child).unwrap_or_else(|| Arc::clone(child))).collect();
        Ok(Transformed::yes(match expr.downcast_ref::<InListExpr>() {
            // Rebuild the IN list, because `with_new_children` would keep the hash set of the old literals.
            Some(list) => Arc::new(InListExpr::try_new(children.remove(0), children, list.negated(), schema)?),
            None => expr.with_new_children(children)?,
        }))
    });
    Ok(transformed?.data)
}

/// Casts the output of a filter over string views back to the schema of the original filter.
#[derive(Debug)]
struct StringViewFilterExec {
    input: Arc<dyn ExecutionPlan>,
    /// The properties of the original filter. Parent operators rely on the constants that it reports.
    properties: Arc<PlanProperties>,
}

impl StringViewFilterExec {
    fn with_input(&self, input: Arc<dyn ExecutionPlan>) -> Result<Self> {
        Ok(Self { input, properties: Arc::clone(&self.properties) })
    }
}

impl DisplayAs for StringViewFilterExec {
    fn fmt_as(&self, _: DisplayFormatType, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("StringViewFilterExec")
    }
}

impl ExecutionPlan for StringViewFilterExec {
    unary!();

    fn properties(&self) -> &Arc<PlanProperties> {
        &self.properties
    }

    fn maintains_input_order(&self) -> Vec<bool> {
        vec![true]
    }

    fn execute(&self, partition: usize, context: Arc<TaskContext>) -> Result<SendableRecordBatchStream> {
        let schema = self.schema();
        let rows = self.input.execute(partition, context)?.map(move |rows| -> Result<RecordBatch> {
            let rows = rows?;
            let columns = rows.columns().iter().zip(schema.fields()).map(|(column, field)| cast(column, field.data_type()));
            let options = RecordBatchOptions::new().with_row_count(Some(rows.num_rows()));
            Ok(RecordBatch::try_new_with_options(Arc::clone(&schema), columns.collect::<Result<_, _>>()?, &options)?)
        });
        Ok(Box::pin(RecordBatchStreamAdapter::new(self.schema(), rows)))
    }
}

#[cfg(test)]
mod tests {
    #![expect(clippy::unwrap_used, reason = "tests")]

    use arrow::array::{ArrayRef, Int64Array, LargeStringArray, StringArray};
    use arrow::compute::concat_batches;
    use datafusion::physical_plan::{collect, displayable};
    use datafusion::prelude::{ParquetReadOptions, SessionConfig, SessionContext};
    use parquet::arrow::ArrowWriter;
    use parquet::file::properties::WriterProperties;

    use super::*;
    use crate::rules::substitute_operators;

    /// Writes three files with prunable row groups: one with dictionary encoding, one without, and one that lacks the
    /// string column.
    fn write_test_files(dir: &std::path::Path) {
        let words = [Some(""), Some("air"), None, Some("deliver in person"), Some("deliver in peace"), Some("Übung")];
        let strings = || (0..60).map(|row| words[row / 10]);
        let string_columns: [Option<ArrayRef>; 3] =
            [Some(Arc::new(strings().collect::<StringArray>())), Some(Arc::new(strings().collect::<LargeStringArray>())), None];
        for (file_index, text) in string_columns.into_iter().enumerate() {
            let numbers: ArrayRef = Arc::new(Int64Array::from_iter_values(0..60));
            let columns = std::iter::once(("n", numbers)).chain(text.map(|text| ("t", text)));
            let rows = RecordBatch::try_from_iter(columns).unwrap();
            let properties =
                WriterProperties::builder().set_dictionary_enabled(file_index == 0).set_max_row_group_row_count(Some(15));
            let file = std::fs::File::create(dir.join(format!("{file_index}.parquet"))).unwrap();
            let mut writer = ArrowWriter::try_new(file, rows.schema(), Some(properties.build())).unwrap();
            writer.write(&rows).unwrap();
            writer.close().unwrap();
        }
    }

    #[tokio::test]
    async fn string_view_filters_match_the_original_plan() {
        let dir = tempfile::tempdir().unwrap();
        write_test_files(dir.path());
        let config = SessionConfig::new().with_target_partitions(1);
        let session =
            SessionContext::new_with_config(config.set_bool("datafusion.execution.parquet.schema_force_view_types", false));
        let schema = Schema::new(vec![Field::new("n", DataType::Int64, true), Field::new("t", DataType::Utf8, true)]);
        let options = ParquetReadOptions::default().schema(&schema);
        session.register_parquet("f", dir.path().to_str().unwrap(), options).await.unwrap();
        for (condition, uses_string_views, expected_rows) in [
            ("t = 'deliver in person'", true, 20),
            ("t <> 'air' AND n > 4", true, 70),
            ("t >= 'deliver in pe' OR n = 0", true, 63),
            ("t IN ('', 'air', 'a', 'b', 'Übung')", true, 60),
            ("t NOT IN ('', 'air', 'a', 'b', 'Übung')", true, 40),
            ("t LIKE 'deliver%n'", true, 20),
            ("t NOT ILIKE '%üb%'", true, 80),
            ("t = 'air' OR length(t) = 5", false, 40),
            ("n < 3", false, 9),
        ] {
            for columns in ["*", "n", "1 AS one"] {
                let dataframe = session.sql(&format!("SELECT {columns} FROM f WHERE {condition}")).await.unwrap();
                let original = dataframe.clone().create_physical_plan().await.unwrap();
                let substituted = substitute_operators(dataframe.create_physical_plan().await.unwrap()).unwrap();
                assert_eq!(
                    displayable(substituted.as_ref()).indent(false).to_string().contains("StringViewFilterExec"),
                    uses_string_views,
                    "{condition}"
                );
                let schema = original.schema();
                let [original, substituted] = [original, substituted].map(|plan| collect(plan, session.task_ctx()));
                let [original, substituted] =
                    [original.await, substituted.await].map(|rows| concat_batches(&schema, &rows.unwrap()).unwrap());
                assert_eq!((&substituted, substituted.num_rows()), (&original, expected_rows), "{columns} where {condition}");
            }
        }
    }
}
