//! Warnings about integer division. `clicks / views` discards the fraction, which is rarely intended for a rate.

use std::collections::BTreeSet;
use std::sync::Arc;

use datafusion::common::tree_node::TreeNodeRecursion;
use datafusion::common::{DFSchema, Result};
use datafusion::logical_expr::{BinaryExpr, Expr, ExprSchemable, LogicalPlan, Operator};
use sheaf_sql_core::traversal::{PlanTraversal, TreeTraversal};

/// Returns one warning for each distinct integer division in the plan as written.
pub(super) fn integer_division_warnings(plan: &LogicalPlan, path: &str) -> Vec<String> {
    let mut divisions = BTreeSet::new();
    // Expressions whose type cannot be determined are reported elsewhere.
    let _ = plan.apply_with_subqueries_dyn(|node| {
        let input_schema =
            node.inputs().iter().try_fold(DFSchema::empty(), |schema_so_far, input| schema_so_far.join(input.schema()));
        let schema = input_schema.map_or_else(|_| Arc::clone(node.schema()), Arc::new);
        node.apply_expressions_dyn(|expr| collect_integer_divisions(expr, &schema, &mut divisions))
    });
    let to_warning = |division: String| {
        format!(
            "{path}: `{division}` is an integer division and drops the fraction; apply CAST(… AS DOUBLE) to one operand, \
             or CAST(… AS BIGINT) to the result if this is intended"
        )
    };
    divisions.into_iter().map(to_warning).collect()
}

fn collect_integer_divisions(expr: &Expr, schema: &DFSchema, divisions: &mut BTreeSet<String>) -> Result<TreeNodeRecursion> {
    expr.apply(|expr| {
        let is_integer = |expr: &Expr| expr.get_type(schema).is_ok_and(|data_type| data_type.is_integer());
        match expr {
            // An explicit cast to an integer shows that the truncation is intended.
            Expr::Cast(cast) if cast.field.data_type().is_integer() => return Ok(TreeNodeRecursion::Jump),
            Expr::BinaryExpr(BinaryExpr { left, op: Operator::Divide, right }) if is_integer(left) && is_integer(right) => {
                let display_operand = |side: &Expr| match side {
                    Expr::Column(column) => column.name.clone(),
                    other => other.human_display().to_string(),
                };
                divisions.insert(format!("{} / {}", display_operand(left), display_operand(right)));
            }
            _ => {}
        }
        Ok(TreeNodeRecursion::Continue)
    })
}
