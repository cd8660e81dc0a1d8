//! BigQuery: runs a query, and checks that all of its rows arrive.
//!
//! The driver, in all versions up to 1.12, discards the error of a broken download and ends the stream normally. The query
//! therefore puts the number of its rows into each row. A second statement could count another state of the table.

use adbc_core::Optionable as _;
use adbc_core::options::OptionValue;
use arrow::array::{ArrayRef, AsArray as _};
use arrow::datatypes::Int64Type;
use sheaf_data_formats::database::extraction::ExtractRequest;
use sheaf_data_formats::database::process::ExtractContent;

use crate::error::ExtractError;
use crate::generic::{create_writer, render_source};
use crate::session::{DatabaseSession, ResultCursor};
use crate::statement::{limit_clause, to_array};

/// The statement option for the length of the driver's queue of batches.
const QUEUE_OPTION: &str = "adbc.bigquery.sql.query.result_buffer_size";

/// With parameters, the driver queues the whole result before it returns, and hangs if the queue is too short. The memory of a
/// machine runs out before this many batches.
const QUEUE_BATCHES: i64 = 1 << 22;

/// Extracts the rows of a request.
pub fn extract(session: &mut DatabaseSession, request: &ExtractRequest) -> Result<ExtractContent, ExtractError> {
    let (source, values) = render_source(&request.query, |_, _| "?".to_owned())?;
    let values = values.into_iter().map(to_array).collect::<Result<Vec<_>, _>>()?;
    if request.row_limit == Some(0) {
        return extract_schema(session, &source, values);
    }

    // The limit is applied first, so that a preview does not count the whole table.
    let limited = format!("(SELECT * FROM {source}{}) q", limit_clause(request.row_limit));
    let mut cursor = start(session, &format!("SELECT *, COUNT(*) OVER () AS sheaf_row_count FROM {limited}"), values.clone())?;
    let schema = cursor.batches.schema();
    let mut writer = schema.fields().split_last().map(|(_, fields)| create_writer(fields)).transpose()?;
    let mut received = 0;
    let mut expected = None;
    for batch in &mut cursor.batches {
        let batch = batch?;
        if let Some(((counts, columns), writer)) = batch.columns().split_last().zip(writer.as_mut()) {
            writer.write(columns)?;
            received += batch.num_rows() as u64;
            expected = expected.or(read_count(counts));
        }
    }
    drop(cursor);

    // Without any row, only another statement tells an empty result from a download that broke at once.
    let expected = match expected {
        Some(expected) => expected,
        None => count_rows(session, &limited, values.clone())?,
    };
    if received != expected {
        return Err(ExtractError::Incomplete { driver: session.driver.clone(), received, expected });
    }
    match writer {
        Some(writer) => writer.finish(),
        None => extract_schema(session, &source, values),
    }
}

/// Returns an extract without rows. Before version 1.12, the driver has the columns only of a result with rows.
fn extract_schema(session: &mut DatabaseSession, source: &str, values: Vec<ArrayRef>) -> Result<ExtractContent, ExtractError> {
    // A result has the types that the rows will have, and the first one is not billed.
    for clause in ["LIMIT 0", "LIMIT 1"] {
        let schema = start(session, &format!("SELECT * FROM {source} {clause}"), values.clone())?.batches.schema();
        if !schema.fields().is_empty() {
            return create_writer(schema.fields())?.finish();
        }
    }
    Err(session.unknown_columns_error())
}

fn count_rows(session: &mut DatabaseSession, source: &str, values: Vec<ArrayRef>) -> Result<u64, ExtractError> {
    let mut cursor = start(session, &format!("SELECT COUNT(*) FROM {source}"), values)?;
    let count = cursor.batches.next().transpose()?.and_then(|batch| read_count(batch.columns().first()?));
    count.ok_or_else(|| ExtractError::Incomplete { driver: session.driver.clone(), received: 0, expected: 1 })
}

fn read_count(counts: &ArrayRef) -> Option<u64> {
    u64::try_from(counts.as_primitive_opt::<Int64Type>()?.iter().next()??).ok()
}

fn start(session: &mut DatabaseSession, sql: &str, values: Vec<ArrayRef>) -> Result<ResultCursor, ExtractError> {
    let has_parameters = !values.is_empty();
    let mut statement = session.create_statement(sql, values)?;
    if has_parameters && let Err(error) = statement.set_option(QUEUE_OPTION.into(), OptionValue::Int(QUEUE_BATCHES)) {
        return Err(ExtractError::Invalid(format!(
            "{} can hang on a query with parameters ({}); write their values into the query",
            session.driver, error.message
        )));
    }
    ResultCursor::start(statement)
}
