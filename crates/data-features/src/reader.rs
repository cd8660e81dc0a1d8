//! Shard reader: reads a range of a dataset's shards in order, on any worker. A shard is a fixed range of prepared rows
//! (see [`Dataset`](sheaf_data_shards::Dataset)).
//!
//! Each load unit (a Parquet row group or a run of CSV records) is fetched and decoded once per call. Shard boundaries do not align with units,
//! so the last shard of a range may also read the start of the following unit.

mod column_cache;
mod prefetch;

use std::collections::VecDeque;
use std::ops::Range;
use std::sync::Arc;

use arrow::array::{Array, ArrayRef, RecordBatch};
use arrow::compute::concat;
use arrow::datatypes::{DataType, FieldRef, SchemaRef};
use datafusion::error::DataFusionError;
use futures::future::BoxFuture;
use futures::stream::{BoxStream, try_unfold};
use futures::{StreamExt, TryStreamExt};
use sheaf_data_formats::columns::batches::{
    BATCH_ROWS, LONG_STRING_BYTES, as_string_dictionary, cast_strict, new_batch_with_dictionaries,
};
use sheaf_data_formats::source::{DatasetSource, LoadUnit};
use sheaf_data_shards::content_ids::{ContentIds, PrefixCounts, WORKING_BYTES_PER_ROW};
use sheaf_data_shards::loader::{BUFFERED_BATCHES, CompiledPrepare, DecodedBatches, PreparedBatch, UnitLoader};
use sheaf_data_shards::paged_file_list::StageDataset;
use sheaf_data_shards::sink::content_hashes;
use sheaf_data_storage::error::DataError;
use sheaf_data_storage::stores::StoreRegistry;
use sheaf_sql_spill::measure::measure_rows;

use crate::encoding::EncodingSpec;
use crate::encoding::prepared::PreparedShard;
use crate::score::output_rows::OutputRows;
use column_cache::ColumnCache;
use prefetch::{PREFETCH_BYTES, PREFETCH_UNITS, UnitQueue};

/// The assumed upper bound on the bytes of decompressed Parquet pages that a decoder holds at a time, over all columns.
const MAX_OPEN_PAGE_BYTES: u64 = 64 << 20;
/// The size from which a streamed shard continues in another part.
const SHARD_PART_BYTES: usize = 8 << 20;

/// Reads the shards of a dataset.
#[derive(Debug, Clone)]
pub struct ShardReader {
    loader: Arc<UnitLoader>,
    prepare: Arc<CompiledPrepare>,
    /// Whether row IDs are read from the dataset's files of content-based IDs.
    reads_content_ids: bool,
    column_cache: Option<Arc<ColumnCache>>,
}

impl ShardReader {
    /// Opens a dataset to read row ids and the given prepared columns, or all columns if `columns` is `None`. No row is
    /// read yet.
    pub async fn open(
        dataset: impl Into<StageDataset>,
        stores: StoreRegistry,
        columns: Option<Vec<String>>,
    ) -> Result<Self, DataError> {
        Self::open_with(dataset.into(), stores, columns, /* with_row_ids */ true).await
    }

    /// Opens a dataset to read the input columns of an encoding specification. Row ids are computed only if the
    /// encoding needs them. String columns may be returned as dictionaries.
    pub async fn open_for_encoding(
        dataset: impl Into<StageDataset>,
        stores: StoreRegistry,
        encoding: &EncodingSpec,
    ) -> Result<Self, DataError> {
        let mut reader = Self::open_with(dataset.into(), stores, Some(encoding.inputs()), encoding.reads_row_ids()).await?;
        Arc::get_mut(&mut reader.prepare).expect("the reader has not been cloned").keep_dictionaries();
        reader.column_cache = ColumnCache::open(&reader.loader, encoding).map(Arc::new);
        Ok(reader)
    }

    /// Opens a dataset to read the input columns of an output. Only the split of a feature matrix needs row ids.
    ///
    /// If the output allows it, a large shard arrives in several parts, which depend only on the files.
    pub async fn open_for_output(
        dataset: impl Into<StageDataset>,
        stores: StoreRegistry,
        rows: &OutputRows,
    ) -> Result<Self, DataError> {
        let mut reader = Self::open_with(dataset.into(), stores, rows.inputs(), matches!(rows, OutputRows::Features(_))).await?;
        Arc::get_mut(&mut reader.prepare).expect("the reader has not been cloned").is_streamed = rows.is_streamable();
        Ok(reader)
    }

    /// Opens a dataset to write the content hashes from which its row IDs are derived.
    pub async fn open_for_hashing(dataset: impl Into<StageDataset>, stores: StoreRegistry) -> Result<Self, DataError> {
        Self::open_with(dataset.into(), stores, None, /* with_row_ids */ false).await
    }

    #[inline(never)]
    fn open_with(
        dataset: StageDataset,
        stores: StoreRegistry,
        columns: Option<Vec<String>>,
        with_row_ids: bool,
    ) -> BoxFuture<'static, Result<Self, DataError>> {
        Box::pin(async move {
            dataset.validate()?;
            if matches!(dataset.without_paged_files().source, DatasetSource::Rows(_) | DatasetSource::Query(_)) {
                return Err(DataError::internal(
                    "reader",
                    "row-oriented files and query results must be materialized before they are read as shards",
                ));
            }
            let reads_content_ids = with_row_ids && dataset.without_paged_files().extras.content_ids.is_some();
            let computes_ids = with_row_ids && !reads_content_ids;
            let query =
                CompiledPrepare::compile(dataset.without_paged_files(), &stores, columns.as_deref(), computes_ids).await?;
            let loader = UnitLoader::new(dataset, stores);
            Ok(Self { loader: Arc::new(loader), prepare: Arc::new(query), reads_content_ids, column_cache: None })
        })
    }

    /// Lets a shard with long strings arrive in several parts. The reader must not have been used yet.
    pub fn stream_long_strings(&mut self) {
        Arc::get_mut(&mut self.prepare).expect("the reader has not been cloned").streams_long_strings = true;
    }

    /// Returns the schema of the shards. Its columns have the order of the prepared schema.
    pub fn schema(&self) -> SchemaRef {
        Arc::clone(&self.prepare.schema)
    }

    /// Counts the rows of a load unit that pass the filter. Returns `None` if a joined table is not usable for lookups.
    pub async fn count_unit_rows(&self, unit: u32) -> Result<Option<u64>, DataError> {
        if !self.prepare.has_usable_lookups {
            return Ok(None);
        }
        let missing = || DataError::internal("reader", format!("load unit {unit} not found"));
        let unit = *self.loader.dataset.units.get(unit as usize).ok_or_else(missing)?;
        self.loader.count(unit).await.map(Some)
    }

    /// Returns the shards of a block of content-based row IDs.
    pub fn block_shards(&self, block: u32) -> Result<Range<u32>, DataError> {
        let (rows, size) = (content_ids(&self.loader)?.block_rows(block), u64::from(self.loader.dataset.shard_rows));
        Ok((rows.start / size) as u32..rows.end.div_ceil(size) as u32)
    }

    /// Writes the content hashes of a block's rows. The reader must come from [`Self::open_for_hashing`].
    pub async fn write_content_hashes(&self, block: u32) -> Result<PrefixCounts, DataError> {
        let (mut shards, mut hashes) = (self.shards(self.block_shards(block)?), Vec::new());
        while let Some(shard) = shards.try_next().await? {
            hashes.extend(content_hashes(&shard.batch)?);
        }
        content_ids(&self.loader)?.write_hashes(&self.loader.stores, block, &hashes).await
    }

    /// Estimates the peak memory for reading a range of shards, not including what the caller builds from them.
    ///
    /// The estimate covers the compressed bytes of a row group, its open pages, the batches in flight, and the rows of
    /// a shard before and after they are concatenated. For remote files, it includes the row groups that are
    /// prefetched.
    pub async fn estimate_working_bytes(&self, range: Range<u32>) -> Result<u64, DataError> {
        let dataset = &self.loader.dataset;
        let (shard_rows, row_range) = (dataset.max_shard_rows(), dataset.shard_row_range(range));
        let (mut unit_start, mut units) = (0, Vec::new());
        for unit in &dataset.units {
            let rows = unit_start..unit_start + unit.rows;
            unit_start = rows.end;
            if rows.start < row_range.end && rows.end > row_range.start {
                units.push(*unit);
            }
        }
        let (mut measured_units, mut small_units) = (Vec::new(), Vec::new());
        for unit in &units {
            if self.loader.is_small(unit).await? { &mut small_units } else { &mut measured_units }.push(*unit);
        }
        // The sizes are in the footers, which are read concurrently. A sample of the small files stands for all of them.
        measured_units.extend(small_units.iter().step_by(small_units.len().div_ceil(PREFETCH_UNITS).max(1)));
        let fetch_sizes =
            |unit: LoadUnit| async move { self.loader.column_sizes(&self.prepare, &unit).await.map(|sizes| (unit, sizes)) };
        let sizes: Vec<_> = futures::stream::iter(measured_units).map(fetch_sizes).buffered(PREFETCH_UNITS).try_collect().await?;
        let has_binary = sheaf_data_formats::types::has_binary(&self.schema());
        let mut peak_bytes = 0;
        for (unit, (compressed, uncompressed)) in sizes {
            // Each row also has a 128-bit row ID.
            let row_bytes = uncompressed.div_ceil(unit.source_rows.max(1)) + size_of::<u128>() as u64;
            // Binary values are large, and their row groups are often much shorter than a batch.
            let batch_rows = if has_binary { unit.source_rows.min(BATCH_ROWS as u64) } else { BATCH_ROWS as u64 };
            // A shard's rows exist twice while they are concatenated. Two batches are allowed for in addition to the
            // buffered ones.
            let rows_in_flight = 2 * shard_rows + (BUFFERED_BATCHES as u64 + 2) * batch_rows;
            peak_bytes = peak_bytes.max(compressed + uncompressed.min(MAX_OPEN_PAGE_BYTES) + row_bytes * rows_in_flight);
        }
        // The first unit is not prefetched, and neither is a unit above the prefetch limit.
        let remote_bytes = units.iter().skip(1).filter_map(|unit| self.loader.estimate_remote_bytes(&self.prepare, unit));
        let prefetched_bytes: u64 = remote_bytes.filter(|bytes| *bytes <= PREFETCH_BYTES).sum();
        let id_bytes = dataset.extras.content_ids.as_ref().map_or(0, ContentIds::max_block_rows) * WORKING_BYTES_PER_ROW;
        Ok(peak_bytes + prefetched_bytes.min(PREFETCH_BYTES) + id_bytes)
    }

    /// Streams the shards of a range in order, ignoring any beyond the end of the dataset. The dataset's rows must have
    /// been counted.
    pub fn shards(&self, range: Range<u32>) -> BoxStream<'static, Result<PreparedShard, DataError>> {
        self.shard_parts(range).map_ok(|(part, _)| part).boxed()
    }

    /// Like [`Self::shards`], but also returns whether each part ends its shard.
    pub fn shard_parts(&self, range: Range<u32>) -> BoxStream<'static, Result<(PreparedShard, bool), DataError>> {
        let cursor = ShardCursor::new(self.clone(), range);
        try_unfold(cursor, |mut cursor| async move {
            let part = cursor.next().await?;
            Ok(part.map(|part| ((part, cursor.returned_rows == 0), cursor)))
        })
        .boxed()
    }
}

/// Returns the approximate size of a column of long strings without a dictionary, and 0 for any other column.
fn measure_long_strings(column: &ArrayRef) -> usize {
    let values: &dyn Array = match as_string_dictionary(column) {
        Some((_, values)) => values,
        None if *column.data_type() == DataType::Utf8 => column.as_ref(),
        None => return 0,
    };
    let mean_bytes = measure_rows(values, 0..values.len()) / values.len().max(1);
    if mean_bytes < LONG_STRING_BYTES { 0 } else { mean_bytes * column.len() }
}

fn content_ids(loader: &UnitLoader) -> Result<&ContentIds, DataError> {
    let ids = loader.dataset.extras.content_ids.as_ref();
    ids.ok_or_else(|| DataError::internal("reader", "the dataset has no content-based row IDs"))
}

/// Iterates over load units and regroups their batches into shards.
struct ShardCursor {
    loader: Arc<UnitLoader>,
    prepare: Arc<CompiledPrepare>,
    /// The index of the next shard to return.
    next_shard: u32,
    /// The exclusive end of the shard range.
    end: u32,
    /// The global row number at which `next_shard` starts.
    first_row: u64,
    /// The number of rows in the parts of that shard that have been returned.
    returned_rows: usize,
    units: UnitQueue,
    /// The remaining batches of the current load unit.
    batches: Option<DecodedBatches>,
    /// Decoded batches that are not yet part of a shard.
    pending: VecDeque<PreparedBatch>,
    pending_rows: usize,
    reads_content_ids: bool,
    /// The block of content-based row IDs that was read last, and its IDs.
    id_block: Option<(u32, Arc<Vec<u128>>)>,
    column_cache: Option<Arc<ColumnCache>>,
}

impl ShardCursor {
    fn new(ShardReader { loader, prepare: query, reads_content_ids, column_cache }: ShardReader, range: Range<u32>) -> Self {
        let dataset = &loader.dataset;
        let end = range.end.min(dataset.shard_count());
        let rows = dataset.shard_row_range(range.start..end);
        let first_row = rows.start;
        let units = UnitQueue::new(Arc::clone(&loader), Arc::clone(&query), rows);
        Self {
            loader,
            prepare: query,
            next_shard: range.start,
            end,
            first_row,
            returned_rows: 0,
            units,
            batches: None,
            pending: VecDeque::new(),
            pending_rows: 0,
            reads_content_ids,
            id_block: None,
            column_cache,
        }
    }

    async fn next(&mut self) -> Result<Option<PreparedShard>, DataError> {
        let dataset = Arc::clone(&self.loader.dataset);
        if self.next_shard >= self.end {
            return Ok(None);
        }
        if !dataset.is_counted {
            return Err(DataError::internal("reader", "the rows that pass the filter have not been counted"));
        }
        let rows = dataset.shard_row_count(self.next_shard, self.first_row) as usize;
        // Once a shard has to be read, the following ones are read too, because their load units overlap.
        let cache = self.column_cache.as_ref().filter(|_| self.batches.is_none());
        let shard = match cache.and_then(|cache| cache.get(self.next_shard, &self.prepare.schema)) {
            Some(shard) => {
                self.units.skip_rows(rows as u64);
                tokio::task::coop::consume_budget().await;
                shard
            }
            None => self.read_shard(rows - self.returned_rows).await?,
        };
        self.returned_rows += shard.batch.num_rows();
        if self.returned_rows == rows {
            self.next_shard += 1;
            self.first_row += rows as u64;
            self.returned_rows = 0;
        }
        Ok(Some(shard))
    }

    /// Reads the remaining rows of the current shard from its load units, or their next part if they are streamed.
    async fn read_shard(&mut self, rows: usize) -> Result<PreparedShard, DataError> {
        let mut part_bytes = 0;
        while self.pending_rows < rows && part_bytes < SHARD_PART_BYTES {
            let batch = self.next_batch().await?;
            if self.prepare.is_streamed {
                part_bytes += batch.batch.columns().iter().map(|column| measure_rows(column, 0..batch.rows())).sum::<usize>();
            } else if self.prepare.streams_long_strings {
                part_bytes += batch.batch.columns().iter().map(measure_long_strings).sum::<usize>();
            }
            self.pending_rows += batch.rows();
            self.pending.push_back(batch);
        }
        let mut shard = self.take_shard(rows.min(self.pending_rows))?;
        if self.reads_content_ids {
            shard.row_ids = self.read_content_ids(shard.batch.num_rows()).await?;
        }
        let is_whole = self.returned_rows == 0 && shard.batch.num_rows() == rows;
        if is_whole && let Some(cache) = &self.column_cache {
            cache.insert(&shard);
        }
        Ok(shard)
    }

    /// Returns the IDs of the current shard's next rows.
    async fn read_content_ids(&mut self, rows: usize) -> Result<Vec<u128>, DataError> {
        let ids = content_ids(&self.loader)?;
        let block = ids.find_block(self.first_row)?;
        let block_ids = match self.id_block.take() {
            Some((last_block, block_ids)) if last_block == block => block_ids,
            _ => ids.read_block(&self.loader.stores, block).await?,
        };
        let start = (self.first_row - ids.block_rows(block).start) as usize + self.returned_rows;
        Ok(self.id_block.insert((block, block_ids)).1[start..start + rows].to_vec())
    }

    /// Returns the next batch, and starts the next load unit when the current one is exhausted.
    async fn next_batch(&mut self) -> Result<PreparedBatch, DataError> {
        loop {
            if let Some(batches) = &mut self.batches
                && let Some(batch) = batches.next().await?
            {
                return Ok(batch);
            }
            let too_few_rows = || DataError::internal("reader", "the row groups have fewer rows than the dataset");
            self.batches = Some(self.units.next().await?.ok_or_else(too_few_rows)?);
        }
    }

    /// Builds the current shard from the first `rows` rows of the pending batches.
    fn take_shard(&mut self, rows: usize) -> Result<PreparedShard, DataError> {
        let (mut batches, mut row_ids) = (Vec::new(), Vec::new());
        let mut remaining_rows = rows;
        while remaining_rows > 0 {
            let batch = self.pending.pop_front().expect("enough rows for the shard are pending");
            let row_count = remaining_rows.min(batch.rows());
            if row_count < batch.rows() {
                self.pending.push_front(batch.clone().slice(row_count, batch.rows() - row_count));
            }
            let batch = batch.slice(0, row_count);
            remaining_rows -= row_count;
            row_ids.extend_from_slice(&batch.ids);
            batches.push(batch.batch);
        }
        self.pending_rows -= rows;
        Ok(PreparedShard { index: self.next_shard, batch: concat_shard(&self.prepare.schema, batches, rows)?, row_ids })
    }
}

/// Concatenates the batches. A string column stays a dictionary only if it is one in all of them.
fn concat_shard(schema: &SchemaRef, batches: Vec<RecordBatch>, rows: usize) -> Result<RecordBatch, DataError> {
    if batches.is_empty() {
        return Ok(RecordBatch::new_empty(Arc::clone(schema)));
    }
    // Each column's pieces are freed at once, so that the next column reuses their memory while it is in the CPU cache.
    let mut batches: Vec<_> = batches.into_iter().map(|batch| batch.into_parts().1.into_iter()).collect();
    let mut pieces: Vec<ArrayRef> = Vec::new();
    let concat_column = |field: &FieldRef| -> Result<ArrayRef, DataFusionError> {
        pieces.clear();
        pieces.extend(batches.iter_mut().filter_map(Iterator::next));
        if let [piece] = &pieces[..] {
            return Ok(Arc::clone(piece));
        }
        if pieces.windows(2).any(|pair| pair[0].data_type() != pair[1].data_type()) {
            pieces = pieces.iter().map(|piece| cast_strict(piece, field.data_type())).collect::<Result<_, _>>()?;
        }
        Ok(concat(&pieces.iter().map(AsRef::as_ref).collect::<Vec<&dyn Array>>())?)
    };
    let columns = schema.fields().iter().map(concat_column).collect::<Result<Vec<_>, _>>();
    let batch = columns.and_then(|columns| new_batch_with_dictionaries(schema, columns, rows));
    batch.map_err(|e| DataError::internal("shard", e))
}
