//! Buffers the unsorted input of the sort-free window operator, and counts its rows per entity (partition key).
//!
//! When the input ends, it is split into *marked rows*, which need window results, and *events*, which are aggregated.
//! Only the time and the function arguments of an event are retained. A row can be both. Entities are then grouped into
//! *buckets*, which are sorted and evaluated one at a time; an entity's *slot* is its bucket and its index within it.

use std::hint::select_unpredictable;
use std::ops::RangeInclusive;
use std::sync::Arc;

use arrow::array::{Array, ArrayRef, AsArray, RecordBatch};
use arrow::compute::{SortColumn, concat_batches, filter_record_batch, lexsort_to_indices};
use datafusion::common::Result;
use datafusion::execution::memory_pool::MemoryReservation;
use sheaf_sql_spill::measure::measure_batch;

use super::bucket_results::{BucketResults, MarkedRow};
use super::entity_partitions::{EntitySlot, MAX_BUCKETS, MAX_ENTITIES_PER_BUCKET, PartitionedRun, concat_columns};
use super::key_interner::KeyInterner;
use super::resources::WindowResources;
use crate::window::bucket_results::{MarkedWindowSpec, evaluate_to_array};

/// The maximum size of the buffer in bytes. Row indices and string offsets are 32-bit.
const MAX_BUFFER_BYTES: usize = 2 << 30;
/// The maximum number of marked rows per entity, because they are emitted in one batch.
const MAX_MARKED_ROWS: u32 = 16_384;
/// The bookkeeping overhead in bytes of a buffered row, excluding its columns and arguments.
const ROW_BYTES: usize = 16;
/// The bookkeeping overhead in bytes of an entity.
const ENTITY_BYTES: usize = 32;
/// The number of copies held during processing of a marked row, and of each value in the current bucket.
const PROCESSING_COPIES: usize = 3;
/// The additional overhead in bytes per row of the current bucket.
const BUCKET_ROW_OVERHEAD_BYTES: usize = 64;

/// The row counts of one entity.
#[derive(Clone, Copy, Default)]
struct EntityRowCounts {
    rows: u32,
    marked: u32,
}

/// The buffered input of one task.
pub(super) struct WindowInputBuffer {
    spec: Arc<MarkedWindowSpec>,
    memory: MemoryReservation,
    /// The estimated memory that the rows use now and will use during processing.
    bytes: usize,
    rows: usize,
    /// The input batches, each with the entity ID of every row.
    batches: Vec<(RecordBatch, Vec<u32>)>,
    /// For each column, the longest all-null array seen so far.
    shared_nulls: Vec<Option<ArrayRef>>,
    entities: KeyInterner,
    counts: Vec<EntityRowCounts>,
}

impl WindowInputBuffer {
    pub(super) fn new(spec: Arc<MarkedWindowSpec>, memory: MemoryReservation) -> Result<Self> {
        let (entities, shared_nulls) = (KeyInterner::new(Arc::clone(&spec.key_schema))?, vec![None; spec.input.fields().len()]);
        Ok(Self { spec, memory, bytes: 0, rows: 0, batches: Vec::new(), shared_nulls, entities, counts: Vec::new() })
    }

    /// Buffers a batch. Returns false if the operator must fall back to sorting.
    pub(super) fn add(&mut self, rows: RecordBatch) -> Result<bool> {
        if rows.num_rows() == 0 {
            return Ok(true);
        }
        let spec = &self.spec;
        let keys = spec.sort.iter().take(spec.key_schema.fields().len()).map(|key| evaluate_to_array(&key.expr, &rows));
        let entity_ids = self.entities.intern(&keys.collect::<Result<Vec<_>>>()?)?;
        self.counts.resize(self.entities.len(), EntityRowCounts::default());
        for entity in &entity_ids {
            self.counts[*entity as usize].rows += 1;
        }
        let mut can_continue = spec.order.distinguishes_nulls(&evaluate_to_array(&spec.order.expr, &rows)?)?;
        let marked_mask = spec.marked_mask(&rows);
        for row in marked_mask.set_indices() {
            let count = &mut self.counts[entity_ids[row] as usize];
            count.marked += 1;
            can_continue &= count.marked <= MAX_MARKED_ROWS;
        }
        let (batch_bytes, marked_count) = (measure_batch(&rows), marked_mask.count_set_bits());
        // Every row costs its data, its bookkeeping and one value per argument. A marked row also costs the copies that
        // processing makes.
        self.bytes += batch_bytes + rows.num_rows() * (ROW_BYTES + spec.arguments.len() * size_of::<f64>());
        self.bytes += marked_count * ((PROCESSING_COPIES - 1) * batch_bytes / rows.num_rows() + ROW_BYTES + ROW_BYTES / 2);
        self.rows += rows.num_rows();
        let rows = self.share_null_columns(&rows)?;
        self.batches.push((rows, entity_ids));
        Ok(can_continue && self.reserve(0))
    }

    /// Tries to reserve memory for the buffered rows plus `extra_bytes`.
    fn reserve(&mut self, extra_bytes: usize) -> bool {
        let bytes = self.bytes + self.entities.bytes() + self.counts.len() * ENTITY_BYTES + extra_bytes;
        bytes <= MAX_BUFFER_BYTES && self.memory.try_resize(bytes).is_ok()
    }

    /// Returns the target number of rows per bucket.
    fn rows_per_bucket(&self, batch_size: usize) -> usize {
        (2 * batch_size).max(self.rows.div_ceil(MAX_BUCKETS)).min(MAX_ENTITIES_PER_BUCKET)
    }

    /// Tries to reserve the memory to process the largest bucket, after all rows have been buffered. An entity is never
    /// split across buckets.
    pub(super) fn reserve_for_processing(&mut self, batch_size: usize) -> bool {
        // A bucket exceeds its target size by at most the rows of one entity.
        let with_marked_rows = self.counts.iter().filter(|count| count.marked > 0);
        let rows = with_marked_rows
            .map(|count| count.rows as usize + self.rows_per_bucket(batch_size))
            .max()
            .unwrap_or(0)
            .min(self.rows);
        self.reserve(rows * (PROCESSING_COPIES * self.bytes / self.rows.max(1) + BUCKET_ROW_OVERHEAD_BYTES))
    }

    /// Replaces all-null columns with slices of one shared array. This saves memory for a union of tables, in which
    /// each table has null columns for all the others.
    fn share_null_columns(&mut self, rows: &RecordBatch) -> Result<RecordBatch> {
        let share_column = |(column, null_array): (&ArrayRef, &mut Option<ArrayRef>)| match null_array {
            _ if column.null_count() < column.len() => Arc::clone(column),
            Some(null_array) if null_array.len() >= column.len() => null_array.slice(0, column.len()),
            _ => Arc::clone(null_array.insert(Arc::clone(column))),
        };
        Ok(RecordBatch::try_new(rows.schema(), rows.columns().iter().zip(&mut self.shared_nulls).map(share_column).collect())?)
    }

    /// Returns the buffered batches in their original order. The caller must account for their memory.
    pub(super) fn into_batches(self) -> Vec<RecordBatch> {
        self.batches.into_iter().map(|(rows, _)| rows).collect()
    }

    /// Returns an iterator over the marked rows and their window results, in sort order. Each output batch is computed
    /// from about `2 * batch_size` input rows.
    pub(super) fn into_results(self, batch_size: usize, resources: WindowResources) -> Result<BucketResults> {
        let rows_per_bucket = self.rows_per_bucket(batch_size);
        let Self { spec, memory, batches, entities, counts, .. } = self;
        let slots = assign_slots(&spec, entities, &counts, rows_per_bucket)?;
        // Collect the marked rows and sort them by entity slot and time.
        let (mut marked_batch, mut marked_rows) = (Vec::new(), Vec::new());
        for (rows, entity_ids) in &batches {
            let (marked_mask, times) = (spec.marked_mask(rows), spec.times(rows)?);
            let first_index = marked_rows.len() as u32;
            let to_marked_row = |(row, batch_row): (u32, usize)| MarkedRow {
                slot: slots[entity_ids[batch_row] as usize],
                time: times[batch_row],
                row,
            };
            marked_rows.extend((first_index..).zip(marked_mask.set_indices()).map(to_marked_row));
            if marked_mask.count_set_bits() > 0 {
                marked_batch.push(filter_record_batch(rows, rows.column(spec.marker_column).as_boolean())?);
            }
        }
        marked_rows.sort_by_key(|row| (row.slot, row.time));
        let marked_batch = concat_batches(&spec.input, &std::mem::take(&mut marked_batch))?;
        // Partition only the events that can fall into the frame of a marked row.
        let runs = match spec.covered_time_range(&marked_rows) {
            Some(time_range) => partition_events(&spec, batches, (&slots, time_range), 2 * rows_per_bucket)?,
            None => Vec::new(),
        };
        Ok(BucketResults { spec, _memory: memory, resources, runs, marked_batch, pending: marked_rows.into_iter() })
    }
}

/// Assigns a slot to each entity that has marked rows, in key order and in buckets of about `rows_per_bucket` rows.
fn assign_slots(
    spec: &MarkedWindowSpec,
    entities: KeyInterner,
    counts: &[EntityRowCounts],
    rows_per_bucket: usize,
) -> Result<Vec<EntitySlot>> {
    let mut slots = vec![EntitySlot::NONE; counts.len()];
    if counts.is_empty() {
        return Ok(slots);
    }
    let keys = entities.into_keys()?.into_iter().zip(spec.sort.iter());
    let keys: Vec<SortColumn> = keys.map(|(values, key)| SortColumn { values, options: Some(key.options) }).collect();
    let (mut bucket, mut index_in_bucket, mut rows) = (0, 0, 0);
    for entity in lexsort_to_indices(&keys, None)?.values().iter().map(|entity| *entity as usize) {
        if counts[entity].marked > 0 {
            slots[entity] = EntitySlot::new(bucket, index_in_bucket);
            (index_in_bucket, rows) = (index_in_bucket + 1, rows + counts[entity].rows as usize);
            if rows >= rows_per_bucket {
                (bucket, index_in_bucket, rows) = (bucket + 1, 0, 0);
            }
        }
    }
    Ok(slots)
}

/// Partitions the events into buckets, in runs of about `run_rows` rows. Events without a slot or outside the time
/// range are dropped. Each batch is freed once it is processed, so that its memory can be reused.
fn partition_events(
    spec: &MarkedWindowSpec,
    batches: Vec<(RecordBatch, Vec<u32>)>,
    (slots, time_range): (&[EntitySlot], RangeInclusive<i64>),
    run_rows: usize,
) -> Result<Vec<PartitionedRun>> {
    let (mut runs, mut event_slots, mut event_times, mut arguments) = (Vec::new(), Vec::new(), Vec::new(), Vec::new());
    let (mut batches, (min_time, max_time)) = (batches.into_iter().peekable(), time_range.into_inner());
    while let Some((rows, entity_ids)) = batches.next() {
        let times = spec.times(&rows)?;
        // The non-short-circuiting `&` keeps this selection free of branches.
        let slot_of = |(entity, time): (&u32, &i64)| {
            select_unpredictable((min_time <= *time) & (*time <= max_time), slots[*entity as usize], EntitySlot::NONE)
        };
        event_slots.extend(entity_ids.iter().zip(times.iter()).map(slot_of));
        event_times.extend_from_slice(&times);
        arguments.push(spec.evaluate_arguments(&rows)?);
        if event_times.len() >= run_rows || batches.peek().is_none() {
            runs.push(PartitionedRun::new(&mut event_slots, &event_times, &concat_columns(&std::mem::take(&mut arguments))?)?);
            event_slots.clear();
            event_times.clear();
        }
    }
    Ok(runs)
}
