//! The operator that cuts rows into the batches of a Python function.
//!
//! Its input consists of *runs*, whose rows and order depend only on the data. It starts a batch at the start of each run
//! and whenever one is full, so the batches depend only on the data too. `rules/python_batches.rs` provides the runs.

use std::fmt;
use std::hash::{BuildHasher, RandomState};
use std::sync::{Arc, OnceLock};

use arrow::array::{AsArray, RecordBatch, UInt32Array};
use arrow::compute::concat_batches;
use arrow::datatypes::{Schema, SchemaRef, UInt32Type};
use datafusion::common::{DataFusionError, Result};
use datafusion::execution::{SendableRecordBatchStream, TaskContext};
use datafusion::physical_expr::EquivalenceProperties;
use datafusion::physical_plan::stream::RecordBatchStreamAdapter;
use datafusion::physical_plan::{DisplayAs, DisplayFormatType, ExecutionPlan, PlanProperties};
use futures::{StreamExt, TryStreamExt, stream};
use serde::{Deserialize, Serialize};
use sheaf_data_formats::columns::batches::new_batch;
use sheaf_sql_core::unary;
use sheaf_sql_core::unary::unknown_partitioning;
use tokio::sync::Semaphore;

use super::group_key::{KEY_COLUMNS, decode_hashes, encode_hashes, key_fields};
use super::row_size::{RowsSize, measure_rows};

/// The grouping of rows into runs. Except for `Partition`, the rows end with the key columns, and are sorted by the
/// second one.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum RunKind {
    /// A partition, which reads a range of a table's files.
    Partition,
    /// A bucket of a [`GroupKeyExec`](super::GroupKeyExec).
    Bucket,
    /// The batches that one partition of another [`PythonBatchExec`] has dealt to this one.
    Dealt,
}

/// The serialized form of a [`PythonBatchExec`].
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
pub struct PythonBatchSpec {
    pub(crate) runs: RunKind,
    pub(crate) full_size: RowsSize,
    /// The number of tasks that may call the function at a time.
    pub buckets: u32,
    /// Whether the batches get key columns, by which a shuffle deals them to the buckets in turn.
    pub(crate) deals: bool,
}

/// An operator whose output batches depend only on the data.
#[derive(Debug)]
pub struct PythonBatchExec {
    input: Arc<dyn ExecutionPlan>,
    spec: PythonBatchSpec,
    properties: Arc<PlanProperties>,
    /// Limits the partitions that hold a batch. In one process, all ranges of a table would otherwise start at once.
    turns: OnceLock<Arc<Semaphore>>,
}

impl PythonBatchExec {
    /// Creates the operator.
    pub fn new(input: Arc<dyn ExecutionPlan>, spec: PythonBatchSpec) -> Self {
        let mut fields = input.schema().fields().to_vec();
        if spec.runs != RunKind::Partition {
            fields.truncate(fields.len() - KEY_COLUMNS);
        }
        if spec.deals {
            fields.extend(key_fields());
        }
        let properties = Arc::new(PlanProperties::new(
            EquivalenceProperties::new(Arc::new(Schema::new_with_metadata(fields, input.schema().metadata().clone()))),
            unknown_partitioning(&input),
            input.properties().emission_type,
            input.properties().boundedness,
        ));
        Self { input, spec, properties, turns: OnceLock::new() }
    }

    /// Returns the serialized form.
    pub fn spec(&self) -> PythonBatchSpec {
        self.spec
    }

    fn with_input(&self, input: Arc<dyn ExecutionPlan>) -> Result<Self> {
        Ok(Self::new(input, self.spec))
    }
}

impl DisplayAs for PythonBatchExec {
    fn fmt_as(&self, _: DisplayFormatType, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "PythonBatchExec: rows={}, runs={:?}", self.spec.full_size.rows, self.spec.runs)
    }
}

impl ExecutionPlan for PythonBatchExec {
    unary!();

    fn properties(&self) -> &Arc<PlanProperties> {
        &self.properties
    }

    fn execute(&self, partition: usize, context: Arc<TaskContext>) -> Result<SendableRecordBatchStream> {
        let threads = context.session_config().target_partitions().max(1);
        let turns = Arc::clone(self.turns.get_or_init(|| Arc::new(Semaphore::new(threads))));
        let input = self.input.execute(partition, context)?;
        let mut cutter = BatchCutter::new(self.spec, self.schema());

        let rows = stream::once(async move {
            let turn = turns.acquire_owned().await;
            // `None` marks the end of the input. The stream owns the turn.
            input.map(Some).chain(stream::iter([None])).inspect(move |_| {
                let _turn = &turn;
            })
        });
        let batches = rows.flatten().map(move |rows| match rows {
            Some(rows) => cutter.push(&rows?),
            None => Ok(cutter.flush()?.into_iter().collect()),
        });
        let batches = batches.map_ok(|batches| stream::iter(batches).map(Ok::<RecordBatch, DataFusionError>)).try_flatten();
        Ok(Box::pin(RecordBatchStreamAdapter::new(self.schema(), batches)))
    }
}

/// Buffers the rows of one partition until they fill a batch.
struct BatchCutter {
    spec: PythonBatchSpec,
    output: SchemaRef,
    parts: Vec<RecordBatch>,
    size: RowsSize,
    run: u64,
    /// The sort key of the next dealt row. Its upper half keeps the runs apart, and affects only the order of the batches. It
    /// is random because a task does not know the number of its partition.
    next_key: u128,
    next_bucket: u32,
}

impl BatchCutter {
    fn new(spec: PythonBatchSpec, output: SchemaRef) -> Self {
        Self { spec, output, parts: Vec::new(), size: RowsSize::default(), run: 0, next_key: draw_first_key(), next_bucket: 0 }
    }

    /// Adds rows, and returns the batches that they complete.
    fn push(&mut self, input: &RecordBatch) -> Result<Vec<RecordBatch>> {
        let width = input.num_columns() - if self.spec.runs == RunKind::Partition { 0 } else { KEY_COLUMNS };
        let rows = input.project(&(0..width).collect::<Vec<_>>())?;
        let runs: Vec<u64> = match self.spec.runs {
            RunKind::Partition => vec![0; input.num_rows()],
            RunKind::Bucket => input.column(width).as_primitive::<UInt32Type>().values().iter().copied().map(u64::from).collect(),
            RunKind::Dealt => decode_hashes(input.column(width + 1))?.into_iter().map(|key| (key >> u64::BITS) as u64).collect(),
        };

        let mut batches = Vec::new();
        let mut start = 0;
        for (row, (run, bytes)) in runs.into_iter().zip(measure_rows(&rows)).enumerate() {
            if run != self.run {
                self.add_part(rows.slice(start, row - start));
                batches.extend(self.flush()?);
                start = row;
                self.run = run;
                self.next_key = draw_first_key();
            }
            self.size.add_row(bytes);
            // A full batch does not wait for the next row, which may be costly and which a limit may never need.
            if self.size.reaches(self.spec.full_size) {
                self.add_part(rows.slice(start, row + 1 - start));
                batches.extend(self.flush()?);
                start = row + 1;
            }
        }
        self.add_part(rows.slice(start, rows.num_rows() - start));
        Ok(batches)
    }

    fn add_part(&mut self, part: RecordBatch) {
        if part.num_rows() > 0 {
            self.parts.push(part);
        }
    }

    /// Removes and returns the buffered rows.
    fn flush(&mut self) -> Result<Option<RecordBatch>> {
        let rows = std::mem::take(&mut self.size).rows;
        let mut columns = match std::mem::take(&mut self.parts).as_slice() {
            [] => return Ok(None),
            [only] => only.columns().to_vec(),
            parts => concat_batches(parts[0].schema_ref(), parts)?.columns().to_vec(),
        };
        if self.spec.deals {
            columns.push(Arc::new(UInt32Array::from_value(self.next_bucket, rows)));
            columns.push(encode_hashes((self.next_key..).take(rows))?);
            self.next_bucket = (self.next_bucket + 1) % self.spec.buckets;
            self.next_key += rows as u128;
        }
        new_batch(&self.output, columns, rows).map(Some)
    }
}

fn draw_first_key() -> u128 {
    u128::from(RandomState::new().hash_one(())) << u64::BITS
}
