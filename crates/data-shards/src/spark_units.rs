//! Load units of the text files that Spark's readers parse, so that a job can read them in place.
//!
//! A pass on the workers counts the rows of each run of records. The runs are the same whether a file is read as a whole or
//! in ranges, because both are read in the same chunks.

#[cfg(test)]
mod tests;

use std::ops::Range;
use std::sync::Arc;

use arrow::array::{Array, ArrayRef};
use arrow::compute::concat_batches;
use arrow::datatypes::{FieldRef, Schema, SchemaRef};
use async_trait::async_trait;
use bytes::Bytes;
use datafusion::common::DataFusionError;
use futures::TryStreamExt;
use futures::stream::BoxStream;
use serde::{Deserialize, Serialize};
use sheaf_data_formats::inference::schema_tasks::{FilePass, RangeSummary, TaskRunner, read_partial_record};
use sheaf_data_formats::inference::schema_workers::InferenceContext;
use sheaf_data_formats::source::LoadUnit;
use sheaf_data_formats::table::{OpenTable, TableFileStats};
use sheaf_data_formats::text::{DecoderPool, decoded_text};
use sheaf_data_storage::error::DataError;
use sheaf_data_storage::pin::{PinnedFile, PinnedObject};
use sheaf_data_storage::stores::StoreRegistry;
use sheaf_sql_functions::text_formats::files::{SplitDecoder, TextReader};
use sheaf_table_spec::TableFormat;
use sheaf_table_spec::spark_source::SparkReader;

/// The number of rows of each unit, and the position in the file's text at which it ends.
type UnitEnds = Vec<(u64, u64)>;

/// Gives a table its load units and its exact number of rows, if Spark's reader parses it.
pub async fn count_records(context: InferenceContext<'_>, table: &mut OpenTable) -> Result<(), DataError> {
    let Some(settings) = table.source.spark_reader() else { return Ok(()) };
    let pass = RecordCountPass { format: table.format, settings: Arc::new(settings.clone()) };
    let runner = TaskRunner::for_contents(context, &table.files).await;
    let files: Vec<UnitEnds> = runner.read_files(pass, &table.files).try_collect().await?;

    for (file, units) in (0..).zip(files) {
        let mut first_row = 0;
        let mut start = 0;
        for (group, (rows, end)) in (0..).zip(units) {
            table.units.push(LoadUnit { file, group, first_row, source_rows: rows, rows, text: Some([start, end]) });
            first_row += rows;
            start = end;
        }
    }
    table.stats = TableFileStats::Rows { rows: table.units.iter().map(|unit| unit.rows).sum() };
    Ok(())
}

/// The pass that divides a file into load units.
#[derive(Clone, Serialize, Deserialize)]
pub struct RecordCountPass {
    format: TableFormat,
    settings: Arc<SparkReader>,
}

impl RecordCountPass {
    /// Counts the rows of `prefix`, which is at `start` and has no line feed, and of the chunks that follow it.
    async fn count(
        &self,
        file: &PinnedFile,
        start: u64,
        prefix: &[u8],
        mut chunks: BoxStream<'static, Result<Bytes, DataError>>,
        ends_file: bool,
    ) -> Result<RangeSummary<UnitEnds>, DataError> {
        let fail = |error: DataFusionError| to_input_error(file, &error);
        let reader = TextReader::try_new(self.format, &self.settings).map_err(fail)?;
        let mut decoder = SplitDecoder::new(Arc::new(reader), Arc::new(Schema::empty()), start == 0);
        decoder.push(Some(prefix)).map_err(fail)?;

        let mut units = UnitEnds::new();
        let mut position = start + prefix.len() as u64;
        let mut end = start;
        let mut rows = 0;
        while let Some(chunk) = chunks.try_next().await? {
            let (lines, rest) = chunk.split_at(find_line_end(&chunk, 0).unwrap_or(0));
            rows += count_rows(&mut decoder, Some(lines)).map_err(fail)?;
            // The last lines may be the start of a record with quoted line breaks.
            if let Some(length) = decoder.count_pending_lines().and_then(|pending| find_line_end(lines, pending)) {
                end = position + length as u64;
                units.push((std::mem::take(&mut rows), end));
            }
            decoder.push(Some(rest)).map_err(fail)?;
            position += chunk.len() as u64;
            tokio::task::yield_now().await;
        }
        if ends_file {
            end = position;
            units.push((rows + count_rows(&mut decoder, None).map_err(fail)?, end));
        }
        units.retain(|(rows, _)| *rows > 0);
        Ok(RangeSummary { bytes: start..end, summary: units })
    }
}

#[async_trait]
impl FilePass for RecordCountPass {
    const FILE_KIND: &'static str = "spark_file";
    const RANGE_KIND: &'static str = "spark_range";
    type Summary = UnitEnds;

    async fn read_file(&self, stores: &StoreRegistry, file: &PinnedFile) -> Result<UnitEnds, DataError> {
        let chunks = decoded_text(&file.open(stores)?, &file.decoding.clone().unwrap_or_default());
        Ok(self.count(file, 0, &[], chunks, /* ends_file */ true).await?.summary)
    }

    fn can_split(&self, _: &PinnedFile) -> bool {
        TextReader::try_new(self.format, &self.settings).is_ok_and(|reader| reader.is_splittable())
    }

    async fn read_range(
        &self,
        stores: &StoreRegistry,
        file: &PinnedFile,
        range: Range<u64>,
    ) -> Result<Option<RangeSummary<UnitEnds>>, DataError> {
        let object = file.open(stores)?;
        let find_start = |text: &[u8]| find_line_end(text, 0);
        let Some(prefix) = read_partial_record(&object, range.start, &find_start).await? else { return Ok(None) };
        let start = range.start - prefix.len() as u64;
        let ends_file = range.end == file.size;
        let counted = self.count(file, start, &prefix, object.stream_range(range), ends_file).await?;
        // If the first range has no row, the header may be in a later one.
        Ok((start > 0 || !counted.summary.is_empty()).then_some(counted))
    }

    fn merge(&self, mut units: UnitEnds, next: UnitEnds) -> Option<UnitEnds> {
        units.extend(next);
        Some(units)
    }
}

/// Returns the position after the line feed that `later` others follow.
fn find_line_end(text: &[u8], later: usize) -> Option<usize> {
    (1..=text.len()).rev().filter(|end| text[end - 1] == b'\n').nth(later)
}

fn count_rows(decoder: &mut SplitDecoder, chunk: Option<&[u8]>) -> Result<u64, DataFusionError> {
    decoder.push(chunk)?;
    let mut rows = 0;
    while let Some(batch) = decoder.next_batch()? {
        rows += batch.num_rows() as u64;
    }
    Ok(rows)
}

fn to_input_error(file: &PinnedFile, error: &DataFusionError) -> DataError {
    DataError::input(&file.location, sheaf_sql_planner::frontend::message(error))
}

/// Returns some columns of a unit, from the input cache if possible. `fields` are all columns of the file.
pub async fn read_unit(
    object: &PinnedObject,
    decoders: &DecoderPool,
    unit: &LoadUnit,
    format: TableFormat,
    settings: &SparkReader,
    fields: &[FieldRef],
    columns: &[usize],
) -> Result<Vec<ArrayRef>, DataError> {
    let file = object.file();
    let internal = |message: &str| DataError::internal(&file.location, message);
    let [start, end] = unit.text.ok_or_else(|| internal("the load unit has no byte range"))?;
    let description = format!("{start}..{end} {format:?} {settings:?}");
    let cached = object.find_cached::<Vec<Option<ArrayRef>>>(&description).await?;
    let mut parsed = cached.map_or_else(|| vec![None; fields.len()], Arc::unwrap_or_clone);

    let missing: Vec<usize> = columns.iter().copied().filter(|column| parsed[*column].is_none()).collect();
    if !missing.is_empty() {
        let chunks: Vec<Bytes> = match &file.decoding {
            Some(decoding) => decoders.read(object, decoding, start..end).await?,
            None => object.clone().stream_range(start..end).try_collect().await?,
        };
        let schema = Arc::new(Schema::new(missing.iter().map(|column| Arc::clone(&fields[*column])).collect::<Vec<_>>()));
        let arrays = TextReader::try_new(format, settings).and_then(|reader| parse_chunks(reader, &schema, start == 0, &chunks));
        for (column, values) in missing.iter().zip(arrays.map_err(|error| to_input_error(file, &error))?) {
            parsed[*column] = Some(values);
        }
        let bytes: usize = parsed.iter().flatten().map(|values| values.get_array_memory_size()).sum();
        object.cache(&description, parsed.clone(), bytes + size_of_val(&parsed[..]));
    }
    let find = |column: &usize| parsed[*column].clone().filter(|values| values.len() as u64 == unit.source_rows);
    columns.iter().map(find).collect::<Option<_>>().ok_or_else(|| internal("the records differ from those that were counted"))
}

fn parse_chunks(
    reader: TextReader,
    schema: &SchemaRef,
    starts_file: bool,
    chunks: &[Bytes],
) -> Result<Vec<ArrayRef>, DataFusionError> {
    let mut decoder = SplitDecoder::new(Arc::new(reader), Arc::clone(schema), starts_file);
    for chunk in chunks {
        decoder.push(Some(&chunk[..]))?;
    }
    decoder.push(None)?;
    let mut batches = Vec::new();
    while let Some(batch) = decoder.next_batch()? {
        batches.push(batch);
    }
    Ok(concat_batches(schema, &batches)?.columns().to_vec())
}
