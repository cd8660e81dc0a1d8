//! The fixed-point iteration of a recursive CTE, and its limits.

use std::collections::HashSet;
use std::sync::Arc;

use arrow::array::{BooleanArray, RecordBatch, RecordBatchOptions};
use arrow::compute::{concat_batches, filter_record_batch};
use arrow::datatypes::SchemaRef;
use arrow::row::{RowConverter, SortField};
use datafusion::common::tree_node::Transformed;
use datafusion::common::{Result, exec_err};
use datafusion::datasource::memory::MemorySourceConfig;
use datafusion::execution::memory_pool::{MemoryConsumer, MemoryReservation};
use datafusion::execution::{SendableRecordBatchStream, TaskContext};
use datafusion::physical_plan::empty::EmptyExec;
use datafusion::physical_plan::execution_plan::reset_plan_states;
use datafusion::physical_plan::stream::RecordBatchStreamAdapter;
use datafusion::physical_plan::{ExecutionPlan, execute_stream};
use futures::stream::{self, Fuse};
use futures::{StreamExt, TryStreamExt};
use sheaf_data_formats::columns::batches::{canonical_values, cast_strict};
use sheaf_sql_core::traversal::TreeTraversal;
use sheaf_sql_spill::measure::measure_batch;

use super::spec::RecursionSpec;

/// The maximum number of iterations that add rows.
const MAX_ITERATIONS: usize = 10_000;
/// The maximum number of rows that the step returns in all iterations together.
const MAX_ROWS: usize = 50_000_000;
/// The estimated bytes for a row in a hash set, apart from its values.
const SET_ENTRY_BYTES: usize = 48;
/// Smaller batches are concatenated until they have this size. A cross join returns one for each row of its left side.
const MIN_BATCH_BYTES: usize = 256 << 10;

/// Returns the rows of a recursive CTE. `inputs` are the anchor and the loop invariants.
pub(super) fn iterate(
    inputs: Vec<Arc<dyn ExecutionPlan>>,
    step: Arc<dyn ExecutionPlan>,
    spec: RecursionSpec,
    schema: SchemaRef,
    context: Arc<TaskContext>,
) -> Result<SendableRecordBatchStream> {
    let memory = MemoryConsumer::new(format!("WITH RECURSIVE {}", spec.name)).register(context.memory_pool());
    let sort_fields = schema.fields().iter().map(|field| SortField::new(field.data_type().clone()));
    let state = IterationState {
        running: execute_stream(Arc::clone(&inputs[0]), Arc::clone(&context))?.fuse(),
        converter: spec.is_distinct.then(|| RowConverter::new(sort_fields.collect())).transpose()?,
        seen: HashSet::new(),
        tables: vec![BufferedRows::new(&memory)],
        new_rows: BufferedRows::new(&memory),
        iteration: 0,
        step_rows: 0,
        memory,
        inputs,
        step,
        spec,
        schema: Arc::clone(&schema),
        context,
    };
    Ok(Box::pin(RecordBatchStreamAdapter::new(schema, stream::try_unfold(state, IterationState::advance))))
}

/// Batches that count against the task's memory.
struct BufferedRows {
    batches: Vec<RecordBatch>,
    memory: MemoryReservation,
}

impl BufferedRows {
    fn new(memory: &MemoryReservation) -> Self {
        Self { batches: Vec::new(), memory: memory.new_empty() }
    }

    fn push(&mut self, batch: RecordBatch) -> Result<()> {
        self.memory.try_grow(measure_batch(&batch))?;
        self.batches.push(batch);
        Ok(())
    }
}

struct IterationState {
    inputs: Vec<Arc<dyn ExecutionPlan>>,
    step: Arc<dyn ExecutionPlan>,
    spec: RecursionSpec,
    schema: SchemaRef,
    context: Arc<TaskContext>,
    /// The output of the anchor in iteration 0, and of the step afterwards.
    running: Fuse<SendableRecordBatchStream>,
    /// The rows of the previous iteration, followed by the loop invariants.
    tables: Vec<BufferedRows>,
    new_rows: BufferedRows,
    /// Encodes rows for `seen`. It is `None` for UNION ALL.
    converter: Option<RowConverter>,
    seen: HashSet<Box<[u8]>>,
    /// The memory of `seen`.
    memory: MemoryReservation,
    iteration: usize,
    step_rows: usize,
}

impl IterationState {
    /// Returns the next batch, or `None` after an iteration without new rows.
    async fn advance(mut self) -> Result<Option<(RecordBatch, Self)>> {
        loop {
            // The step reads from memory and never waits, so give the task a chance to be cancelled.
            tokio::task::yield_now().await;
            if let Some(batch) = self.next_batch().await? {
                let batch = self.accept(&batch)?;
                if batch.num_rows() > 0 {
                    self.new_rows.push(batch.clone())?;
                    return Ok(Some((batch, self)));
                }
            } else if self.new_rows.batches.is_empty() {
                return Ok(None);
            } else {
                self.load_invariants().await?;
                self.start_iteration()?;
            }
        }
    }

    /// Returns the next rows of the running iteration.
    async fn next_batch(&mut self) -> Result<Option<RecordBatch>> {
        let (mut batches, mut bytes) = (Vec::new(), 0);
        while bytes < MIN_BATCH_BYTES
            && let Some(batch) = self.running.try_next().await?
        {
            bytes += measure_batch(&batch);
            batches.push(batch);
        }
        Ok(batches.first().map(|first| concat_batches(first.schema_ref(), &batches)).transpose()?)
    }

    /// Returns the new rows of a batch, or an error if it exceeds a limit.
    fn accept(&mut self, batch: &RecordBatch) -> Result<RecordBatch> {
        let mut batch = with_schema(batch, &self.schema)?;
        self.step_rows += if self.iteration > 0 { batch.num_rows() } else { 0 };
        if let Some(converter) = &self.converter {
            // Equal floats get the same bits, so that it does not matter which of them arrives first.
            batch = RecordBatch::try_new(batch.schema(), batch.columns().iter().map(canonical_values).collect())?;
            let (mut is_new, mut bytes) = (Vec::with_capacity(batch.num_rows()), 0);
            for row in converter.convert_columns(batch.columns())?.iter() {
                let inserted = self.seen.insert(Box::from(row.data()));
                bytes += if inserted { row.data().len() + SET_ENTRY_BYTES } else { 0 };
                is_new.push(inserted);
            }
            self.memory.try_grow(bytes)?;
            batch = filter_record_batch(&batch, &BooleanArray::from(is_new))?;
        }
        let limit = match () {
            () if self.step_rows > MAX_ROWS => format!("{MAX_ROWS} rows"),
            () if self.iteration > MAX_ITERATIONS && batch.num_rows() > 0 => format!("{MAX_ITERATIONS} iterations"),
            () => return Ok(batch),
        };
        let name = &self.spec.name;
        exec_err!(
            "the recursive query `{name}` exceeds the limit of {limit}; end it with WHERE, write UNION without ALL if the \
             data has cycles, or use range() for a series"
        )
    }

    /// Reads the loop invariants, unless they have been read.
    async fn load_invariants(&mut self) -> Result<()> {
        for index in self.tables.len()..self.inputs.len() {
            let mut batches = execute_stream(Arc::clone(&self.inputs[index]), Arc::clone(&self.context))?;
            let mut rows = BufferedRows::new(&self.memory);
            while let Some(batch) = batches.try_next().await? {
                rows.push(batch)?;
            }
            self.tables.push(rows);
        }
        Ok(())
    }

    /// Starts the step on the rows of the iteration that has ended.
    fn start_iteration(&mut self) -> Result<()> {
        self.iteration += 1;
        self.tables[0] = std::mem::replace(&mut self.new_rows, BufferedRows::new(&self.memory));
        let mut sources = self.spec.sources.iter();
        let step = Arc::clone(&self.step).transform_up(|node| {
            let source = if node.is::<EmptyExec>() { sources.next() } else { None };
            let Some(Some(source)) = source else { return Ok(Transformed::no(node)) };
            let (schema, mut batches) = (node.schema(), Vec::new());
            for batch in &self.tables[source.input].batches {
                batches.push(with_schema(&batch.project(&source.columns)?, &schema)?);
            }
            let scan: Arc<dyn ExecutionPlan> = MemorySourceConfig::try_new_exec(&[batches], schema, None)?;
            Ok(Transformed::yes(scan))
        })?;
        self.running = execute_stream(reset_plan_states(step.data)?, Arc::clone(&self.context))?.fuse();
        Ok(())
    }
}

/// Returns a batch with the names and types of `schema`.
fn with_schema(batch: &RecordBatch, schema: &SchemaRef) -> Result<RecordBatch> {
    let columns = batch.columns().iter().zip(schema.fields()).map(|(column, field)| cast_strict(column, field.data_type()));
    let options = RecordBatchOptions::new().with_row_count(Some(batch.num_rows()));
    Ok(RecordBatch::try_new_with_options(Arc::clone(schema), columns.collect::<Result<_>>()?, &options)?)
}
