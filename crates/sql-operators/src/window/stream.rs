//! Streaming evaluation of window functions over sorted input.
//!
//! The operator reads ahead until the frames of the next page are complete, computes that page, and drops the pages that
//! no later frame needs. Small frames keep three pages. A frame that reaches the end of its partition buffers all of it.

use std::collections::VecDeque;
use std::sync::Arc;

use arrow::array::{Array, ArrayRef, AsArray, RecordBatch, UInt32Array, new_empty_array};
use arrow::compute::take_arrays;
use arrow::datatypes::{DataType, SchemaRef, UInt32Type};
use datafusion::common::{DataFusionError, Result, internal_err};
use datafusion::execution::SendableRecordBatchStream;
use datafusion::physical_plan::coop::make_cooperative;
use datafusion::physical_plan::stream::RecordBatchStreamAdapter;
use futures::{StreamExt, stream};
use sheaf_sql_spill::measure::count_allowed_copies;

use super::calls::{WindowCall, WindowFunction, WindowSpec};
use super::column_groups::KeyRuns;
use super::frames::{FrameBounds, FrameEdge, FrameFinder};
use super::hypothesis_tests::TestEvaluator;
use super::incremental::{FrameSide, IncrementalEvaluator};
use super::min_max::MinMaxEvaluator;
use super::positional::{RankEvaluator, ValueEvaluator};
use super::range_state::EarlierRows;
use super::resources::WindowResources;
use super::rolling_aggregates::create_evaluator;
use super::row_buffer::RowBuffer;

/// Returns a stream of the rows of the sorted `input` with the window results appended.
pub(super) fn sliding_window_stream(
    input: SendableRecordBatchStream,
    windows: Arc<WindowSpec>,
    schema: SchemaRef,
    resources: WindowResources,
) -> Result<SendableRecordBatchStream> {
    let result_fields = &schema.fields()[schema.fields().len() - windows.calls.len()..];
    let calls = windows.calls.iter().zip(result_fields);
    let evaluators = calls.map(|(call, field)| CallEvaluator::new(call, field.data_type(), &windows, &resources));
    let evaluators = evaluators.collect::<Result<Vec<_>>>()?;
    let window_stream = SlidingWindowStream {
        input: Some(input),
        schema: Arc::clone(&schema),
        buffer: RowBuffer::new(resources.clone()),
        resources,
        partition_runs: KeyRuns::default(),
        peer_runs: vec![KeyRuns::default(); windows.groups.len()],
        partition_starts: VecDeque::from([0]),
        finders: windows.frames.iter().map(FrameFinder::new).collect(),
        evaluators,
        last_frames: vec![FrameBounds::default(); windows.calls.len()],
        max_batch_rows: usize::MAX,
        next_row: 0,
        page: OutputPage::default(),
        results: result_fields.iter().map(|field| new_empty_array(field.data_type())).collect(),
        windows,
    };
    let rows = stream::try_unfold(window_stream, |mut window_stream| async move {
        Ok(window_stream.next().await?.map(|batch| (batch, window_stream)))
    });
    Ok(make_cooperative(Box::pin(RecordBatchStreamAdapter::new(schema, rows))))
}

struct SlidingWindowStream {
    /// The input, until it ends.
    input: Option<SendableRecordBatchStream>,
    windows: Arc<WindowSpec>,
    schema: SchemaRef,
    /// The column groups of `windows`, followed by one with the input columns.
    buffer: RowBuffer,
    resources: WindowResources,
    partition_runs: KeyRuns,
    peer_runs: Vec<KeyRuns>,
    /// The first rows of the current partition and of all buffered later ones.
    partition_starts: VecDeque<usize>,
    finders: Vec<FrameFinder>,
    evaluators: Vec<CallEvaluator>,
    /// The last frame that each evaluator has computed.
    last_frames: Vec<FrameBounds>,
    /// The number of rows to compute at once, since each may get the largest value that has been read.
    max_batch_rows: usize,
    /// The first row after `page`.
    next_row: usize,
    page: OutputPage,
    /// The results of each call that are computed, but not yet emitted.
    results: Vec<ArrayRef>,
}

/// The rows that are being emitted. Large results divide them into several batches.
#[derive(Default)]
struct OutputPage {
    columns: Vec<ArrayRef>,
    /// The bounds of each frame for each row.
    frames: Vec<Vec<FrameBounds>>,
    rows: usize,
    emitted_rows: usize,
}

impl SlidingWindowStream {
    async fn next(&mut self) -> Result<Option<RecordBatch>> {
        while self.page.emitted_rows == self.page.rows {
            let needed_by_calls = self.evaluators.iter().map(CallEvaluator::first_needed_row);
            let needed_rows = needed_by_calls.chain(self.finders.iter().map(FrameFinder::first_needed_row));
            self.buffer.release_before(needed_rows.fold(self.next_row, usize::min));

            while !self.is_next_page_ready()? {
                let Some(input) = &mut self.input else { return Ok(None) };
                match input.next().await {
                    Some(batch) => self.append(&batch?)?,
                    None => self.input = None,
                }
            }
            self.start_page()?;
        }
        self.emit().map(Some)
    }

    fn append(&mut self, batch: &RecordBatch) -> Result<()> {
        if batch.num_rows() == 0 {
            return Ok(());
        }
        self.add_earlier_rows(batch)?;
        let starts = self.partition_runs.find_starts(&self.windows.partition_by, batch)?;
        self.partition_starts.extend(starts.into_iter().map(|start| self.buffer.end + start));
        let groups = self.windows.groups.iter().zip(&mut self.peer_runs).map(|(group, runs)| group.evaluate(batch, runs));
        let mut groups = groups.collect::<Result<Vec<_>>>()?;
        for call in &self.windows.calls {
            if matches!(call.function, WindowFunction::Value(_) | WindowFunction::MinMax { .. }) {
                self.max_batch_rows = self.max_batch_rows.min(count_allowed_copies(&groups[call.arguments]));
            }
        }
        groups.push(batch.columns().to_vec());
        self.buffer.push(batch.num_rows(), groups)
    }

    /// If the input is a range, tells the evaluators what its last column says about the rows before it.
    fn add_earlier_rows(&mut self, batch: &RecordBatch) -> Result<()> {
        let Some(sizes) = &self.windows.range_sizes else { return Ok(()) };
        let column = batch.column(batch.num_columns() - 1);
        let mut count = 0;
        if let Some(context) = column.as_binary_opt::<i32>().filter(|context| context.null_count() < context.len()) {
            for state in context.iter().flatten().filter(|state| !state.is_empty()) {
                let earlier: EarlierRows =
                    serde_json::from_slice(state).map_err(|error| DataFusionError::External(Box::new(error)))?;
                count += earlier.count;
                earlier.states.iter().try_for_each(|(call, state)| self.evaluators[*call].merge_state(state))?;
            }
        } else if let Some(labels) = column.as_primitive_opt::<UInt32Type>().filter(|_| self.buffer.end == 0) {
            let Some((_, offset)) = sizes.offsets.iter().find(|(label, _)| *label == labels.value(0)) else {
                return internal_err!("a range has an unknown label");
            };
            count = *offset;
        }
        for evaluator in &mut self.evaluators {
            if let CallEvaluator::Ranking(evaluator, _) = evaluator {
                evaluator.earlier_rows += count;
            }
        }
        Ok(())
    }

    fn is_next_page_ready(&mut self) -> Result<bool> {
        if self.next_row == self.buffer.end {
            return Ok(false);
        }
        let last_row = self.buffer.page_rows(self.next_row)?.end - 1;
        if self.input.is_none() || self.partition_starts.back().is_some_and(|start| *start > last_row) {
            return Ok(true);
        }
        for finder in &mut self.finders {
            if !finder.is_complete(&self.buffer, last_row)? {
                return Ok(false);
            }
        }
        Ok(true)
    }

    fn start_page(&mut self) -> Result<()> {
        let (page, mut columns) = self.buffer.read(self.windows.groups.len(), self.next_row)?;
        let mut rows: Vec<usize> = page.clone().collect();
        if let Some(marker_column) = self.windows.marker_column {
            // The last row is always computed, so that the frames advance. The filter above removes it.
            let flags = columns[marker_column].as_boolean();
            rows.retain(|row| row + 1 == page.end || (flags.is_valid(row - page.start) && flags.value(row - page.start)));
        } else if self.windows.range_sizes.is_some()
            && let Some(context) = columns[columns.len() - 1].as_binary_opt::<i32>()
        {
            // The frames of copied rows are incomplete, so their results could overflow.
            rows.retain(|row| context.is_null(row - page.start));
        }
        self.next_row = page.end;
        if rows.is_empty() {
            return Ok(());
        }
        if rows.len() < page.len() {
            columns =
                take_arrays(&columns, &UInt32Array::from_iter_values(rows.iter().map(|row| (row - page.start) as u32)), None)?;
        }

        let mut partitions = Vec::with_capacity(rows.len());
        let mut partition = FrameBounds::default();
        for row in &rows {
            if *row >= partition.end {
                while self.partition_starts.get(1).is_some_and(|start| start <= row) {
                    self.partition_starts.pop_front();
                }
                let end = self.partition_starts.get(1).copied().unwrap_or(self.buffer.end);
                partition = FrameBounds { start: self.partition_starts[0], end };
            }
            partitions.push(partition);
        }

        let frames =
            self.finders.iter_mut().map(|finder| finder.find(&self.buffer, &rows, &partitions)).collect::<Result<_>>()?;
        self.page = OutputPage { columns, frames, rows: rows.len(), emitted_rows: 0 };
        Ok(())
    }

    /// Returns the next rows of the page for which all calls have results.
    fn emit(&mut self) -> Result<RecordBatch> {
        let start = self.page.emitted_rows;
        let mut count = self.page.rows - start;
        let end = start + count.min(self.max_batch_rows);
        let calls = self.windows.calls.iter().zip(&mut self.evaluators).zip(&mut self.last_frames);
        for (((call, evaluator), last_frame), results) in calls.zip(&mut self.results) {
            if results.is_empty() {
                let mut frames = &self.page.frames[call.frame][start..end];
                if self.windows.frames[call.frame].can_move_back() {
                    if frames[0].moves_back_from(*last_frame) {
                        *evaluator = CallEvaluator::new(call, results.data_type(), &self.windows, &self.resources)?;
                    }
                    frames = frames.chunk_by(|previous, frame| !frame.moves_back_from(*previous)).next().unwrap_or(frames);
                }
                *results = match evaluator {
                    CallEvaluator::Ranking(evaluator, partition) => {
                        evaluator.evaluate(frames, &self.page.frames[*partition][start..])
                    }
                    CallEvaluator::Value(evaluator) => evaluator.evaluate(&self.buffer, frames)?,
                    CallEvaluator::MinMax(evaluator) => evaluator.evaluate(&self.buffer, frames)?,
                    CallEvaluator::Test(evaluator) => evaluator.evaluate(&self.buffer, frames)?,
                    CallEvaluator::Incremental(evaluator) => evaluator.evaluate(&self.buffer, frames)?,
                };
                *last_frame = frames[results.len() - 1];
            }
            count = count.min(results.len());
        }

        let mut columns: Vec<ArrayRef> = self.page.columns.iter().map(|column| column.slice(start, count)).collect();
        for results in &mut self.results {
            columns.push(results.slice(0, count));
            *results = results.slice(count, results.len() - count);
        }
        self.page.emitted_rows += count;
        Ok(RecordBatch::try_new(Arc::clone(&self.schema), columns)?)
    }
}

/// The running state of one call.
pub(super) enum CallEvaluator {
    /// The evaluator, with the index of the frame that starts with the partition.
    Ranking(RankEvaluator, usize),
    Value(ValueEvaluator),
    MinMax(MinMaxEvaluator),
    Test(TestEvaluator),
    Incremental(IncrementalEvaluator),
}

impl CallEvaluator {
    pub(super) fn new(
        call: &WindowCall,
        result_type: &DataType,
        windows: &WindowSpec,
        resources: &WindowResources,
    ) -> Result<Self> {
        Ok(match &call.function {
            WindowFunction::Ranking { ranking, partition_frame } => {
                let total_rows = windows.range_sizes.as_ref().map(|sizes| sizes.total_rows);
                Self::Ranking(RankEvaluator::new(*ranking, total_rows), *partition_frame)
            }
            WindowFunction::Value(choice) => Self::Value(ValueEvaluator::new(choice.clone(), call.arguments)),
            WindowFunction::MinMax { is_min } => {
                let is_running = windows.frames[call.frame].start == FrameEdge::Unbounded;
                Self::MinMax(MinMaxEvaluator::new(call.arguments, result_type.clone(), *is_min, is_running))
            }
            WindowFunction::Test(test) => Self::Test(TestEvaluator::new(*test, call.arguments, resources.sort_space())),
            WindowFunction::Incremental(aggregate) => Self::Incremental(create_evaluator(aggregate, call.arguments, resources)?),
        })
    }

    /// Adds rows to the state of a running aggregate that computes no results.
    pub(super) fn add_rows(&mut self, arguments: &[ArrayRef]) -> Result<()> {
        match self {
            Self::MinMax(evaluator) => evaluator.add_earlier_values(&arguments[0]),
            Self::Incremental(evaluator) => {
                evaluator.aggregate.load(FrameSide::Entering, arguments)?;
                evaluator.aggregate.update(FrameSide::Entering, 0..arguments[0].len())
            }
            _ => internal_err!("a window function is not a running aggregate"),
        }
    }

    pub(super) fn write_state(&self) -> Result<Vec<u8>> {
        match self {
            Self::MinMax(evaluator) => evaluator.write_state(),
            Self::Incremental(evaluator) => evaluator.aggregate.write_state(),
            _ => internal_err!("a window function is not a running aggregate"),
        }
    }

    fn merge_state(&mut self, state: &[u8]) -> Result<()> {
        match self {
            Self::MinMax(evaluator) => evaluator.merge_state(state),
            Self::Incremental(evaluator) => evaluator.add_earlier_rows(state),
            _ => internal_err!("a window function is not a running aggregate"),
        }
    }

    fn first_needed_row(&self) -> usize {
        match self {
            Self::Ranking(..) => usize::MAX,
            Self::Value(evaluator) => evaluator.first_needed_row(),
            Self::MinMax(evaluator) => evaluator.first_needed_row,
            Self::Test(evaluator) => evaluator.last_frame.start,
            Self::Incremental(evaluator) => evaluator.first_needed_row(),
        }
    }
}
