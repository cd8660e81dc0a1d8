//! The table provider for `format: files`, which has one row per file.
//!
//! The plan holds the list of files as in-memory batches, of which a task receives only its own partition.
//! [`ReadFilesExec`] then fetches the contents, if the query uses them. Predicates on the other columns prune the list.

use std::sync::Arc;

use arrow::array::{ArrayRef, AsArray, Int64Array, RecordBatch, StringArray};
use arrow::compute::filter_record_batch;
use arrow::datatypes::{Int64Type, SchemaRef};
use datafusion::catalog::{Session, TableProvider};
use datafusion::common::stats::Precision;
use datafusion::common::{DFSchema, Result, Statistics, plan_err};
use datafusion::datasource::TableType;
use datafusion::datasource::memory::MemorySourceConfig;
use datafusion::execution::object_store::ObjectStoreUrl;
use datafusion::logical_expr::utils::conjunction;
use datafusion::logical_expr::{Expr, TableProviderFilterPushDown};
use datafusion::physical_plan::ExecutionPlan;
use object_store::ObjectMeta;
use sheaf_data_formats::table::{self, OpenTable};
use sheaf_sql_core::forward_scan;

use super::read_files::{CONTENT_COLUMN, PATH_COLUMN, ReadFilesExec, ReadFilesSpec, SIZE_COLUMN};
use crate::expressions::short_circuit::guard_predicate;

/// The largest number of files in a batch.
const BATCH_FILES: usize = 256;
/// The size of the contents at which a batch is full, in bytes.
const BATCH_BYTES: i64 = 4 << 20;
/// The size limit of a file in bytes, which keeps Arrow's 32-bit offsets from overflowing.
const MAX_FILE_BYTES: i64 = 1 << 30;

/// A table of pinned files.
#[derive(Debug)]
pub(super) struct FileListProvider {
    url: ObjectStoreUrl,
    schema: SchemaRef,
    /// The rows of the table, with the pinned path of each file in place of its content.
    listing: RecordBatch,
}

impl FileListProvider {
    /// Creates the provider. `objects` has the pinned metadata of each file of `table`.
    pub(super) fn try_new(url: ObjectStoreUrl, table: &OpenTable, objects: &[ObjectMeta]) -> Result<Self> {
        let mut columns: Vec<ArrayRef> = vec![
            Arc::new(StringArray::from_iter_values(table.files.iter().map(|file| &file.path))),
            Arc::new(Int64Array::from_iter_values(table.files.iter().map(|file| file.size as i64))),
            Arc::new(StringArray::from_iter_values(objects.iter().map(|object| object.location.to_string()))),
        ];
        if !table.partitions.is_empty() {
            columns.extend_from_slice(table.partitions.to_record_batch()?.columns());
        }
        let named = table.columns.iter().zip(columns).map(|(column, values)| (&column.name, values, true));
        Ok(Self {
            url,
            schema: table::planning_schema(&table.columns),
            listing: RecordBatch::try_from_iter_with_nullable(named)?,
        })
    }

    /// Returns the files that satisfy all `filters`.
    fn prune(&self, state: &dyn Session, filters: &[Expr]) -> Result<RecordBatch> {
        let Some(predicate) = conjunction(filters.iter().cloned()) else { return Ok(self.listing.clone()) };
        let schema = DFSchema::try_from(self.listing.schema())?;
        let predicate = state.create_physical_expr(guard_predicate(predicate, &schema)?, &schema)?;
        let matches = predicate.evaluate(&self.listing)?.into_array(self.listing.num_rows())?;
        Ok(filter_record_batch(&self.listing, matches.as_boolean())?)
    }
}

impl TableProvider for FileListProvider {
    fn schema(&self) -> SchemaRef {
        Arc::clone(&self.schema)
    }

    fn table_type(&self) -> TableType {
        TableType::Base
    }

    fn statistics(&self) -> Option<Statistics> {
        Some(Statistics { num_rows: Precision::Exact(self.listing.num_rows()), ..Statistics::new_unknown(&self.schema) })
    }

    fn supports_filters_pushdown(&self, filters: &[&Expr]) -> Result<Vec<TableProviderFilterPushDown>> {
        let content = self.schema.field(CONTENT_COLUMN).name();
        let pushdown = |filter: &&Expr| {
            let columns = filter.column_refs();
            match filter.is_volatile() || columns.is_empty() || columns.iter().any(|column| column.name == *content) {
                true => TableProviderFilterPushDown::Unsupported,
                false => TableProviderFilterPushDown::Inexact,
            }
        };
        Ok(filters.iter().map(pushdown).collect())
    }

    forward_scan!(FileListProvider);
}

impl FileListProvider {
    async fn plan_scan(
        &self,
        state: &dyn Session,
        projection: Option<&[usize]>,
        filters: &[Expr],
        limit: Option<usize>,
    ) -> Result<Arc<dyn ExecutionPlan>> {
        let columns = projection.map_or_else(|| (0..self.schema.fields().len()).collect(), <[usize]>::to_vec);
        let listing = self.prune(state, filters)?;
        let listing = listing.slice(0, listing.num_rows().min(limit.unwrap_or(usize::MAX)));
        let sizes: Vec<i64> = match columns.contains(&CONTENT_COLUMN) {
            true => listing.column(SIZE_COLUMN).as_primitive::<Int64Type>().values().to_vec(),
            false => vec![0; listing.num_rows()],
        };
        if let Some(row) = sizes.iter().position(|size| *size > MAX_FILE_BYTES) {
            let path = listing.column(PATH_COLUMN).as_string::<i32>().value(row);
            return plan_err!("the file {path} is larger than 1 GiB; exclude it with a predicate on `size`");
        }
        let batches = split_batches(&listing, &sizes);
        let batches_per_partition = batches.len().div_ceil(state.config().target_partitions().max(1));
        let partitions: Vec<Vec<RecordBatch>> = batches.chunks(batches_per_partition).map(<[RecordBatch]>::to_vec).collect();
        let spec = ReadFilesSpec {
            store_url: self.url.as_str().to_owned(),
            columns,
            files: sizes.len(),
            content_bytes: sizes.iter().sum::<i64>() as usize,
        };
        let input = MemorySourceConfig::try_new_exec(&partitions, listing.schema(), None)?;
        Ok(Arc::new(ReadFilesExec::try_new(input, spec)?))
    }
}

/// Divides a list of files whose contents are read into one or more batches.
pub(super) fn split_listing(listing: &RecordBatch) -> Vec<RecordBatch> {
    split_batches(listing, listing.column(SIZE_COLUMN).as_primitive::<Int64Type>().values())
}

/// Divides a list of files with these sizes into one or more batches.
fn split_batches(listing: &RecordBatch, sizes: &[i64]) -> Vec<RecordBatch> {
    let (mut batches, mut start, mut bytes) = (Vec::new(), 0_usize, 0_i64);
    for (row, size) in sizes.iter().enumerate() {
        if bytes >= BATCH_BYTES || row - start >= BATCH_FILES {
            batches.push(listing.slice(start, row - start));
            (start, bytes) = (row, 0);
        }
        bytes += size;
    }
    batches.push(listing.slice(start, sizes.len() - start));
    batches
}
