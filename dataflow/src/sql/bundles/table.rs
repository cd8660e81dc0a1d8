//! A table whose runs of columns appear as bundles.

use std::sync::Arc;

use arrow::datatypes::{Fields, Schema, SchemaRef};
use async_trait::async_trait;
use datafusion::catalog::{Session, TableProvider};
use datafusion::common::{Result, Statistics};
use datafusion::datasource::TableType;
use datafusion::logical_expr::{Expr, TableProviderFilterPushDown};
use datafusion::physical_plan::ExecutionPlan;

use super::bundle_field;
use super::exec::{BatchLayout, BundleExec, ColumnRun};

/// Presents another table with bundles in place of some columns.
#[derive(Debug, Clone)]
pub(crate) struct BundledTable {
    inner: Arc<dyn TableProvider>,
    /// For each column: its name if it is a bundle, and the positions of its columns in the inner table.
    columns: Vec<(Option<String>, Vec<usize>)>,
    schema: SchemaRef,
}

impl BundledTable {
    pub(super) fn new(inner: Arc<dyn TableProvider>, columns: Vec<(Option<String>, Vec<usize>)>) -> Self {
        let flat = inner.schema();
        let field = |(bundle, positions): &(Option<String>, Vec<usize>)| match bundle {
            Some(name) => bundle_field(name, positions.iter().map(|at| &flat.fields()[*at])),
            None => Arc::clone(&flat.fields()[positions[0]]),
        };
        let schema = Arc::new(Schema::new_with_metadata(columns.iter().map(field).collect::<Fields>(), flat.metadata().clone()));
        Self { inner, columns, schema }
    }

    /// Returns the schema of the table without bundles.
    pub(crate) fn inner_schema(&self) -> SchemaRef {
        self.inner.schema()
    }

    /// Returns the positions in the table without bundles of some columns of this table.
    pub(crate) fn inner_positions(&self, columns: &[usize]) -> Vec<usize> {
        columns.iter().flat_map(|at| self.columns[*at].1.iter().copied()).collect()
    }
}

#[async_trait]
impl TableProvider for BundledTable {
    fn schema(&self) -> SchemaRef {
        Arc::clone(&self.schema)
    }

    fn table_type(&self) -> TableType {
        self.inner.table_type()
    }

    fn statistics(&self) -> Option<Statistics> {
        let Statistics { num_rows, total_byte_size, .. } = self.inner.statistics()?;
        Some(Statistics { num_rows, total_byte_size, ..Statistics::new_unknown(&self.schema) })
    }

    /// Predicates name columns outside bundles only, and those have the same names in the inner table.
    fn supports_filters_pushdown(&self, filters: &[&Expr]) -> Result<Vec<TableProviderFilterPushDown>> {
        self.inner.supports_filters_pushdown(filters)
    }

    async fn scan(
        &self,
        state: &dyn Session,
        projection: Option<&Vec<usize>>,
        filters: &[Expr],
        limit: Option<usize>,
    ) -> Result<Arc<dyn ExecutionPlan>> {
        let wanted = projection.cloned().unwrap_or_else(|| (0..self.columns.len()).collect());
        let positions = self.inner_positions(&wanted);
        let scan = self.inner.scan(state, Some(&positions), filters, limit).await?;
        let run = |at: &usize| ColumnRun { bundle: self.columns[*at].0.clone(), length: self.columns[*at].1.len() };
        let runs: Vec<ColumnRun> = wanted.iter().map(run).collect();
        if runs.iter().all(|run| run.bundle.is_none()) {
            return Ok(scan);
        }
        Ok(Arc::new(BundleExec::try_new(scan, BatchLayout::Bundled(runs))?))
    }
}
