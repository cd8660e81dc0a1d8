//! Confirms that a plan treats each [bundle](super) (a struct column that stands for many columns of a wide table) as
//! it would treat the columns in it.
//!
//! Bundles are chosen from the SQL text alone. A query can still use columns without naming them, as GROUP BY ALL does,
//! or match different ones by position, as UNION can. Such a query is planned again without bundles.

use datafusion::common::DFSchema;
use datafusion::common::tree_node::TreeNodeRecursion;
use datafusion::logical_expr::{Distinct, Expr, Join, LogicalPlan};
use sheaf_sql_core::bundle_schema::{BUNDLE_PREFIX, TIE_BREAKER, bundle_members};
use sheaf_sql_core::traversal::{PlanTraversal, TreeTraversal};

use super::whole_rows::is_set_operation;
use super::{UNUSED, has_bundles};

/// Returns whether bundles only pass through the plan under their own names, break ties, or are compared with themselves.
pub(in crate::frontend) fn only_passes_bundles(plan: &LogicalPlan) -> bool {
    let search = plan.apply_with_subqueries_dyn(|node| Ok(continue_if(node_passes_bundles(node))));
    search.is_ok_and(|recursion| recursion != TreeNodeRecursion::Stop) && !plan.schema().has_column_with_unqualified_name(UNUSED)
}

fn node_passes_bundles(node: &LogicalPlan) -> bool {
    match node {
        LogicalPlan::Projection(projection) => projection.expr.iter().all(|expr| is_pass_through(expr) || !uses_bundle(expr)),
        LogicalPlan::Union(union) => union.inputs.iter().all(|input| have_same_bundles(input.schema(), &union.schema)),
        LogicalPlan::Distinct(Distinct::On(_)) if has_bundles(node.schema().as_arrow()) => false,
        LogicalPlan::Join(join) if is_set_operation(join) && matches_by_position(join) => true,
        _ => !node.expressions().iter().any(uses_bundle),
    }
}

/// Returns whether a join compares each column with the one at the same position, and each bundle with the same bundle.
fn matches_by_position(join: &Join) -> bool {
    let (left, right) = (join.left.schema(), join.right.schema());
    let is_column =
        |key: &Expr, schema: &DFSchema, index: usize| key.try_as_col().is_some_and(|key| key.name == *schema.field(index).name());
    let is_pair = |(index, keys): (usize, &(Expr, Expr))| is_column(&keys.0, left, index) && is_column(&keys.1, right, index);
    have_same_bundles(left, right) && join.on.len() == left.fields().len() && join.on.iter().enumerate().all(is_pair)
}

/// Returns whether the expression is a column under its own name.
fn is_pass_through(expr: &Expr) -> bool {
    match expr {
        Expr::Column(column) => column.name != UNUSED,
        Expr::Alias(alias) => matches!(&*alias.expr, Expr::Column(column) if column.name == alias.name && column.name != UNUSED),
        _ => false,
    }
}

/// Returns whether an expression reads or produces a bundle. The traversal stops at the first such use.
fn uses_bundle(expr: &Expr) -> bool {
    let returns_bundle = |plan: &LogicalPlan| has_bundles(plan.schema().as_arrow());
    let search = expr.apply(|expr| {
        Ok(match expr {
            // `tie_breaker` accepts bundles as arguments, so these do not count as uses.
            Expr::ScalarFunction(call) if call.name() == TIE_BREAKER && call.args.iter().all(is_pass_through) => {
                TreeNodeRecursion::Jump
            }
            Expr::Column(column) | Expr::OuterReferenceColumn(_, column) => continue_if(!column.name.starts_with(BUNDLE_PREFIX)),
            Expr::Alias(alias) => continue_if(!alias.name.starts_with(BUNDLE_PREFIX)),
            Expr::ScalarSubquery(subquery) => continue_if(!returns_bundle(&subquery.subquery)),
            Expr::InSubquery(predicate) => continue_if(!returns_bundle(&predicate.subquery.subquery)),
            Expr::SetComparison(predicate) => continue_if(!returns_bundle(&predicate.subquery.subquery)),
            _ => TreeNodeRecursion::Continue,
        })
    });
    !search.is_ok_and(|recursion| recursion != TreeNodeRecursion::Stop)
}

/// Returns whether both schemas have the same bundles at the same positions.
fn have_same_bundles(first: &DFSchema, second: &DFSchema) -> bool {
    first.fields().len() == second.fields().len()
        && first.fields().iter().zip(second.fields()).all(|(first, second)| bundle_members(first) == bundle_members(second))
}

fn continue_if(condition: bool) -> TreeNodeRecursion {
    if condition { TreeNodeRecursion::Continue } else { TreeNodeRecursion::Stop }
}
