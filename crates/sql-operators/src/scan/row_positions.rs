//! Row positions in scans: the operator that computes the column of [`sheaf_data_formats::table::row_position`].
//!
//! The scan below it returns the position of the first row of each split. No filter, limit or sort is pushed through it.

use std::collections::HashMap;
use std::fmt;
use std::sync::Arc;

use arrow::array::{ArrayRef, AsArray, Int64Array, RecordBatch};
use arrow::datatypes::{Int64Type, Schema};
use datafusion::common::{ColumnStatistics, Result, ScalarValue, Statistics, internal_err};
use datafusion::datasource::listing::PartitionedFile;
use datafusion::datasource::physical_plan::{FileScanConfig, FileScanConfigBuilder, FileSource, ParquetSource};
use datafusion::datasource::source::DataSourceExec;
use datafusion::execution::{SendableRecordBatchStream, TaskContext};
use datafusion::functions::core::file_row_index;
use datafusion::logical_expr::Operator;
use datafusion::physical_expr::expressions::{BinaryExpr, Column};
use datafusion::physical_expr::projection::{ProjectionExpr, ProjectionExprs};
use datafusion::physical_expr::{EquivalenceProperties, PhysicalExprRef, ScalarFunctionExpr};
use datafusion::physical_plan::stream::RecordBatchStreamAdapter;
use datafusion::physical_plan::{ChildStats, DisplayAs, DisplayFormatType, ExecutionPlan, PlanProperties, StatisticsArgs};
use futures::TryStreamExt as _;
use object_store::ObjectStore;
use object_store::path::Path;
use sheaf_data_formats::lake::deleted_rows::DeletedRows;
use sheaf_data_formats::pinned;
use sheaf_sql_core::unary;
use sheaf_sql_core::unary::unknown_partitioning;

use super::edited_footers::RenumberingReaderFactory;
use super::row_source::{file_scan_config, number_records};
use super::snapshot_files::SnapshotSource;

/// Adds the number of each row within its split to a column of a file scan.
#[derive(Debug)]
pub struct RowPositionExec {
    input: Arc<dyn ExecutionPlan>,
    column: usize,
    properties: Arc<PlanProperties>,
}

impl RowPositionExec {
    /// Wraps a file scan whose column at the index `column` has the first position of each split.
    pub fn new(input: Arc<dyn ExecutionPlan>, column: usize) -> Self {
        let properties = Arc::new(PlanProperties::new(
            EquivalenceProperties::new(input.schema()),
            unknown_partitioning(&input),
            input.properties().emission_type,
            input.properties().boundedness,
        ));
        Self { input, column, properties }
    }

    /// Returns the index of the column.
    pub fn column(&self) -> usize {
        self.column
    }

    fn with_input(&self, input: Arc<dyn ExecutionPlan>) -> Result<Self> {
        Ok(Self::new(input, self.column))
    }

    /// Lets the Parquet reader number the rows, because it may skip row groups and pages. DataFusion cannot serialize
    /// such a scan.
    pub(super) fn number_parquet_source(&self, source: &dyn FileSource) -> Result<Arc<dyn FileSource>> {
        let schema = self.input.schema();
        let mut columns = Vec::new();
        for (index, field) in schema.fields().iter().enumerate() {
            columns.push(ProjectionExpr::new(Arc::new(Column::new(field.name(), index)), field.name()));
        }
        let first_position = Arc::clone(&columns[self.column].expr);
        columns[self.column].expr = Arc::new(BinaryExpr::new(first_position, Operator::Plus, create_row_index(&schema)?));
        let Some(source) = source.try_pushdown_projection(&ProjectionExprs::new(columns))? else {
            return internal_err!("the Parquet scan cannot number its rows");
        };
        Ok(source)
    }

    fn number_parquet_rows(&self, config: &FileScanConfig) -> Result<Arc<dyn ExecutionPlan>> {
        let source = with_renumbered_row_groups(config.file_source())?;
        let source = self.number_parquet_source(source.as_ref())?;
        let statistics = Statistics::new_unknown(source.table_schema().table_schema());
        let numbered = FileScanConfigBuilder::from(config.clone()).with_source(source).with_statistics(statistics);
        Ok(DataSourceExec::from_data_source(numbered.build()))
    }
}

/// Returns a Parquet source whose footers have the ordinals that [`create_row_index`] needs.
fn with_renumbered_row_groups(source: &Arc<dyn FileSource>) -> Result<Arc<dyn FileSource>> {
    if let Some(snapshot) = source.downcast_ref::<SnapshotSource>() {
        return Ok(Arc::new(SnapshotSource(with_renumbered_row_groups(&snapshot.0)?)));
    }
    let parquet = source.downcast_ref::<ParquetSource>();
    let Some((parquet, readers)) = parquet.zip(parquet.and_then(ParquetSource::parquet_file_reader_factory)) else {
        return internal_err!("the Parquet scan has no reader factory");
    };
    let readers = RenumberingReaderFactory(Arc::clone(readers));
    Ok(Arc::new(parquet.clone().with_parquet_file_reader_factory(Arc::new(readers))))
}

/// Returns the expression that a Parquet source replaces by the index of each row in its file. The row groups of its footers
/// must have been [renumbered](super::edited_footers::renumber_row_groups).
pub(super) fn create_row_index(schema: &Schema) -> Result<PhysicalExprRef> {
    Ok(Arc::new(ScalarFunctionExpr::try_new(file_row_index(), Vec::new(), schema, Arc::default())?))
}

/// Numbers the rows of a scan that returns each split in order. Deleted rows keep their numbers, as in a Parquet scan.
struct RowCounter {
    column: usize,
    store: Arc<dyn ObjectStore>,
    /// The files that have deleted rows, by their first positions.
    files_with_deletes: HashMap<i64, Path>,
    /// The index of the next row and the deleted rows of each split, by its first position.
    splits: HashMap<i64, (u64, DeletedRows)>,
}

impl RowCounter {
    fn new(config: &FileScanConfig, column: usize, context: &TaskContext) -> Result<Self> {
        let files = config.file_groups.iter().flat_map(|group| group.iter());
        let locate = |file: &PartitionedFile| match file.partition_values.last() {
            Some(ScalarValue::Int64(Some(first))) => Some((*first, file.object_meta.location.clone())),
            _ => None,
        };
        let files_with_deletes =
            files.filter(|file| pinned::has_deleted_rows(&file.object_meta.location)).filter_map(locate).collect();
        Ok(Self {
            column,
            store: context.runtime_env().object_store(&config.object_store_url)?,
            files_with_deletes,
            splits: HashMap::new(),
        })
    }

    async fn number(&mut self, batch: RecordBatch) -> Result<RecordBatch> {
        let Some(first) = batch.column(self.column).as_primitive::<Int64Type>().values().first().copied() else {
            return Ok(batch);
        };
        if let Some(path) = self.files_with_deletes.remove(&first) {
            self.splits.insert(first, (0, pinned::read_deleted_rows(self.store.as_ref(), &path).await?));
        }
        let (next, deleted) = self.splits.entry(first).or_default();
        let rows = *next..*next + deleted.measure_prefix(*next..u64::MAX / 2, batch.num_rows() as u64);
        *next = rows.end;
        let mut positions: ArrayRef = Arc::new(Int64Array::from_iter_values(first + rows.start as i64..first + rows.end as i64));
        if let Some(mask) = deleted.mask_live(rows) {
            positions = arrow::compute::filter(&positions, &mask)?;
        }
        let mut columns = batch.columns().to_vec();
        columns[self.column] = positions;
        Ok(RecordBatch::try_new(batch.schema(), columns)?)
    }
}

impl DisplayAs for RowPositionExec {
    fn fmt_as(&self, _: DisplayFormatType, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "RowPositionExec: column={}", self.column)
    }
}

impl ExecutionPlan for RowPositionExec {
    unary!();

    fn properties(&self) -> &Arc<PlanProperties> {
        &self.properties
    }

    fn child_stats_requests(&self, partition: Option<usize>) -> Vec<ChildStats> {
        vec![ChildStats::At(partition)]
    }

    fn statistics_from_inputs(&self, inputs: &[Arc<Statistics>], _: &StatisticsArgs) -> Result<Arc<Statistics>> {
        let mut statistics = Statistics::clone(&inputs[0]);
        statistics.column_statistics[self.column] = ColumnStatistics::new_unknown();
        Ok(Arc::new(statistics))
    }

    fn execute(&self, partition: usize, context: Arc<TaskContext>) -> Result<SendableRecordBatchStream> {
        let Some(config) = file_scan_config(self.input.as_ref()) else {
            return internal_err!("row positions need a file scan, but their input is {}", self.input.name());
        };
        if config.file_source().is::<ParquetSource>() || config.file_source().is::<SnapshotSource>() {
            return self.number_parquet_rows(config)?.execute(partition, context);
        }
        if let Some(scan) = number_records(config, &self.input.schema(), self.column)? {
            return scan.execute(partition, context);
        }
        let state = (RowCounter::new(config, self.column, &context)?, self.input.execute(partition, context)?);
        let batches = futures::stream::try_unfold(state, async |(mut counter, mut input)| match input.try_next().await? {
            Some(batch) => Ok(Some((counter.number(batch).await?, (counter, input)))),
            None => Ok(None),
        });
        Ok(Box::pin(RecordBatchStreamAdapter::new(self.input.schema(), batches)))
    }
}
