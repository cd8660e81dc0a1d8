//! The scan operator for `format: files`: projects a list of files, and fetches their contents if they are selected.

use std::fmt;
use std::sync::Arc;

use arrow::array::{ArrayRef, AsArray, BinaryBuilder, RecordBatch};
use arrow::datatypes::{DataType, Field, Int64Type, Schema, SchemaRef};
use datafusion::common::stats::Precision;
use datafusion::common::{DataFusionError, Result, Statistics};
use datafusion::execution::object_store::ObjectStoreUrl;
use datafusion::execution::{SendableRecordBatchStream, TaskContext};
use datafusion::physical_expr::EquivalenceProperties;
use datafusion::physical_plan::metrics::{Count, ExecutionPlanMetricsSet, MetricsSet};
use datafusion::physical_plan::stream::RecordBatchStreamAdapter;
use datafusion::physical_plan::{DisplayAs, DisplayFormatType, ExecutionPlan, PlanProperties, StatisticsArgs};
use futures::{StreamExt, TryStreamExt, stream};
use object_store::ObjectStore;
use object_store::path::Path;
use serde::{Deserialize, Serialize};
use sheaf_data_formats::columns::batches::new_batch;
use sheaf_sql_core::size_estimate::estimate_row_width;
use sheaf_sql_core::unary;
use sheaf_sql_core::unary::unknown_partitioning;

use super::row_source::count_scanned_bytes;

/// The position of the column `path`.
pub(super) const PATH_COLUMN: usize = 0;
/// The position of the column `size`.
pub(super) const SIZE_COLUMN: usize = 1;
/// The position of the column `bytes`. In the operator's input, it holds the pinned path of the file.
pub(super) const CONTENT_COLUMN: usize = 2;
/// The number of files that a task fetches at once.
const CONCURRENT_READS: usize = 16;

/// The serialized form of a [`ReadFilesExec`].
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct ReadFilesSpec {
    pub(super) store_url: String,
    /// The positions of the selected columns.
    pub(super) columns: Vec<usize>,
    /// The number of files in all partitions.
    pub(super) files: usize,
    /// The number of bytes that all partitions fetch.
    pub content_bytes: usize,
}

/// An operator that turns a list of files into the rows of their table.
#[derive(Debug)]
pub struct ReadFilesExec {
    input: Arc<dyn ExecutionPlan>,
    spec: ReadFilesSpec,
    properties: Arc<PlanProperties>,
    metrics: ExecutionPlanMetricsSet,
}

impl ReadFilesExec {
    /// Creates the operator over a list with all columns of the table.
    pub fn try_new(input: Arc<dyn ExecutionPlan>, spec: ReadFilesSpec) -> Result<Self> {
        let mut fields = input.schema().fields().to_vec();
        fields[CONTENT_COLUMN] = Arc::new(Field::new(fields[CONTENT_COLUMN].name(), DataType::Binary, true));
        let properties = Arc::new(PlanProperties::new(
            EquivalenceProperties::new(Arc::new(Schema::new(fields).project(&spec.columns)?)),
            unknown_partitioning(&input),
            input.properties().emission_type,
            input.properties().boundedness,
        ));
        Ok(Self { input, spec, properties, metrics: ExecutionPlanMetricsSet::new() })
    }

    /// Returns the serialized form.
    pub fn spec(&self) -> &ReadFilesSpec {
        &self.spec
    }

    fn with_input(&self, input: Arc<dyn ExecutionPlan>) -> Result<Self> {
        Self::try_new(input, self.spec.clone())
    }
}

impl DisplayAs for ReadFilesExec {
    fn fmt_as(&self, _: DisplayFormatType, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "ReadFilesExec: files={}, bytes={}", self.spec.files, self.spec.content_bytes)
    }
}

impl ExecutionPlan for ReadFilesExec {
    unary!();

    fn properties(&self) -> &Arc<PlanProperties> {
        &self.properties
    }

    fn metrics(&self) -> Option<MetricsSet> {
        Some(self.metrics.clone_inner())
    }

    fn statistics_from_inputs(&self, _: &[Arc<Statistics>], args: &StatisticsArgs) -> Result<Arc<Statistics>> {
        let (schema, spec) = (self.schema(), &self.spec);
        let mut statistics = Statistics::new_unknown(&schema);
        if args.partition().is_none() {
            statistics.num_rows = Precision::Inexact(spec.files);
            statistics.total_byte_size = Precision::Inexact(spec.content_bytes + spec.files * estimate_row_width(&schema));
        }
        Ok(Arc::new(statistics))
    }

    fn execute(&self, partition: usize, context: Arc<TaskContext>) -> Result<SendableRecordBatchStream> {
        let store = context.runtime_env().object_store(ObjectStoreUrl::parse(&self.spec.store_url)?)?;
        let (schema, columns) = (self.schema(), self.spec.columns.clone());
        let scanned_bytes = count_scanned_bytes(&self.metrics, partition);
        let listings = self.input.execute(partition, context)?;
        let rows = listings.and_then(move |listing| {
            read_rows(Arc::clone(&store), listing, columns.clone(), Arc::clone(&schema), scanned_bytes.clone())
        });
        Ok(Box::pin(RecordBatchStreamAdapter::new(self.schema(), rows)))
    }
}

async fn read_rows(
    store: Arc<dyn ObjectStore>,
    listing: RecordBatch,
    columns: Vec<usize>,
    schema: SchemaRef,
    scanned_bytes: Count,
) -> Result<RecordBatch> {
    let mut arrays = Vec::with_capacity(columns.len());
    for column in columns {
        arrays.push(match column {
            CONTENT_COLUMN => read_contents(&store, &listing, &scanned_bytes).await?,
            _ => Arc::clone(listing.column(column)),
        });
    }
    new_batch(&schema, arrays, listing.num_rows())
}

async fn read_contents(store: &Arc<dyn ObjectStore>, listing: &RecordBatch, scanned_bytes: &Count) -> Result<ArrayRef> {
    let (mut reads, mut total_bytes) = (Vec::new(), 0);
    for row in 0..listing.num_rows() {
        let path = listing.column(CONTENT_COLUMN).as_string::<i32>().value(row);
        let path = Path::parse(path).map_err(|e| DataFusionError::External(Box::new(e)))?;
        let size = listing.column(SIZE_COLUMN).as_primitive::<Int64Type>().value(row).unsigned_abs();
        total_bytes += size as usize;
        reads.push(read_file(Arc::clone(store), path, size));
    }
    let mut contents = BinaryBuilder::with_capacity(listing.num_rows(), total_bytes);
    let mut files = stream::iter(reads).buffered(CONCURRENT_READS).boxed();
    while let Some(content) = files.try_next().await? {
        scanned_bytes.add(content.len());
        contents.append_value(content);
    }
    Ok(Arc::new(contents.finish()))
}

async fn read_file(store: Arc<dyn ObjectStore>, path: Path, size: u64) -> Result<Vec<u8>> {
    // Object stores reject an empty range.
    if size == 0 {
        return Ok(Vec::new());
    }
    let range = 0..size;
    Ok(store.get_ranges(&path, std::slice::from_ref(&range)).await?.concat())
}
