//! Global window aggregates: plans `f(x) OVER ()` as an aggregation whose one row is cross joined with the input.
//!
//! A window without PARTITION BY runs in one task, whereas both sides of the join run in parallel. The input is computed
//! twice, the second time with only the columns and windows that the aggregates need. It gives the same rows because the
//! SQL rules make every query deterministic, except for Python code, which is therefore never copied.
//!
//! Each window that depends on another one doubles the plan, so such chains are rewritten only to a fixed depth.

use std::sync::Arc;

use arrow::datatypes::DataType;
use datafusion::catalog::Session;
use datafusion::common::Result;
use datafusion::common::tree_node::{Transformed, TreeNodeRecursion};
use datafusion::execution::SessionState;
use datafusion::logical_expr::expr::AggregateFunction;
use datafusion::logical_expr::{
    Aggregate, Expr, LogicalPlan, LogicalPlanBuilder, Window, WindowFrameBound, WindowFrameUnits, WindowFunctionDefinition,
};
use sheaf_sql_core::restore_schema::restore_columns;
use sheaf_sql_core::traversal::{PlanTraversal, TreeTraversal};
use sheaf_sql_operators::python::is_python_table;

/// The most global windows in a copied input.
const MAX_COPIED_WINDOWS: usize = 3;
/// The most global windows in a query that is rewritten. With more, one pass in one task is cheaper than all the copies.
const MAX_WINDOWS: usize = 16;

/// Rewrites an optimized plan that runs in several partitions. Returns `None` if there is nothing to rewrite.
pub(crate) fn join_global_aggregates(plan: &LogicalPlan, session: &dyn Session) -> Result<Option<LogicalPlan>> {
    let Some(state) = session.as_any().downcast_ref::<SessionState>() else { return Ok(None) };
    if state.config().target_partitions() == 1 || !(1..=MAX_WINDOWS).contains(&count_global_windows(plan)?) {
        return Ok(None);
    }

    // Going down, a copy still has its windows, so the optimizer can drop the unused ones. The rest are visited next.
    let rewritten = plan.clone().transform_down(|node| {
        let window = match &node {
            LogicalPlan::Window(window) => window,
            // A recursion runs in one task.
            LogicalPlan::RecursiveQuery(_) => return Ok(Transformed::new(node, false, TreeNodeRecursion::Jump)),
            _ => return Ok(Transformed::no(node)),
        };
        let Some(calls) = to_aggregates(window) else { return Ok(Transformed::no(node)) };
        let totals = LogicalPlan::Aggregate(Aggregate::try_new(Arc::clone(&window.input), Vec::new(), calls)?);
        let totals = state.optimizer().optimize(totals, state, |_, _| {})?;
        if totals.exists(must_run_once)? || count_global_windows(&totals)? > MAX_COPIED_WINDOWS {
            return Ok(Transformed::no(node));
        }
        let joined = LogicalPlanBuilder::from(totals).cross_join(window.input.as_ref().clone())?.build()?;
        Ok(Transformed::yes(restore_columns(joined, &window.schema)?))
    })?;
    Ok(Some(rewritten.data))
}

fn count_global_windows(plan: &LogicalPlan) -> Result<usize> {
    let mut count = 0;
    plan.apply(|node| {
        count += usize::from(matches!(node, LogicalPlan::Window(window) if to_aggregates(window).is_some()));
        Ok(TreeNodeRecursion::Continue)
    })?;
    Ok(count)
}

pub(crate) fn must_run_once(node: &LogicalPlan) -> Result<bool> {
    let mut is_volatile = false;
    node.apply_expressions_dyn(|expr| {
        is_volatile |= expr.is_volatile();
        Ok(TreeNodeRecursion::Continue)
    })?;
    Ok(is_volatile || is_python_table(node) || matches!(node, LogicalPlan::RecursiveQuery(_)))
}

/// Returns the calls of a window node as aggregates with the same names, if each of them covers all rows.
fn to_aggregates(window: &Window) -> Option<Vec<Expr>> {
    let results = window.schema.iter().skip(window.input.schema().fields().len());
    let aggregates = window.window_expr.iter().zip(results).map(|(expr, (qualifier, field))| {
        let Expr::WindowFunction(call) = expr.clone().unalias_nested().data else { return None };
        let WindowFunctionDefinition::AggregateUDF(function) = call.fun else { return None };
        let params = call.params;
        let frame = &params.window_frame;
        let is_constant = |key: &Expr| matches!(key, Expr::Literal(..));
        let has_only_peers = frame.units == WindowFrameUnits::Range
            && [&frame.start_bound, &frame.end_bound]
                .iter()
                .all(|bound| bound.is_unbounded() || **bound == WindowFrameBound::CurrentRow)
            && params.order_by.iter().all(|key| is_constant(&key.expr));
        let is_unbounded = frame.start_bound.is_unbounded() && frame.end_bound.is_unbounded();
        let covers_all_rows = params.partition_by.iter().all(is_constant) && (is_unbounded || has_only_peers);

        // Collected values may depend on the order, and a join would repeat them for a whole batch, whatever their size.
        let name = function.name().trim_start_matches("spark_");
        let selects_values =
            matches!(name, "min" | "max" | "mode" | "min_by" | "max_by" | "any_value") || name.contains("percentile");
        let collects_values =
            !selects_values && (field.data_type().is_string() || matches!(field.data_type(), DataType::List(_)));

        let call =
            AggregateFunction::new_udf(function, params.args, params.distinct, params.filter, Vec::new(), params.null_treatment);
        (covers_all_rows && !collects_values)
            .then(|| Expr::AggregateFunction(call).alias_qualified(qualifier.cloned(), field.name()))
    });
    aggregates.collect()
}
