//! File assembly: concatenates the pieces of each partition into the final files of an output.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{BufWriter, Write as _};
use std::ops::Range;
use std::path::Path;
use std::sync::Arc;

use arrow::array::RecordBatch;
use arrow::compute::concat_batches;
use arrow::datatypes::SchemaRef;
use futures::{StreamExt as _, TryStreamExt as _};
use parquet::arrow::arrow_reader::{ArrowReaderMetadata, ArrowReaderOptions};
use parquet::column::writer::ColumnCloseResult;
use parquet::errors::ParquetError;
use parquet::file::metadata::{KeyValue, PageIndexPolicy};
use parquet::file::properties::WriterProperties;
use parquet::file::writer::SerializedFileWriter;
use sheaf_data_formats::columns::batches::COLUMN_OVERHEAD;
use sheaf_data_formats::lake::delta::{FileDescription, NanColumns};
use sheaf_data_formats::parquet_file::{ParquetSink, finish_file};
use sheaf_data_storage::documents::join;
use sheaf_data_storage::error::DataError;
use sheaf_data_storage::stores::{SplicedRanges, StoreRegistry, StoredRange};
use sheaf_errors::ExecutionError;

use super::destination::{FileDestination, TemporaryFile, disk_error};
use super::fragments::EncodedOutput;
use super::layout::{FileLayout, PartitionValues};
use super::microseconds::switch_unit;
use super::partition_buffer::measure_rows;
use super::piece::{Piece, ROW_GROUP_BYTES, ROW_GROUP_ROWS, encode_file_header, encoding_error, row_group_bytes};
use crate::staging::{CONCURRENT_REQUESTS, StagedFile};

/// The target size of a file. A task whose rows turn out larger continues in another file at twice this size.
const FILE_BYTES: u64 = 128 << 20;
/// The number of column chunks at which it does so too, because the writer and every reader hold the footer in memory.
const MAX_COLUMN_CHUNKS: usize = 100_000;
/// The largest number of row groups that Parquet can number.
const MAX_ROW_GROUPS: usize = i16::MAX as usize;
/// The size of the writes to a file.
const WRITE_BYTES: usize = 256 << 10;
const SPARK_SCHEMA_KEY: &str = "org.apache.spark.sql.parquet.row.metadata";

type ParquetWriter = SerializedFileWriter<ParquetSink<BufWriter<File>>>;

/// The pieces of one file.
#[derive(Default)]
struct AssemblyTask {
    partition: PartitionValues,
    /// The index of each piece's fragment, and its bytes there.
    pieces: Vec<(usize, Range<u64>)>,
    /// The expected size of all pieces, and of the largest one.
    output_bytes: u64,
    largest_output: u64,
}

/// Writes the files of an output, in independent tasks.
pub struct FileAssembler {
    stores: StoreRegistry,
    layout: FileLayout,
    fragment_locations: Vec<String>,
    needs_nanoseconds: bool,
    tasks: Vec<AssemblyTask>,
}

impl FileAssembler {
    /// Plans the files of an output whose fragments are in `directory`.
    pub fn new(stores: &StoreRegistry, directory: &str, output: &EncodedOutput) -> Self {
        let mut tasks = Vec::new();
        let mut open_tasks: BTreeMap<&PartitionValues, AssemblyTask> = BTreeMap::new();
        for (index, fragment) in output.fragments.iter().enumerate() {
            let mut offset = fragment.pieces_start;
            for (partition, length, output_bytes) in &fragment.pieces {
                let create_task = || AssemblyTask { partition: partition.clone(), ..AssemblyTask::default() };
                let task = open_tasks.entry(partition).or_insert_with(create_task);
                task.pieces.push((index, offset..offset + length));
                task.output_bytes += output_bytes;
                task.largest_output = task.largest_output.max(*output_bytes);
                offset += length;
            }
            // Only a whole fragment can be a part of an upload.
            for (partition, ..) in &fragment.pieces {
                if open_tasks.get(partition).is_some_and(|task| task.output_bytes >= FILE_BYTES) && !output.layout.is_single_file
                {
                    tasks.extend(open_tasks.remove(partition));
                }
            }
        }
        tasks.extend(open_tasks.into_values());

        Self {
            stores: stores.clone(),
            layout: output.layout.clone(),
            fragment_locations: output.fragments.iter().map(|fragment| join(directory, &fragment.name)).collect(),
            needs_nanoseconds: output.fragments.iter().any(|fragment| fragment.needs_nanoseconds),
            tasks,
        }
    }

    /// Returns the number of tasks.
    pub fn task_count(&self) -> u32 {
        self.tasks.len() as u32
    }

    /// Runs a task, and returns its staged files. The names of a partition's files sort in the order of their rows.
    pub async fn assemble(&self, task: u32, destination: &FileDestination) -> Result<Vec<StagedFile>, ExecutionError> {
        let AssemblyTask { partition, pieces, largest_output, .. } = &self.tasks[task as usize];
        let digits = self.tasks.len().to_string().len().max(5);
        let stem = format!("part-{task:0digits$}");
        let mut writer = FileSequence { destination, layout: &self.layout, partition, stem, open_file: None, files: Vec::new() };

        // The stored length of a piece may lack its body.
        let longest_piece = pieces.iter().map(|(_, bytes)| bytes.end - bytes.start).fold(*largest_output.max(&1), u64::max);
        let concurrency = (ROW_GROUP_BYTES / longest_piece as usize).clamp(1, CONCURRENT_REQUESTS);
        let reads = futures::stream::iter(pieces.clone()).map(|(fragment, bytes)| self.read_piece(fragment, bytes, destination));
        let mut reads = reads.buffered(concurrency).boxed();

        let mut deferred = DeferredRows::default();
        while let Some((piece, spliced_body)) = reads.try_next().await? {
            let widened_columns: &[usize] = if self.needs_nanoseconds { &piece.narrowed_columns } else { &[] };
            if piece.is_encoded && widened_columns.is_empty() {
                writer.encode(std::mem::take(&mut deferred)).await?;
                writer.append(piece, spliced_body).await?;
                continue;
            }
            for rows in piece.decode().map_err(encoding_error)? {
                deferred.rows += rows.num_rows();
                deferred.bytes += measure_rows(&rows) + rows.num_columns() * COLUMN_OVERHEAD;
                deferred.batches.push(switch_unit(&rows, widened_columns).map_err(encoding_error)?);
                if deferred.rows >= ROW_GROUP_ROWS || deferred.bytes >= row_group_bytes(rows.schema_ref()) {
                    writer.encode(std::mem::take(&mut deferred)).await?;
                }
            }
        }
        writer.encode(deferred).await?;
        writer.stage_file().await?;
        Ok(writer.files)
    }

    /// Runs all tasks, one after another.
    pub async fn assemble_all(&self, destination: &FileDestination) -> Result<Vec<StagedFile>, ExecutionError> {
        let mut files = Vec::new();
        for task in 0..self.task_count() {
            files.extend(self.assemble(task, destination).await?);
        }
        Ok(files)
    }

    /// Returns a piece. If its body can stay in the store, that is returned too, and the piece has zeros in its place.
    async fn read_piece(
        &self,
        fragment: usize,
        bytes: Range<u64>,
        destination: &FileDestination,
    ) -> Result<(Piece, Option<StoredRange>), DataError> {
        let location = &self.fragment_locations[fragment];
        let (stored, _) = self.stores.get_range(location, bytes.clone()).await?;
        let mut piece = Piece::parse(bytes.start, &stored).ok_or_else(|| DataError::Corrupt { location: location.clone() })?;
        let Some(stored) = piece.stored_body.take() else { return Ok((piece, None)) };

        let body = StoredRange { location: location.clone(), bytes: stored.bytes.clone(), crc32: stored.crc32 };
        let is_decoded = self.needs_nanoseconds && !piece.narrowed_columns.is_empty();
        if is_decoded || !destination.can_splice(location) {
            piece.insert_body(&stored, &self.stores.read_stored_range(&body).await?);
            return Ok((piece, None));
        }
        piece.insert_body(&stored, &vec![0; (body.bytes.end - body.bytes.start) as usize]);
        Ok((piece, Some(body)))
    }
}

/// The rows of consecutive pieces that are not encoded yet.
#[derive(Default)]
struct DeferredRows {
    batches: Vec<RecordBatch>,
    rows: usize,
    bytes: usize,
}

/// Writes the files of one task, and stages each when it is full.
struct FileSequence<'a> {
    destination: &'a FileDestination,
    layout: &'a FileLayout,
    partition: &'a [String],
    stem: String,
    open_file: Option<(TemporaryFile, OpenFile)>,
    files: Vec<StagedFile>,
}

impl FileSequence<'_> {
    async fn encode(&mut self, deferred: DeferredRows) -> Result<(), ExecutionError> {
        let Some(first) = deferred.batches.first() else { return Ok(()) };
        let mut rows = concat_batches(first.schema_ref(), &deferred.batches).map_err(encoding_error)?;
        drop(deferred);
        loop {
            let written = self.open_file.as_ref().map_or(0, |(_, file)| file.rows);
            let room = self.layout.files.max_rows.map_or(u64::MAX, |limit| limit.get() - written);
            let length = room.min(rows.num_rows() as u64) as usize;
            let piece = Piece::encode(&[rows.slice(0, length)], self.layout).map_err(encoding_error)?;
            if length == rows.num_rows() {
                drop(rows);
                return self.append(piece, None).await;
            }
            self.append(piece, None).await?;
            rows = rows.slice(length, rows.num_rows() - length);
        }
    }

    async fn append(&mut self, piece: Piece, spliced_body: Option<StoredRange>) -> Result<(), ExecutionError> {
        let (path, file) = match &mut self.open_file {
            Some(open_file) => open_file,
            None => {
                let path = self.destination.name_temporary_file(&self.stem);
                let file = OpenFile::create(&path.0, self.layout, &piece).map_err(|e| disk_error(&path.0, e))?;
                self.open_file.insert((path, file))
            }
        };
        file.append(piece, spliced_body).map_err(|e| disk_error(&path.0, e))?;
        if file.is_full(self.layout) {
            self.stage_file().await?;
        }
        Ok(())
    }

    async fn stage_file(&mut self) -> Result<(), ExecutionError> {
        let Some((path, mut file)) = self.open_file.take() else { return Ok(()) };
        let (rows, splices) = (file.rows, std::mem::take(&mut file.splices));
        let delta = file.close(self.layout, self.partition).map_err(|e| disk_error(&path.0, e))?;
        // `_` sorts after `.`.
        let suffix = if self.files.is_empty() { String::new() } else { format!("_{:05}", self.files.len()) };
        let name = self.layout.file_path(self.partition, &format!("{}{suffix}", self.stem));
        let upload = self.destination.stage(path, &splices, &name).await?;
        self.files.push(StagedFile { name, rows, delta, upload });
        Ok(())
    }
}

/// A file to which encoded pieces are appended.
struct OpenFile {
    writer: FormatWriter,
    rows: u64,
    bytes: u64,
    nan_columns: NanColumns,
    header: Vec<u8>,
    splices: SplicedRanges,
}

enum FormatWriter {
    Text(File),
    Parquet(Box<ParquetWriter>, SchemaRef),
}

impl OpenFile {
    /// Creates a file with the schema of its first piece.
    fn create(path: &Path, layout: &FileLayout, first: &Piece) -> Result<Self, ParquetError> {
        let mut file = File::create(path)?;
        let header = encode_file_header(layout)?;
        let writer = if layout.text.is_some() {
            file.write_all(&header)?;
            FormatWriter::Text(file)
        } else {
            let footer = read_footer(first)?;
            let metadata = footer.metadata().file_metadata();
            let mut entries = metadata.key_value_metadata().cloned();
            if let Some(schema) = &layout.files.spark_schema {
                entries.get_or_insert_default().push(KeyValue::new(SPARK_SCHEMA_KEY.to_owned(), schema.clone()));
            }
            let properties = WriterProperties::builder().set_key_value_metadata(entries).build();
            let file = ParquetSink::Open(BufWriter::with_capacity(WRITE_BYTES, file));
            let writer = SerializedFileWriter::new(file, metadata.schema_descr().root_schema_ptr(), Arc::new(properties))?;
            FormatWriter::Parquet(Box::new(writer), Arc::clone(footer.schema()))
        };
        Ok(Self { writer, rows: 0, bytes: 0, nan_columns: NanColumns::default(), header, splices: SplicedRanges::default() })
    }

    fn count_written_bytes(&self) -> u64 {
        match &self.writer {
            FormatWriter::Text(_) => self.header.len() as u64 + self.bytes,
            FormatWriter::Parquet(writer, _) => writer.bytes_written() as u64,
        }
    }

    fn append(&mut self, piece: Piece, spliced_body: Option<StoredRange>) -> Result<(), ParquetError> {
        let offset = self.count_written_bytes();
        match &mut self.writer {
            FormatWriter::Text(file) => file.write_all(&piece.content)?,
            FormatWriter::Parquet(writer, _) => copy_row_groups(&piece, writer)?,
        }
        self.rows += piece.rows as u64;
        self.bytes += piece.content.len() as u64;
        self.nan_columns.merge(piece.nan_columns);

        let Some(body) = spliced_body else { return Ok(()) };
        if self.count_written_bytes() - offset != body.bytes.end - body.bytes.start {
            return Err(ParquetError::General("a row group has changed its size".to_owned()));
        }
        if offset > 0 && offset == self.header.len() as u64 && body.bytes.start == offset {
            // The header is too small for a part of its own, so the fragment's copy of it is used.
            self.splices.push(0, StoredRange { bytes: 0..offset, crc32: crc32fast::hash(&self.header), ..body.clone() });
        }
        self.splices.push(offset, body);
        Ok(())
    }

    fn is_full(&self, layout: &FileLayout) -> bool {
        let has_large_footer = match &self.writer {
            FormatWriter::Text(_) => false,
            FormatWriter::Parquet(writer, _) => {
                let groups = writer.flushed_row_groups().len();
                groups >= MAX_ROW_GROUPS || groups * writer.schema_descr().num_columns() >= MAX_COLUMN_CHUNKS
            }
        };
        let has_all_rows = layout.files.max_rows.is_some_and(|limit| self.rows >= limit.get());
        has_large_footer || has_all_rows || (self.bytes >= 2 * FILE_BYTES && !layout.is_single_file)
    }

    /// Completes the file. Returns its log entry if it belongs to a table with a log.
    fn close(self, layout: &FileLayout, partition: &[String]) -> Result<Option<FileDescription>, ParquetError> {
        let FormatWriter::Parquet(mut writer, schema) = self.writer else { return Ok(None) };
        let (footer, _) = finish_file(&mut writer)?;
        let size = writer.bytes_written() as u64;
        layout.table.as_ref().map(|table| table.describe_file(&schema, &footer, &self.nan_columns, size, partition)).transpose()
    }
}

fn read_footer(piece: &Piece) -> Result<ArrowReaderMetadata, ParquetError> {
    let options =
        ArrowReaderOptions::new().with_offset_index_policy(PageIndexPolicy::Optional).with_encoding_stats_as_mask(false);
    ArrowReaderMetadata::load(&piece.content, options)
}

/// Copies the column chunks of a piece, with their statistics and page offsets.
fn copy_row_groups(piece: &Piece, writer: &mut ParquetWriter) -> Result<(), ParquetError> {
    let footer = read_footer(piece)?;
    for (index, group) in footer.metadata().row_groups().iter().enumerate() {
        let page_offsets = footer.metadata().page_index_for_row_group(index);
        let mut group_writer = writer.next_row_group()?;
        for (column, chunk) in group.columns().iter().enumerate() {
            let written = ColumnCloseResult {
                bytes_written: chunk.compressed_size() as u64,
                rows_written: group.num_rows() as u64,
                metadata: chunk.clone(),
                bloom_filter: None,
                column_index: None,
                offset_index: page_offsets.offset_index(column).cloned(),
            };
            group_writer.append_column(&piece.content, written)?;
        }
        group_writer.close()?;
    }
    Ok(())
}
