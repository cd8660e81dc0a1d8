//! The `in_set` check: values must come from a list of accepted values.

use serde::Deserialize;
use serde_json::Value;
use sheaf_learn::parameter::{Range, Unsaid, row};

use super::{Arguments, COLUMNS, Kind, Plan, Scope, Test, its_rows, literal, planned, quoted};
use crate::features::Type;
use crate::features::step::as_written;

const LIST: Range = Range::Other(
    "a list of values",
    r#"{"type": "array", "items": {"type": ["string", "number", "boolean"]}, "minItems": 1, "uniqueItems": true}"#,
);

pub const KIND: Kind = Kind {
    name: "in_set",
    doc: "every value is in a list of accepted values; nulls are ignored",
    keys: &[COLUMNS, row("values", LIST, Unsaid::Needed, "the accepted values").same(&["value_set", "accepted_values", "set"])],
    same: &["accepted_values", "expect_column_values_to_be_in_set"],
    keep: as_written,
    about: its_rows,
    plan: planned::<InSet>,
};

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct InSet {
    columns: Vec<String>,
    values: Vec<Value>,
}

impl Arguments for InSet {
    fn plan(self, scope: &mut Scope<'_>) -> Plan {
        let columns = scope.columns(&self.columns, |_| true, "columns of a supported type");
        let mut tests = Vec::new();
        for column in &columns {
            let ty = scope.frame.get(column).and_then(|col| col.ty()).unwrap_or(Type::Text);
            let allowed: Option<Vec<String>> = self.values.iter().map(|value| written(value, ty)).collect();
            match allowed {
                Some(allowed) => tests.push(format!("{} NOT IN ({})", quoted(column), allowed.join(", "))),
                None => {
                    let message = format!("column `{column}` is {}, but some of the accepted values have a different type", ty.name());
                    scope.error(message, "use values of the column's type");
                    tests.push("false".to_owned());
                }
            }
        }
        let shown: Vec<String> = self.values.iter().take(5).map(ToString::to_string).collect();
        let more = if self.values.len() > shown.len() { ", …" } else { "" };
        let allowed = format!("{}{more}", shown.join(", "));
        let say = move |column: &str, broken, rows| format!("`{column}` is not one of {allowed} in {broken} of {rows} rows");
        let at = |column: &String| columns.iter().position(|other| other == column).unwrap_or_default();
        Plan::each(&columns, |column| Test::True(tests[at(column)].clone()), say)
    }
}

/// Formats a value as a SQL literal for a column of type `ty`. Returns `None` if the types are incompatible.
fn written(value: &Value, ty: Type) -> Option<String> {
    match (value, ty) {
        (Value::String(text), Type::Text) => Some(literal(text)),
        (Value::String(text), Type::Date) => Some(format!("CAST({} AS DATE)", literal(text))),
        (Value::String(text), Type::Timestamp) => Some(format!("CAST({} AS TIMESTAMP)", literal(text))),
        // For example, a postal code such as 10115 in a string column.
        (Value::Number(_) | Value::Bool(_), Type::Text) => Some(literal(&value.to_string())),
        (Value::Number(number), ty) if ty.is_number() => Some(number.to_string()),
        (Value::Bool(flag), Type::Bool) => Some(flag.to_string()),
        _ => None,
    }
}
