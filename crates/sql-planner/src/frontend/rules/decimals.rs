//! Comparisons and arithmetic of decimals with floats, and with literals such as `1234.56`.
//!
//! DataFusion compares a double with a decimal by casting it to a decimal with 15 places. That turns small doubles into
//! zero, fails for large ones, and shows the binary rounding error of the others. A literal, which is a double too, would
//! differ from the decimal that is written the same way. Literals therefore become decimals, and any other float makes
//! the decimal a float.

use std::sync::Arc;

use arrow::datatypes::DataType;
use datafusion::common::tree_node::{Transformed, TreeNodeRecursion};
use datafusion::common::{DFSchema, Result, ScalarValue};
use datafusion::functions::math::expr_fn::round;
use datafusion::logical_expr::{Expr, ExprSchemable, LogicalPlan, Operator, Projection, cast, lit};
use sheaf_sql_core::traversal::TreeTraversal;

use super::intervals::is_comparison;
use crate::number_literals::MAX_DIGITS;
use crate::workarounds::decorrelation::columns;

/// Gives the floats and the decimals of each comparison one type.
pub(super) fn rewrite_comparisons(expr: Expr, schema: &DFSchema) -> Result<Transformed<Expr>> {
    expr.transform_up(|mut expr| {
        let is_changed = match &mut expr {
            Expr::BinaryExpr(binary) if is_comparison(binary.op) => unify(vec![&mut binary.left, &mut binary.right], schema),
            Expr::Between(between) => unify(vec![&mut between.expr, &mut between.low, &mut between.high], schema),
            Expr::InList(list) => unify(std::iter::once(&mut *list.expr).chain(&mut list.list).collect(), schema),
            Expr::Case(case) => {
                let values = case.when_then_expr.iter_mut().map(|(when, _)| when);
                unify(case.expr.iter_mut().chain(values).map(AsMut::as_mut).collect(), schema)
            }
            Expr::InSubquery(test) => unify_with_subquery(&mut test.expr, schema, &mut test.subquery.subquery)?,
            Expr::SetComparison(test) => unify_with_subquery(&mut test.expr, schema, &mut test.subquery.subquery)?,
            _ => false,
        };
        Ok(Transformed::new_transformed(expr, is_changed))
    })
}

/// Does the same for the keys of USING, INTERSECT and EXCEPT.
pub(super) fn rewrite_join_keys(mut node: LogicalPlan) -> Result<Transformed<LogicalPlan>> {
    let mut is_changed = false;
    if let LogicalPlan::Join(join) = &mut node {
        for (left, right) in &mut join.on {
            let left_type = left.get_type(join.left.schema())?;
            let right_type = right.get_type(join.right.schema())?;
            is_changed |= cast_to_float(left, &left_type, &right_type) | cast_to_float(right, &right_type, &left_type);
        }
    }
    Ok(Transformed::new_transformed(node, is_changed))
}

/// Rewrites the operands of one comparison, and returns whether it changed any.
fn unify(mut operands: Vec<&mut Expr>, schema: &DFSchema) -> bool {
    // The analyzer reports an operand without a type.
    let types: Vec<DataType> = operands.iter().map(|operand| operand.get_type(schema).unwrap_or(DataType::Null)).collect();
    if !types.iter().any(DataType::is_decimal) {
        return false;
    }

    // A term of literals, such as `0.06 + 0.01`, is meant as a decimal. DataFusion's rounding makes it one.
    let mut has_float = false;
    for (operand, _) in operands.iter_mut().zip(&types).filter(|(_, data_type)| data_type.is_floating()) {
        visit_operands(operand, &mut |leaf: &mut Expr| {
            has_float |= to_decimal(leaf).is_none() && leaf.get_type(schema).is_ok_and(|data_type| data_type.is_floating());
        });
    }

    let float = if types.contains(&DataType::Float64) { DataType::Float64 } else { DataType::Float32 };
    let mut is_changed = false;
    for (operand, data_type) in operands.into_iter().zip(&types) {
        if has_float {
            is_changed |= cast_to_float(operand, data_type, &float);
        } else if let Some(decimal) = to_decimal(operand) {
            *operand = lit(decimal);
            is_changed = true;
        }
    }
    is_changed
}

/// Does the same for a value and the column of a subquery.
fn unify_with_subquery(value: &mut Expr, schema: &DFSchema, subquery: &mut Arc<LogicalPlan>) -> Result<bool> {
    let (Ok([mut column]), Ok(value_type)) = (<[Expr; 1]>::try_from(columns(subquery)), value.get_type(schema)) else {
        return Ok(false);
    };
    let column_type = column.get_type(subquery.schema())?;
    if let Some(decimal) = to_decimal(value).filter(|_| column_type.is_decimal()) {
        *value = lit(decimal);
        return Ok(true);
    }
    if cast_to_float(&mut column, &column_type, &value_type) {
        let name = subquery.schema().field(0).name();
        *subquery = Arc::new(LogicalPlan::Projection(Projection::try_new(vec![column.alias(name)], Arc::clone(subquery))?));
        return Ok(true);
    }
    Ok(cast_to_float(value, &value_type, &column_type))
}

/// Casts a decimal to the type that it is compared with, if that is a float. Returns whether it did.
fn cast_to_float(value: &mut Expr, data_type: &DataType, other: &DataType) -> bool {
    let is_mixed = data_type.is_decimal() && other.is_floating();
    if is_mixed {
        *value = cast(std::mem::take(value), other.clone());
    }
    is_mixed
}

/// Replaces the float literals by decimals in each term whose other operands are decimals and integers. This changes its type.
pub(super) fn rewrite_arithmetic(expr: Expr, schema: &DFSchema) -> Result<Transformed<Expr>> {
    expr.transform_down(|mut expr| {
        // A decimal quotient has only four more places, which `amount * 1.0 / total` is written to avoid.
        if is_quotient(&expr) {
            return Ok(Transformed::new(expr, /* transformed */ false, TreeNodeRecursion::Jump));
        }
        let mut types: Vec<DataType> = Vec::new();
        visit_operands(&mut expr, &mut |operand: &mut Expr| {
            if to_decimal(operand).is_none() {
                // The analyzer reports an operand without a type.
                types.push(operand.get_type(schema).unwrap_or(DataType::Float64));
            }
        });
        if !types.iter().any(DataType::is_decimal) || types.iter().any(DataType::is_floating) {
            return Ok(Transformed::no(expr));
        }

        let mut has_changed = false;
        visit_operands(&mut expr, &mut |operand: &mut Expr| {
            if let Some(decimal) = to_decimal(operand) {
                *operand = lit(decimal);
                has_changed = true;
            }
        });
        Ok(Transformed::new_transformed(expr, has_changed))
    })
}

/// Scales both sides of a quotient of decimals and literals to integers, which doubles hold exactly. The result is then
/// the double that is nearest to the true quotient: `3.30 / 1.1` is 3, and not 2.9999999999999996.
pub(super) fn rewrite_quotients(expr: Expr, schema: &DFSchema) -> Result<Transformed<Expr>> {
    expr.transform_up(|expr| {
        let Expr::BinaryExpr(binary) = &expr else { return Ok(Transformed::no(expr)) };
        if binary.op != Operator::Divide || !expr.get_type(schema).is_ok_and(|data_type| data_type.is_floating()) {
            return Ok(Transformed::no(expr));
        }
        // The sum of the two sides has the larger of their scales, if both are exact.
        let sum = rewrite_arithmetic(binary.left.as_ref().clone() + binary.right.as_ref().clone(), schema)?.data;
        let Ok(DataType::Decimal128(_, scale @ 1..=15)) = sum.get_type(schema) else { return Ok(Transformed::no(expr)) };
        let factor = 10_i64.pow(scale.unsigned_abs().into()) as f64;
        expr.map_children(|side| Ok(Transformed::yes(round(vec![cast(side, DataType::Float64) * lit(factor)]))))
    })
}

fn is_quotient(expr: &Expr) -> bool {
    match expr {
        Expr::BinaryExpr(binary) => binary.op == Operator::Divide,
        Expr::AggregateFunction(call) => call.func.name() == "avg",
        Expr::WindowFunction(call) => call.fun.name() == "avg",
        _ => false,
    }
}

/// Visits the values that an expression adds, multiplies or chooses from.
fn visit_operands(expr: &mut Expr, visit: &mut dyn FnMut(&mut Expr)) {
    match expr {
        Expr::BinaryExpr(binary)
            if matches!(binary.op, Operator::Plus | Operator::Minus | Operator::Multiply | Operator::Modulo) =>
        {
            visit_operands(&mut binary.left, visit);
            visit_operands(&mut binary.right, visit);
        }
        Expr::Negative(operand) => visit_operands(operand, visit),
        Expr::Case(case) => {
            for result in case.when_then_expr.iter_mut().map(|(_, then)| then).chain(&mut case.else_expr) {
                visit_operands(result, visit);
            }
        }
        Expr::ScalarFunction(call) if ["coalesce", "greatest", "least", "nullif", "nvl"].contains(&call.name()) => {
            for argument in &mut call.args {
                visit_operands(argument, visit);
            }
        }
        _ => visit(expr),
    }
}

fn to_decimal(expr: &Expr) -> Option<ScalarValue> {
    let number: f64 = match expr {
        Expr::Literal(ScalarValue::Float64(number), _) => (*number)?,
        // A parameter is bound in this form.
        Expr::Cast(cast) if *cast.field.data_type() == DataType::Float64 => {
            cast.expr.as_literal()?.try_as_str()??.parse().ok()?
        }
        _ => return None,
    };
    let text = number.to_string();
    let (whole, fraction) = text.split_once('.').unwrap_or((&text, ""));
    let digits = whole.trim_start_matches('-').len() + fraction.len();
    let unscaled = format!("{whole}{fraction}").parse().ok()?;
    (digits <= MAX_DIGITS).then_some(ScalarValue::Decimal128(Some(unscaled), digits as u8, fraction.len() as i8))
}
