//! Ordered output: turns the final ORDER BY of a query into a column of row numbers, which survives any shuffle, unless
//! the rows are in that order in their files.

use datafusion::logical_expr::{Expr, LogicalPlan};
use sheaf_errors::JobError;

use super::error_messages::message;
use crate::row_numbers::replace_sort;

/// The name of the column of row numbers.
pub const ROW_NUMBER: &str = "__output_row_number";

/// Appends [`ROW_NUMBER`] to the result of a planned query, whose order is already total.
pub fn number_rows(plan: &LogicalPlan, path: &str) -> Result<LogicalPlan, JobError> {
    let numbered = replace_sort(plan, ROW_NUMBER).map_err(|error| JobError::at(path, message(&error)))?;
    numbered.ok_or_else(|| {
        JobError::at("write.ordered", "the query has no order to keep")
            .hint("end `prepare` with ORDER BY; put a SELECT with DISTINCT ON into a subquery")
    })
}

/// Returns the name of the table column by which a plan's final sort ascends first, if it is sorted by a plain column of
/// rows that are only filtered and projected.
pub fn find_leading_sort_column(plan: &LogicalPlan) -> Option<&str> {
    match plan {
        LogicalPlan::Sort(sort) => trace_expression(&sort.expr.first().filter(|key| key.asc)?.expr, &sort.input),
        LogicalPlan::Projection(projection) => find_leading_sort_column(&projection.input),
        _ => None,
    }
}

/// Returns the name of the table column that an expression over `input` copies.
fn trace_expression<'a>(expr: &Expr, input: &'a LogicalPlan) -> Option<&'a str> {
    match expr {
        Expr::Alias(alias) => trace_expression(&alias.expr, input),
        Expr::Column(column) => trace_column(input.schema().maybe_index_of_column(column)?, input),
        _ => None,
    }
}

fn trace_column(index: usize, plan: &LogicalPlan) -> Option<&str> {
    match plan {
        LogicalPlan::Projection(projection) => trace_expression(&projection.expr[index], &projection.input),
        LogicalPlan::SubqueryAlias(alias) => trace_column(index, &alias.input),
        LogicalPlan::Filter(filter) => trace_column(index, &filter.input),
        LogicalPlan::TableScan(scan) => Some(scan.projected_schema.field(index).name().as_str()),
        _ => None,
    }
}
