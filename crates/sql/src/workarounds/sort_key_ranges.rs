//! Computes the keys that contain a comparison in a projection below their sort or window.
//!
//! To decide whether its input is sorted by a key such as `length(s) > 2`, DataFusion 55 compares the ranges of the two
//! operands. That fails if one range is unknown, so no sort satisfies a window or a merge, and planning fails (unreported).

use std::sync::Arc;

use datafusion::common::Result;
use datafusion::common::tree_node::{Transformed, TreeNode};
use datafusion::logical_expr::{Expr, LogicalPlan, Operator, Projection, SortExpr, ident};

use crate::restore_schema::restore_columns;

/// Rewrites a sort, and leaves other nodes alone.
pub(crate) fn rewrite_sort(plan: LogicalPlan) -> Result<Transformed<LogicalPlan>> {
    let LogicalPlan::Sort(mut sort) = plan else { return Ok(Transformed::no(plan)) };
    let mut keys = ProjectedKeys::default();
    keys.extract(&mut [], &mut sort.expr)?;
    if keys.0.is_empty() {
        return Ok(Transformed::no(LogicalPlan::Sort(sort)));
    }
    let original_schema = Arc::clone(sort.input.schema());
    sort.input = keys.append_to(sort.input)?;
    restore_columns(LogicalPlan::Sort(sort), &original_schema).map(Transformed::yes)
}

/// The keys that one node reads from extra columns.
#[derive(Default)]
pub(crate) struct ProjectedKeys(Vec<Expr>);

impl ProjectedKeys {
    /// Replaces the affected keys by columns.
    pub(crate) fn extract(&mut self, partition_by: &mut [Expr], order_by: &mut [SortExpr]) -> Result<()> {
        for key in partition_by.iter_mut().chain(order_by.iter_mut().map(|key| &mut key.expr)) {
            if key.exists(|part| Ok(compares_ranges(part)))? && !key.contains_outer() {
                let index = self.0.iter().position(|known| *known == *key).unwrap_or(self.0.len());
                let original = std::mem::replace(key, ident(column_name(index)));
                if index == self.0.len() {
                    self.0.push(original);
                }
            }
        }
        Ok(())
    }

    /// Adds the extra columns to the input of the node.
    pub(crate) fn append_to(self, input: Arc<LogicalPlan>) -> Result<Arc<LogicalPlan>> {
        if self.0.is_empty() {
            return Ok(input);
        }
        let mut columns: Vec<Expr> = input.schema().columns().into_iter().map(Expr::Column).collect();
        columns.extend(self.0.into_iter().enumerate().map(|(index, key)| key.alias(column_name(index))));
        Ok(Arc::new(LogicalPlan::Projection(Projection::try_new(columns, input)?)))
    }
}

fn column_name(index: usize) -> String {
    format!("__projected_key_{index}")
}

/// Returns whether an expression is, or may be simplified to, an operator that needs the ranges of its operands.
fn compares_ranges(expr: &Expr) -> bool {
    use Operator as O;
    match expr {
        Expr::BinaryExpr(binary) => matches!(binary.op, O::Lt | O::LtEq | O::Gt | O::GtEq | O::And | O::Or),
        other => matches!(other, Expr::Between(_) | Expr::InList(_)),
    }
}
