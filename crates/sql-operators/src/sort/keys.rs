//! Sort keys that are columns of a batch, and comparisons of rows by them.

use std::cmp::Ordering;
use std::sync::Arc;

use arrow::array::{ArrayRef, DynComparator, RecordBatch, make_comparator};
use arrow::compute::SortOptions;
use datafusion::common::Result;
use datafusion::physical_expr::expressions::Column;
use datafusion::physical_expr::{PhysicalExpr, PhysicalSortExpr, ScalarFunctionExpr};
use datafusion::physical_plan::ExecutionPlan;
use datafusion::physical_plan::projection::ProjectionExec;
use serde::{Deserialize, Serialize};
use sheaf_sql_core::bundle_schema::{TIE_BREAKER, bundle_members, expand_array};
use sheaf_sql_core::plan_rewriting::column_index;

/// The values of a sort key, with its direction.
pub(crate) type KeyColumn = (ArrayRef, SortOptions);

/// A column to sort by.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct SortKey {
    pub(crate) column: usize,
    descending: bool,
    nulls_first: bool,
    /// Whether the key stands for all columns in a bundle.
    is_bundle: bool,
}

impl SortKey {
    pub(crate) fn options(&self) -> SortOptions {
        SortOptions::new(self.descending, self.nulls_first)
    }
}

/// Returns the values of the keys in a batch.
pub(crate) fn key_columns(keys: &[SortKey], batch: &RecordBatch) -> Result<Vec<KeyColumn>> {
    let mut columns = Vec::with_capacity(keys.len());
    for key in keys {
        let options = key.options();
        let values = batch.column(key.column);
        if key.is_bundle {
            columns.extend(expand_array(values)?.into_iter().map(|member| (member, options)));
        } else {
            columns.push((Arc::clone(values), options));
        }
    }
    Ok(columns)
}

/// Returns a reference to an output column of a plan, and its name.
pub(crate) fn select_column(plan: &Arc<dyn ExecutionPlan>, index: usize) -> (Arc<dyn PhysicalExpr>, String) {
    let name = plan.schema().field(index).name().clone();
    (Arc::new(Column::new(&name, index)), name)
}

/// Appends computed sort keys to a plan as columns, so that they are evaluated once.
pub(crate) struct KeyProjection {
    input: Arc<dyn ExecutionPlan>,
    computed: Vec<Arc<dyn PhysicalExpr>>,
}

impl KeyProjection {
    pub(crate) fn new(input: &Arc<dyn ExecutionPlan>) -> Self {
        Self { input: Arc::clone(input), computed: Vec::new() }
    }

    /// Returns the keys of an order. A `tie_breaker` call, which would copy every row, is replaced by its arguments.
    pub(crate) fn add_order(&mut self, order: &[PhysicalSortExpr]) -> Result<Vec<SortKey>> {
        let schema = self.input.schema();
        let mut keys = Vec::new();
        for key in order {
            let SortOptions { descending, nulls_first } = key.options;
            let Some(call) = key.expr.downcast_ref::<ScalarFunctionExpr>().filter(|call| call.name() == TIE_BREAKER) else {
                keys.push(SortKey { column: self.add_column(&key.expr), descending, nulls_first, is_bundle: false });
                continue;
            };
            for value in call.args() {
                let is_bundle = bundle_members(value.return_field(&schema)?.as_ref()).is_some();
                keys.push(SortKey { column: self.add_column(value), descending, nulls_first: descending, is_bundle });
            }
        }
        Ok(keys)
    }

    fn add_column(&mut self, value: &Arc<dyn PhysicalExpr>) -> usize {
        column_index(value).unwrap_or_else(|| {
            self.computed.push(Arc::clone(value));
            self.input.schema().fields().len() + self.computed.len() - 1
        })
    }

    /// Returns the plan to whose columns the keys refer.
    pub(crate) fn finish(self) -> Result<Arc<dyn ExecutionPlan>> {
        if self.computed.is_empty() {
            return Ok(self.input);
        }
        let mut columns: Vec<_> =
            (0..self.input.schema().fields().len()).map(|index| select_column(&self.input, index)).collect();
        columns.extend(self.computed.into_iter().enumerate().map(|(index, key)| (key, format!("__sort_key_{index}"))));
        Ok(Arc::new(ProjectionExec::try_new(columns, self.input)?))
    }
}

/// Compares the rows of two batches. A key costs nothing until two rows tie in all keys before it.
pub(crate) struct RowComparator {
    left: Vec<KeyColumn>,
    right: Vec<KeyColumn>,
    comparators: Vec<DynComparator>,
}

impl RowComparator {
    pub(crate) fn new(left: Vec<KeyColumn>, right: Vec<KeyColumn>) -> Self {
        Self { left, right, comparators: Vec::new() }
    }

    #[inline]
    pub(crate) fn compare(&mut self, left_row: usize, right_row: usize) -> Result<Ordering> {
        for (index, (values, options)) in self.left.iter().enumerate() {
            if index == self.comparators.len() {
                self.comparators.push(make_comparator(values.as_ref(), self.right[index].0.as_ref(), *options)?);
            }
            let ordering = self.comparators[index](left_row, right_row);
            if ordering.is_ne() {
                return Ok(ordering);
            }
        }
        Ok(Ordering::Equal)
    }
}
