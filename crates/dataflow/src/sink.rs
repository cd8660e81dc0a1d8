//! The sink: writes prepared rows once, in an order that depends on their content alone. Rows fall into buckets
//! by the top bits of their hash; each bucket is sorted by hash, then content, and becomes one Parquet file.
//! The hash is that of the declared key, so that a changed row moves no other; without a key it is that of the
//! content. With a query column, rows stand by the hash of their query first, so that those of a query stand side by side,
//! and a row group is a shard. File order, row groups and chunks of the input leave no trace.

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
use sheaf_job::CsvOptions;
use sheaf_learn::hash::ValueHasher;
use tokio::sync::mpsc;

pub use self::encoder::{BucketEncoder, BucketLayout, EncodedFile};
pub use self::sorted::SortedRows;
use crate::batches::canonical_values;
use crate::dataset::Dataset;
use crate::error::DataError;
use crate::load::{FileOrigin, Loader, Program};
use crate::pin::PinnedFile;
use crate::queries::ids_of;
use crate::rowid::{self, RowValues};
use crate::source::{Source, Unit};
use crate::stores::Stores;
use crate::table;
use crate::text::Typed;

/// Bytes of the snapshot that one bucket takes.
const BUCKET_BYTES: u64 = 256 << 20;
/// Batches that may wait between reading and filling buckets.
const AHEAD: usize = 4;
/// Buckets, a power of two, of rows that were expected to fit one and do not.
const UNEXPECTED_BUCKETS: usize = 64;
/// Most buckets: each is an open file while rows are spilled.
const MAX_BUCKETS: u64 = 512;

/// Writes the rows of a dataset below a folder and gives the dataset that reads them.
pub async fn materialise(dataset: &Dataset, stores: &Stores, area: &str) -> Result<Dataset, DataError> {
    materialise_in(dataset, stores, area, BUCKET_BYTES).await
}

/// The same with another size of buckets, in bytes of the snapshot. Files differ with it, the order of rows does not:
/// a bucket holds the rows of one prefix of the hash that sorts them.
#[inline(never)]
pub fn materialise_in<'a>(
    dataset: &'a Dataset,
    stores: &'a Stores,
    area: &'a str,
    bucket_bytes: u64,
) -> BoxFuture<'a, Result<Dataset, DataError>> {
    Box::pin(async move {
        dataset.validate()?;
        if dataset.counted {
            dataset.check_rows()?;
        }
        let count = expected_bytes(dataset).div_ceil(bucket_bytes.max(1)).clamp(1, MAX_BUCKETS).next_power_of_two();
        let program = Arc::new(Program::compile(dataset, stores, None, false).await?);
        let mut buckets = Buckets::new(dataset.schema(), Placing::of(dataset), count as usize, bucket_bytes)?;
        let (sender, mut rows) = mpsc::channel::<Input>(AHEAD);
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
            Source::Csv(options) => read_text(dataset, options, stores, &program, &sender).await,
            Source::Parquet | Source::Sink => read_units(dataset, stores, &program, &sender).await,
            Source::Query(_) | Source::Rows(_) => Err(failed("rows of a query are written by the query engine")),
        };
        drop(sender);
        let filled = fill.await.map_err(failed)?;
        read?;
        write_buckets(dataset, stores, area, filled?).await
    })
}

/// Writes prepared rows that somebody else computes, as a stream of batches.
pub(crate) async fn materialise_rows(
    dataset: &Dataset,
    stores: &Stores,
    area: &str,
    rows: impl futures::Stream<Item = Result<RecordBatch, DataError>>,
) -> Result<Dataset, DataError> {
    let mut buckets = Buckets::new(dataset.schema(), Placing::of(dataset), 1, BUCKET_BYTES)?;
    let mut rows = std::pin::pin!(rows);
    while let Some(batch) = rows.next().await {
        buckets.add(&batch?)?;
    }
    write_buckets(dataset, stores, area, buckets.finish()?).await
}

async fn write_buckets(dataset: &Dataset, stores: &Stores, area: &str, buckets: Vec<Bucket>) -> Result<Dataset, DataError> {
    let mut written = Written::new(dataset, area);
    for bucket in buckets {
        let (by, shard_rows) = (Placing::of(dataset), dataset.shard_rows as usize);
        let encode = move || {
            let rows = SortedRows::sort(bucket.read()?, &by)?;
            BucketEncoder::new(BucketLayout { by, shard_rows, whole: None, file_bytes: usize::MAX }, rows.num_rows()).push(rows)
        };
        for file in blocking(encode).await? {
            written.add(stores, file).await?;
        }
    }
    let result = written.dataset;
    result.check_shards()?;
    Ok(result)
}

/// What the rows may take: as much as their files, or as so many numbers. Files that shrink text well take more;
/// [`Buckets`] sees that as it comes.
fn expected_bytes(dataset: &Dataset) -> u64 {
    let files = dataset.files.iter().fold(0, |bytes, f| u64::saturating_add(bytes, f.size));
    files.max(dataset.rows().saturating_mul(16 + 8 * dataset.columns.len() as u64))
}

/// What the reading side hands to the buckets.
enum Input {
    /// Prepared rows.
    Rows(RecordBatch),
    /// Columns of the table that the query still has to turn into prepared rows.
    Columns { columns: Vec<ArrayRef>, rows: usize, origin: FileOrigin, first_row: u64 },
}

impl Input {
    fn prepared(self, program: &Program) -> Result<RecordBatch, DataError> {
        match self {
            Input::Rows(batch) => Ok(batch),
            Input::Columns { columns, rows, origin, first_row } => Ok(program.run(columns, rows, &origin, first_row)?.batch),
        }
    }
}

/// Sends until the end, or until the buckets failed and their error is the one to report.
async fn read_units(
    dataset: &Dataset,
    stores: &Stores,
    program: &Arc<Program>,
    out: &mpsc::Sender<Input>,
) -> Result<(), DataError> {
    let loader = Loader::new(Arc::new(dataset.clone()), stores.clone());
    for unit in &dataset.units {
        let mut batches = loader.load_all(program, *unit).await?;
        while let Some(piece) = batches.next().await? {
            if out.send(Input::Rows(piece.batch)).await.is_err() {
                return Ok(());
            }
        }
    }
    Ok(())
}

async fn read_text(
    dataset: &Dataset,
    options: &CsvOptions,
    stores: &Stores,
    program: &Arc<Program>,
    out: &mpsc::Sender<Input>,
) -> Result<(), DataError> {
    let schema = table::planning_schema(&dataset.table_columns);
    for (i, file) in dataset.files.iter().enumerate() {
        let mut typed = Typed::open(stores, file, options, Arc::clone(&schema)).await?;
        let mut first_row = 0;
        while let Some(columns) = typed.next().await? {
            let rows = columns.first().map_or(0, |c| c.len());
            let columns = program.source().iter().map(|c| Arc::clone(&columns[*c])).collect();
            let origin = FileOrigin::of(dataset, i as u32);
            if out.send(Input::Columns { columns, rows, origin, first_row }).await.is_err() {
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

fn failed(error: impl ToString) -> DataError {
    DataError::internal("sink", error)
}

fn spill(action: &'static str) -> impl FnOnce(std::io::Error) -> DataError {
    move |source| DataError::Spill { action, source }
}

fn spill_arrow(error: ArrowError) -> DataError {
    match error {
        ArrowError::IoError(_, source) => DataError::Spill { action: "write rows", source },
        other => failed(other),
    }
}

/// Rows by bucket. One bucket stays in memory while it is small, several are spilled to local files.
struct Buckets {
    schema: SchemaRef,
    by: Placing,
    memory: Vec<RecordBatch>,
    /// Bytes of the rows in memory, and how many may be there.
    bytes: u64,
    limit: u64,
    spilled: Vec<StreamWriter<File>>,
}

/// Rows of one bucket, not sorted yet.
enum Bucket {
    Memory(SchemaRef, Vec<RecordBatch>),
    Spilled(SchemaRef, File),
}

impl Buckets {
    fn new(schema: SchemaRef, by: Placing, count: usize, limit: u64) -> Result<Self, DataError> {
        let mut buckets = Self { schema, by, memory: Vec::new(), bytes: 0, limit, spilled: Vec::new() };
        if count > 1 {
            buckets.open(count)?;
        }
        Ok(buckets)
    }

    fn open(&mut self, count: usize) -> Result<(), DataError> {
        for _ in 0..count {
            // The file has no name: it is gone with the process, whatever ends it.
            let file = tempfile::tempfile().map_err(spill("create a file"))?;
            self.spilled.push(StreamWriter::try_new(file, &self.schema).map_err(spill_arrow)?);
        }
        Ok(())
    }

    fn add(&mut self, batch: &RecordBatch) -> Result<(), DataError> {
        let batch = canonical(batch, &self.schema)?;
        if batch.num_rows() == 0 {
            return Ok(());
        }
        if !self.spilled.is_empty() {
            return self.spill(&batch);
        }
        self.bytes = self.bytes.saturating_add(size(&batch)?);
        self.memory.push(batch);
        if self.bytes > self.limit {
            self.open(UNEXPECTED_BUCKETS)?;
            for batch in std::mem::take(&mut self.memory) {
                self.spill(&batch)?;
            }
        }
        Ok(())
    }

    fn spill(&mut self, batch: &RecordBatch) -> Result<(), DataError> {
        let bits = self.spilled.len().trailing_zeros();
        let mut rows = vec![Vec::new(); self.spilled.len()];
        for (row, hash) in self.by.buckets(batch)?.into_iter().enumerate() {
            rows[(hash >> (128 - bits)) as usize].push(row as u32);
        }
        for (writer, rows) in self.spilled.iter_mut().zip(rows) {
            if !rows.is_empty() {
                let part = take_record_batch(batch, &UInt32Array::from(rows)).map_err(failed)?;
                writer.write(&part).map_err(spill_arrow)?;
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
            writer.finish().map_err(spill_arrow)?;
            let file = writer.into_inner().map_err(spill_arrow)?;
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
                std::io::Seek::rewind(&mut file).map_err(spill("read rows"))?;
                let reader = StreamReader::try_new_buffered(file, None).map_err(spill_arrow)?;
                (schema, reader.collect::<Result<Vec<_>, _>>().map_err(spill_arrow)?)
            }
        };
        concat_batches(&schema, &batches).map_err(failed)
    }
}

/// Bytes that the rows of a batch take, whatever they share with other batches.
fn size(batch: &RecordBatch) -> Result<u64, DataError> {
    let bytes = |array: &ArrayRef| array.to_data().get_slice_memory_size().map(|bytes| bytes as u64).map_err(failed);
    batch.columns().iter().map(bytes).sum()
}

/// A batch of these columns with all values as they are stored.
pub fn canonical(batch: &RecordBatch, schema: &SchemaRef) -> Result<RecordBatch, DataError> {
    let columns = batch.columns().iter().map(canonical_values).collect();
    crate::batches::batch(schema, columns, batch.num_rows()).map_err(failed)
}

fn hashes(batch: &RecordBatch) -> Result<Vec<u128>, DataError> {
    let values = RowValues::new(batch.columns())?;
    let mut hasher = ValueHasher::new();
    Ok((0..batch.num_rows()).map(|row| values.hash(&mut hasher, row)).collect())
}

/// The hash that says where a row stands: of its key, or of its content where there is none.
pub fn places(batch: &RecordBatch, key: &[String]) -> Result<Vec<u128>, DataError> {
    if key.is_empty() {
        return hashes(batch);
    }
    let columns = key.iter().map(|k| batch.schema().index_of(k)).collect::<Result<Vec<_>, _>>().map_err(failed)?;
    rowid::keyed(batch, &columns)
}

/// The dataset as its files are written.
pub struct Written {
    /// With the files so far.
    pub dataset: Dataset,
    area: String,
}

impl Written {
    /// Without files: `from` says what is written, `area` is the folder.
    pub fn new(from: &Dataset, area: &str) -> Self {
        let dataset = Dataset {
            source: Source::Sink,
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
    async fn add(&mut self, stores: &Stores, file: EncodedFile) -> Result<(), DataError> {
        let name = file.name(self.dataset.files.len());
        let location = stores.canonical(&format!("{}/{name}", self.area))?;
        stores.put_content(&location, file.bytes.into()).await?;
        self.file(PinnedFile::pin(stores, &location, name).await?, &file.groups);
        Ok(())
    }

    /// Location of a file by its name.
    pub fn location(&self, stores: &Stores, name: &str) -> Result<String, DataError> {
        stores.canonical(&format!("{}/{name}", self.area))
    }

    /// Takes in the next file, which is there; rows of each of its row groups.
    pub fn file(&mut self, pinned: PinnedFile, groups: &[u64]) {
        let file = self.dataset.files.len() as u32;
        self.dataset.files.push(pinned);
        let mut first_row = 0;
        for (group, rows) in groups.iter().copied().enumerate() {
            self.dataset.units.push(Unit { file, group: group as u32, first_row, source_rows: rows, rows });
            first_row += rows;
        }
    }
}

/// What says where rows stand.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Placing {
    /// Columns that identify a row; empty: all of them.
    pub key: Vec<String>,
    /// Column whose rows of one value stand side by side.
    #[serde(default)]
    pub query: Option<String>,
}

impl Placing {
    /// As the dataset has it.
    pub fn of(dataset: &Dataset) -> Self {
        Self { key: dataset.key.clone(), query: dataset.query.clone() }
    }

    /// The hash whose top bits are a row's bucket: of its query, or its place.
    pub fn buckets(&self, batch: &RecordBatch) -> Result<Vec<u128>, DataError> {
        match &self.query {
            Some(query) => ids_of(batch, query),
            None => places(batch, &self.key),
        }
    }
}
