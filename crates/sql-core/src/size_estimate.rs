//! Size estimates for the rows and the output of physical operators.

use arrow::datatypes::Schema;
use datafusion::common::Result;
use datafusion::physical_plan::statistics::StatisticsContext;
use datafusion::physical_plan::{ExecutionPlan, StatisticsArgs};

use crate::bundle_schema;

/// The assumed size of a variable-width value in bytes. It matches the Ballista scheduler's estimate.
const VARIABLE_WIDTH_BYTES: usize = 32;

/// Returns the estimated size of one output row of `node` in bytes.
pub fn estimate_row_bytes(node: &dyn ExecutionPlan) -> usize {
    estimate_row_width(&node.schema())
}

/// Returns the estimated size of one row with this schema in bytes. It decides whether a job's join is a lookup, so
/// changing it needs a new numeric version.
pub fn estimate_row_width(schema: &Schema) -> usize {
    bundle_schema::flat_fields(schema).map(|field| field.data_type().primitive_width().unwrap_or(VARIABLE_WIDTH_BYTES)).sum()
}

/// Returns the estimated total output size of `node` in bytes. Without statistics, sums the estimates of its children.
pub fn estimate_output_bytes(node: &dyn ExecutionPlan) -> Result<usize> {
    let statistics = StatisticsContext::new().compute(node, &StatisticsArgs::new())?;
    if let Some(bytes) = statistics.total_byte_size.get_value() {
        return Ok(*bytes);
    }
    if let Some(rows) = statistics.num_rows.get_value() {
        return Ok(rows.saturating_mul(estimate_row_bytes(node)));
    }
    let child_bytes =
        node.children().into_iter().map(|child| estimate_output_bytes(child.as_ref())).collect::<Result<Vec<_>>>()?;
    Ok(child_bytes.into_iter().fold(0, usize::saturating_add))
}
