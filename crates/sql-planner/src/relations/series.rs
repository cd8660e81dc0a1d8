//! The table functions `range`, which excludes its end, and `generate_series`, which includes it.
//!
//! A long series of integers is a cross join of short lists, one for each digit of the row number. It is therefore never
//! held in memory. Any other series unnests the list that the scalar function of the same name returns.

use arrow::datatypes::DataType;
use datafusion::common::{Column, DFSchema, NullHandling, Result, ScalarValue};
use datafusion::logical_expr::planner::RelationPlannerContext;
use datafusion::logical_expr::{Expr, LogicalPlan, LogicalPlanBuilder, Operator, ident, lit};
use datafusion::sql::sqlparser::ast::{self, FunctionArg, FunctionArgExpr, ObjectName};
use sheaf_sql_core::rejection::reject;

use super::builder::{call, explode, filter, project};

/// The maximum number of rows in a series of integers.
const MAX_ROWS: i64 = 10_000_000_000;
/// The base of the digits.
const RADIX: i64 = 4_096;
const HINT: &str = "write range(end), range(start, end) or range(start, end, step)";

/// Returns the lowercase name of the function if it is one of this module.
pub(crate) fn function_name(name: &ObjectName) -> Option<&'static str> {
    let name = name.to_string();
    ["range", "generate_series"].into_iter().find(|known| known.eq_ignore_ascii_case(&name))
}

/// Returns the arguments of a call, or `None` if one is named or is `*`.
pub(crate) fn positional_arguments(args: &[FunctionArg]) -> Option<Vec<ast::Expr>> {
    let positional = |arg: &FunctionArg| match arg {
        FunctionArg::Unnamed(FunctionArgExpr::Expr(expr)) => Some(expr.clone()),
        _ => None,
    };
    args.iter().map(positional).collect()
}

pub(super) fn plan(name: &ObjectName, args: &[FunctionArg], context: &mut dyn RelationPlannerContext) -> Result<LogicalPlan> {
    let (Some(name), Some(args), 1..=3) = (function_name(name), positional_arguments(args), args.len()) else {
        return reject(format!("invalid arguments for the table function `{name}`"), HINT);
    };
    let args = args.into_iter().map(|arg| context.sql_to_expr(arg, &DFSchema::empty())).collect::<Result<Vec<_>>>()?;
    let integers: Option<Vec<i64>> = args.iter().map(constant_integer).collect();
    let (start, end, step) = match integers.as_deref() {
        Some(&[end]) => (0, end, 1),
        Some(&[start, end]) => (start, end, 1),
        Some(&[start, end, step]) => (start, end, step),
        _ => return list_rows(call(name, args, context)?, name),
    };
    if step == 0 {
        return reject(format!("the step of `{name}` is 0"), "use a positive or a negative step");
    }
    let distance = (i128::from(end) - i128::from(start)) * i128::from(step.signum()) + i128::from(name != "range");
    let count = distance.max(0).unsigned_abs().div_ceil(u128::from(step.unsigned_abs()));
    let Some(count) = i64::try_from(count).ok().filter(|count| *count <= MAX_ROWS) else {
        return reject(format!("`{name}` would return {count} rows, at most {MAX_ROWS} are allowed"), "use a shorter range");
    };
    if count <= RADIX {
        return list_rows(call(name, vec![lit(start), lit(end), lit(step)], context)?, name);
    }
    let (rows, number) = number_rows(count, context)?;
    project(rows, vec![(lit(start) + number * lit(step)).alias(name)])
}

/// Returns a plan with `count` rows, and an expression that numbers them from 0.
fn number_rows(count: i64, context: &dyn RelationPlannerContext) -> Result<(LogicalPlan, Expr)> {
    let digit = |stride: i64| -> Result<(LogicalPlan, Expr)> {
        let name = format!("__digit_{stride}");
        let values = call("range", vec![lit(0_i64), lit(count.min(stride * RADIX)), lit(stride)], context)?;
        Ok((list_rows(values, &name)?, ident(name)))
    };
    let ((mut rows, mut number), mut stride) = (digit(1)?, RADIX);
    while stride < count {
        // A cross join holds its left side in memory.
        let (values, value) = digit(stride)?;
        rows = LogicalPlanBuilder::from(values).cross_join(rows)?.build()?;
        number = value + number;
        stride *= RADIX;
    }
    Ok((filter(rows, number.clone().lt(lit(count)))?, number))
}

fn list_rows(list: Expr, name: &str) -> Result<LogicalPlan> {
    explode(LogicalPlanBuilder::empty(true).build()?, Vec::new(), vec![(list, Column::new_unqualified(name))], NullHandling::Drop)
}

/// Evaluates arithmetic on integer literals.
fn constant_integer(expr: &Expr) -> Option<i64> {
    match expr {
        Expr::Literal(ScalarValue::Int64(value), _) => *value,
        // A parameter is bound as a cast of a string.
        Expr::Literal(ScalarValue::Utf8(Some(digits)), _) => digits.parse().ok(),
        Expr::Negative(inner) => constant_integer(inner)?.checked_neg(),
        Expr::Cast(cast) => constant_integer(&cast.expr).filter(|value| match cast.field.data_type() {
            DataType::Int32 => i32::try_from(*value).is_ok(),
            other => *other == DataType::Int64,
        }),
        Expr::BinaryExpr(binary) => {
            let (left, right) = (constant_integer(&binary.left)?, constant_integer(&binary.right)?);
            match binary.op {
                Operator::Plus => left.checked_add(right),
                Operator::Minus => left.checked_sub(right),
                Operator::Multiply => left.checked_mul(right),
                Operator::Divide => left.checked_div(right),
                _ => None,
            }
        }
        _ => None,
    }
}
