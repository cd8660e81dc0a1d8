//! Translates arithmetic and bitwise operators, with Spark's implicit casts of their operands.

use arrow::datatypes::{DataType, TimeUnit};
use sheaf_sql_functions::operators::arithmetic::ArithmeticOperation;
use sheaf_sql_functions::settings::SessionSettings;
use sheaf_sql_functions::values::intervals::{DAYS, DURATION, MONTHS, is_interval};
use sheaf_sql_functions::values::types::{common_type_in_mode, is_instant, timestamp_type, type_name};
use sheaf_sql_spec::error::{SqlError, SqlResult, reject};
use sheaf_sql_syntax::spark::ast::Literal;

use super::value::{Form, Value};

/// The depth from which wrapping arithmetic gets further arguments, to stay within the planner's limit on nesting.
const MAX_NESTED_CALLS: usize = 8;

pub(super) fn unary(operator: &str, operand: Value, settings: &SessionSettings) -> SqlResult<Value> {
    let operand = match operator {
        "~" if operand.data_type.is_null() => operand.coerce(&DataType::Int32),
        _ if is_interval(&operand.data_type) => operand,
        _ => operand.into_number(&format!("`{operator}`"), settings)?,
    };
    let data_type = operand.data_type.clone();
    match operator {
        "+" => Ok(Value { form: Form::Other, ..operand }),
        "~" if data_type.is_integer() => Ok(native("-", &Value::number(-1, &data_type), &operand)),
        "~" => reject(format!("`~` needs an integer, but got {}", type_name(&data_type)), "cast the operand to BIGINT"),
        _ if settings.is_legacy && data_type.is_integer() => Ok(wrapping("*", operand, Value::number(-1, &data_type))),
        // Unlike negation, multiplication detects overflow and keeps NaN the greatest value.
        _ if data_type.is_integer() || data_type.is_floating() => Ok(native("*", &operand, &Value::number(-1, &data_type))),
        _ if data_type == DURATION => {
            binary("*", operand, Value::number(-1, &DataType::Int32), /* is_try */ false, settings)
        }
        _ => Ok(Value::new(format!("(- {})", operand.sql), data_type)),
    }
}

pub(super) fn binary(
    operator: &'static str,
    left: Value,
    right: Value,
    is_try: bool,
    settings: &SessionSettings,
) -> SqlResult<Value> {
    let types = [left.data_type.clone(), right.data_type.clone()];
    let result = if types.iter().any(DataType::is_temporal) {
        on_times(operator, left, right, is_try, settings)
    } else {
        on_numbers(operator, left, right, is_try, settings)
    };
    result.ok_or_else(|| {
        SqlError::new(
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

/// Adds, subtracts or multiplies integers of one type, and ignores an overflow.
fn wrapping(operator: &str, left: Value, right: Value) -> Value {
    let opening = match operator {
        "+" => "spark_op_wrapping_add(",
        // A chain of additions and subtractions can then be one call.
        "-" => {
            let minus_one = Value::number(-1, &right.data_type);
            return wrapping("+", left, wrapping("*", right, minus_one));
        }
        _ => "spark_op_wrapping_multiply(",
    };
    let sql = match left.sql.strip_suffix(')').filter(|sql| sql.starts_with(&opening.repeat(MAX_NESTED_CALLS))) {
        Some(unclosed) => format!("{unclosed}, {})", right.sql),
        None => format!("{opening}{}, {})", left.sql, right.sql),
    };
    Value::new(sql, left.data_type)
}

/// Returns an operand of arithmetic on numbers. With ANSI mode off, a string is always read as a double.
pub(super) fn promote_string(operand: Value, settings: &SessionSettings) -> Value {
    if settings.is_legacy && operand.data_type == DataType::Utf8 {
        operand.coerce_in(&DataType::Float64, settings)
    } else {
        operand
    }
}

/// Calls the function that implements an operator.
fn call(operator: &str, left: Value, right: Value, is_try: bool) -> Option<Value> {
    let operation = match operator {
        "+" => ArithmeticOperation::Add,
        "-" => ArithmeticOperation::Subtract,
        "*" => ArithmeticOperation::Multiply,
        "/" => ArithmeticOperation::Divide,
        "%" => ArithmeticOperation::Mod,
        "div" => ArithmeticOperation::Div,
        _ => return None,
    };
    let result_type = operation.result_type(&left.data_type, &right.data_type)?;
    Some(Value::call(&operation.function_name(is_try), &[left, right], result_type))
}

fn on_numbers(operator: &'static str, left: Value, right: Value, is_try: bool, settings: &SessionSettings) -> Option<Value> {
    let is_bitwise = matches!(operator, "&" | "|" | "^");
    let gives_null = is_try || settings.is_legacy;
    let [left, right] = [left, right].map(|side| promote_string(side, settings));
    let common = match common_type_in_mode(&left.data_type, &right.data_type, settings.is_legacy)? {
        common @ DataType::Decimal128(..) => {
            let [left, right] =
                [left, right].map(|side| if side.data_type.is_null() { side.coerce(&common) } else { side.into_decimal() });
            return call(operator, left, right, gives_null);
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
        "+" | "-" | "*" if settings.is_legacy && !is_try && target.is_integer() => return Some(wrapping(operator, left, right)),
        "+" | "-" | "*" => !is_try,
        "/" | "%" => has_safe_divisor,
        _ => is_bitwise && target.is_integer(),
    };
    if is_native { Some(native(operator, &left, &right)) } else { call(operator, left, right, gives_null) }
}

/// Translates an operator that has a date, a timestamp or an interval as an operand.
fn on_times(operator: &'static str, left: Value, right: Value, is_try: bool, settings: &SessionSettings) -> Option<Value> {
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
            let time = left.coerce_in(&timestamp_type(), settings);
            return Some(call_in_zone(operator, time, right, is_try, settings)?.coerce_in(&T::Utf8, settings));
        }
        ("+" | "-", T::Date32, T::Int8 | T::Int16 | T::Int32 | T::Int64) => {
            (left, Value::call("spark_op_days", &[right.coerce(&T::Int32)], DAYS))
        }
        ("+", T::Date32 | T::Timestamp(..), T::Null) => (left, right.coerce(&DURATION)),
        ("*" | "/", _, T::Null | T::Utf8) => (left, right.coerce_in(&T::Float64, settings)),
        (_, T::Null, _) | ("-", T::Utf8, T::Date32 | T::Timestamp(..)) => (left.coerce_in(&right_type, settings), right),
        (_, _, T::Null) | ("-", T::Date32 | T::Timestamp(..), T::Utf8) => (left, right.coerce_in(&left_type, settings)),
        _ => (left, right),
    };
    let form = if is_point(&right.data_type) { Form::Elapsed } else { Form::Other };
    Some(Value { form, ..call_in_zone(operator, left, right, is_try, settings)? })
}

/// Like [`call`], but counts days on the calendar of the session's time zone, where one can have 23 or 25 hours.
fn call_in_zone(operator: &str, left: Value, right: Value, is_try: bool, settings: &SessionSettings) -> Option<Value> {
    let in_utc = call(operator, left.clone(), right.clone(), is_try)?;
    if settings.zone.is_utc() {
        return Some(in_utc);
    }
    if is_instant(&in_utc.data_type) {
        let name = if operator == "+" { "add_interval" } else { "subtract_interval" };
        let args = [left.coerce_in(&in_utc.data_type, settings), right];
        return Some(Value::call_in(name, &args, in_utc.data_type, &settings.with_legacy(is_try)));
    }
    let local_time = DataType::Timestamp(TimeUnit::Microsecond, None);
    let [left, right] =
        [left, right].map(|side| if is_instant(&side.data_type) { side.coerce_in(&local_time, settings) } else { side });
    call(operator, left, right, is_try)
}
