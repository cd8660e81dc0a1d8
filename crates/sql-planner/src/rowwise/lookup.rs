//! Lookup joins: a broadcast hash join with a small table whose key is unique, as a step of a row-wise query.
//!
//! Each row of the large table matches at most one row of the small one, so the join keeps the order of the rows.

use std::sync::Arc;

use arrow::array::{Array, ArrayRef, BooleanArray, RecordBatch, UInt32Array, new_null_array};
use arrow::compute::{is_not_null, take_arrays};
use arrow::datatypes::{DataType, SchemaRef};
use arrow::row::{RowConverter, SortField};
use datafusion::common::tree_node::TreeNodeRecursion;
use datafusion::common::{HashMap, NullEquality, Result, not_impl_err};
use datafusion::logical_expr::{Expr, ExprSchemable, Join, JoinType, LogicalPlan};
use datafusion::physical_expr::PhysicalExpr;
use sheaf_data_formats::columns::batches::new_batch;
use sheaf_sql_core::traversal::{PlanTraversal, TreeTraversal};

use super::{RowwiseQuery, to_physical, with_nullable_fields};

/// Returns whether a plan only scans, filters, projects and joins tables.
pub fn has_only_joins(plan: &LogicalPlan) -> bool {
    use LogicalPlan as P;
    let visit = |node: &LogicalPlan| match node {
        P::TableScan(_) | P::Filter(_) | P::Projection(_) | P::SubqueryAlias(_) | P::Join(_) => Ok(TreeNodeRecursion::Continue),
        _ => Ok(TreeNodeRecursion::Stop),
    };
    matches!(plan.apply_with_subqueries_dyn(visit), Ok(TreeNodeRecursion::Continue))
}

/// The position of the row that has each key. Keys are in Arrow's row format.
type KeyPositions = HashMap<Box<[u8]>, u32>;

/// A join with a small table.
#[derive(Debug)]
pub struct LookupJoin {
    /// The name of the small table.
    pub table: String,
    /// The query over the small table whose rows are looked up.
    build: RowwiseQuery,
    build_keys: Vec<Arc<dyn PhysicalExpr>>,
    pub(super) probe_keys: Vec<Arc<dyn PhysicalExpr>>,
    converter: RowConverter,
    /// Whether a row without a match is kept, with nulls in the small table's columns.
    pub(super) keeps_unmatched: bool,
    /// Whether the large table's columns come first in the output.
    is_probe_left: bool,
    pub(super) schema: SchemaRef,
    /// The rows of the small table and the position of each key, once they have been loaded and found unique.
    index: Option<(RecordBatch, KeyPositions)>,
}

impl LookupJoin {
    /// Splits a join into the input that reads `probe_table` and the other one.
    pub(super) fn split<'a>(join: &'a Join, probe_table: &str) -> Result<(&'a LogicalPlan, &'a LogicalPlan)> {
        let reads_probe_table = |input: &LogicalPlan| {
            input.exists(|node| Ok(matches!(node, LogicalPlan::TableScan(scan) if scan.table_name.table() == probe_table)))
        };
        match (reads_probe_table(&join.left)?, reads_probe_table(&join.right)?) {
            (true, false) => Ok((&join.left, &join.right)),
            (false, true) => Ok((&join.right, &join.left)),
            _ => not_impl_err!("exactly one input of a lookup must read the large table"),
        }
    }

    /// Compiles the keys of a join, given the inputs from [`Self::split`]. The caller applies the join's filter.
    pub(super) fn try_new(join: &Join, (probe, other): (&LogicalPlan, &LogicalPlan), build: RowwiseQuery) -> Result<Self> {
        let is_probe_left = std::ptr::eq(probe, join.left.as_ref());
        let keeps_unmatched = match (join.join_type, is_probe_left) {
            (JoinType::Inner, _) => false,
            (JoinType::Left, true) | (JoinType::Right, false) if join.filter.is_none() => true,
            _ => return not_impl_err!("this kind of join is not a lookup"),
        };
        if join.on.is_empty() || join.null_equality != NullEquality::NullEqualsNothing {
            return not_impl_err!("a lookup needs equal keys that are not null");
        }
        let (mut probe_keys, mut build_keys, mut fields) = (Vec::new(), Vec::new(), Vec::new());
        for (left, right) in &join.on {
            let (probe_key, build_key): (&Expr, &Expr) = if is_probe_left { (left, right) } else { (right, left) };
            let key_type: DataType = probe_key.get_type(probe.schema().as_ref())?;
            // Equal floats can have different bytes.
            if key_type != build_key.get_type(other.schema().as_ref())? || key_type.is_floating() || key_type.is_nested() {
                return not_impl_err!("a lookup does not support keys of type {key_type}");
            }
            probe_keys.push(to_physical(probe_key, probe.schema())?);
            build_keys.push(to_physical(build_key, other.schema())?);
            fields.push(SortField::new(key_type));
        }
        let (converter, schema) = (RowConverter::new(fields)?, with_nullable_fields(join.schema.as_arrow()));
        let table = build.table.clone();
        Ok(Self { table, build, build_keys, probe_keys, converter, keeps_unmatched, is_probe_left, schema, index: None })
    }

    /// Returns the indexes of the small table's columns that the join reads.
    pub fn source_columns(&self) -> &[usize] {
        &self.build.source_columns
    }

    /// Indexes the small table, given its [`Self::source_columns`].
    pub fn load(&mut self, columns: Vec<ArrayRef>, rows: usize) -> Result<()> {
        let batch = self.build.run_steps(columns, rows)?.batch;
        let keys = evaluate_keys(&self.build_keys, &batch)?;
        let nulls: Vec<_> = keys.iter().filter_map(|key| key.logical_nulls()).collect();
        let mut positions = HashMap::with_capacity(batch.num_rows());
        for (row, key) in self.converter.convert_columns(&keys)?.iter().enumerate() {
            // A null key matches nothing.
            if nulls.iter().all(|nulls| nulls.is_valid(row)) && positions.insert(Box::from(key.data()), row as u32).is_some() {
                return Ok(());
            }
        }
        self.index = Some((batch, positions));
        Ok(())
    }

    /// Returns whether the small table has been loaded, and has at most one row for each key.
    pub fn has_unique_keys(&self) -> bool {
        self.index.is_some()
    }

    /// Puts the columns of the large and the small table in the order of the output.
    pub(super) fn join_columns<T: Clone>(&self, probe: &[T], build: &[T]) -> Vec<T> {
        if self.is_probe_left { [probe, build].concat() } else { [build, probe].concat() }
    }

    /// Adds the columns of the matching rows to a batch. Also returns which rows have a match.
    pub(super) fn probe(&self, batch: &RecordBatch) -> Result<(RecordBatch, BooleanArray)> {
        let Some((table, positions)) = &self.index else {
            return not_impl_err!("a lookup in table `{}`, whose key is not unique", self.table);
        };
        let keys = self.converter.convert_columns(&evaluate_keys(&self.probe_keys, batch)?)?;
        let matches: UInt32Array = keys.iter().map(|key| positions.get(key.data()).copied()).collect();
        // `take` needs a row to point the null indexes at.
        let found = match table.num_rows() {
            0 => table.columns().iter().map(|column| new_null_array(column.data_type(), matches.len())).collect(),
            _ => take_arrays(table.columns(), &matches, None)?,
        };
        let columns = self.join_columns(batch.columns(), &found);
        Ok((new_batch(&self.schema, columns, batch.num_rows())?, is_not_null(&matches)?))
    }
}

fn evaluate_keys(keys: &[Arc<dyn PhysicalExpr>], batch: &RecordBatch) -> Result<Vec<ArrayRef>> {
    keys.iter().map(|key| key.evaluate(batch)?.into_array(batch.num_rows())).collect()
}
