//! Separates the arithmetic of a custom metric from the arguments of its aggregates.

use arrow::datatypes::DataType;
use sheaf_sql_spec::SqlQuery;
use sheaf_sql_spec::error::{SqlError, SqlResult, reject};
use sheaf_sql_syntax::spark::ast::{Call, Expr, ExprKind, Literal};
use sheaf_sql_syntax::spark::{is_listed, parse_expression};
use sheaf_sql_syntax::with_stack;

/// Returns arithmetic over aggregates in the default dialect's syntax. The argument of each aggregate becomes a string that
/// holds a numeric Spark expression: `sum(a / 2) / 3L` gives `(sum('a / 2') / 3)`.
pub fn quote_aggregate_arguments(sql: &SqlQuery) -> Result<String, SqlError> {
    print(&parse_expression(sql)?, sql.text())
}

fn print(expr: &Expr, sql: &str) -> SqlResult<String> {
    let operand = |operand: &Expr| with_stack(|| print(operand, sql));
    Ok(match &expr.kind {
        ExprKind::Literal(Literal::Number(digits, data_type)) if *data_type != DataType::Float32 => digits.clone(),
        ExprKind::Parameter(name) if is_word(name) => format!("${name}"),
        ExprKind::Unary(sign @ ("+" | "-"), value) => format!("({sign} {})", operand(value)?),
        ExprKind::Binary(operator @ ("+" | "-" | "*" | "/"), left, right) => {
            format!("({} {operator} {})", operand(left)?, operand(right)?)
        }
        ExprKind::Cast { value, target: DataType::Float64, .. } => operand(value)?,
        ExprKind::Call(call) if is_plain(call) && call.args.len() == 1 && is_listed("sum avg mean count min max", &call.name) => {
            format!("{}('{}')", call.name, print_term(call, sql).replace('\'', "''"))
        }
        ExprKind::Call(call) if is_plain(call) && call.filter.is_none() => {
            format!("{}({})", call.name, call.args.iter().map(operand).collect::<SqlResult<Vec<_>>>()?.join(", "))
        }
        _ => {
            return reject(
                format!("`{}` is not an arithmetic expression over aggregates", &sql[expr.span.clone()]),
                "move it inside sum, avg, count, min or max, and use these without DISTINCT or OVER",
            );
        }
    })
}

fn is_word(name: &str) -> bool {
    name.chars().all(|c| c.is_alphanumeric() || c == '_')
}

fn is_plain(call: &Call) -> bool {
    is_word(&call.name) && !call.is_distinct && !call.ignores_nulls && call.within_group.is_empty() && call.window.is_none()
}

/// Returns the value that a row contributes to an aggregate, which is null if the row does not count.
fn print_term(call: &Call, sql: &str) -> String {
    let term = match (call.name.as_str(), &sql[call.args[0].span.clone()]) {
        ("count", "*") => "1".to_owned(),
        ("count", value) => format!("CASE WHEN ({value}) IS NOT NULL THEN 1 END"),
        (_, value) => value.to_owned(),
    };
    match &call.filter {
        Some(filter) => format!("CASE WHEN {} THEN {term} END", &sql[filter.span.clone()]),
        None => term,
    }
}
