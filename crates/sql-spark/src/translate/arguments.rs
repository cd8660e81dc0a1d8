//! Argument checks and conversions that scalar, aggregate, window and table functions share.

use arrow::datatypes::DataType;
use sheaf_sql_spec::error::{SqlError, SqlResult, reject};
use sheaf_sql_syntax::spark::ast::{Call, Expr, ExprKind, Literal};

use super::value::{Form, Value};

/// Rejects the clauses that only aggregate and window functions take.
pub(super) fn check_plain(call: &Call) -> SqlResult<()> {
    if call.is_distinct || call.ignores_nulls || call.filter.is_some() || call.window.is_some() || !call.within_group.is_empty() {
        return reject(
            format!("{} is not an aggregate or window function", call.name),
            "remove DISTINCT, FILTER, IGNORE NULLS, WITHIN GROUP and OVER",
        );
    }
    Ok(())
}

pub(super) fn wrong_argument_count<T>(name: &str, count: usize) -> SqlResult<T> {
    reject(format!("wrong number of arguments for {name}: {count}"), "see the function's description in Spark's documentation")
}

/// Prints a numeric literal without a cast, so that the planner sees its value.
pub(super) fn to_plain_literal(value: Value) -> Value {
    match &value.form {
        Form::Literal(Literal::Number(digits, DataType::Decimal128(_, 1..) | DataType::Float64)) => {
            Value { sql: format!("({digits})"), data_type: DataType::Float64, form: value.form.clone() }
        }
        _ if value.as_integer().is_some() => value.coerce(&DataType::Int64),
        _ => value,
    }
}

/// Evaluates an expression that must be a constant integer.
pub(super) fn constant_integer(expr: &Expr, place: &str) -> SqlResult<i64> {
    let number = match &expr.kind {
        ExprKind::Binary(operator @ ("+" | "-" | "*"), left, right) => {
            let (left, right) = (constant_integer(left, place)?, constant_integer(right, place)?);
            match *operator {
                "+" => left.checked_add(right),
                "-" => left.checked_sub(right),
                _ => left.checked_mul(right),
            }
        }
        ExprKind::Literal(literal) => Value::literal(literal.clone()).as_integer(),
        _ => None,
    };
    number.map_or_else(|| reject(format!("{place} must be a constant integer"), "write a number"), Ok)
}

pub(super) fn misplaced_row_function(name: &str) -> SqlError {
    SqlError::unsupported(
        &format!("{name}() in this place"),
        "compute it in a SELECT of its own in WITH or a view, without aggregates, generators, lambdas or recursion; or use \
         hash_random(seed, key, …)",
    )
}
