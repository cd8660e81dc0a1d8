//! Float keys of a top-N sort, which are replaced by integers with the same total order.
//!
//! DataFusion sorts -0.0 before 0.0, but first filters each batch by comparing it with the Nth row so far. Those comparisons
//! take the two zeros as equal, so they drop rows of the result, depending on the order in which the batches arrive.

use std::fmt;
use std::sync::Arc;

use arrow::array::AsArray;
use arrow::compute::cast;
use arrow::datatypes::{DataType, Field, Float64Type, Int64Type};
use datafusion::common::Result;
use datafusion::execution::{SendableRecordBatchStream, TaskContext};
use datafusion::logical_expr::{ColumnarValue, Volatility, create_udf};
use datafusion::physical_expr::{LexOrdering, PhysicalExprRef, ScalarFunctionExpr};
use datafusion::physical_plan::sorts::sort::SortExec;
use datafusion::physical_plan::{DisplayAs, DisplayFormatType, ExecutionPlan, ExecutionPlanProperties, PlanProperties};
use sheaf_sql_core::unary;
use sheaf_sql_functions::aggregates::min_max_total_order::to_sort_key;

const KEY_FUNCTION: &str = "total_order";

/// Returns the replacement for a sort with a limit, if it has a float key and its input is not already sorted.
pub(crate) fn substitute_top_sort(node: &Arc<dyn ExecutionPlan>) -> Result<Option<Arc<dyn ExecutionPlan>>> {
    let Some(sort) = node.downcast_ref::<SortExec>().filter(|sort| sort.fetch().is_some()) else { return Ok(None) };
    let schema = sort.input().schema();
    let mut keys = sort.expr().to_vec();
    let mut has_floats = false;
    for key in &mut keys {
        let data_type = key.expr.data_type(&schema)?;
        if data_type.is_floating() {
            key.expr = to_integer_key(Arc::clone(&key.expr), data_type);
            has_floats = true;
        }
    }
    if !has_floats || sort.input().equivalence_properties().ordering_satisfy(sort.expr().clone())? {
        return Ok(None);
    }

    Ok(LexOrdering::new(keys).map(|order| {
        let replacement = SortExec::new(order, Arc::clone(sort.input())).with_preserve_partitioning(sort.preserve_partitioning());
        let input = Arc::new(replacement.with_fetch(sort.fetch()));
        Arc::new(PlannedOrderExec { input, properties: Arc::clone(node.properties()) }) as _
    }))
}

fn to_integer_key(floats: PhysicalExprRef, data_type: DataType) -> PhysicalExprRef {
    let convert = |arguments: &[ColumnarValue]| {
        let doubles = cast(&ColumnarValue::values_to_arrays(arguments)?[0], &DataType::Float64)?;
        Ok(ColumnarValue::Array(Arc::new(doubles.as_primitive::<Float64Type>().unary::<_, Int64Type>(to_sort_key))))
    };
    let function = create_udf(KEY_FUNCTION, vec![data_type], DataType::Int64, Volatility::Immutable, Arc::new(convert));
    let result = Arc::new(Field::new(KEY_FUNCTION, DataType::Int64, true));
    Arc::new(ScalarFunctionExpr::new(KEY_FUNCTION, Arc::new(function), vec![floats], result, Arc::default()))
}

/// Passes the sorted rows on, and declares their order by the floats, on which the operators above rely.
#[derive(Debug)]
struct PlannedOrderExec {
    input: Arc<dyn ExecutionPlan>,
    properties: Arc<PlanProperties>,
}

impl PlannedOrderExec {
    fn with_input(&self, input: Arc<dyn ExecutionPlan>) -> Result<Self> {
        Ok(Self { input, properties: Arc::clone(&self.properties) })
    }
}

impl DisplayAs for PlannedOrderExec {
    fn fmt_as(&self, _: DisplayFormatType, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("PlannedOrderExec")
    }
}

impl ExecutionPlan for PlannedOrderExec {
    unary!();

    fn properties(&self) -> &Arc<PlanProperties> {
        &self.properties
    }

    fn execute(&self, partition: usize, context: Arc<TaskContext>) -> Result<SendableRecordBatchStream> {
        self.input.execute(partition, context)
    }
}
