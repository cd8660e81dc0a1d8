//! Ordered output: turns the final ORDER BY of a query into a column of row numbers, which survives any shuffle.

use datafusion::logical_expr::LogicalPlan;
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
