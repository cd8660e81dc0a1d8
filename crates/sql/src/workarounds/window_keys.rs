//! Computes the window keys that contain a comparison in a projection below the window.
//!
//! To decide whether its input is sorted by a key such as `length(s) > 2`, DataFusion 55 compares the ranges of the two
//! operands. That fails if one range is unknown, so no sort satisfies the window and the plan is rejected (unreported).

use std::sync::Arc;

use datafusion::common::Result;
use datafusion::common::tree_node::TreeNode;
use datafusion::logical_expr::expr::WindowFunction;
use datafusion::logical_expr::{Expr, LogicalPlan, Operator, Projection, ident};

/// The keys that the calls of one window node read from extra columns.
#[derive(Default)]
pub(crate) struct ProjectedKeys(Vec<Expr>);

impl ProjectedKeys {
    /// Replaces the affected keys of a call by columns.
    pub(crate) fn extract(&mut self, call: &mut WindowFunction) -> Result<()> {
        let order_keys = call.params.order_by.iter_mut().map(|key| &mut key.expr);
        for key in call.params.partition_by.iter_mut().chain(order_keys) {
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

    /// Adds the extra columns to the input of the window.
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
    format!("__window_key_{index}")
}

/// Returns whether an expression is, or may be simplified to, an operator that needs the ranges of its operands.
fn compares_ranges(expr: &Expr) -> bool {
    use Operator as O;
    match expr {
        Expr::BinaryExpr(binary) => matches!(binary.op, O::Lt | O::LtEq | O::Gt | O::GtEq | O::And | O::Or),
        other => matches!(other, Expr::Between(_) | Expr::InList(_)),
    }
}
