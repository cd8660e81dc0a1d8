//! The shard writer (sink): materializes prepared rows as Parquet, in an order that depends only on their content.
//!
//! Rows are hash-partitioned into buckets by the top bits of their hash. Each bucket is sorted by hash and then by
//! content, and written as one Parquet file. The hash is that of the declared key, so that changing a row's values does
//! not move it, or of the whole row if there is no key.
//!
//! With a query ID column, rows are ordered by its hash first. Each ranking group is then contiguous, and each row
//! group is one shard. The order of the input's files, row groups and batches has no effect on the output.

mod encoder;
mod sorted;

use std::fs::File;
use std::sync::Arc;

use arrow::array::{Array, ArrayRef, RecordBatch, UInt32Array};
use arrow::compute::{concat_batches, take_record_batch};
use arrow::datatypes::SchemaRef;
use arrow::error::ArrowError;
use arrow::ipc::reader::StreamReader;
use arrow::ipc::writer::StreamWriter;
use futures::StreamExt;
use futures::future::BoxFuture;
use serde::{Deserialize, Serialize};
use sheaf_formats::batches::canonical_values;
use sheaf_formats::rowid::{self, RowValues};
use sheaf_formats::source::{DatasetSource, LoadUnit};
use sheaf_formats::table;
use sheaf_formats::text::CsvTypedReader;
use sheaf_job::CsvOptions;
use sheaf_learn::hash::ValueHasher;
use sheaf_storage::error::DataError;
use sheaf_storage::pin::PinnedFile;
use sheaf_storage::stores::StoreRegistry;
use tokio::sync::mpsc;

pub use self::encoder::{BucketEncoder, BucketLayout, EncodedFile};
pub use self::sorted::SortedRows;
use crate::dataset::Dataset;
use crate::loader::{CompiledPrepare, FileOrigin, UnitLoader};
use crate::ranking_groups::batch_group_ids;

/// Target size of one bucket, in input bytes.
const BUCKET_BYTES: u64 = 256 << 20;
/// Capacity, in batches, of the channel between reading and partitioning.
const CHANNEL_CAPACITY: usize = 4;
/// Number of buckets to spill to when rows that were expected to fit in one bucket do not. Must be a power of two.
const OVERFLOW_BUCKETS: usize = 64;
/// Maximum number of buckets. Each holds a file open while rows are spilled.
const MAX_BUCKETS: u64 = 512;

/// Writes the rows of `dataset` under the directory `area`, and returns the dataset that reads them.
pub async fn materialize(dataset: &Dataset, stores: &StoreRegistry, area: &str) -> Result<Dataset, DataError> {
    materialize_with_bucket_size(dataset, stores, area, BUCKET_BYTES).await
}

/// Like [`materialize`], with a custom bucket size in input bytes.
///
/// The bucket size changes the files but not the row order, because each bucket holds one prefix of the sort hash.
#[inline(never)]
pub fn materialize_with_bucket_size<'a>(
    dataset: &'a Dataset,
    stores: &'a StoreRegistry,
    area: &'a str,
    bucket_bytes: u64,
) -> BoxFuture<'a, Result<Dataset, DataError>> {
    Box::pin(async move {
        dataset.validate()?;
        if dataset.counted {
            dataset.check_rows()?;
        }
        let count = estimate_bytes(dataset).div_ceil(bucket_bytes.max(1)).clamp(1, MAX_BUCKETS).next_power_of_two();
        let program = Arc::new(CompiledPrepare::compile(dataset, stores, None, false).await?);
        let mut buckets =
            BucketPartitioner::new(dataset.schema(), RowOrdering::for_dataset(dataset), count as usize, bucket_bytes)?;
        let (sender, mut rows) = mpsc::channel::<SinkInput>(CHANNEL_CAPACITY);
        let fill = tokio::task::spawn_blocking({
            let program = Arc::clone(&program);
            move || {
                while let Some(input) = rows.blocking_recv() {
                    buckets.add(&input.prepared(&program)?)?;
                }
                buckets.finish()
            }
        });
        let read = match &dataset.source {
            DatasetSource::Csv(options) => read_text(dataset, options, stores, &program, &sender).await,
            DatasetSource::Parquet | DatasetSource::Sink => read_units(dataset, stores, &program, &sender).await,
            DatasetSource::Query(_) | DatasetSource::Rows(_) => {
                Err(sink_error("rows of a query are written by the query engine"))
            }
        };
        drop(sender);
        let filled = fill.await.map_err(sink_error)?;
        read?;
        write_buckets(dataset, stores, area, filled?).await
    })
}

/// Materializes a stream of prepared rows that the caller computes.
pub(crate) async fn materialize_rows(
    dataset: &Dataset,
    stores: &StoreRegistry,
    area: &str,
    rows: impl futures::Stream<Item = Result<RecordBatch, DataError>>,
) -> Result<Dataset, DataError> {
    let mut buckets = BucketPartitioner::new(dataset.schema(), RowOrdering::for_dataset(dataset), 1, BUCKET_BYTES)?;
    let mut rows = std::pin::pin!(rows);
    while let Some(batch) = rows.next().await {
        buckets.add(&batch?)?;
    }
    write_buckets(dataset, stores, area, buckets.finish()?).await
}

async fn write_buckets(
    dataset: &Dataset,
    stores: &StoreRegistry,
    area: &str,
    buckets: Vec<Bucket>,
) -> Result<Dataset, DataError> {
    let mut written = MaterializedDatasetBuilder::new(dataset, area);
    for bucket in buckets {
        let (by, shard_rows) = (RowOrdering::for_dataset(dataset), dataset.shard_rows as usize);
        let encode = move || {
            let rows = SortedRows::sort(bucket.read()?, &by)?;
            BucketEncoder::new(
                BucketLayout { ordering: by, shard_rows, single_file_bucket_bits: None, file_bytes: usize::MAX },
                rows.num_rows(),
            )
            .push(rows)
        };
        for file in blocking(encode).await? {
            written.add(stores, file).await?;
        }
    }
    let result = written.dataset;
    result.check_shards()?;
    Ok(result)
}

/// Estimates the size of the rows as the larger of the file size and 8 bytes per value plus the row IDs.
///
/// This underestimates well-compressed strings, which [`BucketPartitioner`] handles by spilling.
fn estimate_bytes(dataset: &Dataset) -> u64 {
    let files = dataset.files.iter().fold(0, |bytes, f| u64::saturating_add(bytes, f.size));
    files.max(dataset.rows().saturating_mul(16 + 8 * dataset.columns.len() as u64))
}

/// A batch sent from the reader to the partitioning thread.
enum SinkInput {
    /// Prepared rows.
    Rows(RecordBatch),
    /// Table columns to which the query has not been applied yet.
    Columns { columns: Vec<ArrayRef>, rows: usize, origin: FileOrigin, first_row: u64 },
}

impl SinkInput {
    fn prepared(self, program: &CompiledPrepare) -> Result<RecordBatch, DataError> {
        match self {
            SinkInput::Rows(batch) => Ok(batch),
            SinkInput::Columns { columns, rows, origin, first_row } => {
                Ok(program.evaluate_batch(columns, rows, &origin, first_row)?.batch)
            }
        }
    }
}

/// Sends all load units to `out`. Stops without an error if the receiver has failed, since its error is the one to
/// report.
async fn read_units(
    dataset: &Dataset,
    stores: &StoreRegistry,
    program: &Arc<CompiledPrepare>,
    out: &mpsc::Sender<SinkInput>,
) -> Result<(), DataError> {
    let loader = UnitLoader::new(Arc::new(dataset.clone()), stores.clone());
    for unit in &dataset.units {
        let mut batches = loader.load_all(program, *unit).await?;
        while let Some(piece) = batches.next().await? {
            if out.send(SinkInput::Rows(piece.batch)).await.is_err() {
                return Ok(());
            }
        }
    }
    Ok(())
}

async fn read_text(
    dataset: &Dataset,
    options: &CsvOptions,
    stores: &StoreRegistry,
    program: &Arc<CompiledPrepare>,
    out: &mpsc::Sender<SinkInput>,
) -> Result<(), DataError> {
    let schema = table::planning_schema(&dataset.table_columns);
    for (i, file) in dataset.files.iter().enumerate() {
        let mut typed = CsvTypedReader::open(stores, file, options, Arc::clone(&schema)).await?;
        let mut first_row = 0;
        while let Some(columns) = typed.next().await? {
            let rows = columns.first().map_or(0, |c| c.len());
            let columns = program.source_columns().iter().map(|c| Arc::clone(&columns[*c])).collect();
            let origin = FileOrigin::of(dataset, i as u32);
            if out.send(SinkInput::Columns { columns, rows, origin, first_row }).await.is_err() {
                return Ok(());
            }
            first_row += rows as u64;
        }
    }
    Ok(())
}

async fn blocking<T: Send + 'static>(work: impl FnOnce() -> Result<T, DataError> + Send + 'static) -> Result<T, DataError> {
    tokio::task::spawn_blocking(work).await.map_err(|e| DataError::internal("sink", e))?
}

fn sink_error(error: impl ToString) -> DataError {
    DataError::internal("sink", error)
}

fn spill_error(action: &'static str) -> impl FnOnce(std::io::Error) -> DataError {
    move |source| DataError::Spill { action, source }
}

fn arrow_spill_error(error: ArrowError) -> DataError {
    match error {
        ArrowError::IoError(_, source) => DataError::Spill { action: "write rows", source },
        other => sink_error(other),
    }
}

/// Partitions rows into buckets. A single small bucket stays in memory. Multiple buckets are spilled to local files.
struct BucketPartitioner {
    schema: SchemaRef,
    ordering: RowOrdering,
    memory: Vec<RecordBatch>,
    /// Current and maximum size of the rows in memory, in bytes.
    bytes: u64,
    limit: u64,
    spilled: Vec<StreamWriter<File>>,
}

/// The unsorted rows of one bucket.
enum Bucket {
    Memory(SchemaRef, Vec<RecordBatch>),
    Spilled(SchemaRef, File),
}

impl BucketPartitioner {
    fn new(schema: SchemaRef, by: RowOrdering, count: usize, limit: u64) -> Result<Self, DataError> {
        let mut buckets = Self { schema, ordering: by, memory: Vec::new(), bytes: 0, limit, spilled: Vec::new() };
        if count > 1 {
            buckets.open(count)?;
        }
        Ok(buckets)
    }

    fn open(&mut self, count: usize) -> Result<(), DataError> {
        for _ in 0..count {
            // The file is anonymous, so it disappears however the process ends.
            let file = tempfile::tempfile().map_err(spill_error("create a file"))?;
            self.spilled.push(StreamWriter::try_new(file, &self.schema).map_err(arrow_spill_error)?);
        }
        Ok(())
    }

    fn add(&mut self, batch: &RecordBatch) -> Result<(), DataError> {
        let batch = canonicalize_batch(batch, &self.schema)?;
        if batch.num_rows() == 0 {
            return Ok(());
        }
        if !self.spilled.is_empty() {
            return self.spill(&batch);
        }
        self.bytes = self.bytes.saturating_add(slice_bytes(&batch)?);
        self.memory.push(batch);
        if self.bytes > self.limit {
            self.open(OVERFLOW_BUCKETS)?;
            for batch in std::mem::take(&mut self.memory) {
                self.spill(&batch)?;
            }
        }
        Ok(())
    }

    fn spill(&mut self, batch: &RecordBatch) -> Result<(), DataError> {
        let bits = self.spilled.len().trailing_zeros();
        let mut rows = vec![Vec::new(); self.spilled.len()];
        for (row, hash) in self.ordering.bucket_hashes(batch)?.into_iter().enumerate() {
            rows[(hash >> (128 - bits)) as usize].push(row as u32);
        }
        for (writer, rows) in self.spilled.iter_mut().zip(rows) {
            if !rows.is_empty() {
                let part = take_record_batch(batch, &UInt32Array::from(rows)).map_err(sink_error)?;
                writer.write(&part).map_err(arrow_spill_error)?;
            }
        }
        Ok(())
    }

    fn finish(self) -> Result<Vec<Bucket>, DataError> {
        if self.spilled.is_empty() {
            return Ok(vec![Bucket::Memory(self.schema, self.memory)]);
        }
        let mut buckets = Vec::new();
        for mut writer in self.spilled {
            writer.finish().map_err(arrow_spill_error)?;
            let file = writer.into_inner().map_err(arrow_spill_error)?;
            buckets.push(Bucket::Spilled(Arc::clone(&self.schema), file));
        }
        Ok(buckets)
    }
}

impl Bucket {
    fn read(self) -> Result<RecordBatch, DataError> {
        let (schema, batches) = match self {
            Bucket::Memory(schema, batches) => (schema, batches),
            Bucket::Spilled(schema, mut file) => {
                std::io::Seek::rewind(&mut file).map_err(spill_error("read rows"))?;
                let reader = StreamReader::try_new_buffered(file, None).map_err(arrow_spill_error)?;
                (schema, reader.collect::<Result<Vec<_>, _>>().map_err(arrow_spill_error)?)
            }
        };
        concat_batches(&schema, &batches).map_err(sink_error)
    }
}

/// Returns the size of a batch's rows in bytes, counting only its own slice of any shared buffers.
fn slice_bytes(batch: &RecordBatch) -> Result<u64, DataError> {
    let bytes = |array: &ArrayRef| array.to_data().get_slice_memory_size().map(|bytes| bytes as u64).map_err(sink_error);
    batch.columns().iter().map(bytes).sum()
}

/// Returns `batch` with the given schema and its floats canonicalized.
pub fn canonicalize_batch(batch: &RecordBatch, schema: &SchemaRef) -> Result<RecordBatch, DataError> {
    let columns = batch.columns().iter().map(canonical_values).collect();
    sheaf_formats::batches::new_batch(schema, columns, batch.num_rows()).map_err(sink_error)
}

fn content_hashes(batch: &RecordBatch) -> Result<Vec<u128>, DataError> {
    let values = RowValues::new(batch.columns())?;
    let mut hasher = ValueHasher::new();
    Ok((0..batch.num_rows()).map(|row| values.hash(&mut hasher, row)).collect())
}

/// Returns the hash that orders each row: the hash of its key, or of its content if there is no key.
pub fn sort_hashes(batch: &RecordBatch, key: &[String]) -> Result<Vec<u128>, DataError> {
    if key.is_empty() {
        return content_hashes(batch);
    }
    let columns = key.iter().map(|k| batch.schema().index_of(k)).collect::<Result<Vec<_>, _>>().map_err(sink_error)?;
    rowid::from_key(batch, &columns)
}

/// Builds the descriptor of a materialized dataset as its files are written.
pub struct MaterializedDatasetBuilder {
    /// The dataset, with the files added so far.
    pub dataset: Dataset,
    area: String,
}

impl MaterializedDatasetBuilder {
    /// Starts an empty materialization of `from` in the directory `area`.
    pub fn new(from: &Dataset, area: &str) -> Self {
        let dataset = Dataset {
            source: DatasetSource::Sink,
            files: Vec::new(),
            table_columns: from.columns.clone(),
            sql: None,
            views: Vec::new(),
            params: Default::default(),
            now_ns: None,
            counted: true,
            units: Vec::new(),
            origin: Some(from.fingerprint()),
            ..from.clone()
        };
        Self { dataset, area: area.trim_end_matches('/').to_owned() }
    }

    /// Writes a file, unless an earlier attempt wrote the same one.
    async fn add(&mut self, stores: &StoreRegistry, file: EncodedFile) -> Result<(), DataError> {
        let name = file.name(self.dataset.files.len());
        let location = stores.canonical(&format!("{}/{name}", self.area))?;
        stores.put_content_addressed(&location, file.bytes.into()).await?;
        self.push_file(PinnedFile::pin(stores, &location, name).await?, &file.groups);
        Ok(())
    }

    /// Returns the location of the file `name`.
    pub fn location(&self, stores: &StoreRegistry, name: &str) -> Result<String, DataError> {
        stores.canonical(&format!("{}/{name}", self.area))
    }

    /// Appends a file that has already been written. `groups` holds the row count of each row group.
    pub fn push_file(&mut self, pinned: PinnedFile, groups: &[u64]) {
        let file = self.dataset.files.len() as u32;
        self.dataset.files.push(pinned);
        let mut first_row = 0;
        for (group, rows) in groups.iter().copied().enumerate() {
            self.dataset.units.push(LoadUnit { file, group: group as u32, first_row, source_rows: rows, rows });
            first_row += rows;
        }
    }
}

/// The columns that determine the canonical order of rows.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct RowOrdering {
    /// The columns that identify a row. If empty, all columns do.
    pub key: Vec<String>,
    /// The query ID column. Rows with the same value are contiguous.
    #[serde(default)]
    pub query: Option<String>,
}

impl RowOrdering {
    /// Returns the ordering of `dataset`.
    pub fn for_dataset(dataset: &Dataset) -> Self {
        Self { key: dataset.key.clone(), query: dataset.query.clone() }
    }

    /// Returns the hash whose top bits select each row's bucket: the hash of its query ID if there is one, and
    /// otherwise of its key or content.
    pub fn bucket_hashes(&self, batch: &RecordBatch) -> Result<Vec<u128>, DataError> {
        match &self.query {
            Some(query) => batch_group_ids(batch, query),
            None => sort_hashes(batch, &self.key),
        }
    }
}
