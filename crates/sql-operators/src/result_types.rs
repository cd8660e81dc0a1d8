//! Result types of a plan whose rows are stored or passed to Python.
//!
//! Until DataFusion's type coercion has run, a UNION and a CASE report the type of their first branch. Rows that are
//! converted to that type would lose the fraction of `CASE WHEN a THEN 0 ELSE 0.5 END`.

use arrow::datatypes::{DataType, TimeUnit};
use datafusion::common::Result;
use datafusion::common::config::ConfigOptions;
use datafusion::common::tree_node::TreeNodeRecursion;
use datafusion::logical_expr::{Expr, LogicalPlan, LogicalPlanBuilder, cast};
use datafusion::optimizer::AnalyzerRule;
use datafusion::optimizer::analyzer::type_coercion::TypeCoercion;
use sheaf_data_formats::types::prepared_type;
use sheaf_sql_core::traversal::{PlanTraversal, TreeTraversal};

/// Makes a plan report the types that its rows have. With `keeps_widths`, a column that differs only in its width keeps the
/// type of its first branch, as in the outputs and models of earlier releases.
pub fn declare_coerced_types(plan: LogicalPlan, keeps_widths: bool) -> Result<LogicalPlan> {
    if !has_branches(&plan)? {
        return Ok(plan);
    }
    // The analyzer reports this error when the plan is optimized.
    let Ok(coerced) = TypeCoercion::new().analyze(plan.clone(), &ConfigOptions::default()) else { return Ok(plan) };

    let mut columns: Vec<Expr> = Vec::new();
    for ((table, field), actual) in plan.schema().iter().zip(coerced.schema().fields()) {
        let column = Expr::from((table, field));
        let is_kept = prepared_type(field.data_type()) == prepared_type(actual.data_type())
            || (keeps_widths && differs_only_in_width(field.data_type(), actual.data_type()));
        columns.push(if is_kept {
            column
        } else {
            cast(column, actual.data_type().clone()).alias_qualified(table.cloned(), field.name())
        });
    }
    if columns.iter().all(|column| matches!(column, Expr::Column(_))) {
        return Ok(plan);
    }
    LogicalPlanBuilder::from(plan).project(columns)?.build()
}

fn has_branches(plan: &LogicalPlan) -> Result<bool> {
    let outcome = plan.apply_with_subqueries_dyn(|node| {
        if matches!(node, LogicalPlan::Union(_)) {
            return Ok(TreeNodeRecursion::Stop);
        }
        node.apply_expressions_dyn(|expr| {
            let has_case = expr.exists(|inner| Ok(matches!(inner, Expr::Case(_))))?;
            Ok(if has_case { TreeNodeRecursion::Stop } else { TreeNodeRecursion::Continue })
        })
    })?;
    Ok(outcome == TreeNodeRecursion::Stop)
}

fn differs_only_in_width(first: &DataType, common: &DataType) -> bool {
    match (first, common) {
        (DataType::Decimal128(_, first), DataType::Decimal128(_, common)) => first == common,
        (DataType::Timestamp(unit, _), DataType::Timestamp(..)) => *unit >= TimeUnit::Microsecond,
        (_, DataType::Decimal128(_, 0)) => first.is_numeric(),
        _ => (first.is_integer() && common.is_integer()) || (first.is_floating() && common.is_numeric()),
    }
}
