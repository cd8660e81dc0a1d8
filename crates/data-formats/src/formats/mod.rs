//! File formats: Parquet, CSV, JSON, Arrow IPC, Avro, ORC, Excel, LIBSVM, WebDataset, and lines or whole files as rows.
//!
//! Each format is one module and one line in [`file_format`]. It implements [`FileFormat`], or, if its files are read
//! sequentially, the simpler [`RowFormat`], which only decodes bytes to record batches. File discovery, pinning (fixing
//! each file to the version that the job first saw) and partitions are the same for all formats and belong to the
//! `table` module.

mod arrow_ipc;
mod avro;
mod delimited;
mod excel;
mod json;
mod libsvm;
mod lines;
mod orc;
mod parquet;
mod random_access;
mod row_format;
mod row_summary;
mod schema_inference;
mod webdataset;
mod whole_files;

use std::collections::HashMap;
use std::io::{self, BufRead};
use std::sync::{Arc, Mutex, PoisonError};

use arrow::array::{ArrayRef, RecordBatch, RecordBatchOptions, new_null_array};
use arrow::datatypes::{DataType, Field, Schema, SchemaRef};
use async_trait::async_trait;
use futures::stream::{self, BoxStream};
use futures::{StreamExt, TryStreamExt};
use sheaf_data_storage::error::DataError;
use sheaf_data_storage::pin::PinnedFile;
use sheaf_table_spec::{CsvOptions, DateOrder, TableFormat, TableSpec};
use tokio::runtime::Handle;
use tokio::sync::mpsc;
use tokio_util::io::{StreamReader, SyncIoBridge};

use crate::columns::batches::cast_strict;
use crate::inference::schema_workers::InferenceContext;
use crate::source::{DatasetSource, QueryTable, TableInferenceStats};
use crate::table::{OpenTable, TableFileStats};
use crate::text;
pub use random_access::FileBytes;
use random_access::RangeReader;
use row_format::RowFormatAdapter;
pub(crate) use row_summary::RowSchemaPass;

/// A buffered reader over the decompressed content of a file.
type FileInput = Box<dyn BufRead + Send>;

/// The record batches of a file in order. An error is a message about the file's content.
type BatchIterator = Box<dyn Iterator<Item = Result<RecordBatch, String>>>;

/// Returns the implementation of a format.
pub fn file_format(format: TableFormat) -> &'static dyn FileFormat {
    match format {
        // The data files of a snapshot are Parquet files. The metadata only selects them.
        TableFormat::Parquet | TableFormat::Delta | TableFormat::Iceberg => &self::parquet::ParquetFormat,
        TableFormat::Csv => &delimited::CsvFormat,
        TableFormat::Json => &RowFormatAdapter(TableFormat::Json, &json::JsonFormat),
        TableFormat::Arrow => &RowFormatAdapter(TableFormat::Arrow, &arrow_ipc::ArrowIpc),
        TableFormat::Avro => &RowFormatAdapter(TableFormat::Avro, &avro::AvroFormat),
        TableFormat::Orc => &RowFormatAdapter(TableFormat::Orc, &orc::OrcFormat),
        TableFormat::Excel => &RowFormatAdapter(TableFormat::Excel, &excel::ExcelFormat),
        TableFormat::Libsvm => &RowFormatAdapter(TableFormat::Libsvm, &libsvm::LibsvmFormat),
        TableFormat::Text => &RowFormatAdapter(TableFormat::Text, &lines::LinesFormat),
        TableFormat::Webdataset => &RowFormatAdapter(TableFormat::Webdataset, &webdataset::WebDatasetFormat),
        TableFormat::Files => &whole_files::WholeFilesFormat,
    }
}

/// A file format that can infer the schema of a table and plan a scan of it.
#[async_trait]
pub trait FileFormat: Sync {
    /// Reads the columns, load units (row groups, or whole files for other formats than Parquet) and statistics of the
    /// files, not including partition columns. `job_path` is the table's path in the job file, for error messages.
    async fn open(
        &self,
        context: InferenceContext<'_>,
        files: Vec<PinnedFile>,
        table: &TableSpec,
        job_path: &str,
    ) -> Result<OpenTable, DataError>;

    /// Opens a table that was pinned earlier and has no stored result of schema inference.
    async fn reopen(&self, context: InferenceContext<'_>, table: &QueryTable, job_path: &str) -> Result<OpenTable, DataError> {
        let default_table = TableSpec::default();
        self.open(context, table.files.clone(), &default_table, job_path).await
    }

    /// Returns the source and the statistics of a table from its stored result of schema inference. No file is opened.
    fn restore_metadata(&self, table: &QueryTable, inference_stats: TableInferenceStats) -> (DatasetSource, TableFileStats);

    /// Returns whether a scan can use its filters to skip rows.
    fn supports_pruning(&self) -> bool {
        false
    }

    /// Returns whether [`FileFormat::open`] itself warns about values in the files that differ from the partition
    /// values in their paths.
    fn checks_partition_values(&self) -> bool {
        false
    }

    /// Returns the decoder for whole files, if the format is not scanned by one of DataFusion's own file sources.
    fn as_row_format(&self) -> Option<&'static dyn RowFormat> {
        None
    }
}

/// A format whose files are decoded sequentially.
pub trait RowFormat: Sync {
    /// Returns whether the files are text, which may be compressed or use an encoding other than UTF-8.
    fn is_text(&self) -> bool {
        false
    }

    /// Returns whether the format defines a missing column as 0, so that its absence from a file needs no warning.
    fn omits_zeros(&self) -> bool {
        false
    }

    /// Returns whether several tasks can share a file, each with its own [`FileBytes::with_scan_range`].
    fn is_splittable(&self) -> bool {
        false
    }

    /// Decodes a file. If `projection` is given, other columns may be left out. Fields created by [`untyped_field`]
    /// hold strings whose type is inferred from all files.
    ///
    /// # Errors
    /// The file is not in this format.
    fn read_batches(&self, file: FileInput, projection: Option<&Schema>) -> Result<BatchIterator, String>;

    /// Reads a file through the index in its footer. Returns `None` if the file is of a kind that has no footer; it is
    /// then read by [`RowFormat::read_batches`].
    ///
    /// Only schema inference passes no `projection`. If the footer declares the types, the batches then need no values,
    /// as long as they have all columns and the right number of rows between them.
    ///
    /// # Errors
    /// The footer is missing or corrupt.
    fn read_indexed_batches(&self, _file: RangeReader, _projection: Option<&Schema>) -> Result<Option<BatchIterator>, String> {
        Ok(None)
    }
}

/// Drops zero-byte files, unless all files are empty. Spark writes such files for partitions without rows.
fn drop_empty_files(mut files: Vec<PinnedFile>) -> Vec<PinnedFile> {
    if files.iter().any(|file| file.size > 0) {
        files.retain(|file| file.size > 0);
    }
    files
}

/// The maximum number of rows in a decoded batch.
const BATCH_ROWS: usize = 8192;
/// The maximum number of values in a decoded batch. A sparse file of a few kilobytes can otherwise expand to gigabytes.
const BATCH_VALUES: usize = 1 << 23;
/// The longest JSON record or line of text. A record is held in memory as a whole.
const MAX_RECORD_BYTES: usize = 1 << 30;
/// The number of decoded batches that are buffered for the consumer.
const BUFFERED_BATCHES: usize = 2;

/// Returns how many rows of a table of this width are decoded at once.
fn batch_rows(columns: usize) -> usize {
    (BATCH_VALUES / columns.max(1)).clamp(1, BATCH_ROWS)
}

/// The metadata key that marks a string field whose type must be inferred from its values. Its value is `quoted` or
/// `bare` (unquoted).
const UNTYPED_KEY: &str = "found";

/// The key of a batch's metadata that holds the decoder's warnings about the file, separated by NUL characters.
const WARNINGS_KEY: &str = "sheaf.warnings";

/// Returns a string field whose type must be inferred from its values. `quoted` is true if the file writes all of them
/// as quoted strings.
fn untyped_field(name: &str, quoted: bool) -> Field {
    let quoting = if quoted { "quoted" } else { "bare" };
    Field::new(name, DataType::Utf8, true).with_metadata(HashMap::from([(UNTYPED_KEY.to_owned(), quoting.to_owned())]))
}

/// Returns the options for parsing string values in text formats other than CSV.
fn value_parse_options(dates: Option<DateOrder>) -> CsvOptions {
    CsvOptions { lenient: true, dates, ..CsvOptions::default() }
}

/// Reads a file as batches with the table's schema. `location` identifies the file in errors.
pub fn read_with_schema(
    format: &'static dyn RowFormat,
    location: String,
    bytes: FileBytes,
    schema: SchemaRef,
) -> BoxStream<'static, Result<RecordBatch, DataError>> {
    let projection = Arc::clone(&schema);
    let options = value_parse_options(bytes.dates);
    let raw = read_raw_batches(format, location.clone(), bytes, Some(projection));
    let adapt = move |batch: Result<RecordBatch, DataError>| {
        let batch = batch?;
        arrow_ipc::reject_omitted_columns(&batch, &location)?;
        adapt_to_schema(&batch, &schema, &options).map_err(|message| DataError::input(&location, message))
    };
    raw.map(adapt).boxed()
}

/// Reads a file as batches with the format's own columns. Decoding runs on a blocking thread.
fn read_raw_batches(
    format: &'static dyn RowFormat,
    location: String,
    bytes: FileBytes,
    projection: Option<SchemaRef>,
) -> BoxStream<'static, Result<RecordBatch, DataError>> {
    let (sender, receiver) = mpsc::channel(BUFFERED_BATCHES);
    let runtime = Handle::current();
    let (error_location, task) = (location.clone(), move || {
        // Decoders reduce I/O errors to strings, so the original error is saved here.
        let saved_error = Arc::new(Mutex::new(None));
        let error_slot = Arc::clone(&saved_error);
        let save_error = move |error: DataError| {
            let text = error.to_string();
            *error_slot.lock().unwrap_or_else(PoisonError::into_inner) = Some(error);
            io::Error::other(text)
        };
        let (bytes, ranges) = bytes.split(runtime.clone(), save_error.clone());
        let file = Box::new(SyncIoBridge::new_with_handle(StreamReader::new(bytes.map_err(save_error)), runtime));
        let error = |message: String| {
            let original = saved_error.lock().unwrap_or_else(PoisonError::into_inner).take();
            original.unwrap_or_else(|| DataError::input(&location, message))
        };
        // Prefer reading through the file's footer, and fall back to the sequential stream.
        let indexed_batches = ranges.and_then(|ranges| format.read_indexed_batches(ranges, projection.as_deref()).transpose());
        let batches = match indexed_batches.unwrap_or_else(|| format.read_batches(file, projection.as_deref())) {
            Ok(batches) => batches,
            Err(message) => return drop(sender.blocking_send(Err(error(message)))),
        };
        for batch in batches {
            let batch = batch.map_err(&error);
            // Stop after an error, or if the receiver was dropped, for example after a LIMIT. `|` does not
            // short-circuit, so the error is still sent.
            if batch.is_err() | sender.blocking_send(batch).is_err() {
                return;
            }
        }
    });
    let task = tokio::task::spawn_blocking(task);
    stream::try_unfold((receiver, task), move |(mut receiver, task)| {
        let error_location = error_location.clone();
        async move {
            if let Some(batch) = receiver.recv().await {
                return Ok(Some((batch?, (receiver, task))));
            }
            // The channel also closes if the decoder panics, which must not be mistaken for the end of the file.
            task.await.map_err(|_| DataError::input(&error_location, "cannot read the file: decoding failed"))?;
            Ok(None)
        }
    })
    .boxed()
}

/// Converts a batch to the table's schema. Columns are matched by name and cast, and missing columns are filled with
/// nulls.
fn adapt_to_schema(batch: &RecordBatch, schema: &SchemaRef, parse_options: &CsvOptions) -> Result<RecordBatch, String> {
    // Reversed, so that the first of several columns with one name wins.
    let fields = batch.schema_ref().fields().iter().enumerate().rev();
    let by_name: HashMap<&str, (usize, &Field)> =
        fields.map(|(index, field)| (field.name().as_str(), (index, &**field))).collect();
    let column = |field: &Arc<Field>| -> Result<ArrayRef, String> {
        let Some(&(index, file_field)) = by_name.get(field.name().as_str()) else {
            return Ok(new_null_array(field.data_type(), batch.num_rows()));
        };
        let values = batch.column(index);
        if file_field.metadata().contains_key(UNTYPED_KEY) {
            return text::parse_column(values, field.name(), field.data_type(), parse_options).map_err(|(_, message)| message);
        }
        cast_strict(values, field.data_type()).map_err(|error| format!("column `{}`: {}", field.name(), error.strip_backtrace()))
    };
    let columns = schema.fields().iter().map(column).collect::<Result<Vec<_>, _>>()?;
    let options = RecordBatchOptions::new().with_row_count(Some(batch.num_rows()));
    RecordBatch::try_new_with_options(Arc::clone(schema), columns, &options).map_err(|error| error.to_string())
}
