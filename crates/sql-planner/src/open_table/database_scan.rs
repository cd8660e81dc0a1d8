//! Pushdown: finds the columns, filters and limits with which a query reads its database tables.
//!
//! The query is planned once over tables without rows. DataFusion's optimizer then shows in each scan what it needs.

use std::collections::BTreeMap;
use std::sync::Arc;

use arrow::array::AsArray as _;
use arrow::datatypes::{DataType, SchemaRef, TimeUnit};
use async_trait::async_trait;
use datafusion::catalog::{Session, TableProvider};
use datafusion::common::tree_node::TreeNodeRecursion;
use datafusion::common::{Result, ScalarValue, plan_err};
use datafusion::datasource::source_as_provider;
use datafusion::logical_expr::utils::split_binary;
use datafusion::logical_expr::{BinaryExpr, Expr, LogicalPlan, Operator, TableProviderFilterPushDown, TableScan, TableType};
use datafusion::physical_plan::ExecutionPlan;
use sheaf_data_formats::database::scan::{ColumnTest, Comparison, DatabaseScan, RowCondition};
use sheaf_data_formats::table::planning_schema;
use sheaf_data_formats::types::ColumnSpec;

use crate::frontend::SqlTable;

/// The number of values up to which the condition of a table is sent.
const MAX_VALUES: usize = 500;

/// A database table during that planning.
#[derive(Debug)]
struct RecordingTable {
    name: String,
    columns: Vec<ColumnSpec>,
}

#[async_trait]
impl TableProvider for RecordingTable {
    fn schema(&self) -> SchemaRef {
        planning_schema(&self.columns)
    }

    fn table_type(&self) -> TableType {
        TableType::Base
    }

    /// A limit reaches a scan only if no filter remains above it.
    fn supports_filters_pushdown(&self, filters: &[&Expr]) -> Result<Vec<TableProviderFilterPushDown>> {
        let classify = |filter: &&Expr| match convert(filter) {
            Some(_) => TableProviderFilterPushDown::Exact,
            None => TableProviderFilterPushDown::Unsupported,
        };
        Ok(filters.iter().map(classify).collect())
    }

    async fn scan(&self, _: &dyn Session, _: Option<&[usize]>, _: &[Expr], _: Option<usize>) -> Result<Arc<dyn ExecutionPlan>> {
        plan_err!("the table `{}` has not been read yet", self.name)
    }
}

/// Returns the table that stands for a database table in the plan for [`find_scans`].
pub(super) fn to_recording_table(name: &str, columns: &[ColumnSpec]) -> SqlTable {
    let table = RecordingTable { name: name.to_owned(), columns: columns.to_vec() };
    SqlTable { name: name.to_owned(), schema: table.schema(), provider: Some(Arc::new(table)) }
}

/// Returns what each database table must provide. A table that neither plan scans is left out.
pub(super) fn find_scans(original: &LogicalPlan, optimized: &LogicalPlan) -> Result<BTreeMap<String, DatabaseScan>> {
    // The optimizer removes a scan whose rows do not matter, as below `LIMIT 0`.
    let mut needs: BTreeMap<String, Vec<DatabaseScan>> =
        list_scans(original)?.into_iter().map(|(name, _)| (name, Vec::new())).collect();
    for (name, scan) in list_scans(optimized)? {
        needs.entry(name).or_default().push(scan);
    }
    let unite = |mut scans: Vec<DatabaseScan>| {
        let Some(mut united) = scans.pop() else { return DatabaseScan::default() };
        for other in scans {
            united.columns.iter_mut().zip(other.columns).for_each(|(column, other)| column.1 |= other.1);
            united.condition = united.condition.zip(other.condition).map(|(first, second)| RowCondition::Or(vec![first, second]));
            united.limit = None;
        }
        if united.condition.take_if(|condition| count_values(condition) > MAX_VALUES).is_some() {
            united.limit = None;
        }
        united
    };
    Ok(needs.into_iter().map(|(name, scans)| (name, unite(scans))).collect())
}

fn list_scans(plan: &LogicalPlan) -> Result<Vec<(String, DatabaseScan)>> {
    let mut scans = Vec::new();
    plan.apply_with_subqueries(|node| {
        if let LogicalPlan::TableScan(scan) = node
            && let Ok(provider) = source_as_provider(&scan.source)
            && let Some(table) = provider.downcast_ref::<RecordingTable>()
        {
            scans.push((table.name.clone(), describe_scan(table, scan)));
        }
        Ok(TreeNodeRecursion::Continue)
    })?;
    Ok(scans)
}

fn describe_scan(table: &RecordingTable, scan: &TableScan) -> DatabaseScan {
    let filtered: Vec<_> = scan.filters.iter().flat_map(Expr::column_refs).map(|column| column.name.as_str()).collect();
    let is_needed =
        |index: usize, name: &str| filtered.contains(&name) || scan.projection.as_ref().is_none_or(|read| read.contains(&index));
    let conditions: Vec<_> = scan.filters.iter().filter_map(convert).collect();
    DatabaseScan {
        columns: table
            .columns
            .iter()
            .enumerate()
            .map(|(index, column)| (column.clone(), is_needed(index, &column.name)))
            .collect(),
        limit: scan.fetch.filter(|_| conditions.len() == scan.filters.len()).map(|rows| rows as u64),
        condition: (!conditions.is_empty()).then_some(RowCondition::And(conditions)),
    }
}

fn count_values(condition: &RowCondition) -> usize {
    match condition {
        RowCondition::And(operands) | RowCondition::Or(operands) => operands.iter().map(count_values).sum(),
        RowCondition::Column(..) => 1,
    }
}

/// Returns the condition that is true for exactly the same rows as a filter, if there is one.
fn convert(filter: &Expr) -> Option<RowCondition> {
    let test = |column: &Expr, test| Some(RowCondition::Column(column.try_as_col()?.name.clone(), test));
    let compare = |column: &Expr, comparison, value: &Expr| {
        test(column, ColumnTest::Compare(comparison, format_value(value.as_literal()?)?))
    };
    let is = |column: &Expr, value: bool| test(column, ColumnTest::Compare(Comparison::Equal, value.to_string()));
    match filter {
        Expr::Column(_) => is(filter, true),
        Expr::Not(column) => is(column, false),
        Expr::IsNull(column) => test(column, ColumnTest::IsNull),
        Expr::IsNotNull(column) => test(column, ColumnTest::IsNotNull),
        Expr::InList(list) if !list.list.is_empty() => {
            let comparison = if list.negated { Comparison::NotEqual } else { Comparison::Equal };
            let operands = list.list.iter().map(|value| compare(&list.expr, comparison, value)).collect::<Option<_>>()?;
            Some(if list.negated { RowCondition::And(operands) } else { RowCondition::Or(operands) })
        }
        Expr::BinaryExpr(BinaryExpr { op: op @ (Operator::And | Operator::Or), .. }) => {
            let operands = split_binary(filter, *op).into_iter().map(convert).collect::<Option<_>>()?;
            Some(if *op == Operator::And { RowCondition::And(operands) } else { RowCondition::Or(operands) })
        }
        Expr::BinaryExpr(BinaryExpr { left, op, right }) => {
            let comparison = match op {
                Operator::Eq => Comparison::Equal,
                Operator::NotEq => Comparison::NotEqual,
                Operator::Lt => Comparison::Less,
                Operator::LtEq => Comparison::LessOrEqual,
                Operator::Gt => Comparison::Greater,
                Operator::GtEq => Comparison::GreaterOrEqual,
                _ => return None,
            };
            compare(left, comparison, right)
        }
        _ => None,
    }
}

/// Returns the text of a value, if a database reads it back exactly.
fn format_value(value: &ScalarValue) -> Option<String> {
    let text = arrow::compute::cast(&value.to_array().ok()?, &DataType::Utf8).ok()?;
    let text = text.as_string::<i32>().iter().next()??;
    let is_exact = match value.data_type() {
        DataType::Utf8 | DataType::LargeUtf8 | DataType::Utf8View => !text.contains('\0'),
        DataType::Float32 | DataType::Float64 => text.parse().is_ok_and(f64::is_finite),
        // These are the years 1 to 9999.
        DataType::Date32 | DataType::Timestamp(TimeUnit::Microsecond, _) => {
            text.find('-') == Some(4) && !text.starts_with("0000")
        }
        other => other == DataType::Boolean || other.is_signed_integer() || matches!(other, DataType::Decimal128(..)),
    };
    is_exact.then(|| text.to_owned())
}
