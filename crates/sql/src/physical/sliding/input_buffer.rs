//! Buffers the unsorted input of the sort-free window operator, and counts its rows per entity (partition key).
//!
//! When the input ends, it is split into *marked rows*, which need window results, and *events*, which are aggregated.
//! Only the time and the function arguments of an event are retained. A row can be both. Entities are then grouped into
//! *buckets*, which are sorted and evaluated one at a time; an entity's *slot* is its bucket and its index within it.

use std::hint::select_unpredictable;
use std::ops::RangeInclusive;
use std::sync::Arc;

use arrow::array::{Array, ArrayRef, AsArray, Int8Array, RecordBatch};
use arrow::buffer::{BooleanBuffer, ScalarBuffer};
use arrow::compute::{SortColumn, concat_batches, filter_record_batch, lexsort_to_indices};
use arrow::datatypes::{DataType, Field, Schema, SchemaRef};
use datafusion::common::Result;
use datafusion::common::utils::memory::get_record_batch_memory_size;
use datafusion::execution::memory_pool::MemoryReservation;
use datafusion::physical_expr::{LexOrdering, PhysicalExpr};

use super::bucket_results::{BucketResults, MarkedRow};
use super::entity_partitions::{EntitySlot, MAX_BUCKETS, MAX_ENTITIES_PER_BUCKET, PartitionedRun, concat_columns};
use super::frames::RangeOrder;
use super::incremental::WindowAggregate;
use super::key_interner::KeyInterner;
use super::{SlidingExec, WindowSpec};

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

/// The specification of `RANGE` windows that are partitioned by entity and computed for marked rows only.
#[derive(Debug)]
pub(super) struct MarkedWindowSpec {
    pub(super) windows: Arc<WindowSpec>,
    /// The sort order that this operator replaces: the partition keys, then the time.
    pub(super) sort: LexOrdering,
    pub(super) input: SchemaRef,
    pub(super) output: SchemaRef,
    key_schema: SchemaRef,
    pub(super) order: RangeOrder,
    /// The index of the boolean input column that identifies the marked rows.
    marker_column: usize,
    /// The distinct argument expressions.
    arguments: Vec<Arc<dyn PhysicalExpr>>,
    /// The index into `arguments` of each call's argument.
    pub(super) argument_indices: Vec<usize>,
}

impl MarkedWindowSpec {
    /// Returns `None` if the order of rows with equal times may matter, or if the sort does more than the windows
    /// require.
    pub(super) fn try_new(sliding: &SlidingExec, sort: &LexOrdering) -> Option<Self> {
        let (windows, input, output) = (Arc::clone(&sliding.windows), sliding.input.schema(), sliding.original.schema());
        let (order, marker_column) = (windows.order.clone()?, windows.marker_column?);
        let (time, keys) = sort.split_last()?;
        let partition_exprs: Vec<_> = keys.iter().map(|key| Arc::clone(&key.expr)).collect();
        let same_keys = partition_exprs.iter().all(|key| windows.partition_by.contains(key))
            && windows.partition_by.iter().all(|key| partition_exprs.contains(key));
        // Concatenating the dictionaries of all batches could overflow their key type.
        let has_dictionary = input.flattened_fields().iter().any(|field| matches!(field.data_type(), DataType::Dictionary(..)));
        // The sort must be exactly the partition keys followed by the time, and every frame must be a `RANGE` frame.
        if partition_exprs.is_empty()
            || !same_keys
            || !order.matches_sort(time)
            || has_dictionary
            || windows.frames.iter().any(|frame| frame.is_rows_frame)
        {
            return None;
        }
        let fields = partition_exprs.iter().map(|key| {
            key.data_type(&input).ok().filter(is_supported_key_type).map(|data_type| Field::new("key", data_type, true))
        });
        let keys = Arc::new(Schema::new(fields.collect::<Option<Vec<Field>>>()?));
        let mut arguments: Vec<Arc<dyn PhysicalExpr>> = Vec::new();
        let mut argument_indices = Vec::new();
        for call in &windows.calls {
            let index =
                arguments.iter().position(|existing| existing.as_ref() == call.argument.as_ref()).unwrap_or(arguments.len());
            if index == arguments.len() {
                arguments.push(Arc::clone(&call.argument));
            }
            argument_indices.push(index);
        }
        Some(Self {
            windows,
            sort: sort.clone(),
            input,
            output,
            key_schema: keys,
            order,
            marker_column,
            arguments,
            argument_indices,
        })
    }

    /// Returns the mask of rows whose marker column is true.
    fn marked_mask(&self, rows: &RecordBatch) -> BooleanBuffer {
        let flags = rows.column(self.marker_column).as_boolean();
        flags.nulls().map_or_else(|| flags.values().clone(), |nulls| flags.values() & nulls.inner())
    }

    /// Returns the time of each row as an `i64` position.
    fn times(&self, rows: &RecordBatch) -> Result<ScalarBuffer<i64>> {
        Ok(self.order.positions(&evaluate_to_array(&self.order.expr, rows)?)?.values)
    }

    /// Returns the time range covered by the frames of `marked_rows`, or `None` if there are no rows.
    fn covered_time_range(&self, marked_rows: &[MarkedRow]) -> Option<RangeInclusive<i64>> {
        let times = || marked_rows.iter().map(|row| row.time);
        let (first, last) = times().min().zip(times().max())?;
        let starts =
            self.windows.frames.iter().map(|frame| frame.start.map_or(i64::MIN, |offset| self.order.before(first, offset)));
        Some(starts.min()?..=last)
    }

    /// Evaluates the arguments. For an argument that is only counted, retains just its null mask.
    fn evaluate_arguments(&self, rows: &RecordBatch) -> Result<Vec<ArrayRef>> {
        let argument = |(index, argument)| {
            let column = evaluate_to_array(argument, rows)?;
            let mut calls = self.windows.calls.iter().zip(&self.argument_indices);
            Ok(match calls.all(|(call, argument_index)| *argument_index != index || call.function == WindowAggregate::Count) {
                true => Arc::new(Int8Array::new(vec![0; column.len()].into(), column.logical_nulls())) as ArrayRef,
                false => column,
            })
        };
        self.arguments.iter().enumerate().map(argument).collect()
    }
}

/// Returns whether hashing and sorting agree on which values of this type are equal.
fn is_supported_key_type(data_type: &DataType) -> bool {
    data_type.is_integer()
        || data_type.is_string()
        || matches!(data_type, DataType::Boolean | DataType::Date32 | DataType::Decimal128(..))
}

fn evaluate_to_array(expr: &Arc<dyn PhysicalExpr>, rows: &RecordBatch) -> Result<ArrayRef> {
    expr.evaluate(rows)?.into_array(rows.num_rows())
}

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
        let (batch_bytes, marked_count) = (get_record_batch_memory_size(&rows), marked_mask.count_set_bits());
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
    pub(super) fn into_results(self, batch_size: usize) -> Result<BucketResults> {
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
        Ok(BucketResults { spec, _memory: memory, runs, marked_batch, pending: marked_rows.into_iter() })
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
