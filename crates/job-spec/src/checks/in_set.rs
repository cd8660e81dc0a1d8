//! The `in_set` check: values must come from a list of accepted values.

use serde::Deserialize;
use serde_json::Value;
use sheaf_model_spec::parameter::{ParameterDefault, ParameterRange, define_parameter};
use sheaf_table_spec::feature_type::FeatureType;

use super::{
    COLUMNS, CheckArguments, CheckDefinition, CheckPlan, CheckPlanner, RowPredicate, plan_check, quote_identifier, quote_literal,
    table_rows,
};
use crate::features::step::store_unchanged;

const VALUE_LIST: ParameterRange = ParameterRange::Other(
    "a list of values",
    r#"{"type": "array", "items": {"type": ["string", "number", "boolean"]}, "minItems": 1, "uniqueItems": true}"#,
);

pub const KIND: CheckDefinition = CheckDefinition {
    name: "in_set",
    doc: "every value is in a list of accepted values; nulls are ignored",
    keys: &[
        COLUMNS,
        define_parameter("values", VALUE_LIST, ParameterDefault::Required, "the accepted values").with_aliases(&[
            "value_set",
            "accepted_values",
            "set",
        ]),
    ],
    aliases: &["accepted_values", "expect_column_values_to_be_in_set"],
    normalize: store_unchanged,
    input: table_rows,
    plan: plan_check::<InSet>,
};

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct InSet {
    columns: Vec<String>,
    values: Vec<Value>,
}

impl CheckArguments for InSet {
    fn plan(self, planner: &mut CheckPlanner<'_>) -> CheckPlan {
        let columns = planner.resolve_columns(&self.columns, |_| true, "columns of a supported type");
        let mut predicates = Vec::new();
        for column in &columns {
            let ty = planner.schema.get(column).and_then(|col| col.ty()).unwrap_or(FeatureType::Text);
            let allowed: Option<Vec<String>> = self.values.iter().map(|value| to_sql_literal(value, ty)).collect();
            match allowed {
                Some(allowed) => predicates.push(format!("{} NOT IN ({})", quote_identifier(column), allowed.join(", "))),
                None => {
                    let message =
                        format!("column `{column}` is {}, but some of the accepted values have a different type", ty.name());
                    planner.error(message, "use values of the column's type");
                    predicates.push("false".to_owned());
                }
            }
        }
        // The message lists at most five of the accepted values.
        let listed_values: Vec<String> = self.values.iter().take(5).map(ToString::to_string).collect();
        let ellipsis = if self.values.len() > listed_values.len() { ", …" } else { "" };
        let allowed = format!("{}{ellipsis}", listed_values.join(", "));
        let describe =
            move |column: &str, violations, rows| format!("`{column}` is not one of {allowed} in {violations} of {rows} rows");
        let index_of = |column: &String| columns.iter().position(|other| other == column).unwrap_or_default();
        CheckPlan::per_column(&columns, |column| RowPredicate::Sql(predicates[index_of(column)].clone()), describe)
    }
}

/// Formats a value as a SQL literal for a column of type `ty`. Returns `None` if the types are incompatible.
fn to_sql_literal(value: &Value, ty: FeatureType) -> Option<String> {
    match (value, ty) {
        (Value::String(text), FeatureType::Text) => Some(quote_literal(text)),
        (Value::String(text), FeatureType::Date) => Some(format!("CAST({} AS DATE)", quote_literal(text))),
        (Value::String(text), FeatureType::Timestamp) => Some(format!("CAST({} AS TIMESTAMP)", quote_literal(text))),
        // For example, a postal code such as 10115 in a string column.
        (Value::Number(_) | Value::Bool(_), FeatureType::Text) => Some(quote_literal(&value.to_string())),
        (Value::Number(number), ty) if ty.is_number() => Some(number.to_string()),
        (Value::Bool(flag), FeatureType::Bool) => Some(flag.to_string()),
        _ => None,
    }
}
