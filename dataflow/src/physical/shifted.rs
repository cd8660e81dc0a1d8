//! Days and nanoseconds are added to times as whole numbers. The engine takes every value through the calendar, which costs more
//! than reading it from a file.

use std::fmt;
use std::sync::Arc;

use arrow::array::{ArrayRef, AsArray, RecordBatch};
use arrow::datatypes::{DataType, Schema, TimeUnit, TimestampNanosecondType};
use datafusion::common::{Result, ScalarValue};
use datafusion::execution::{SendableRecordBatchStream, TaskContext};
use datafusion::logical_expr::Operator;
use datafusion::physical_expr::PhysicalExpr;
use datafusion::physical_expr::expressions::{BinaryExpr, Literal};
use datafusion::physical_plan::projection::ProjectionExec;
use datafusion::physical_plan::stream::RecordBatchStreamAdapter;
use datafusion::physical_plan::{
    ChildrenPropertiesMode, DisplayAs, DisplayFormatType, ExecutionPlan, PlanProperties, ReplaceChildrenOptions,
};
use futures::StreamExt;

use crate::unary;

const DAY_NS: i64 = 86_400_000_000_000;

/// The same projection, if one of its columns is a time and a fixed length.
pub(super) fn shifted(node: &Arc<dyn ExecutionPlan>) -> Option<Arc<dyn ExecutionPlan>> {
    let projection = node.downcast_ref::<ProjectionExec>()?;
    let (input, planned) = (Arc::clone(projection.input()), Arc::clone(node));
    let exprs: Vec<_> = projection.expr().iter().map(|column| Arc::clone(&column.expr)).collect();
    let shifts = exprs.iter().any(|expr| shift(expr, &input.schema()).is_some());
    shifts.then(|| Arc::new(ShiftedExec { input, planned, exprs }) as Arc<dyn ExecutionPlan>)
}

/// The time and the nanoseconds that an expression adds up. Months, and days in a zone, have no fixed length.
fn shift<'e>(expr: &'e Arc<dyn PhysicalExpr>, schema: &Schema) -> Option<(&'e Arc<dyn PhysicalExpr>, i64)> {
    let sum = expr.downcast_ref::<BinaryExpr>().filter(|sum| *sum.op() == Operator::Plus)?;
    let ScalarValue::IntervalMonthDayNano(Some(by)) = sum.right().downcast_ref::<Literal>()?.value() else { return None };
    let is_fixed = by.months == 0 && sum.left().data_type(schema).ok()? == DataType::Timestamp(TimeUnit::Nanosecond, None);
    let length = i64::from(by.days).checked_mul(DAY_NS)?.checked_add(by.nanoseconds)?;
    is_fixed.then_some((sum.left(), length))
}

fn column(expr: &Arc<dyn PhysicalExpr>, rows: &RecordBatch) -> Result<ArrayRef> {
    if let Some((time, length)) = shift(expr, rows.schema_ref()) {
        let times = time.evaluate(rows)?.into_array(rows.num_rows())?;
        let times = times.as_primitive::<TimestampNanosecondType>();
        // The engine says what is wrong with a time beyond the last.
        if let Ok(later) = times.try_unary::<_, TimestampNanosecondType, ()>(|at| at.checked_add(length).ok_or(())) {
            return Ok(Arc::new(later));
        }
    }
    expr.evaluate(rows)?.into_array(rows.num_rows())
}

/// Stands for a projection.
#[derive(Debug)]
struct ShiftedExec {
    input: Arc<dyn ExecutionPlan>,
    /// The operator that was planned.
    planned: Arc<dyn ExecutionPlan>,
    exprs: Vec<Arc<dyn PhysicalExpr>>,
}

impl ShiftedExec {
    fn with_input(&self, input: Arc<dyn ExecutionPlan>) -> Result<Self> {
        let mode = ReplaceChildrenOptions::new(ChildrenPropertiesMode::Recompute);
        let planned = Arc::clone(&self.planned).replace_children(vec![Arc::clone(&input)], mode)?;
        Ok(Self { input, planned, exprs: self.exprs.clone() })
    }
}

impl DisplayAs for ShiftedExec {
    fn fmt_as(&self, kind: DisplayFormatType, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("ShiftedExec: ")?;
        self.planned.fmt_as(kind, f)
    }
}

impl ExecutionPlan for ShiftedExec {
    unary!();

    fn properties(&self) -> &Arc<PlanProperties> {
        self.planned.properties()
    }

    fn maintains_input_order(&self) -> Vec<bool> {
        vec![true]
    }

    fn execute(&self, partition: usize, context: Arc<TaskContext>) -> Result<SendableRecordBatchStream> {
        let (exprs, schema) = (self.exprs.clone(), self.planned.schema());
        let rows = self.input.execute(partition, context)?.map(move |rows| -> Result<RecordBatch> {
            let rows = rows?;
            let columns = exprs.iter().map(|expr| column(expr, &rows)).collect::<Result<Vec<_>>>()?;
            Ok(RecordBatch::try_new(Arc::clone(&schema), columns)?)
        });
        Ok(Box::pin(RecordBatchStreamAdapter::new(self.planned.schema(), rows)))
    }
}

#[cfg(test)]
mod tests {
    #![expect(clippy::unwrap_used, reason = "tests")]

    use arrow::array::TimestampNanosecondArray;
    use datafusion::physical_expr::expressions::Column;

    use super::*;

    #[test]
    fn times_and_errors_are_those_of_the_calendar() {
        for (zone, last) in [(None, 7), (None, i64::MAX), (Some("+02:00"), 7)] {
            let times = TimestampNanosecondArray::from(vec![Some(-1), None, Some(20_000 * DAY_NS - 1), Some(last)]);
            let rows = RecordBatch::try_from_iter([("t", Arc::new(times.with_timezone_opt(zone)) as ArrayRef)]).unwrap();
            for (months, days, nanoseconds) in [(0, 0, 1), (0, -400, 5), (0, 31, -1), (1, 0, 0)] {
                let by = Arc::new(Literal::new(ScalarValue::new_interval_mdn(months, days, nanoseconds)));
                let sum: Arc<dyn PhysicalExpr> = Arc::new(BinaryExpr::new(Arc::new(Column::new("t", 0)), Operator::Plus, by));
                assert_eq!(shift(&sum, rows.schema_ref()).is_some(), months == 0 && zone.is_none());
                let theirs = sum.evaluate(&rows).and_then(|later| later.into_array(rows.num_rows()));
                assert_eq!(column(&sum, &rows).map_err(|e| e.to_string()), theirs.map_err(|e| e.to_string()));
            }
        }
    }
}
