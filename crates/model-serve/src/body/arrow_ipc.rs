//! Arrow IPC stream bodies, for requests and responses.

use arrow::array::RecordBatch;
use arrow::compute::concat_batches;
use arrow::error::ArrowError;
use arrow::ipc::reader::StreamReader;
use arrow::ipc::root_as_message;
use arrow::ipc::writer::StreamWriter;
use axum::http::{StatusCode, header};
use axum::response::{IntoResponse as _, Response};
use sheaf_errors::ExecutionError;
use sheaf_model_score::columns::RequestRows;

use super::{ARROW, check_request_size};
use crate::http_error::{HttpError, bad_request};

/// Returns a response that holds `scored` as an Arrow IPC stream.
pub fn arrow_response(scored: &RecordBatch) -> Result<Response, ExecutionError> {
    let write = || {
        let mut writer = StreamWriter::try_new(Vec::new(), &scored.schema())?;
        writer.write(scored)?;
        writer.into_inner()
    };
    Ok(([(header::CONTENT_TYPE, ARROW)], write().map_err(ExecutionError::internal)?).into_response())
}

/// Parses an Arrow IPC stream whose uncompressed size is at most `max_bytes`.
pub fn from_arrow(bytes: &[u8], max_bytes: usize) -> Result<RequestRows, HttpError> {
    let invalid = |detail: &str| {
        bad_request(format!(
            "the body is not a valid Arrow IPC stream, or it is truncated{detail}; write it with pyarrow.ipc.new_stream"
        ))
    };
    let (rows, uncompressed) = declared_size(bytes).ok_or_else(|| invalid(""))?;
    check_request_size(rows, 1)?;
    if uncompressed > max_bytes {
        return Err(HttpError(
            StatusCode::PAYLOAD_TOO_LARGE,
            format!("the uncompressed body has more than {max_bytes} bytes (--max-body)"),
        ));
    }
    let read = || -> Result<RecordBatch, ArrowError> {
        let reader = StreamReader::try_new(bytes, None)?;
        concat_batches(&reader.schema(), &reader.collect::<Result<Vec<_>, _>>()?)
    };
    // The Arrow reader panics on some malformed input.
    let batch = std::panic::catch_unwind(read).map_err(|_| invalid(""))?.map_err(|e| invalid(&format!(": {e}")))?;
    let mut names = std::collections::BTreeSet::new();
    match batch.schema_ref().fields().iter().find(|field| !names.insert(field.name())) {
        Some(field) => Err(bad_request(format!("duplicate column `{}`", field.name()))),
        None => Ok(RequestRows::Arrow(batch)),
    }
}

/// Returns the row count and uncompressed size that the IPC messages declare, or `None` if a message extends beyond the
/// body.
///
/// This must be checked first, because the Arrow reader allocates the declared sizes before validating them.
fn declared_size(mut bytes: &[u8]) -> Option<(usize, usize)> {
    let (size, mut rows, mut uncompressed) = (|n: i64| usize::try_from(n).ok(), 0_usize, 0_usize);
    while !bytes.is_empty() {
        // A message has an optional continuation marker, the length of its metadata, the metadata, and a body.
        let (length, rest) = bytes.strip_prefix(&[0xff; 4]).unwrap_or(bytes).split_first_chunk()?;
        let (metadata, rest) = rest.split_at_checked(u32::from_le_bytes(*length) as usize)?;
        // Empty metadata marks the end of the stream.
        if metadata.is_empty() {
            return rest.is_empty().then_some((rows, uncompressed));
        }
        let message = root_as_message(metadata).ok()?;
        let body;
        (body, bytes) = rest.split_at_checked(size(message.bodyLength())?)?;
        rows = rows.checked_add(size(message.header_as_record_batch().map_or(0, |batch| batch.length()))?)?;
        let Some(batch) = message.header_as_record_batch().or_else(|| message.header_as_dictionary_batch()?.data()) else {
            continue;
        };
        for buffer in batch.buffers()? {
            let buffer = body.get(size(buffer.offset())?..)?.get(..size(buffer.length())?)?;
            // A compressed buffer starts with its uncompressed length, which is -1 if it was left uncompressed.
            let decompressed_length =
                batch.compression().and(buffer.first_chunk()).and_then(|length| size(i64::from_le_bytes(*length)));
            uncompressed = uncompressed.checked_add(decompressed_length.unwrap_or(buffer.len()))?;
        }
    }
    Some((rows, uncompressed))
}
