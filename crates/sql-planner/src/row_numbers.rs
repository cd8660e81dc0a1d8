//! Row numbers in place of a sort, for consumers that cannot rely on the order in which rows arrive.

use std::sync::Arc;

use datafusion::common::Result;
use datafusion::functions_window::expr_fn::row_number;
use datafusion::logical_expr::{ExprFunctionExt, Limit, LogicalPlan, LogicalPlanBuilder, Projection, WindowFrame, ident};

/// Replaces the final sort of a plan by a last column `name`, which counts from 1. Returns `None` if there is no such sort.
pub(crate) fn replace_sort(plan: &LogicalPlan, name: &str) -> Result<Option<LogicalPlan>> {
    match plan {
        LogicalPlan::Sort(sort) if sort.fetch.is_none() => {
            let number = row_number().order_by(sort.expr.clone()).window_frame(WindowFrame::new(Some(true))).build()?;
            LogicalPlanBuilder::from(Arc::clone(&sort.input)).window([number.alias(name)])?.build().map(Some)
        }
        LogicalPlan::Projection(projection) => {
            let Some(input) = replace_sort(&projection.input, name)? else { return Ok(None) };
            let columns = projection.expr.iter().cloned().chain([ident(name)]).collect();
            Ok(Some(LogicalPlan::Projection(Projection::try_new(columns, Arc::new(input))?)))
        }
        LogicalPlan::Limit(limit) => {
            let Some(input) = replace_sort(&limit.input, name)? else { return Ok(None) };
            let key = ident(name).sort(/* asc */ true, /* nulls_first */ false);
            let input = Arc::new(LogicalPlanBuilder::from(input).sort([key])?.build()?);
            Ok(Some(LogicalPlan::Limit(Limit { input, ..limit.clone() })))
        }
        _ => Ok(None),
    }
}
