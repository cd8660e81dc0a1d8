//! Wire format of inspections between a client and a worker's subprocess.
//!
//! A request is JSON. An outcome is one line of JSON with the report or the error, followed by an Arrow IPC stream if
//! the report has rows.

use serde::{Deserialize, Serialize};
use sheaf_data_shards::query::QueryRows;
use sheaf_data_shards::query::wire::{QueryResultDecoder, QueryResultEncoder};
use sheaf_errors::ExecutionError;

use super::InspectionRequest;
use crate::command::inspection_context::{InspectionError, InspectionReport};
use crate::command::remote::parse_response;
use crate::error::CommandError;
use crate::render::OutputStyle;

/// The maximum size of an outcome, which must fit into one gRPC message.
const MAX_OUTCOME_BYTES: usize = 100 << 20;

#[derive(Serialize, Deserialize)]
struct StyledRequest {
    request: InspectionRequest,
    style: OutputStyle,
}

pub(super) fn encode_request(request: InspectionRequest, style: OutputStyle) -> Result<String, ExecutionError> {
    serde_json::to_string(&StyledRequest { request, style }).map_err(ExecutionError::internal)
}

pub(super) fn decode_request(text: &str) -> Result<(InspectionRequest, OutputStyle), CommandError> {
    let malformed =
        |e| CommandError::usage(format!("a worker could not parse the request: {e}; use the same release as the cluster"));
    serde_json::from_slice(text.as_bytes()).map(|StyledRequest { request, style }| (request, style)).map_err(malformed)
}

/// Encodes a report. Its rows are computed as they are encoded, which can fail.
pub(super) async fn encode_report(mut report: InspectionReport) -> Result<Vec<u8>, InspectionError> {
    let mut bytes = encode_header(Ok(&report))?;
    if let Some(rows) = &mut report.rows {
        let mut encoder = QueryResultEncoder::new(rows)?;
        while bytes.len() <= MAX_OUTCOME_BYTES
            && let Some(batch) = rows.next().await?
        {
            bytes.extend(encoder.encode(&batch)?);
        }
        bytes.extend(encoder.finish()?);
    }
    if bytes.len() > MAX_OUTCOME_BYTES {
        let message =
            format!("the result is larger than {} MiB; ask for fewer rows, or use `sheaf sql`", MAX_OUTCOME_BYTES >> 20);
        return Err(CommandError::usage(message).into());
    }
    Ok(bytes)
}

/// Encodes the first line of an outcome, which is all of it for an error.
pub(super) fn encode_header(outcome: Result<&InspectionReport, &InspectionError>) -> Result<Vec<u8>, ExecutionError> {
    let mut line = serde_json::to_vec(&outcome).map_err(ExecutionError::internal)?;
    line.push(b'\n');
    Ok(line)
}

pub(super) fn decode_outcome(bytes: &[u8]) -> Result<InspectionReport, InspectionError> {
    let (header, stream) = bytes.split_at(bytes.iter().position(|byte| *byte == b'\n').map_or(bytes.len(), |end| end + 1));
    let report = parse_response::<Result<InspectionReport, InspectionError>>(header)??;
    let mut decoder = QueryResultDecoder::default();
    let batches = futures::stream::iter(decoder.decode(stream.to_vec())?.into_iter().map(Ok));
    let rows = decoder.schema().map(|schema| QueryRows { schema, rows: Box::pin(batches), warnings: Vec::new() });
    Ok(InspectionReport { rows, ..report })
}
