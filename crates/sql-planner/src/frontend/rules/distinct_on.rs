//! Makes DISTINCT ON deterministic. It keeps the first row of each key, so the order must be total.

use datafusion::common::Result;
use datafusion::common::tree_node::Transformed;
use datafusion::logical_expr::{Distinct, DistinctOn, LogicalPlan};

use super::tie_breaking::break_ties_by_exprs;
use super::{intervals, reject};

/// Breaks ties in the ORDER BY with the selected expressions. Rejects DISTINCT ON without ORDER BY.
pub(super) fn rewrite(mut node: DistinctOn) -> Result<Transformed<LogicalPlan>> {
    let Some(order) = &mut node.sort_expr else {
        return reject(
            "DISTINCT ON without ORDER BY keeps arbitrary rows",
            "add an ORDER BY that starts with the ON expressions, followed by the keys that determine which row is kept",
        );
    };
    intervals::order_by_length(order.get_mut(node.on_expr.len()..).unwrap_or_default(), node.input.schema())?;
    break_ties_by_exprs(order, &node.select_expr, node.input.schema())?;
    Ok(Transformed::yes(LogicalPlan::Distinct(Distinct::On(node))))
}
