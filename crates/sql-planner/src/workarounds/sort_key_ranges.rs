//! Computes the keys that contain a comparison in a projection below their sort, window or ordered aggregate.
//!
//! To decide whether its input is sorted by a key such as `length(s) > 2`, DataFusion 55 compares the ranges of the two
//! operands. That fails if one range is unknown, so no sort satisfies a window or a merge, and planning fails (unreported).

use std::sync::Arc;

use datafusion::common::Result;
use datafusion::common::tree_node::Transformed;
use datafusion::logical_expr::expr_rewriter::NamePreserver;
use datafusion::logical_expr::{Aggregate, Expr, LogicalPlan, Operator, Projection, Sort, SortExpr, ident};
use sheaf_sql_core::restore_schema::restore_columns;
use sheaf_sql_core::traversal::TreeTraversal;

/// Rewrites a sort or an aggregate, and leaves other nodes alone.
pub(crate) fn project_keys(plan: LogicalPlan) -> Result<Transformed<LogicalPlan>> {
    match plan {
        LogicalPlan::Sort(sort) => rewrite_sort(sort),
        LogicalPlan::Aggregate(aggregate) => rewrite_aggregate(aggregate),
        other => Ok(Transformed::no(other)),
    }
}

fn rewrite_aggregate(mut aggregate: Aggregate) -> Result<Transformed<LogicalPlan>> {
    let mut keys = ProjectedKeys::default();
    for expr in &mut aggregate.aggr_expr {
        let Expr::AggregateFunction(mut call) = expr.clone().unalias() else { continue };
        let params = &mut call.params;
        let original_order = params.order_by.clone();
        // With DISTINCT, the argument must remain the same expression as the sort key.
        let args = if params.distinct && !original_order.is_empty() { &mut params.args[..] } else { &mut [] };
        keys.extract(args, &mut params.order_by)?;
        if params.order_by != original_order {
            *expr = NamePreserver::new_for_projection().save(expr).restore(Expr::AggregateFunction(call));
        }
    }
    let is_changed = !keys.0.is_empty();
    aggregate.input = keys.append_to(aggregate.input)?;
    Ok(Transformed::new_transformed(LogicalPlan::Aggregate(aggregate), is_changed))
}

fn rewrite_sort(mut sort: Sort) -> Result<Transformed<LogicalPlan>> {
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
