//! Statement text and bound parameters. The value of a parameter never becomes part of the text.

use std::sync::Arc;

use arrow::array::{ArrayRef, BooleanArray, Date32Array, Float64Array, Int64Array, StringArray, TimestampMicrosecondArray};
use arrow::compute::cast;
use arrow::compute::kernels::cast_utils::{Parser as _, string_to_datetime};
use arrow::datatypes::{DataType, Date32Type};
use sheaf_data_formats::database::extraction::ExtractRequest;
use sheaf_data_formats::database::query::DatabaseQuery;
use sheaf_data_formats::database::scan::{ColumnTest, DatabaseScan};
use sheaf_table_spec::{JobParam, quote_identifier};

use crate::error::ExtractError;

/// Returns the text of a query, and the values of its placeholders. `placeholder` receives the first index of each value.
pub fn render(query: &DatabaseQuery, placeholder: fn(usize, &JobParam) -> String) -> (String, Vec<&JobParam>) {
    match query {
        DatabaseQuery::Table(name) => (format!("SELECT * FROM {}", quote_table(name)), Vec::new()),
        DatabaseQuery::Sql { parts, rest } => {
            let mut sql = String::new();
            for (index, (text, value)) in parts.iter().enumerate() {
                sql.push_str(text);
                // GROUP BY recognizes a selected expression only if their placeholders are equal.
                let first = parts.iter().position(|(_, earlier)| match (earlier, value) {
                    (JobParam::Float(earlier), JobParam::Float(value)) => earlier.to_bits() == value.to_bits(),
                    _ => earlier == value,
                });
                sql.push_str(&placeholder(first.unwrap_or(index), value));
            }
            sql.push_str(rest);
            (sql, parts.iter().map(|(_, value)| value).collect())
        }
    }
}

/// Quotes each part of a dotted name.
pub fn quote_table(name: &str) -> String {
    name.split('.').map(quote_identifier).collect::<Vec<_>>().join(".")
}

/// Returns the WHERE clause for the tests of a request that `render_test` accepts, and the limit that applies after it.
pub fn render_filter<V>(
    request: &ExtractRequest,
    values: &mut Vec<V>,
    render_test: impl Fn(&str, &ColumnTest, &mut Vec<V>) -> Option<String>,
) -> (String, Option<u64>) {
    let Some(DatabaseScan { condition: Some(condition), limit, .. }) = &request.scan else {
        return (String::new(), request.row_limit);
    };
    let mut is_exact = true;
    let clause = condition.render(values, &mut is_exact, &render_test).map(|sql| format!(" WHERE {sql}"));
    (clause.unwrap_or_default(), request.row_limit.into_iter().chain(limit.filter(|_| is_exact)).min())
}

/// Returns a LIMIT clause, or nothing.
pub fn limit_clause(row_limit: Option<u64>) -> String {
    row_limit.map(|rows| format!(" LIMIT {rows}")).unwrap_or_default()
}

/// Returns a value as an array of its own type.
pub fn to_array(value: &JobParam) -> Result<ArrayRef, ExtractError> {
    let array: ArrayRef = match value {
        JobParam::Bool(value) => Arc::new(BooleanArray::from(vec![*value])),
        JobParam::Int(value) => Arc::new(Int64Array::from(vec![*value])),
        JobParam::Float(value) => Arc::new(Float64Array::from(vec![*value])),
        JobParam::Text(text) => Arc::new(StringArray::from(vec![text.as_str()])),
        JobParam::Date(text) => {
            let days = Date32Type::parse(text).ok_or_else(|| ExtractError::Invalid(format!("`{text}` is not a date")))?;
            Arc::new(Date32Array::from(vec![days]))
        }
        JobParam::Timestamp(text) => {
            Arc::new(TimestampMicrosecondArray::from(vec![string_to_datetime(&chrono::Utc, text)?.timestamp_micros()]))
        }
    };
    Ok(array)
}

/// Returns a value as an array of text. A timestamp is in UTC, with a space after its date.
pub fn to_text_array(value: &JobParam) -> Result<ArrayRef, ExtractError> {
    match value {
        JobParam::Timestamp(text) => to_array(&JobParam::Text(string_to_datetime(&chrono::Utc, text)?.naive_utc().to_string())),
        _ => Ok(cast(&to_array(value)?, &DataType::Utf8)?),
    }
}
