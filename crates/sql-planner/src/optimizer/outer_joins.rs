//! Outer join elimination by join keys: an inner join drops the rows that an outer join below it has padded with nulls.
//!
//! DataFusion does this only for the conditions of a filter. An outer join that has become an inner one can be
//! [reordered](super::join_order), and gets runtime filters.

use std::sync::Arc;

use datafusion::common::tree_node::{Transformed, TransformedResult};
use datafusion::common::{Column, JoinType, NullEquality, Result};
use datafusion::logical_expr::{Expr, LogicalPlan};
use sheaf_sql_core::traversal::TreeTraversal;

/// Replaces the outer joins whose padded rows cannot match a later inner join.
pub(super) fn eliminate_outer_joins(plan: LogicalPlan) -> Result<LogicalPlan> {
    let rewrite = |mut node: LogicalPlan| {
        let LogicalPlan::Join(join) = &mut node else { return Ok(Transformed::no(node)) };
        if join.join_type != JoinType::Inner || join.null_equality != NullEquality::NullEqualsNothing {
            return Ok(Transformed::no(node));
        }
        for (left_key, right_key) in &join.on {
            for (key, side) in [(left_key, &mut join.left), (right_key, &mut join.right)] {
                if let Some(index) = find_column(key, side) {
                    reject_nulls(side, index);
                }
            }
        }
        Ok(Transformed::yes(node))
    };
    plan.transform_down(rewrite).data()
}

/// Returns the column that an expression only passes on or renames.
pub(super) fn as_column(expr: &Expr) -> Option<&Column> {
    match expr {
        Expr::Alias(alias) if alias.metadata.is_none() => as_column(&alias.expr),
        _ => expr.try_as_col(),
    }
}

fn find_column(expr: &Expr, input: &LogicalPlan) -> Option<usize> {
    input.schema().maybe_index_of_column(as_column(expr)?)
}

/// Follows an output column down to its table, and keeps the joins on the way from padding it with nulls.
fn reject_nulls(mut node: &mut Arc<LogicalPlan>, mut index: usize) {
    loop {
        node = match Arc::make_mut(node) {
            LogicalPlan::SubqueryAlias(alias) => &mut alias.input,
            // Other expressions may depend on the set of rows, or fail for some of them.
            LogicalPlan::Projection(projection) => {
                let columns: Option<Vec<usize>> =
                    projection.expr.iter().map(|expr| find_column(expr, &projection.input)).collect();
                let Some(columns) = columns else { return };
                index = columns[index];
                &mut projection.input
            }
            LogicalPlan::Join(join) => {
                let right_index = index.checked_sub(join.left.schema().fields().len());
                join.join_type = match (join.join_type, right_index) {
                    (JoinType::Inner, _) | (JoinType::Left, Some(_)) | (JoinType::Right, None) => JoinType::Inner,
                    (JoinType::Left | JoinType::Full, None) => JoinType::Left,
                    (JoinType::Right | JoinType::Full, Some(_)) => JoinType::Right,
                    _ => return,
                };
                index = right_index.unwrap_or(index);
                if right_index.is_some() { &mut join.right } else { &mut join.left }
            }
            _ => return,
        };
    }
}
