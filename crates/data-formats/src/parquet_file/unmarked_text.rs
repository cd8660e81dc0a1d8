//! UTF-8 validation of byte columns that their footers make look like text.
//!
//! Impala and Hive write strings without the annotation that tells them from bytes. A footer has at most two values of each
//! row group, so the guess is checked against a sample of the data, which depends only on the files.

use arrow::array::AsArray;
use arrow::datatypes::DataType;
use parquet::arrow::ProjectionMask;
use parquet::arrow::arrow_reader::ParquetRecordBatchReaderBuilder;
use sheaf_data_storage::error::DataError;
use sheaf_data_storage::pin::PinnedFile;

use super::chunks::FetchedChunks;
use super::large_footer::open_for_planning;
use super::{ParquetFile, corrupt_file_error, find_leaves};
use crate::inference::schema_workers::InferenceContext;
use crate::types::{self, ColumnSpec};

/// The maximum number of files in the sample, and of row groups in each.
const SAMPLE_PARTS: usize = 8;
/// The number of stored bytes after which the sample is complete.
const SAMPLE_BYTES: u64 = 16 << 20;
/// The number of bytes that are read from the start of a column chunk. They hold a dictionary and a page of the usual size.
const CHUNK_BYTES: u64 = 3 << 20;
/// The maximum number of values that are decoded from a column chunk.
const CHUNK_VALUES: usize = 1 << 18;

/// Gives the binary type back to each of the columns that has invalid UTF-8 in the sample.
pub(crate) async fn check_unmarked_text(
    context: InferenceContext<'_>,
    files: &[PinnedFile],
    mut columns: Vec<&mut ColumnSpec>,
) -> Result<(), DataError> {
    let mut sampled_bytes = 0;
    for file in spread(files.len()) {
        if columns.is_empty() || sampled_bytes >= SAMPLE_BYTES {
            break;
        }
        let (_, file) = open_for_planning(context, &files[file]).await?;
        let names = file.unique_column_names();
        for group in spread(file.metadata().num_row_groups()) {
            let mut indices = Vec::new();
            let mut ranges = Vec::new();
            for column in &columns {
                let Some(index) = names.iter().position(|name| *name == column.name) else { continue };
                if sampled_bytes < SAMPLE_BYTES && *file.schema().field(index).data_type() == DataType::Binary {
                    let leaf = find_leaves(file.metadata(), index).start;
                    let (start, length) = file.metadata().row_group(group).column(leaf).byte_range();
                    sampled_bytes += length.min(CHUNK_BYTES);
                    ranges.push(start..start + length.min(CHUNK_BYTES));
                    indices.push(index);
                }
            }

            let chunks = FetchedChunks::fetch(&file.object, ranges).await?;
            let decoded_file = file.clone();
            let task = tokio::task::spawn_blocking(move || {
                indices.retain(|index| has_invalid_utf8(&decoded_file, chunks.clone(), group, *index));
                indices
            });
            let invalid = task.await.map_err(|_| corrupt_file_error(file.object.file(), "a page cannot be decoded"))?;
            for column in columns.extract_if(.., |column| invalid.iter().any(|index| names[*index] == column.name)) {
                column.kind = types::name(&DataType::Binary);
            }
        }
    }
    Ok(())
}

/// Returns evenly spaced indexes below `count`, including the first and the last.
fn spread(count: usize) -> Vec<usize> {
    let parts = count.min(SAMPLE_PARTS);
    (0..parts).map(|part| part * (count - 1) / (parts - 1).max(1)).collect()
}

/// Examines the values up to the first page that cannot be decoded, which is normally the first that was not fetched. A
/// damaged page is reported by the query that reads it.
fn has_invalid_utf8(file: &ParquetFile, chunks: FetchedChunks, group: usize, column: usize) -> bool {
    let reader = ParquetRecordBatchReaderBuilder::new_with_metadata(chunks, file.footer.clone())
        .with_row_groups(vec![group])
        .with_projection(ProjectionMask::roots(file.footer.parquet_schema(), [column]))
        .with_limit(CHUNK_VALUES)
        .build();
    let mut batches = reader.into_iter().flatten().map_while(Result::ok);
    batches.any(|batch| batch.column(0).as_binary::<i32>().iter().flatten().any(|bytes| std::str::from_utf8(bytes).is_err()))
}
