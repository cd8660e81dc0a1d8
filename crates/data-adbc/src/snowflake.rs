//! Snowflake: binds dates and timestamps as text, and rejects a driver that would change distant timestamps.

use arrow::array::{ArrayRef, AsArray as _};
use arrow::compute::kernels::cast_utils::string_to_datetime;
use arrow::datatypes::{DataType, Field, TimeUnit, TimestampNanosecondType};
use sheaf_data_formats::database::extraction::ExtractRequest;
use sheaf_data_formats::database::process::ExtractContent;
use sheaf_table_spec::JobParam;

use crate::error::ExtractError;
use crate::generic::{copy_rows, render_source, start_query};
use crate::session::{DatabaseSession, SNOWFLAKE_PRECISION_OPTION};
use crate::statement::{to_array, to_text_array};

/// Extracts the rows of a request.
pub fn extract(session: &mut DatabaseSession, request: &ExtractRequest) -> Result<ExtractContent, ExtractError> {
    let placeholder = |_, value: &JobParam| if matches!(value, JobParam::Date(_)) { "CAST(? AS DATE)" } else { "?" }.to_owned();
    let (source, values) = render_source(&request.query, placeholder)?;
    let values = values.into_iter().map(to_bindable_array).collect::<Result<Vec<_>, _>>()?;
    let wraps_timestamps = wraps_timestamps(session);
    let (fields, cursor) = start_query(session, &source, values, request.row_limit)?;

    let is_in_nanoseconds = |field: &Field| matches!(field.data_type(), DataType::Timestamp(TimeUnit::Nanosecond, _));
    let Some(column) = fields.iter().find(|field| is_in_nanoseconds(field)).map(|field| field.name()) else {
        return copy_rows(&fields, cursor, request.row_limit);
    };
    let remedy = format!(
        "cast columns such as `{column}` to a precision of 6 in `query`, or set the option `{SNOWFLAKE_PRECISION_OPTION}` to \
         `microseconds`, which needs version 1.7 of the driver"
    );
    if wraps_timestamps {
        return Err(ExtractError::Invalid(format!("{} changes timestamps before 1677 and after 2262; {remedy}", session.driver)));
    }
    copy_rows(&fields, cursor, request.row_limit).map_err(|error| match error {
        // An error in a stream has no status that would identify an overflow.
        ExtractError::Arrow(error) if session.is_connected() => {
            ExtractError::Invalid(format!("{error}; if a timestamp overflows, {remedy}"))
        }
        error => error,
    })
}

/// Returns whether the driver delivers the year 9999 in nanoseconds, where it does not fit, instead of failing.
///
/// Old drivers ignore the option against this, and a driver that was built from source does not know its version.
fn wraps_timestamps(session: &mut DatabaseSession) -> bool {
    let Ok(mut cursor) = session.query("SELECT CAST('9999-12-31' AS TIMESTAMP(9))", Vec::new()) else { return false };
    let Some(Ok(batch)) = cursor.batches.next() else { return false };
    batch.columns().iter().any(|column| column.as_primitive_opt::<TimestampNanosecondType>().is_some())
}

/// Returns a value in one of the types that the driver binds: booleans, numbers and strings.
fn to_bindable_array(value: &JobParam) -> Result<ArrayRef, ExtractError> {
    match value {
        JobParam::Date(_) => to_text_array(value),
        // Without its offset, the text would be a time in the session's zone, which is Los Angeles by default.
        JobParam::Timestamp(text) => to_array(&JobParam::Text(string_to_datetime(&chrono::Utc, text)?.to_rfc3339())),
        _ => to_array(value),
    }
}
