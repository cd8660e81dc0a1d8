//! Rows in no order, found again by entity: keys are hashed and counted, and only the times of each entity are sorted. Of rows that are not
//! marked nothing is moved but the arguments of functions.

use std::ops::Range;
use std::sync::Arc;

use arrow::array::{Array, ArrayRef, AsArray, BooleanArray, RecordBatch, UInt32Array};
use arrow::buffer::BooleanBuffer;
use arrow::compute::{SortColumn, concat, concat_batches, filter_record_batch, lexsort_to_indices, take_arrays};
use arrow::datatypes::{DataType, Field, Schema, SchemaRef};
use datafusion::common::Result;
use datafusion::common::utils::memory::get_record_batch_memory_size;
use datafusion::execution::memory_pool::MemoryReservation;
use datafusion::logical_expr::EmitTo;
use datafusion::physical_expr::{LexOrdering, PhysicalExpr};
use datafusion::physical_plan::aggregates::group_values::{GroupValues, new_group_values};
use datafusion::physical_plan::aggregates::order::GroupOrdering;

use super::frames::{Block, Order, Span};
use super::{SlidingExec, Windows};

/// Bytes that are held, at most: rows and the bytes of texts are counted in 32 bits.
const MOST_BYTES: usize = 2 << 30;
/// Marked rows of one entity, at most: they are given as one batch.
const MOST_MARKED: u32 = 16_384;
/// Times that a value may be held while columns are put together.
const COPIES: usize = 3;
/// Bytes that finding a row again takes, and an entity.
const ROW_BYTES: usize = 32;
/// In place of the number of a marked row.
const UNMARKED: u32 = u32::MAX;

/// Windows by time over entities, for marked rows.
#[derive(Debug)]
pub(super) struct Shape {
    pub(super) windows: Arc<Windows>,
    /// The keys, then the time.
    pub(super) sort: LexOrdering,
    pub(super) input: SchemaRef,
    pub(super) output: SchemaRef,
    keys: SchemaRef,
    order: Order,
    flag: usize,
    /// Each argument once.
    arguments: Vec<Arc<dyn PhysicalExpr>>,
    /// Which of them each call reads.
    reads: Vec<usize>,
}

impl Shape {
    /// Absent where the order of equal times may matter, or the sort does more than the windows need.
    pub(super) fn of(sliding: &SlidingExec, sort: &LexOrdering) -> Option<Self> {
        let (windows, input, output) = (Arc::clone(&sliding.windows), sliding.input.schema(), sliding.planned.schema());
        let (order, flag) = (windows.order.clone()?, windows.only?);
        let (time, keys) = sort.split_last()?;
        let by: Vec<_> = keys.iter().map(|key| Arc::clone(&key.expr)).collect();
        let same_keys = by.iter().all(|key| windows.by.contains(key)) && windows.by.iter().all(|key| by.contains(key));
        // The dictionaries of all batches may have more values than their keys can count.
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

    /// The rows whose flag is true.
    fn marks(&self, rows: &RecordBatch) -> BooleanBuffer {
        let flags = rows.column(self.flag).as_boolean();
        flags.nulls().map_or_else(|| flags.values().clone(), |nulls| flags.values() & nulls.inner())
    }
}

/// Whether hashes and sorts take the same values for equal.
fn is_key(kind: &DataType) -> bool {
    kind.is_integer() || kind.is_string() || matches!(kind, DataType::Boolean | DataType::Date32 | DataType::Decimal128(..))
}

fn evaluated(expr: &Arc<dyn PhysicalExpr>, rows: &RecordBatch) -> Result<ArrayRef> {
    expr.evaluate(rows)?.into_array(rows.num_rows())
}

/// How many rows an entity has.
#[derive(Clone, Copy, Default)]
struct Count {
    rows: u32,
    marked: u32,
}

/// A row among those of its entity.
#[derive(Clone, Copy, Default)]
struct Entry {
    at: i64,
    /// Its number among all rows.
    row: u32,
    /// Its number among the marked ones.
    marked: u32,
}

/// The rows that have come.
pub(super) struct Gathered {
    shape: Arc<Shape>,
    memory: MemoryReservation,
    /// What the rows take and will take.
    bytes: usize,
    batches: Vec<RecordBatch>,
    /// The entity of each row of each batch.
    whose: Vec<Vec<u32>>,
    keys: Box<dyn GroupValues>,
    counts: Vec<Count>,
}

impl Gathered {
    pub(super) fn new(shape: Arc<Shape>, memory: MemoryReservation) -> Result<Self> {
        let keys = new_group_values(Arc::clone(&shape.keys), &GroupOrdering::None)?;
        Ok(Self { shape, memory, bytes: 0, batches: Vec::new(), whose: Vec::new(), keys, counts: Vec::new() })
    }

    /// Takes rows in. False if all must be sorted after all.
    pub(super) fn add(&mut self, rows: RecordBatch) -> Result<bool> {
        if rows.num_rows() == 0 {
            return Ok(true);
        }
        let shape = &self.shape;
        let keys = shape.sort.iter().take(shape.keys.fields().len()).map(|key| evaluated(&key.expr, &rows));
        let mut whose: Vec<usize> = Vec::with_capacity(rows.num_rows());
        self.keys.intern(&keys.collect::<Result<Vec<_>>>()?, &mut whose)?;
        self.counts.resize(self.keys.len(), Count::default());
        for entity in &whose {
            self.counts[*entity].rows += 1;
        }
        let mut goes_on = shape.order.tells_apart(&evaluated(&shape.order.expr, &rows)?)?;
        for row in shape.marks(&rows).set_indices() {
            let count = &mut self.counts[whose[row]];
            count.marked += 1;
            goes_on &= count.marked <= MOST_MARKED;
        }
        let row_bytes = ROW_BYTES + shape.arguments.len() * size_of::<f64>();
        self.bytes += COPIES * get_record_batch_memory_size(&rows) + rows.num_rows() * row_bytes;
        self.whose.push(whose.iter().map(|entity| *entity as u32).collect());
        self.batches.push(rows);
        let bytes = self.bytes + self.keys.size() + self.counts.len() * ROW_BYTES;
        Ok(goes_on && bytes <= MOST_BYTES && self.memory.try_resize(bytes).is_ok())
    }

    /// The rows as they came; whoever takes them counts their memory.
    pub(super) fn given_up(self) -> Vec<RecordBatch> {
        self.batches
    }

    /// The marked rows with their windows, in the order of the sort; about `step` rows are looked at for a batch.
    pub(super) fn swept(mut self, step: usize) -> Result<Sweep> {
        let (mut entities, mut entries, mut arguments) = (Vec::new(), Vec::new(), Vec::new());
        if self.counts.iter().any(|count| count.marked > 0) {
            (entities, entries) = self.placed()?;
            for argument in &self.shape.arguments {
                let parts = self.batches.iter().map(|rows| evaluated(argument, rows)).collect::<Result<Vec<_>>>()?;
                arguments.push(concat(&parts.iter().map(|part| part.as_ref()).collect::<Vec<&dyn Array>>())?);
            }
        }
        let Self { shape, memory, batches, .. } = self;
        let marked = batches.into_iter().map(|rows| filter_record_batch(&rows, rows.column(shape.flag).as_boolean()));
        let marked = concat_batches(&shape.input, &marked.collect::<Result<Vec<_>, _>>()?)?;
        // What is done with the rows needs memory, too.
        let columns: usize = arguments.iter().chain(marked.columns()).map(|column| column.get_array_memory_size()).sum();
        memory.resize(memory.size().min(2 * columns + entries.len() * ROW_BYTES));
        Ok(Sweep { shape, _memory: memory, step, entities: entities.into_iter(), entries, arguments, marked })
    }

    /// Where the entities with marked rows stand, in the order of their keys, and their rows.
    fn placed(&mut self) -> Result<(Vec<Range<usize>>, Vec<Entry>)> {
        let keys = self.keys.emit(EmitTo::All)?.into_iter().zip(self.shape.sort.iter());
        let keys: Vec<SortColumn> = keys.map(|(values, key)| SortColumn { values, options: Some(key.options) }).collect();
        let mut next: Vec<Option<u32>> = vec![None; self.counts.len()];
        let (mut entities, mut end) = (Vec::new(), 0u32);
        for entity in lexsort_to_indices(&keys, None)?.values().iter().map(|entity| *entity as usize) {
            let count = self.counts[entity];
            if count.marked > 0 {
                next[entity] = Some(end);
                entities.push(end as usize..(end + count.rows) as usize);
                end += count.rows;
            }
        }
        let mut entries = vec![Entry::default(); end as usize];
        let (mut first, mut marked) = (0u32, 0u32);
        for (rows, whose) in self.batches.iter().zip(std::mem::take(&mut self.whose)) {
            let places = self.shape.order.places(&evaluated(&self.shape.order.expr, rows)?)?;
            let marks = self.shape.marks(rows);
            for (row, (entity, at)) in whose.into_iter().zip(places.at).enumerate() {
                let Some(place) = &mut next[entity as usize] else { continue };
                let is_marked = marks.value(row);
                entries[*place as usize] =
                    Entry { at, row: first + row as u32, marked: if is_marked { marked } else { UNMARKED } };
                *place += 1;
                marked += u32::from(is_marked);
            }
            first += rows.num_rows() as u32;
        }
        Ok((entities, entries))
    }
}

/// Goes through the entities, some at a time.
pub(super) struct Sweep {
    shape: Arc<Shape>,
    _memory: MemoryReservation,
    step: usize,
    /// Where those stand that are still to come, one behind the other.
    entities: std::vec::IntoIter<Range<usize>>,
    entries: Vec<Entry>,
    /// Of all rows, as they came.
    arguments: Vec<ArrayRef>,
    marked: RecordBatch,
}

impl Iterator for Sweep {
    type Item = Result<RecordBatch>;

    fn next(&mut self) -> Option<Self::Item> {
        let first = self.entities.as_slice().first()?.start;
        let (mut partitions, mut end) = (Vec::new(), first);
        for entity in self.entities.by_ref() {
            end = entity.end;
            partitions.push(entity.start - first..end - first);
            self.entries[entity].sort_unstable_by_key(|entry| entry.at);
            if end - first >= self.step {
                break;
            }
        }
        Some(self.batch(&self.entries[first..end], &partitions))
    }
}

impl Sweep {
    /// The marked ones of the sorted rows of whole entities.
    fn batch(&self, entries: &[Entry], partitions: &[Range<usize>]) -> Result<RecordBatch> {
        let (shape, frames) = (&self.shape, &self.shape.windows.frames);
        let places = shape.order.at(entries.iter().map(|entry| entry.at).collect());
        let wanted = BooleanArray::new(BooleanBuffer::collect_bool(entries.len(), |row| entries[row].marked != UNMARKED), None);
        let block =
            Block { base: 0, partitions, began: 0, places: Some(&places), known: 0..entries.len(), wanted: Some(&wanted) };
        let spans: Vec<Vec<Span>> = frames.iter().map(|frame| block.spans(*frame, &mut Span::default())).collect();
        let rows = UInt32Array::from(entries.iter().map(|entry| entry.row).collect::<Vec<u32>>());
        let marked = UInt32Array::from(wanted.values().set_indices().map(|row| entries[row].marked).collect::<Vec<u32>>());
        let arguments = take_arrays(&self.arguments, &rows, None)?;
        let mut columns = take_arrays(self.marked.columns(), &marked, None)?;
        for (call, read) in shape.windows.calls.iter().zip(&shape.reads) {
            let grows = frames[call.frame].start.is_none();
            columns.push(call.values(&mut call.start(), &spans[call.frame], (&arguments[*read], 0), grows)?);
        }
        Ok(RecordBatch::try_new(Arc::clone(&shape.output), columns)?)
    }
}
