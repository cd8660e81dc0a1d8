//! Ordered output: turns the final ORDER BY of a query into a column of row numbers, which survives any shuffle.

use std::sync::Arc;

use datafusion::common::Result;
use datafusion::functions_window::expr_fn::row_number;
use datafusion::logical_expr::{ExprFunctionExt, Limit, LogicalPlan, LogicalPlanBuilder, Projection, WindowFrame, ident};
use sheaf_errors::JobError;

use super::error_messages::message;

/// The name of the column of row numbers.
pub const ROW_NUMBER: &str = "__output_row_number";

/// Appends [`ROW_NUMBER`] to the result of a planned query, whose order is already total.
pub fn number_rows(plan: &LogicalPlan, path: &str) -> Result<LogicalPlan, JobError> {
    let numbered = replace_sort(plan).map_err(|error| JobError::at(path, message(&error)))?;
    numbered.ok_or_else(|| {
        JobError::at("write.ordered", "the query has no order to keep")
            .hint("end `prepare` with ORDER BY; put a SELECT with DISTINCT ON into a subquery")
    })
}

fn replace_sort(plan: &LogicalPlan) -> Result<Option<LogicalPlan>> {
    match plan {
        LogicalPlan::Sort(sort) if sort.fetch.is_none() => {
            let number = row_number().order_by(sort.expr.clone()).window_frame(WindowFrame::new(Some(true))).build()?;
            LogicalPlanBuilder::from(Arc::clone(&sort.input)).window([number.alias(ROW_NUMBER)])?.build().map(Some)
        }
        LogicalPlan::Projection(projection) => {
            let Some(input) = replace_sort(&projection.input)? else { return Ok(None) };
            let columns = projection.expr.iter().cloned().chain([ident(ROW_NUMBER)]).collect();
            Ok(Some(LogicalPlan::Projection(Projection::try_new(columns, Arc::new(input))?)))
        }
        LogicalPlan::Limit(limit) => {
            let Some(input) = replace_sort(&limit.input)? else { return Ok(None) };
            let key = ident(ROW_NUMBER).sort(/* asc */ true, /* nulls_first */ false);
            let input = Arc::new(LogicalPlanBuilder::from(input).sort([key])?.build()?);
            Ok(Some(LogicalPlan::Limit(Limit { input, ..limit.clone() })))
        }
        _ => Ok(None),
    }
}
