//! Fast timestamp arithmetic in projections.
//!
//! Adding a fixed-length interval, casting to a finer unit and casting to UTC are done with integer arithmetic.
//! DataFusion converts every value to a calendar date, which costs more than reading it from a file.

use std::fmt;
use std::sync::Arc;

use arrow::array::{Array, ArrayRef, AsArray, Int64Array, RecordBatch, make_array};
use arrow::compute::cast;
use arrow::datatypes::{DataType, Int64Type, Schema, TimeUnit};
use datafusion::common::{Result, ScalarValue};
use datafusion::execution::{SendableRecordBatchStream, TaskContext};
use datafusion::logical_expr::Operator;
use datafusion::physical_expr::expressions::{BinaryExpr, CastExpr, Literal};
use datafusion::physical_expr::{PhysicalExpr, ScalarFunctionExpr};
use datafusion::physical_plan::projection::ProjectionExec;
use datafusion::physical_plan::stream::RecordBatchStreamAdapter;
use datafusion::physical_plan::{
    ChildrenPropertiesMode, DisplayAs, DisplayFormatType, ExecutionPlan, PlanProperties, ReplaceChildrenOptions,
};
use futures::StreamExt;

use crate::functions::keep_cast;
use crate::types::UTC;
use crate::unary;

const DAY_NS: i64 = 86_400_000_000_000;

/// The distance from the Unix epoch, in seconds, within which a timestamp is always a valid calendar date (about 30,000
/// years).
const CALENDAR_SECONDS: i64 = 1_000_000_000_000;

/// Returns a faster replacement for `node` if it is a projection with such a timestamp expression.
pub(super) fn shifted(node: &Arc<dyn ExecutionPlan>) -> Option<Arc<dyn ExecutionPlan>> {
    let projection = node.downcast_ref::<ProjectionExec>()?;
    let (input, planned) = (Arc::clone(projection.input()), Arc::clone(node));
    let exprs: Vec<_> = projection.expr().iter().map(|column| Arc::clone(&column.expr)).collect();
    let shifts = exprs.iter().any(|expr| Shift::of(expr, &input.schema()).is_some());
    shifts.then(|| Arc::new(ShiftedExec { input, planned, exprs }) as Arc<dyn ExecutionPlan>)
}

/// A timestamp expression of the form `time * factor + offset`.
struct Shift<'e> {
    time: &'e Arc<dyn PhysicalExpr>,
    factor: i64,
    length: i64,
    /// The unit and time zone of the result.
    kind: (TimeUnit, Option<Arc<str>>),
}

fn per_second(unit: TimeUnit) -> i64 {
    match unit {
        TimeUnit::Second => 1,
        TimeUnit::Millisecond => 1_000,
        TimeUnit::Microsecond => 1_000_000,
        TimeUnit::Nanosecond => 1_000_000_000,
    }
}

impl<'e> Shift<'e> {
    fn of(expr: &'e Arc<dyn PhysicalExpr>, schema: &Schema) -> Option<Self> {
        Self::of_sum(expr, schema).or_else(|| Self::of_cast(expr, schema))
    }

    /// Matches `timestamp + interval`, unless the interval has months or the timestamp has a time zone: their lengths
    /// vary.
    fn of_sum(expr: &'e Arc<dyn PhysicalExpr>, schema: &Schema) -> Option<Self> {
        let sum = expr.downcast_ref::<BinaryExpr>().filter(|sum| *sum.op() == Operator::Plus)?;
        let ScalarValue::IntervalMonthDayNano(Some(by)) = sum.right().downcast_ref::<Literal>()?.value() else { return None };
        let is_fixed = by.months == 0 && sum.left().data_type(schema).ok()? == DataType::Timestamp(TimeUnit::Nanosecond, None);
        let length = i64::from(by.days).checked_mul(DAY_NS)?.checked_add(by.nanoseconds)?;
        let (time, factor) = Self::of_cast(sum.left(), schema).map_or((sum.left(), 1), |cast| (cast.time, cast.factor));
        is_fixed.then_some(Self { time, factor, length, kind: (TimeUnit::Nanosecond, None) })
    }

    fn of_cast(expr: &'e Arc<dyn PhysicalExpr>, schema: &Schema) -> Option<Self> {
        let hiding = expr.downcast_ref::<ScalarFunctionExpr>().filter(|call| call.name() == keep_cast::NAME);
        let cast = hiding.and_then(|call| call.args().first()).unwrap_or(expr).downcast_ref::<CastExpr>()?;
        let (DataType::Timestamp(from, own), DataType::Timestamp(to, zone)) =
            (&cast.expr().data_type(schema).ok()?, cast.cast_type())
        else {
            return None;
        };
        let is_utc = |zone: &Option<Arc<str>>| zone.as_deref().is_none_or(|zone| zone == UTC);
        let (factor, kind) = (per_second(*to) / per_second(*from), (*to, zone.clone()));
        (factor > 0 && (from, own) != (to, zone) && is_utc(own) && is_utc(zone)).then_some(Self {
            time: cast.expr(),
            factor,
            length: 0,
            kind,
        })
    }

    /// Evaluates the expression. Returns `None` if any value, even one in a null slot, is near the limits of its type
    /// or of the calendar.
    fn times(&self, rows: &RecordBatch) -> Result<Option<ArrayRef>> {
        let times = cast(&self.time.evaluate(rows)?.into_array(rows.num_rows())?, &DataType::Int64)?;
        let (times, (unit, zone)) = (times.as_primitive::<Int64Type>(), self.kind.clone());
        let room = CALENDAR_SECONDS.saturating_mul(per_second(unit)).saturating_sub(self.length.saturating_abs());
        let (most, mut beyond) = ((room / self.factor) as u64, false);
        let shifted = times.values().iter().map(|at| {
            beyond |= at.unsigned_abs() >= most;
            at.wrapping_mul(self.factor).wrapping_add(self.length)
        });
        let shifted = Int64Array::new(shifted.collect::<Vec<i64>>().into(), times.nulls().cloned());
        let typed = shifted.into_data().into_builder().data_type(DataType::Timestamp(unit, zone));
        Ok(if beyond { None } else { Some(make_array(typed.build()?)) })
    }
}

fn column(expr: &Arc<dyn PhysicalExpr>, rows: &RecordBatch) -> Result<ArrayRef> {
    let shifted = Shift::of(expr, rows.schema_ref()).map(|shift| shift.times(rows)).transpose()?.flatten();
    // Fall back to DataFusion, which also reports the error for an out-of-range timestamp.
    shifted.map_or_else(|| expr.evaluate(rows)?.into_array(rows.num_rows()), Ok)
}

/// Replaces a `ProjectionExec`, evaluating its timestamp expressions with integer arithmetic.
#[derive(Debug)]
struct ShiftedExec {
    input: Arc<dyn ExecutionPlan>,
    /// The original projection.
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
    fn casts_and_their_errors_are_those_of_the_engine() {
        let units = [TimeUnit::Second, TimeUnit::Microsecond, TimeUnit::Nanosecond];
        let kinds =
            || units.into_iter().flat_map(|unit| [None, Some(UTC), Some("+02:00")].map(|zone| (unit, zone.map(Arc::from))));
        let (mut ours, shown) = (0, |times: Result<ArrayRef>| times.map(|times| times.into_data()).map_err(|e| e.to_string()));
        for ((from, own), (to, zone)) in kinds().flat_map(|from| kinds().map(move |to| (from.clone(), to))) {
            for last in [7, i64::MAX / 1000, i64::MAX / 1000 + 1, 9_000_000_000_000, i64::MIN, i64::MAX] {
                let times = Int64Array::from(vec![Some(-1), None, Some(1_800_000_000), Some(last)]).into_data().into_builder();
                let times = make_array(times.data_type(DataType::Timestamp(from, own.clone())).build().unwrap());
                let rows = RecordBatch::try_from_iter([("t", times)]).unwrap();
                let cast: Arc<dyn PhysicalExpr> =
                    Arc::new(CastExpr::new(Arc::new(Column::new("t", 0)), DataType::Timestamp(to, zone.clone()), None));
                ours +=
                    usize::from(Shift::of(&cast, rows.schema_ref()).is_some_and(|shift| shift.times(&rows).unwrap().is_some()));
                let theirs = cast.evaluate(&rows).and_then(|times| times.into_array(rows.num_rows()));
                assert!(shown(column(&cast, &rows)) == shown(theirs), "{cast} of {from:?} {own:?} {last}");
            }
        }
        assert!(ours > 18, "{ours}");
    }

    #[test]
    fn times_and_errors_are_those_of_the_calendar() {
        for (zone, last) in [(None, 7), (None, i64::MAX), (Some("+02:00"), 7)] {
            let times = TimestampNanosecondArray::from(vec![Some(-1), None, Some(20_000 * DAY_NS - 1), Some(last)]);
            let rows = RecordBatch::try_from_iter([("t", Arc::new(times.with_timezone_opt(zone)) as ArrayRef)]).unwrap();
            for (months, days, nanoseconds) in [(0, 0, 1), (0, -400, 5), (0, 31, -1), (1, 0, 0)] {
                let by = Arc::new(Literal::new(ScalarValue::new_interval_mdn(months, days, nanoseconds)));
                let sum: Arc<dyn PhysicalExpr> = Arc::new(BinaryExpr::new(Arc::new(Column::new("t", 0)), Operator::Plus, by));
                assert_eq!(Shift::of(&sum, rows.schema_ref()).is_some(), months == 0 && zone.is_none());
                let theirs = sum.evaluate(&rows).and_then(|later| later.into_array(rows.num_rows()));
                assert_eq!(column(&sum, &rows).map_err(|e| e.to_string()), theirs.map_err(|e| e.to_string()));
            }
        }
    }
}
