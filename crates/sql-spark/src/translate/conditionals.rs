//! Conditional expressions over translated values: IS NULL, CASE and COALESCE.

use sheaf_sql_functions::settings::SessionSettings;
use sheaf_sql_spec::error::SqlResult;

use super::value::{Value, unify};

pub(super) fn test_null(value: &Value, is_negated: bool) -> Value {
    Value::boolean(format!("({} IS {}NULL)", value.sql, if is_negated { "NOT " } else { "" }))
}

/// Builds a CASE from one or more conditions. An additional result is the ELSE branch.
pub(super) fn case(conditions: &[Value], results: Vec<Value>, place: &str, settings: &SessionSettings) -> SqlResult<Value> {
    let results = unify(results, place, settings)?;
    let mut clauses: Vec<String> =
        conditions.iter().zip(&results).map(|(when, then)| format!("WHEN {} THEN {}", when.sql, then.sql)).collect();
    clauses.extend(results.get(conditions.len()).map(|otherwise| format!("ELSE {}", otherwise.sql)));
    Ok(Value::new(format!("CASE {} END", clauses.join(" ")), results[0].data_type.clone()))
}

/// Returns the value where a condition is true, and otherwise null.
pub(super) fn only_if(condition: Value, value: Value) -> SqlResult<Value> {
    case(&[condition], vec![value], "CASE", &SessionSettings::default())
}

pub(super) fn coalesce(args: Vec<Value>, place: &str, settings: &SessionSettings) -> SqlResult<Value> {
    let args = unify(args, place, settings)?;
    Ok(Value::call("coalesce", &args, args[0].data_type.clone()))
}
