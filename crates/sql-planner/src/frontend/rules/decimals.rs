//! Exact comparisons and arithmetic of decimals with literals such as `1234.56`.
//!
//! Such a literal is a double. DataFusion casts it to a decimal with 15 places, whose last digits show the binary rounding
//! error, so that it differs from the decimal that is written the same way.

use arrow::datatypes::DataType;
use datafusion::common::tree_node::{Transformed, TreeNodeRecursion};
use datafusion::common::{DFSchema, Result, ScalarValue};
use datafusion::functions::math::expr_fn::round;
use datafusion::logical_expr::{Expr, ExprSchemable, Operator, cast, lit};
use sheaf_sql_core::traversal::TreeTraversal;

use super::intervals::is_comparison;
use crate::number_literals::MAX_DIGITS;

/// Replaces each float literal that is compared with a decimal by the decimal with the same text.
pub(super) fn rewrite_comparisons(expr: Expr, schema: &DFSchema) -> Result<Transformed<Expr>> {
    expr.transform_up(|mut expr| {
        let operands: Vec<&mut Expr> = match &mut expr {
            Expr::BinaryExpr(binary) if is_comparison(binary.op) => vec![&mut *binary.left, &mut *binary.right],
            Expr::Between(between) => vec![&mut *between.expr, &mut *between.low, &mut *between.high],
            Expr::InList(list) => std::iter::once(&mut *list.expr).chain(&mut list.list).collect(),
            Expr::Case(case) => {
                case.expr.iter_mut().chain(case.when_then_expr.iter_mut().map(|(when, _)| when)).map(AsMut::as_mut).collect()
            }
            _ => Vec::new(),
        };
        let is_mixed = operands.iter().any(|operand| to_decimal(operand).is_some())
            && operands.iter().any(|operand| operand.get_type(schema).is_ok_and(|data_type| data_type.is_decimal()));
        if !is_mixed {
            return Ok(Transformed::no(expr));
        }
        for operand in operands {
            if let Some(decimal) = to_decimal(operand) {
                *operand = lit(decimal);
            }
        }
        Ok(Transformed::yes(expr))
    })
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
