//! Rejects expressions that DataFusion evaluates without an error, although the result is never what was meant. Most of
//! them are valid Spark SQL with another meaning. Each error suggests what to write instead.

use arrow::datatypes::DataType;
use datafusion::common::tree_node::TreeNodeRecursion;
use datafusion::common::{DFSchema, Result};
use datafusion::logical_expr::expr::{BinaryExpr, Case, InSubquery, ScalarFunction, SetComparison};
use datafusion::logical_expr::{Expr, ExprSchemable, Operator};
use sheaf_sql_core::traversal::TreeTraversal;

use super::intervals::is_comparison;
use super::reject;

/// Fields of Java's date patterns and their `strftime` equivalents.
const PATTERN_FIELDS: [(&str, &str); 17] = [
    ("yyyy", "%Y"),
    ("YYYY", "%Y"),
    ("yy", "%y"),
    ("MMMM", "%B"),
    ("MMM", "%b"),
    ("MM", "%m"),
    ("dd", "%d"),
    ("DD", "%d"),
    ("EEEE", "%A"),
    ("EEE", "%a"),
    ("E", "%a"),
    ("HH", "%H"),
    ("hh", "%I"),
    ("mm", "%M"),
    ("ss", "%S"),
    ("SSS", "%3f"),
    ("a", "%p"),
];

/// Returns an error for the first misleading construct in an expression.
pub(super) fn check(expr: &Expr, schema: &DFSchema) -> Result<()> {
    expr.apply(|expr| {
        match expr {
            Expr::BinaryExpr(BinaryExpr { op: Operator::Colon, .. }) => {
                return reject(
                    "the JSON path operator `:` is not supported yet",
                    "read a field of a struct as `column['field']`",
                );
            }
            Expr::BinaryExpr(BinaryExpr { left, op, right }) if is_comparison(*op) => check_comparison(left, right, schema)?,
            Expr::Between(between) => {
                check_comparison(&between.expr, &between.low, schema)?;
                check_comparison(&between.expr, &between.high, schema)?;
            }
            Expr::InList(list) => list.list.iter().try_for_each(|item| check_comparison(&list.expr, item, schema))?,
            Expr::Case(Case { expr: Some(value), when_then_expr, .. }) => {
                when_then_expr.iter().try_for_each(|(when, _)| check_comparison(value, when, schema))?;
            }
            Expr::InSubquery(InSubquery { expr: value, subquery, .. })
            | Expr::SetComparison(SetComparison { expr: value, subquery, .. }) => {
                let subquery_schema = subquery.subquery.schema();
                if let Some(subquery_column) = subquery_schema.iter().next() {
                    check_types((value.as_ref(), schema), (&Expr::from(subquery_column), subquery_schema.as_ref()))?;
                }
            }
            Expr::ScalarFunction(call) => check_call(call)?,
            _ => {}
        }
        Ok(TreeNodeRecursion::Continue)
    })?;
    Ok(())
}

/// Rejects a comparison of a date with an integer, which DataFusion reads as days since 1970.
fn check_comparison(left: &Expr, right: &Expr, schema: &DFSchema) -> Result<()> {
    check_types((left, schema), (right, schema))
}

/// Does the same as [`check_comparison`] for operands that each have their own schema.
fn check_types(left: (&Expr, &DFSchema), right: (&Expr, &DFSchema)) -> Result<()> {
    for ((date, date_schema), (number, number_schema)) in [(left, right), (right, left)] {
        let is_date = matches!(date.get_type(date_schema), Ok(DataType::Date32 | DataType::Date64));
        if is_date && number.get_type(number_schema).is_ok_and(|data_type| data_type.is_integer()) {
            return reject(
                format!("the date `{}` is compared with the number `{}`", date.human_display(), number.human_display()),
                "write a date in quotes, as in DATE '2024-01-31'; CAST(date AS INT) gives the days since 1970",
            );
        }
    }
    Ok(())
}

/// Rejects a Java date pattern in `to_char`, and a negative start in `substr`.
fn check_call(call: &ScalarFunction) -> Result<()> {
    let Some(Expr::Literal(second_argument, _)) = call.args.get(1) else { return Ok(()) };
    match call.name() {
        "to_char" => match second_argument.try_as_str().flatten() {
            Some(pattern) if !pattern.contains('%') && pattern.contains(char::is_alphabetic) => reject(
                format!("the date pattern '{pattern}' has no `%` field, so every row would get this same string"),
                format!("date_format and to_char take strftime patterns, such as '{}'", suggest_pattern(pattern)),
            ),
            _ => Ok(()),
        },
        "substr" | "substring" if second_argument.data_type().is_signed_integer() => match second_argument
            .to_string()
            .strip_prefix('-')
        {
            Some(count) => reject(
                format!("substr with the negative start -{count} does not count from the end of the string"),
                format!("write right(s, {count}) for the last {count} characters, or left(right(s, {count}), n) for n of them"),
            ),
            None => Ok(()),
        },
        _ => Ok(()),
    }
}

/// Translates a Java date pattern, or returns a general example if the pattern has an unknown field.
fn suggest_pattern(pattern: &str) -> String {
    let letters: Vec<char> = pattern.chars().collect();
    let translate = |run: &[char]| {
        let run: String = run.iter().collect();
        match PATTERN_FIELDS.iter().find(|(java, _)| *java == run) {
            Some((_, field)) => Some((*field).to_owned()),
            None => (!run.contains(char::is_alphabetic)).then_some(run),
        }
    };
    letters.chunk_by(|a, b| a == b).map(translate).collect::<Option<String>>().unwrap_or_else(|| "%Y-%m-%d %H:%M:%S".to_owned())
}
