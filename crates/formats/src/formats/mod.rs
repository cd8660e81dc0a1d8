//! Formats of tables. Each is a file here and a line in [`of`]: a [`FileFormat`], or, where files are read from the beginning to the
//! end, a [`RowFormat`] that only turns bytes into rows. Finding files, pins and partitions are the same for all ([`crate::table`]).

mod arrow_ipc;
mod avro;
mod by_rows;
mod delimited;
mod json;
mod libsvm;
mod parquet;
mod random_access;
mod row_pass;
mod survey;

use std::collections::HashMap;
use std::io::{self, BufRead};
use std::sync::{Arc, Mutex, PoisonError};

use arrow::array::{ArrayRef, RecordBatch, RecordBatchOptions, new_null_array};
use arrow::datatypes::{DataType, Field, Schema, SchemaRef};
use async_trait::async_trait;
use futures::stream::{self, BoxStream};
use futures::{StreamExt, TryStreamExt};
use sheaf_job::{CsvOptions, Format, Table};
use tokio::runtime::Handle;
use tokio::sync::mpsc;
use tokio_util::io::{StreamReader, SyncIoBridge};

use crate::batches::cast_strict;
use crate::error::DataError;
use crate::pin::PinnedFile;
use crate::source::{QueryTable, Source, Surveyed};
use crate::stores::Stores;
use crate::table::{Facts, OpenTable};
use crate::text;
use by_rows::ByRows;
pub use random_access::FileBytes;
use random_access::RangeReader;
pub(crate) use row_pass::RowPass;

/// A file from its beginning on, unpacked.
type Input = Box<dyn BufRead + Send>;

/// Rows of a file in their order, or what is wrong with it.
type Rows = Box<dyn Iterator<Item = Result<RecordBatch, String>>>;

/// What reads the files of a format.
pub fn of(format: Format) -> &'static dyn FileFormat {
    match format {
        // The log of a Delta table says which Parquet files count.
        Format::Parquet | Format::Delta => &self::parquet::Parquet,
        Format::Csv => &delimited::Delimited,
        Format::Json => &ByRows(Format::Json, &json::Json),
        Format::Arrow => &ByRows(Format::Arrow, &arrow_ipc::ArrowIpc),
        Format::Avro => &ByRows(Format::Avro, &avro::Avro),
        Format::Libsvm => &ByRows(Format::Libsvm, &libsvm::Libsvm),
    }
}

/// A file format.
#[async_trait]
pub trait FileFormat: Sync {
    /// Columns, load units and facts of files, without what stands in their paths; `at` names the table in messages.
    async fn open(&self, stores: &Stores, files: Vec<PinnedFile>, table: &Table, at: &str) -> Result<OpenTable, DataError>;

    /// The same of a table that was pinned before, and whose document tells of no pass over its files.
    async fn reopen(&self, stores: &Stores, table: &QueryTable, at: &str) -> Result<OpenTable, DataError> {
        let like = Table::default();
        self.open(stores, table.files.clone(), &like, at).await
    }

    /// How a table is read whose document tells of such a pass. Nothing is opened.
    fn known(&self, table: &QueryTable, surveyed: Surveyed) -> (Source, Facts);

    /// Whether a scan can skip rows by its filters.
    fn skips_rows(&self) -> bool {
        false
    }

    /// Whether opening tells of values that are others than those of their folders.
    fn compares_with_folders(&self) -> bool {
        false
    }

    /// What decodes a whole file, where the query engine has no source of its own.
    fn by_rows(&self) -> Option<&'static dyn RowFormat> {
        None
    }
}

/// A format whose files are read one row after the other.
pub trait RowFormat: Sync {
    /// Whether files are letters, which may be packed or have another encoding.
    fn is_text(&self) -> bool {
        false
    }

    /// Whether a column that a file lacks is 0 by the format's definition, and so deserves no warning.
    fn omits_zeros(&self) -> bool {
        false
    }

    /// Reads a file. Columns that are not among the wanted ones, where there are such, may be left out. Fields of [`found`] hold
    /// text whose type depends on all files.
    ///
    /// # Errors
    /// The file is none of the format.
    fn rows(&self, file: Input, wanted: Option<&Schema>) -> Result<Rows, String>;

    /// Reads a file through the index in its footer. Returns `None` if the file is of a kind that has no footer; it is then
    /// read by [`RowFormat::rows`].
    ///
    /// # Errors
    /// The footer is missing or corrupt.
    fn indexed_rows(&self, _file: RangeReader) -> Result<Option<Rows>, String> {
        Ok(None)
    }
}

/// Spark leaves files without a byte where a part has no rows.
fn with_bytes(mut files: Vec<PinnedFile>) -> Vec<PinnedFile> {
    if files.iter().any(|file| file.size > 0) {
        files.retain(|file| file.size > 0);
    }
    files
}

/// Rows that are decoded at once.
const BATCH_ROWS: usize = 8192;
/// The most values in a decoded batch. A sparse file of a few kilobytes can otherwise expand to gigabytes.
const BATCH_VALUES: usize = 1 << 23;
/// The longest JSON record or LIBSVM line. A record is held in memory as a whole.
const MAX_RECORD_BYTES: usize = 1 << 30;
/// Batches that may wait for whoever reads them.
const AHEAD: usize = 2;

/// Returns how many rows of a table of this width are decoded at once.
fn batch_rows(columns: usize) -> usize {
    (BATCH_VALUES / columns.max(1)).clamp(1, BATCH_ROWS)
}

/// Key in the metadata of fields whose text says its type by its values.
const FOUND: &str = "found";

/// A column of text whose type its values say; `quoted` where the file calls all of them texts.
fn found(name: &str, quoted: bool) -> Field {
    let how = if quoted { "quoted" } else { "bare" };
    Field::new(name, DataType::Utf8, true).with_metadata(HashMap::from([(FOUND.to_owned(), how.to_owned())]))
}

/// How text of files that are no delimited text is read.
fn options() -> CsvOptions {
    CsvOptions { lenient: true, ..CsvOptions::default() }
}

/// Rows of a file as columns of a table; `location` names it in errors.
pub fn rows(
    format: &'static dyn RowFormat,
    location: String,
    bytes: FileBytes,
    schema: SchemaRef,
) -> BoxStream<'static, Result<RecordBatch, DataError>> {
    let wanted = Arc::clone(&schema);
    let raw = raw(format, location.clone(), bytes, Some(wanted));
    raw.map(move |batch| fitted(&batch?, &schema).map_err(|message| DataError::input(&location, message))).boxed()
}

/// Rows of a file as the format has them. They are decoded on a thread for work that blocks.
fn raw(
    format: &'static dyn RowFormat,
    location: String,
    bytes: FileBytes,
    wanted: Option<SchemaRef>,
) -> BoxStream<'static, Result<RecordBatch, DataError>> {
    let (sender, receiver) = mpsc::channel(AHEAD);
    let runtime = Handle::current();
    let (name, task) = (location.clone(), move || {
        // Decoders hand errors of their input on as text: the error itself waits here.
        let broken = Arc::new(Mutex::new(None));
        let keep = Arc::clone(&broken);
        let remember = move |error: DataError| {
            let text = error.to_string();
            *keep.lock().unwrap_or_else(PoisonError::into_inner) = Some(error);
            io::Error::other(text)
        };
        let (bytes, ranges) = bytes.split(runtime.clone(), remember.clone());
        let file = Box::new(SyncIoBridge::new_with_handle(StreamReader::new(bytes.map_err(remember)), runtime));
        let error = |message: String| {
            let kept = broken.lock().unwrap_or_else(PoisonError::into_inner).take();
            kept.unwrap_or_else(|| DataError::input(&location, message))
        };
        let indexed = ranges.and_then(|ranges| format.indexed_rows(ranges).transpose());
        let rows = match indexed.unwrap_or_else(|| format.rows(file, wanted.as_deref())) {
            Ok(rows) => rows,
            Err(message) => return drop(sender.blocking_send(Err(error(message)))),
        };
        for batch in rows {
            let batch = batch.map_err(&error);
            // Nobody may be waiting any more, as behind a LIMIT.
            if batch.is_err() | sender.blocking_send(batch).is_err() {
                return;
            }
        }
    });
    let task = tokio::task::spawn_blocking(task);
    stream::try_unfold((receiver, task), move |(mut receiver, task)| {
        let name = name.clone();
        async move {
            if let Some(batch) = receiver.recv().await {
                return Ok(Some((batch?, (receiver, task))));
            }
            // A decoder that panics has not come to the end of the file.
            task.await.map_err(|_| DataError::input(&name, "not readable: decoding failed"))?;
            Ok(None)
        }
    })
    .boxed()
}

/// Rows as the table has them: its columns by name, in its types; what the file does not have is null.
fn fitted(batch: &RecordBatch, schema: &SchemaRef) -> Result<RecordBatch, String> {
    // Reversed, so that the first of several columns with one name wins.
    let fields = batch.schema_ref().fields().iter().enumerate().rev();
    let by_name: HashMap<&str, (usize, &Field)> = fields.map(|(at, field)| (field.name().as_str(), (at, &**field))).collect();
    let column = |field: &Arc<Field>| -> Result<ArrayRef, String> {
        let Some(&(at, own)) = by_name.get(field.name().as_str()) else {
            return Ok(new_null_array(field.data_type(), batch.num_rows()));
        };
        let values = batch.column(at);
        if own.metadata().contains_key(FOUND) {
            return text::values(values, field.name(), field.data_type(), &options()).map_err(|(_, message)| message);
        }
        cast_strict(values, field.data_type()).map_err(|error| format!("column `{}`: {}", field.name(), error.strip_backtrace()))
    };
    let columns = schema.fields().iter().map(column).collect::<Result<Vec<_>, _>>()?;
    let count = RecordBatchOptions::new().with_row_count(Some(batch.num_rows()));
    RecordBatch::try_new_with_options(Arc::clone(schema), columns, &count).map_err(|error| error.to_string())
}
