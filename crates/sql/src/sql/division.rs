//! Tells of whole numbers divided by whole numbers: `clicks / views` drops the fraction, which nobody means by a rate.

use std::collections::BTreeSet;
use std::sync::Arc;

use datafusion::common::tree_node::{TreeNode, TreeNodeRecursion};
use datafusion::common::{DFSchema, Result};
use datafusion::logical_expr::{BinaryExpr, Expr, ExprSchemable, LogicalPlan, Operator};

/// Warnings for the divisions of a plan as it was written, each once.
pub(super) fn warnings(plan: &LogicalPlan, path: &str) -> Vec<String> {
    let mut found = BTreeSet::new();
    // What cannot be typed here is an error elsewhere.
    let _ = plan.apply_with_subqueries(|node| {
        let below = node.inputs().iter().try_fold(DFSchema::empty(), |all, input| all.join(input.schema()));
        let schema = below.map_or_else(|_| Arc::clone(node.schema()), Arc::new);
        node.apply_expressions(|expr| look(expr, &schema, &mut found))
    });
    let tell = |division: String| {
        format!(
            "{path}: `{division}` divides whole numbers and drops the fraction; write CAST(… AS DOUBLE) around one of them, or AS BIGINT around both if that is meant"
        )
    };
    found.into_iter().map(tell).collect()
}

fn look(expr: &Expr, schema: &DFSchema, found: &mut BTreeSet<String>) -> Result<TreeNodeRecursion> {
    expr.apply(|expr| {
        let is_whole = |expr: &Expr| expr.get_type(schema).is_ok_and(|kind| kind.is_integer());
        match expr {
            // The fraction is dropped on purpose.
            Expr::Cast(cast) if cast.field.data_type().is_integer() => return Ok(TreeNodeRecursion::Jump),
            Expr::BinaryExpr(BinaryExpr { left, op: Operator::Divide, right }) if is_whole(left) && is_whole(right) => {
                let plain = |side: &Expr| match side {
                    Expr::Column(column) => column.name.clone(),
                    other => other.human_display().to_string(),
                };
                found.insert(format!("{} / {}", plain(left), plain(right)));
            }
            _ => {}
        }
        Ok(TreeNodeRecursion::Continue)
    })
}
