//! A DataFusion `FileSource` that decodes CSV with Sheaf's SIMD decoder.
//!
//! Plans are optimized and serialized with DataFusion's `CsvSource`. This source replaces it when a task starts, and returns the
//! same batches for the same byte ranges.

use std::sync::Arc;

use datafusion::common::Result;
use datafusion::common::tree_node::TreeNodeRecursion;
use datafusion::datasource::listing::PartitionedFile;
use datafusion::datasource::physical_plan::{CsvSource, FileOpenFuture, FileOpener, FileScanConfig, FileSource};
use datafusion::datasource::projection::{ProjectionOpener, SplitProjection};
use datafusion::datasource::source::DataSourceExec;
use datafusion::datasource::table_schema::TableSchema;
use datafusion::physical_expr::projection::ProjectionExprs;
use datafusion::physical_plan::metrics::{Count, ExecutionPlanMetricsSet};
use datafusion::physical_plan::{ExecutionPlan, PhysicalExpr};
use futures::{StreamExt, TryStreamExt, stream};
use object_store::ObjectStore;
use sheaf_data_formats::columns::batches::BATCH_ROWS;
use sheaf_data_formats::pinned;
use sheaf_data_formats::text::CsvBatchDecoder;
use sheaf_table_spec::CsvOptions;

use super::line_ranges::stream_lines;
use super::row_source::{count_scanned_bytes, file_scan_config};

/// Returns the faster equivalent of a scan of a pinned CSV table, or `None` for any other node.
pub(crate) fn substitute_csv_scan(node: &dyn ExecutionPlan) -> Option<Arc<dyn ExecutionPlan>> {
    let config = file_scan_config(node).filter(|config| pinned::is_pinned_scheme(config.object_store_url.as_str()))?;
    let original = config.file_source().downcast_ref::<CsvSource>()?.clone();
    let projection = SplitProjection::new(original.table_schema().file_schema(), original.projection()?);
    let mut config = config.clone();
    config.file_source = Arc::new(SimdCsvSource { original, projection, batch_rows: BATCH_ROWS });
    Some(DataSourceExec::from_data_source(config))
}

/// A source of string columns, with the dialect and the projection of the source that it replaces.
#[derive(Clone)]
struct SimdCsvSource {
    original: CsvSource,
    projection: SplitProjection,
    batch_rows: usize,
}

impl FileSource for SimdCsvSource {
    fn create_file_opener(
        &self,
        store: Arc<dyn ObjectStore>,
        _: &FileScanConfig,
        partition: usize,
    ) -> Result<Arc<dyn FileOpener>> {
        let opener = CsvFileOpener { source: self.clone(), store, scanned_bytes: count_scanned_bytes(self.metrics(), partition) };
        ProjectionOpener::try_new(self.projection.clone(), Arc::new(opener), self.table_schema().file_schema())
    }

    fn table_schema(&self) -> &TableSchema {
        self.original.table_schema()
    }

    fn with_batch_size(&self, batch_rows: usize) -> Arc<dyn FileSource> {
        Arc::new(Self { batch_rows, ..self.clone() })
    }

    fn projection(&self) -> Option<&ProjectionExprs> {
        self.original.projection()
    }

    fn metrics(&self) -> &ExecutionPlanMetricsSet {
        self.original.metrics()
    }

    fn file_type(&self) -> &str {
        "simd_csv"
    }

    fn supports_repartitioning(&self) -> bool {
        self.original.supports_repartitioning()
    }

    fn apply_expressions(
        &self,
        visit: &mut dyn FnMut(&Arc<dyn PhysicalExpr>) -> Result<TreeNodeRecursion>,
    ) -> Result<TreeNodeRecursion> {
        self.original.apply_expressions(visit)
    }
}

/// Opens a file, or the lines that start within a byte range of it, as a stream of batches.
struct CsvFileOpener {
    source: SimdCsvSource,
    store: Arc<dyn ObjectStore>,
    scanned_bytes: Count,
}

impl FileOpener for CsvFileOpener {
    fn open(&self, file: PartitionedFile) -> Result<FileOpenFuture> {
        let SimdCsvSource { original, projection, batch_rows } = &self.source;
        let options = CsvOptions {
            header: original.has_header() && file.range.as_ref().is_none_or(|range| range.start == 0),
            delimiter: Some(original.delimiter().into()),
            quote: Some(original.quote().into()),
            escape: original.escape().map(char::from),
            comment: original.comment().map(char::from),
            ..CsvOptions::default()
        };
        let schema = Arc::clone(original.table_schema().file_schema());
        let decoder = CsvBatchDecoder::try_new(schema, projection.file_indices.clone(), options, *batch_rows)?;
        let store = Arc::clone(&self.store);
        let scanned_bytes = self.scanned_bytes.clone();
        Ok(Box::pin(async move {
            let Some(chunks) = stream_lines(store.as_ref(), &file, scanned_bytes).await? else {
                return Ok(stream::empty().boxed());
            };
            let batches = stream::try_unfold((decoder, chunks.fuse()), |(mut decoder, mut chunks)| async move {
                loop {
                    let batch = decoder.next_batch()?;
                    if batch.is_some() || chunks.is_done() {
                        return Ok(batch.map(|batch| (batch, (decoder, chunks))));
                    }
                    match chunks.try_next().await? {
                        Some(chunk) => decoder.push(chunk),
                        None => decoder.finish(),
                    }
                }
            });
            Ok(batches.boxed())
        }))
    }
}
