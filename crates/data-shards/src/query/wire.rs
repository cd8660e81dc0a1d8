//! Wire format of query results: one Arrow IPC stream, divided into chunks that each fit in a message.
//!
//! The receiver only has to decode the chunks in order.

use arrow::array::{Array, RecordBatch};
use arrow::buffer::Buffer;
use arrow::datatypes::Schema;
use arrow::error::ArrowError;
use arrow::ipc::reader::StreamDecoder;
use arrow::ipc::writer::StreamEncoder;
use sheaf_data_storage::error::DataError;

use super::QueryRows;

/// Target size of a chunk in bytes. A single row that is larger produces a larger chunk.
pub const CHUNK_BYTES: usize = 4 << 20;

/// Encodes result batches as chunks.
pub struct QueryResultEncoder(StreamEncoder);

impl QueryResultEncoder {
    /// Creates an encoder for the schema of `result`.
    pub fn new(result: &QueryRows) -> Result<Self, DataError> {
        Self::for_schema(&result.schema)
    }

    fn for_schema(schema: &Schema) -> Result<Self, DataError> {
        Ok(Self(StreamEncoder::try_new(schema).map_err(encoding_error)?))
    }

    /// Encodes one batch from [`split_batch`] as the next chunk.
    pub fn encode(&mut self, rows: &RecordBatch) -> Result<Vec<u8>, DataError> {
        self.0.encode(rows).map(|buffers| concat(&buffers)).map_err(encoding_error)
    }

    /// Returns the final chunk. For an empty result it is the only chunk, and contains the schema.
    pub fn finish(self) -> Result<Vec<u8>, DataError> {
        self.0.finish().map(|buffers| concat(&buffers)).map_err(encoding_error)
    }
}

fn concat(buffers: &[Buffer]) -> Vec<u8> {
    let mut bytes = Vec::with_capacity(buffers.iter().map(Buffer::len).sum());
    buffers.iter().for_each(|buffer| bytes.extend_from_slice(buffer));
    bytes
}

fn encoding_error(error: ArrowError) -> DataError {
    DataError::input("query", format!("the rows cannot be sent: {error}"))
}

/// Splits a batch into slices of about [`CHUNK_BYTES`].
pub fn split_batch(rows: &RecordBatch) -> Vec<RecordBatch> {
    let row_count = rows.num_rows();
    // Assume that a column is large if its size cannot be determined.
    let size = |column: &dyn Array| column.to_data().get_slice_memory_size().unwrap_or(CHUNK_BYTES);
    let bytes: usize = rows.columns().iter().map(|column| size(column.as_ref())).sum();
    let rows_per_chunk = (row_count / bytes.div_ceil(CHUNK_BYTES).max(1)).max(1);
    (0..row_count).step_by(rows_per_chunk).map(|start| rows.slice(start, rows_per_chunk.min(row_count - start))).collect()
}

/// Decodes chunks into result batches.
#[derive(Debug, Default)]
pub struct QueryResultDecoder(StreamDecoder);

impl QueryResultDecoder {
    /// Decodes the next chunk.
    pub fn decode(&mut self, chunk: Vec<u8>) -> Result<Vec<RecordBatch>, DataError> {
        let mut buffer = Buffer::from(chunk);
        let mut batches = Vec::new();
        while !buffer.is_empty() {
            batches.extend(self.0.decode(&mut buffer).map_err(|e| DataError::internal("rows of the query", e))?);
        }
        Ok(batches)
    }

    /// Returns the schema, which is known once the first chunk has been decoded.
    pub fn schema(&self) -> Option<arrow::datatypes::SchemaRef> {
        self.0.schema()
    }
}

#[cfg(test)]
mod tests {
    #![expect(clippy::unwrap_used, reason = "tests")]
    use std::sync::Arc;

    use arrow::array::{ArrayRef, DictionaryArray, Int64Array, StringArray};
    use arrow::compute::concat_batches;
    use arrow::datatypes::Int8Type;

    use super::*;

    fn batch(from: i64, rows: i64) -> RecordBatch {
        let kind: DictionaryArray<Int8Type> = (from..from + rows).map(|i| if i % 2 == 0 { "even" } else { "odd" }).collect();
        let columns: Vec<(&str, ArrayRef)> = vec![
            ("id", Arc::new(Int64Array::from_iter_values(from..from + rows))),
            ("kind", Arc::new(kind)),
            ("text", Arc::new(StringArray::from_iter((0..rows).map(|i| (i % 3 > 0).then(|| "x".repeat(1000)))))),
        ];
        RecordBatch::try_from_iter(columns).unwrap()
    }

    #[test]
    fn batches_round_trip_through_bounded_chunks() {
        let (mut encoder, mut decoder) =
            (QueryResultEncoder::for_schema(&batch(0, 1).schema()).unwrap(), QueryResultDecoder::default());
        let (sent, mut received, mut chunk_count) = ([batch(0, 20_000), batch(20_001, 3)], Vec::new(), 0);
        for batch in &sent {
            for slice in split_batch(batch) {
                let chunk = encoder.encode(&slice).unwrap();
                assert!(chunk.len() < 2 * CHUNK_BYTES, "{}", chunk.len());
                received.extend(decoder.decode(chunk).unwrap());
                chunk_count += 1;
            }
        }
        received.extend(decoder.decode(encoder.finish().unwrap()).unwrap());
        assert!(chunk_count > 3, "{chunk_count} chunks");
        let schema = decoder.schema().unwrap();
        assert_eq!(concat_batches(&schema, &received).unwrap(), concat_batches(&schema, &sent).unwrap());
    }

    #[test]
    fn empty_result_has_a_schema() {
        let schema = batch(0, 1).schema();
        let mut decoder = QueryResultDecoder::default();
        assert!(decoder.decode(QueryResultEncoder::for_schema(&schema).unwrap().finish().unwrap()).unwrap().is_empty());
        assert_eq!(decoder.schema().unwrap(), schema);
        assert!(QueryResultDecoder::default().decode(b"\xff\xff\xff\xff\x08\0\0\0garbage!".to_vec()).is_err());
        assert!(split_batch(&batch(0, 1).slice(0, 0)).is_empty());
    }
}
