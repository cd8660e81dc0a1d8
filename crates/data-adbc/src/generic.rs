//! Other databases: runs a query with `?` placeholders, and takes the Arrow types that the driver chooses.
//!
//! The modules of BigQuery and Snowflake add the checks that their drivers need.

use arrow::array::ArrayRef;
use arrow::datatypes::{DataType, Field, FieldRef, Fields, TimeUnit};
use sheaf_data_formats::database::extraction::ExtractRequest;
use sheaf_data_formats::database::process::ExtractContent;
use sheaf_data_formats::database::query::DatabaseQuery;
use sheaf_data_formats::types::source_type;
use sheaf_table_spec::JobParam;

use crate::error::ExtractError;
use crate::session::{DatabaseSession, ResultCursor};
use crate::statement::{render, to_array};
use crate::writer::ExtractWriter;

/// The extension types whose storage type already has the right meaning.
const PLAIN_EXTENSIONS: [&str; 4] = ["arrow.json", "google:sqlType:json", "google:sqlType:datetime", "google:sqlType:geography"];

/// Extracts the rows of a request.
pub fn extract(session: &mut DatabaseSession, request: &ExtractRequest) -> Result<ExtractContent, ExtractError> {
    let (source, values) = render_source(&request.query, |_, _| "?".to_owned())?;
    let values = values.into_iter().map(to_array).collect::<Result<Vec<_>, _>>()?;
    let (fields, cursor) = start_query(session, &source, values, request.row_limit)?;
    copy_rows(&fields, cursor, request.row_limit)
}

/// Returns the item of a FROM clause that has the rows of a query under the alias `q`, and the values of its placeholders.
pub fn render_source(
    query: &DatabaseQuery,
    placeholder: fn(usize, &JobParam) -> String,
) -> Result<(String, Vec<&JobParam>), ExtractError> {
    // Databases differ in how they quote names.
    let (sql, values) = match query {
        DatabaseQuery::Table(name) if name.chars().all(|c| c.is_alphanumeric() || matches!(c, '_' | '.')) => {
            (format!("SELECT * FROM {name}"), Vec::new())
        }
        DatabaseQuery::Table(name) => {
            return Err(ExtractError::Invalid(format!("the name `{name}` needs quotes; write a `query`")));
        }
        query => render(query, placeholder),
    };
    Ok((format!("({sql}\n) q"), values))
}

/// Selects all columns of a source, and returns them with the cursor. Databases differ in how they limit rows, so
/// `row_limit` reaches the database only if it is 0.
pub fn start_query(
    session: &mut DatabaseSession,
    source: &str,
    values: Vec<ArrayRef>,
    row_limit: Option<u64>,
) -> Result<(Fields, ResultCursor), ExtractError> {
    let all_rows = format!("SELECT * FROM {source}");
    let sql = if row_limit == Some(0) { format!("{all_rows} WHERE 1 = 0") } else { all_rows.clone() };
    let cursor = session.query(&sql, values.clone())?;
    let fields = cursor.batches.schema().fields().clone();
    if !fields.is_empty() {
        return Ok((fields, cursor));
    }

    // Some drivers report no columns for a result without rows.
    if let Some(fields) = session.describe(&all_rows, values.clone())? {
        return Ok((fields, cursor));
    }
    if row_limit == Some(0) {
        drop(cursor);
        return start_query(session, source, values, None);
    }
    Err(session.unknown_columns_error())
}

/// Writes the rows of a cursor, up to a limit.
pub fn copy_rows(fields: &Fields, mut cursor: ResultCursor, row_limit: Option<u64>) -> Result<ExtractContent, ExtractError> {
    let mut writer = create_writer(fields)?;
    let mut remaining_rows = row_limit.map_or(usize::MAX, |rows| rows as usize);
    while remaining_rows > 0
        && let Some(batch) = cursor.batches.next().transpose()?
    {
        let batch = batch.slice(0, batch.num_rows().min(remaining_rows));
        if batch.num_rows() > 0 {
            writer.write(batch.columns())?;
        }
        remaining_rows -= batch.num_rows();
    }
    writer.finish()
}

/// Returns a writer for a driver's columns, or the error for the first one that Sheaf cannot read.
pub fn create_writer(fields: &[FieldRef]) -> Result<ExtractWriter, ExtractError> {
    let mut stored_fields = Vec::new();
    for field in fields {
        let extension = field.extension_type_name().filter(|name| !PLAIN_EXTENSIONS.contains(name));
        let data_type = match (extension, field.data_type()) {
            // Parquet has no time of day in seconds.
            (None, DataType::Time32(_)) => DataType::Time32(TimeUnit::Millisecond),
            (None, data_type) if matches!(data_type, DataType::Time64(_)) || source_type(data_type).is_some() => {
                data_type.clone()
            }
            (extension, data_type) => {
                let name = extension.map_or_else(|| data_type.to_string(), str::to_owned);
                return Err(ExtractError::column(field.name(), format!("the unsupported type `{name}`")));
            }
        };
        stored_fields.push(Field::new(field.name(), data_type, true));
    }
    ExtractWriter::new(stored_fields)
}
