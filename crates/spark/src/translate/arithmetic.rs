//! Translates arithmetic and bitwise operators, with Spark's implicit casts of their operands.

use arrow::datatypes::DataType;

use super::value::{Form, Value};
use crate::error::{SparkSqlError, SqlResult, reject};
use crate::operators::arithmetic::Operation;
use crate::syntax::ast::Literal;
use crate::syntax::types::{DAYS, DURATION, MONTHS, is_interval};
use crate::types::{common_type, timestamp_type, type_name};

pub(super) fn unary(operator: &str, operand: Value) -> SqlResult<Value> {
    let operand = match operator {
        "~" if operand.data_type.is_null() => operand.coerce(&DataType::Int32),
        _ if is_interval(&operand.data_type) => operand,
        _ => operand.into_number(&format!("`{operator}`"))?,
    };
    let data_type = operand.data_type.clone();
    match operator {
        "+" => Ok(Value { form: Form::Other, ..operand }),
        "~" if data_type.is_integer() => Ok(native("-", &Value::number(-1, &data_type), &operand)),
        "~" => reject(format!("`~` needs an integer, but got {}", type_name(&data_type)), "cast the operand to BIGINT"),
        // Unlike negation, multiplication detects overflow and keeps NaN the greatest value.
        _ if data_type.is_integer() || data_type.is_floating() => Ok(native("*", &operand, &Value::number(-1, &data_type))),
        _ if data_type == DURATION => binary("*", operand, Value::number(-1, &DataType::Int32), /* is_try */ false),
        _ => Ok(Value::new(format!("(- {})", operand.sql), data_type)),
    }
}

pub(super) fn binary(operator: &'static str, left: Value, right: Value, is_try: bool) -> SqlResult<Value> {
    let types = [left.data_type.clone(), right.data_type.clone()];
    let result = if types.iter().any(DataType::is_temporal) {
        on_times(operator, left, right, is_try)
    } else {
        on_numbers(operator, left, right, is_try)
    };
    result.ok_or_else(|| {
        SparkSqlError::new(
            format!("`{operator}` is not defined for {} and {}", type_name(&types[0]), type_name(&types[1])),
            "cast the operands",
        )
    })
}

/// Applies an operator of the default dialect to operands of one type. A long sum or product is not nested in parentheses.
fn native(operator: &'static str, left: &Value, right: &Value) -> Value {
    let continues_chain =
        matches!((&left.form, operator), (Form::Operator("+" | "-"), "+" | "-") | (Form::Operator("*" | "/"), "*" | "/"));
    let left_sql = if continues_chain { &left.sql[1..left.sql.len() - 1] } else { left.sql.as_str() };
    Value {
        sql: format!("({left_sql} {operator} {})", right.sql),
        data_type: left.data_type.clone(),
        form: Form::Operator(operator),
    }
}

/// Calls the function that implements an operator.
fn call(operator: &str, left: Value, right: Value, is_try: bool) -> Option<Value> {
    let operation = match operator {
        "+" => Operation::Add,
        "-" => Operation::Subtract,
        "*" => Operation::Multiply,
        "/" => Operation::Divide,
        "%" => Operation::Mod,
        "div" => Operation::Div,
        _ => return None,
    };
    let result_type = operation.result_type(&left.data_type, &right.data_type)?;
    Some(Value::call(&operation.function_name(is_try), &[left, right], result_type))
}

fn on_numbers(operator: &'static str, left: Value, right: Value, is_try: bool) -> Option<Value> {
    let is_bitwise = matches!(operator, "&" | "|" | "^");
    let common = match common_type(&left.data_type, &right.data_type)? {
        common @ DataType::Decimal128(..) => {
            let [left, right] =
                [left, right].map(|side| if side.data_type.is_null() { side.coerce(&common) } else { side.into_decimal() });
            return call(operator, left, right, is_try);
        }
        common if operator == "div" && (common.is_integer() || common.is_null()) => DataType::Int64,
        DataType::Null if is_bitwise => DataType::Int32,
        DataType::Null => DataType::Float64,
        common => common.is_numeric().then_some(common)?,
    };
    let target = if operator == "/" { DataType::Float64 } else { common.clone() };
    // A string is first read as the common type, so '1.5' / 2 fails.
    let [left, right] =
        [left, right].map(|side| if side.data_type == DataType::Utf8 { side.coerce(&common) } else { side }.coerce(&target));
    let has_safe_divisor =
        matches!(&right.form, Form::Literal(Literal::Number(digits, _)) if digits.parse::<f64>().is_ok_and(|x| x > 0.0));
    let is_native = match operator {
        "+" | "-" | "*" => !is_try,
        "/" | "%" => has_safe_divisor,
        _ => is_bitwise && target.is_integer(),
    };
    if is_native { Some(native(operator, &left, &right)) } else { call(operator, left, right, is_try) }
}

/// Translates an operator that has a date, a timestamp or an interval as an operand.
fn on_times(operator: &'static str, left: Value, right: Value, is_try: bool) -> Option<Value> {
    use DataType as T;
    let is_point = |data_type: &DataType| matches!(data_type, T::Date32 | T::Timestamp(..));
    // Put the point in time first in a sum, and the interval first in a product.
    let is_reversed = match operator {
        "+" => is_point(&right.data_type) || (right.data_type == T::Utf8 && is_interval(&left.data_type)),
        _ => operator == "*" && is_interval(&right.data_type),
    };
    let (left, right) = if is_reversed { (right, left) } else { (left, right) };
    let (left_type, right_type) = (left.data_type.clone(), right.data_type.clone());
    let (left, right) = match (operator, &left_type, &right_type) {
        ("+" | "-", T::Utf8, _) if is_interval(&right_type) && right_type != MONTHS => {
            return Some(call(operator, left.coerce(&timestamp_type()), right, is_try)?.coerce(&T::Utf8));
        }
        ("+" | "-", T::Date32, T::Int8 | T::Int16 | T::Int32 | T::Int64) => {
            (left, Value::call("spark_op_days", &[right.coerce(&T::Int32)], DAYS))
        }
        ("+", T::Date32 | T::Timestamp(..), T::Null) => (left, right.coerce(&DURATION)),
        ("*" | "/", _, T::Null | T::Utf8) => (left, right.coerce(&T::Float64)),
        (_, T::Null, _) | ("-", T::Utf8, T::Date32 | T::Timestamp(..)) => (left.coerce(&right_type), right),
        (_, _, T::Null) | ("-", T::Date32 | T::Timestamp(..), T::Utf8) => (left, right.coerce(&left_type)),
        _ => (left, right),
    };
    let form = if is_point(&right.data_type) { Form::Elapsed } else { Form::Other };
    Some(Value { form, ..call(operator, left, right, is_try)? })
}
