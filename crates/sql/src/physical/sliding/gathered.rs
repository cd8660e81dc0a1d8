//! Buffers unsorted window input and counts its rows per entity (partition key).
//!
//! When the input ends, it is split into *marked rows*, which need window results, and *events*, which are aggregated.
//! Only the time and the function arguments of an event are retained. A row can be both.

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

use super::calls::Function;
use super::entities::Entities;
use super::frames::Order;
use super::piles::{Dealt, MOST_PILES, MOST_SEATS, Seat, joined};
use super::sweep::{Asking, Sweep};
use super::{SlidingExec, Windows};

/// The maximum size of the buffer in bytes. Row indices and string offsets are 32-bit.
const MOST_BYTES: usize = 2 << 30;
/// The maximum number of marked rows per entity, because they are emitted in one batch.
const MOST_MARKED: u32 = 16_384;
/// The bookkeeping overhead in bytes of a buffered row, excluding its columns and arguments, and of an entity.
const ROW_BYTES: usize = 16;
const ENTITY_BYTES: usize = 32;
/// The number of copies held during processing of a marked row, and of each value in the current bucket.
const COPIES: usize = 3;
/// The additional overhead in bytes per row of the current bucket.
const WORK_BYTES: usize = 64;

/// The specification of `RANGE` windows that are partitioned by entity and computed for marked rows only.
#[derive(Debug)]
pub(super) struct Shape {
    pub(super) windows: Arc<Windows>,
    /// The sort order that this operator replaces: the partition keys, then the time.
    pub(super) sort: LexOrdering,
    pub(super) input: SchemaRef,
    pub(super) output: SchemaRef,
    keys: SchemaRef,
    pub(super) order: Order,
    flag: usize,
    /// The distinct argument expressions.
    arguments: Vec<Arc<dyn PhysicalExpr>>,
    /// The index into `arguments` of each call's argument.
    pub(super) reads: Vec<usize>,
}

impl Shape {
    /// Returns `None` if the order of rows with equal times may matter, or if the sort does more than the windows
    /// require.
    pub(super) fn of(sliding: &SlidingExec, sort: &LexOrdering) -> Option<Self> {
        let (windows, input, output) = (Arc::clone(&sliding.windows), sliding.input.schema(), sliding.planned.schema());
        let (order, flag) = (windows.order.clone()?, windows.only?);
        let (time, keys) = sort.split_last()?;
        let by: Vec<_> = keys.iter().map(|key| Arc::clone(&key.expr)).collect();
        let same_keys = by.iter().all(|key| windows.by.contains(key)) && windows.by.iter().all(|key| by.contains(key));
        // Concatenating the dictionaries of all batches could overflow their key type.
        let coded = input.flattened_fields().iter().any(|field| matches!(field.data_type(), DataType::Dictionary(..)));
        if by.is_empty() || !same_keys || !order.is(time) || coded || windows.frames.iter().any(|frame| frame.by_rows) {
            return None;
        }
        let fields = by.iter().map(|key| key.data_type(&input).ok().filter(is_key).map(|kind| Field::new("key", kind, true)));
        let keys = Arc::new(Schema::new(fields.collect::<Option<Vec<Field>>>()?));
        let mut arguments: Vec<Arc<dyn PhysicalExpr>> = Vec::new();
        let mut reads = Vec::new();
        for call in &windows.calls {
            let at = arguments.iter().position(|known| known.as_ref() == call.argument.as_ref()).unwrap_or(arguments.len());
            if at == arguments.len() {
                arguments.push(Arc::clone(&call.argument));
            }
            reads.push(at);
        }
        Some(Self { windows, sort: sort.clone(), input, output, keys, order, flag, arguments, reads })
    }

    /// Returns the mask of rows whose flag is true.
    fn marks(&self, rows: &RecordBatch) -> BooleanBuffer {
        let flags = rows.column(self.flag).as_boolean();
        flags.nulls().map_or_else(|| flags.values().clone(), |nulls| flags.values() & nulls.inner())
    }

    /// Returns the time of each row as an `i64` position.
    fn times(&self, rows: &RecordBatch) -> Result<ScalarBuffer<i64>> {
        Ok(self.order.places(&evaluated(&self.order.expr, rows)?)?.at)
    }

    /// Returns the time range covered by the frames of `marked_rows`, or `None` if there are no rows.
    fn reach(&self, asking: &[Asking]) -> Option<RangeInclusive<i64>> {
        let times = || asking.iter().map(|row| row.at);
        let (first, last) = times().min().zip(times().max())?;
        let starts = self.windows.frames.iter().map(|frame| frame.start.map_or(i64::MIN, |by| self.order.before(first, by)));
        Some(starts.min()?..=last)
    }

    /// Evaluates the arguments. For an argument that is only counted, retains just its null mask.
    fn arguments(&self, rows: &RecordBatch) -> Result<Vec<ArrayRef>> {
        let argument = |(at, argument)| {
            let column = evaluated(argument, rows)?;
            let mut calls = self.windows.calls.iter().zip(&self.reads);
            Ok(match calls.all(|(call, read)| *read != at || call.function == Function::Count) {
                true => Arc::new(Int8Array::new(vec![0; column.len()].into(), column.logical_nulls())) as ArrayRef,
                false => column,
            })
        };
        self.arguments.iter().enumerate().map(argument).collect()
    }
}

/// Returns whether hashing and sorting agree on which values of this type are equal.
fn is_key(kind: &DataType) -> bool {
    kind.is_integer() || kind.is_string() || matches!(kind, DataType::Boolean | DataType::Date32 | DataType::Decimal128(..))
}

fn evaluated(expr: &Arc<dyn PhysicalExpr>, rows: &RecordBatch) -> Result<ArrayRef> {
    expr.evaluate(rows)?.into_array(rows.num_rows())
}

/// The row counts of one entity.
#[derive(Clone, Copy, Default)]
struct Count {
    rows: u32,
    marked: u32,
}

/// The buffered input of one task.
pub(super) struct Gathered {
    shape: Arc<Shape>,
    memory: MemoryReservation,
    /// The estimated memory that the rows use now and will use during processing.
    bytes: usize,
    rows: usize,
    /// The input batches, each with the entity ID of every row.
    batches: Vec<(RecordBatch, Vec<u32>)>,
    /// For each column, the longest all-null array seen so far.
    blanks: Vec<Option<ArrayRef>>,
    entities: Entities,
    counts: Vec<Count>,
}

impl Gathered {
    pub(super) fn new(shape: Arc<Shape>, memory: MemoryReservation) -> Result<Self> {
        let (entities, blanks) = (Entities::new(Arc::clone(&shape.keys))?, vec![None; shape.input.fields().len()]);
        Ok(Self { shape, memory, bytes: 0, rows: 0, batches: Vec::new(), blanks, entities, counts: Vec::new() })
    }

    /// Buffers a batch. Returns false if the operator must fall back to sorting.
    pub(super) fn add(&mut self, rows: RecordBatch) -> Result<bool> {
        if rows.num_rows() == 0 {
            return Ok(true);
        }
        let shape = &self.shape;
        let keys = shape.sort.iter().take(shape.keys.fields().len()).map(|key| evaluated(&key.expr, &rows));
        let whose = self.entities.numbers(&keys.collect::<Result<Vec<_>>>()?)?;
        self.counts.resize(self.entities.len(), Count::default());
        for entity in &whose {
            self.counts[*entity as usize].rows += 1;
        }
        let mut goes_on = shape.order.tells_apart(&evaluated(&shape.order.expr, &rows)?)?;
        let marks = shape.marks(&rows);
        for row in marks.set_indices() {
            let count = &mut self.counts[whose[row] as usize];
            count.marked += 1;
            goes_on &= count.marked <= MOST_MARKED;
        }
        let (held, marked) = (get_record_batch_memory_size(&rows), marks.count_set_bits());
        self.bytes += held + rows.num_rows() * (ROW_BYTES + shape.arguments.len() * size_of::<f64>());
        self.bytes += marked * ((COPIES - 1) * held / rows.num_rows() + ROW_BYTES + ROW_BYTES / 2);
        self.rows += rows.num_rows();
        let rows = self.lean(&rows)?;
        self.batches.push((rows, whose));
        Ok(goes_on && self.reserve(0))
    }

    /// Tries to reserve memory for the buffered rows plus `more` bytes.
    fn reserve(&mut self, more: usize) -> bool {
        let bytes = self.bytes + self.entities.bytes() + self.counts.len() * ENTITY_BYTES + more;
        bytes <= MOST_BYTES && self.memory.try_resize(bytes).is_ok()
    }

    /// Returns the target number of rows per bucket.
    fn pile_rows(&self, step: usize) -> usize {
        (2 * step).max(self.rows.div_ceil(MOST_PILES)).min(MOST_SEATS)
    }

    /// Tries to reserve the memory to process the largest bucket, after all rows have been buffered. An entity is never
    /// split across buckets.
    pub(super) fn has_room(&mut self, step: usize) -> bool {
        let asked = self.counts.iter().filter(|count| count.marked > 0);
        let rows = asked.map(|count| count.rows as usize + self.pile_rows(step)).max().unwrap_or(0).min(self.rows);
        self.reserve(rows * (COPIES * self.bytes / self.rows.max(1) + WORK_BYTES))
    }

    /// Replaces all-null columns with slices of one shared array. This saves memory for a union of tables, in which
    /// each table has null columns for all the others.
    fn lean(&mut self, rows: &RecordBatch) -> Result<RecordBatch> {
        let shared = |(column, blank): (&ArrayRef, &mut Option<ArrayRef>)| match blank {
            _ if column.null_count() < column.len() => Arc::clone(column),
            Some(blank) if blank.len() >= column.len() => blank.slice(0, column.len()),
            _ => Arc::clone(blank.insert(Arc::clone(column))),
        };
        Ok(RecordBatch::try_new(rows.schema(), rows.columns().iter().zip(&mut self.blanks).map(shared).collect())?)
    }

    /// Returns the buffered batches in their original order. The caller must account for their memory.
    pub(super) fn given_up(self) -> Vec<RecordBatch> {
        self.batches.into_iter().map(|(rows, _)| rows).collect()
    }

    /// Returns an iterator over the marked rows and their window results, in sort order. Each output batch is computed
    /// from about `2 * batch_size` input rows.
    pub(super) fn swept(self, step: usize) -> Result<Sweep> {
        let pile_rows = self.pile_rows(step);
        let Self { shape, memory, batches, entities, counts, .. } = self;
        let seats = seats(&shape, entities, &counts, pile_rows)?;
        let (mut marked, mut asking) = (Vec::new(), Vec::new());
        for (rows, whose) in &batches {
            let (marks, at) = (shape.marks(rows), shape.times(rows)?);
            let first = asking.len() as u32;
            let asks = |(row, at_row): (u32, usize)| Asking { seat: seats[whose[at_row] as usize], at: at[at_row], row };
            asking.extend((first..).zip(marks.set_indices()).map(asks));
            if marks.count_set_bits() > 0 {
                marked.push(filter_record_batch(rows, rows.column(shape.flag).as_boolean())?);
            }
        }
        asking.sort_by_key(|row| (row.seat, row.at));
        let marked = concat_batches(&shape.input, &std::mem::take(&mut marked))?;
        let runs = match shape.reach(&asking) {
            Some(reach) => dealt(&shape, batches, (&seats, reach), 2 * pile_rows)?,
            None => Vec::new(),
        };
        Ok(Sweep { shape, _memory: memory, runs, marked, asking: asking.into_iter() })
    }
}

/// Assigns a slot to each entity that has marked rows, in key order and in buckets of about `rows_per_bucket` rows.
fn seats(shape: &Shape, entities: Entities, counts: &[Count], pile_rows: usize) -> Result<Vec<Seat>> {
    let mut seats = vec![Seat::NONE; counts.len()];
    if counts.is_empty() {
        return Ok(seats);
    }
    let keys = entities.keys()?.into_iter().zip(shape.sort.iter());
    let keys: Vec<SortColumn> = keys.map(|(values, key)| SortColumn { values, options: Some(key.options) }).collect();
    let (mut pile, mut number, mut rows) = (0, 0, 0);
    for entity in lexsort_to_indices(&keys, None)?.values().iter().map(|entity| *entity as usize) {
        if counts[entity].marked > 0 {
            seats[entity] = Seat::new(pile, number);
            (number, rows) = (number + 1, rows + counts[entity].rows as usize);
            if rows >= pile_rows {
                (pile, number, rows) = (pile + 1, 0, 0);
            }
        }
    }
    Ok(seats)
}

/// Partitions the events into buckets, in runs of about `run_rows` rows. Events without a slot or outside the time
/// range are dropped. Each batch is freed once it is processed, so that its memory can be reused.
fn dealt(
    shape: &Shape,
    batches: Vec<(RecordBatch, Vec<u32>)>,
    (seats, reach): (&[Seat], RangeInclusive<i64>),
    run_rows: usize,
) -> Result<Vec<Dealt>> {
    let (mut runs, mut own, mut at, mut arguments) = (Vec::new(), Vec::new(), Vec::new(), Vec::new());
    let (mut batches, (first, last)) = (batches.into_iter().peekable(), reach.into_inner());
    while let Some((rows, whose)) = batches.next() {
        let times = shape.times(&rows)?;
        let seat = |(entity, at): (&u32, &i64)| {
            select_unpredictable((first <= *at) & (*at <= last), seats[*entity as usize], Seat::NONE)
        };
        own.extend(whose.iter().zip(times.iter()).map(seat));
        at.extend_from_slice(&times);
        arguments.push(shape.arguments(&rows)?);
        if at.len() >= run_rows || batches.peek().is_none() {
            runs.push(Dealt::new(&mut own, &at, &joined(&std::mem::take(&mut arguments))?)?);
            own.clear();
            at.clear();
        }
    }
    Ok(runs)
}
