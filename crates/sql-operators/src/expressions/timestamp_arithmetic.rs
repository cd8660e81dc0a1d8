//! Fast timestamp arithmetic in projections.
//!
//! Adding a fixed-length interval, casting to a finer unit and casting to UTC are done with integer arithmetic.
//! DataFusion converts every value to a calendar date, which costs more than reading it from a file.

use std::sync::Arc;

use arrow::array::{Array, ArrayRef, AsArray, Int64Array, RecordBatch, make_array};
use arrow::compute::cast;
use arrow::datatypes::{DataType, Int64Type, Schema, TimeUnit};
use datafusion::common::{Result, ScalarValue};
use datafusion::logical_expr::Operator;
use datafusion::physical_expr::expressions::{BinaryExpr, CastExpr, Literal};
use datafusion::physical_expr::{PhysicalExpr, ScalarFunctionExpr};
use sheaf_data_formats::types::UTC;
use sheaf_sql_functions::workarounds::keep_cast;

const DAY_NS: i64 = 86_400_000_000_000;

/// The distance from the Unix epoch, in seconds, within which a timestamp is always a valid calendar date (about 30,000
/// years).
const CALENDAR_SECONDS: i64 = 1_000_000_000_000;

/// Returns whether an expression can be evaluated with integer arithmetic.
pub(super) fn is_timestamp_arithmetic(expr: &Arc<dyn PhysicalExpr>, schema: &Schema) -> bool {
    LinearTimestampExpr::from_expr(expr, schema).is_some()
}

/// A timestamp expression of the form `time * factor + offset`.
struct LinearTimestampExpr<'e> {
    time: &'e Arc<dyn PhysicalExpr>,
    factor: i64,
    offset: i64,
    /// The unit and time zone of the result.
    result_type: (TimeUnit, Option<Arc<str>>),
}

fn ticks_per_second(unit: TimeUnit) -> i64 {
    match unit {
        TimeUnit::Second => 1,
        TimeUnit::Millisecond => 1_000,
        TimeUnit::Microsecond => 1_000_000,
        TimeUnit::Nanosecond => 1_000_000_000,
    }
}

impl<'e> LinearTimestampExpr<'e> {
    fn from_expr(expr: &'e Arc<dyn PhysicalExpr>, schema: &Schema) -> Option<Self> {
        Self::from_sum(expr, schema).or_else(|| Self::from_cast(expr, schema))
    }

    /// Matches `timestamp + interval`, unless the interval has months or the timestamp has a time zone: their lengths
    /// vary.
    fn from_sum(expr: &'e Arc<dyn PhysicalExpr>, schema: &Schema) -> Option<Self> {
        let sum = expr.downcast_ref::<BinaryExpr>().filter(|sum| *sum.op() == Operator::Plus)?;
        let ScalarValue::IntervalMonthDayNano(Some(interval)) = sum.right().downcast_ref::<Literal>()?.value() else {
            return None;
        };
        let is_fixed =
            interval.months == 0 && sum.left().data_type(schema).ok()? == DataType::Timestamp(TimeUnit::Nanosecond, None);
        let offset = i64::from(interval.days).checked_mul(DAY_NS)?.checked_add(interval.nanoseconds)?;
        let (time, factor) = Self::from_cast(sum.left(), schema).map_or((sum.left(), 1), |cast| (cast.time, cast.factor));
        is_fixed.then_some(Self { time, factor, offset, result_type: (TimeUnit::Nanosecond, None) })
    }

    /// Matches a lossless cast between timestamp types. The cast may be wrapped in `keep_cast`.
    fn from_cast(expr: &'e Arc<dyn PhysicalExpr>, schema: &Schema) -> Option<Self> {
        let keep_cast_call = expr.downcast_ref::<ScalarFunctionExpr>().filter(|call| call.name() == keep_cast::NAME);
        let cast = keep_cast_call.and_then(|call| call.args().first()).unwrap_or(expr).downcast_ref::<CastExpr>()?;
        let (DataType::Timestamp(from, from_zone), DataType::Timestamp(to, zone)) =
            (&cast.expr().data_type(schema).ok()?, cast.cast_type())
        else {
            return None;
        };
        let is_utc = |zone: &Option<Arc<str>>| zone.as_deref().is_none_or(|zone| zone == UTC);
        let (factor, result_type) = (ticks_per_second(*to) / ticks_per_second(*from), (*to, zone.clone()));
        // Accept only casts that change the type, do not lose precision (`factor` would be 0) and involve no time zone
        // other than UTC.
        (factor > 0 && (from, from_zone) != (to, zone) && is_utc(from_zone) && is_utc(zone)).then_some(Self {
            time: cast.expr(),
            factor,
            offset: 0,
            result_type,
        })
    }

    /// Evaluates the expression. Returns `None` if any value, even one in a null slot, is near the limits of its type
    /// or of the calendar.
    fn evaluate(&self, rows: &RecordBatch) -> Result<Option<ArrayRef>> {
        let times = cast(&self.time.evaluate(rows)?.into_array(rows.num_rows())?, &DataType::Int64)?;
        let (times, (unit, zone)) = (times.as_primitive::<Int64Type>(), self.result_type.clone());
        let max_result = CALENDAR_SECONDS.saturating_mul(ticks_per_second(unit)).saturating_sub(self.offset.saturating_abs());
        let (max_input, mut out_of_range) = ((max_result / self.factor) as u64, false);
        let results = times.values().iter().map(|timestamp| {
            out_of_range |= timestamp.unsigned_abs() >= max_input;
            timestamp.wrapping_mul(self.factor).wrapping_add(self.offset)
        });
        let results = Int64Array::new(results.collect::<Vec<i64>>().into(), times.nulls().cloned());
        let builder = results.into_data().into_builder().data_type(DataType::Timestamp(unit, zone));
        Ok(if out_of_range { None } else { Some(make_array(builder.build()?)) })
    }
}

/// Evaluates one projection expression, with integer arithmetic if possible.
pub(super) fn evaluate_column(expr: &Arc<dyn PhysicalExpr>, rows: &RecordBatch) -> Result<ArrayRef> {
    let fast_result = LinearTimestampExpr::from_expr(expr, rows.schema_ref())
        .map(|linear_expr| linear_expr.evaluate(rows))
        .transpose()?
        .flatten();
    // Fall back to DataFusion, which also reports the error for an out-of-range timestamp.
    fast_result.map_or_else(|| expr.evaluate(rows)?.into_array(rows.num_rows()), Ok)
}

#[cfg(test)]
mod tests {
    #![expect(clippy::unwrap_used, reason = "tests")]

    use arrow::array::TimestampNanosecondArray;
    use datafusion::physical_expr::expressions::Column;

    use super::*;

    #[test]
    fn casts_and_their_errors_match_datafusion() {
        let units = [TimeUnit::Second, TimeUnit::Microsecond, TimeUnit::Nanosecond];
        let timestamp_types =
            || units.into_iter().flat_map(|unit| [None, Some(UTC), Some("+02:00")].map(|zone| (unit, zone.map(Arc::from))));
        let (mut fast_path_count, comparable) =
            (0, |times: Result<ArrayRef>| times.map(|times| times.into_data()).map_err(|e| e.to_string()));
        for ((from, from_zone), (to, zone)) in
            timestamp_types().flat_map(|from| timestamp_types().map(move |to| (from.clone(), to)))
        {
            for last in [7, i64::MAX / 1000, i64::MAX / 1000 + 1, 9_000_000_000_000, i64::MIN, i64::MAX] {
                let times = Int64Array::from(vec![Some(-1), None, Some(1_800_000_000), Some(last)]).into_data().into_builder();
                let times = make_array(times.data_type(DataType::Timestamp(from, from_zone.clone())).build().unwrap());
                let rows = RecordBatch::try_from_iter([("t", times)]).unwrap();
                let cast: Arc<dyn PhysicalExpr> =
                    Arc::new(CastExpr::new(Arc::new(Column::new("t", 0)), DataType::Timestamp(to, zone.clone()), None));
                fast_path_count += usize::from(
                    LinearTimestampExpr::from_expr(&cast, rows.schema_ref())
                        .is_some_and(|linear_expr| linear_expr.evaluate(&rows).unwrap().is_some()),
                );
                let expected = cast.evaluate(&rows).and_then(|times| times.into_array(rows.num_rows()));
                assert!(
                    comparable(evaluate_column(&cast, &rows)) == comparable(expected),
                    "{cast} of {from:?} {from_zone:?} {last}"
                );
            }
        }
        assert!(fast_path_count > 18, "{fast_path_count}");
    }

    #[test]
    fn interval_addition_and_its_errors_match_datafusion() {
        for (zone, last) in [(None, 7), (None, i64::MAX), (Some("+02:00"), 7)] {
            let times = TimestampNanosecondArray::from(vec![Some(-1), None, Some(20_000 * DAY_NS - 1), Some(last)]);
            let rows = RecordBatch::try_from_iter([("t", Arc::new(times.with_timezone_opt(zone)) as ArrayRef)]).unwrap();
            for (months, days, nanoseconds) in [(0, 0, 1), (0, -400, 5), (0, 31, -1), (1, 0, 0)] {
                let interval = Arc::new(Literal::new(ScalarValue::new_interval_mdn(months, days, nanoseconds)));
                let sum: Arc<dyn PhysicalExpr> =
                    Arc::new(BinaryExpr::new(Arc::new(Column::new("t", 0)), Operator::Plus, interval));
                assert_eq!(LinearTimestampExpr::from_expr(&sum, rows.schema_ref()).is_some(), months == 0 && zone.is_none());
                let expected = sum.evaluate(&rows).and_then(|later| later.into_array(rows.num_rows()));
                assert_eq!(evaluate_column(&sum, &rows).map_err(|e| e.to_string()), expected.map_err(|e| e.to_string()));
            }
        }
    }
}
