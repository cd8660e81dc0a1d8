//! The product of an interval and an integer, as in `t + n * INTERVAL '1 hour'`.

use std::sync::{Arc, LazyLock};

use arrow::array::{AsArray, IntervalMonthDayNanoArray};
use arrow::datatypes::{DataType, Int64Type, IntervalMonthDayNano, IntervalMonthDayNanoType, IntervalUnit, TimeUnit};
use arrow::temporal_conversions::NANOSECONDS_IN_DAY;
use datafusion::common::utils::take_function_args;
use datafusion::common::{DFSchema, DataFusionError, Result, ScalarValue};
use datafusion::logical_expr::planner::{ExprPlanner, PlannerResult, RawBinaryExpr};
use datafusion::logical_expr::{
    ColumnarValue, Expr, ExprSchemable, ScalarFunctionArgs, ScalarUDF, ScalarUDFImpl, Signature, Volatility, cast,
};
use datafusion::sql::sqlparser::ast::BinaryOperator;
use sheaf_errors::ErrorCode;
use sheaf_sql_core::rejection::reject;
use sheaf_sql_core::traversal::TreeTraversal;

use super::whole_days::WholeDays;

const NAME: &str = "interval_product";
const INTERVAL: DataType = DataType::Interval(IntervalUnit::MonthDayNano);

/// The function `interval_product(interval, n)`, and the planner that calls it for `*`.
#[derive(Debug, PartialEq, Eq, Hash)]
pub struct IntervalProduct;

impl ExprPlanner for IntervalProduct {
    fn plan_binary_op(&self, mut expr: RawBinaryExpr, schema: &DFSchema) -> Result<PlannerResult<RawBinaryExpr>> {
        if matches!(expr.op, BinaryOperator::Plus | BinaryOperator::Minus)
            && (has_time_of_day(&expr.left, schema)? || has_time_of_day(&expr.right, schema)?)
        {
            // Date arithmetic would drop the time of day.
            for operand in [&mut expr.left, &mut expr.right] {
                if matches!(operand.get_type(schema), Ok(DataType::Date32)) {
                    *operand = cast(std::mem::take(operand), DataType::Timestamp(TimeUnit::Microsecond, None));
                }
            }
        }
        let is_date = |operand: &Expr| matches!(operand.get_type(schema), Ok(DataType::Date32));
        if matches!(expr.op, BinaryOperator::Plus | BinaryOperator::Minus) && (is_date(&expr.left) || is_date(&expr.right)) {
            for operand in [&mut expr.left, &mut expr.right] {
                let is_interval = |part: &Expr| matches!(part.get_type(schema), Ok(DataType::Interval(_)));
                // An interval that is computed from literals of whole days needs no check.
                let is_source = |part: &Expr| {
                    let is_product = matches!(part, Expr::ScalarFunction(call) if call.name() == NAME);
                    let is_cast = matches!(part, Expr::Cast(cast) if is_interval(&cast.expr));
                    is_interval(part) && !is_product && !is_cast && !matches!(part, Expr::Literal(..) | Expr::BinaryExpr(_))
                };
                if is_interval(operand) && operand.exists(|part| Ok(is_source(part)))? {
                    *operand = ScalarUDF::from(WholeDays).call(vec![std::mem::take(operand)]);
                }
            }
        }
        if expr.op != BinaryOperator::Multiply {
            return Ok(PlannerResult::Original(expr));
        }
        let (interval, factor, factor_type) = match (expr.left.get_type(schema), expr.right.get_type(schema)) {
            (Ok(DataType::Interval(_)), Ok(other)) => (expr.left, expr.right, other),
            (Ok(other), Ok(DataType::Interval(_))) => (expr.right, expr.left, other),
            _ => return Ok(PlannerResult::Original(expr)),
        };
        // A sum of integers is a decimal without a fraction.
        if !factor_type.is_integer() && !matches!(factor_type, DataType::Null | DataType::Decimal128(_, 0)) {
            return reject(
                format!("an interval can only be multiplied by an integer, but `{}` is a {factor_type}", factor.human_display()),
                "use a smaller unit, as in CAST(hours * 3600 AS BIGINT) * INTERVAL '1 second'",
            );
        }
        Ok(PlannerResult::Planned(ScalarUDF::from(Self).call(vec![cast(interval, INTERVAL), cast(factor, DataType::Int64)])))
    }
}

impl ScalarUDFImpl for IntervalProduct {
    fn name(&self) -> &str {
        NAME
    }

    fn signature(&self) -> &Signature {
        static SIGNATURE: LazyLock<Signature> =
            LazyLock::new(|| Signature::exact(vec![INTERVAL, DataType::Int64], Volatility::Immutable));
        &SIGNATURE
    }

    fn return_type(&self, _: &[DataType]) -> Result<DataType> {
        Ok(INTERVAL)
    }

    fn invoke_with_args(&self, args: ScalarFunctionArgs) -> Result<ColumnarValue> {
        let [intervals, factors] = take_function_args(NAME, &args.args)?;
        let (intervals, factors) = (intervals.to_array(args.number_rows)?, factors.to_array(args.number_rows)?);
        let product = |(interval, factor): (IntervalMonthDayNano, i64)| {
            multiply(interval, factor).ok_or_else(|| {
                ErrorCode::ArithmeticError.to_error::<DataFusionError>(format!("overflow in an interval times {factor}"))
            })
        };
        let pairs = intervals.as_primitive::<IntervalMonthDayNanoType>().iter().zip(factors.as_primitive::<Int64Type>());
        let products = pairs.map(|(interval, factor)| interval.zip(factor).map(product).transpose());
        Ok(ColumnarValue::Array(Arc::new(products.collect::<Result<IntervalMonthDayNanoArray>>()?)))
    }
}

/// Returns whether an expression is an interval that is computed from a literal with a fraction of a day.
fn has_time_of_day(expr: &Expr, schema: &DFSchema) -> Result<bool> {
    let has_time = |part: &Expr| matches!(part, Expr::Literal(ScalarValue::IntervalMonthDayNano(Some(interval)), _) if interval.nanoseconds % NANOSECONDS_IN_DAY != 0);
    Ok(expr.exists(|part| Ok(has_time(part)))? && matches!(expr.get_type(schema), Ok(DataType::Interval(_))))
}

fn multiply(interval: IntervalMonthDayNano, factor: i64) -> Option<IntervalMonthDayNano> {
    let scale = |part: i32| i32::try_from(i64::from(part).checked_mul(factor)?).ok();
    Some(IntervalMonthDayNano::new(scale(interval.months)?, scale(interval.days)?, interval.nanoseconds.checked_mul(factor)?))
}
