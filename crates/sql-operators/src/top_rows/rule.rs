//! Finds the filters that limit a rank, and adds the operators for top rows below them.

use std::sync::Arc;

use datafusion::common::config::ConfigOptions;
use datafusion::common::tree_node::Transformed;
use datafusion::common::{Result, ScalarValue};
use datafusion::logical_expr::Operator;
use datafusion::physical_expr::expressions::{BinaryExpr, CastExpr, Literal};
use datafusion::physical_expr::{PhysicalExpr, PhysicalSortExpr, split_conjunction};
use datafusion::physical_optimizer::PhysicalOptimizerRule;
use datafusion::physical_plan::filter::FilterExec;
use datafusion::physical_plan::projection::ProjectionExec;
use datafusion::physical_plan::windows::BoundedWindowAggExec;
use datafusion::physical_plan::{ExecutionPlan, ExecutionPlanProperties};
use sheaf_sql_core::plan_rewriting::{column_index, window_function_name, with_inputs};
use sheaf_sql_core::traversal::TreeTraversal;

use super::exec::TopRowsExec;
use super::selection::{Ranking, TopRowsSpec};
use crate::sort::keys::{KeyProjection, select_column};

type PlanRef = Arc<dyn ExecutionPlan>;

/// Plans top rows per key. Runs before shuffles and sorts are inserted.
#[derive(Debug)]
pub(crate) struct TopRowsRule;

impl PhysicalOptimizerRule for TopRowsRule {
    fn optimize(&self, plan: PlanRef, _: &ConfigOptions) -> Result<PlanRef> {
        let rewritten = plan.transform_up(|node| {
            let Some(filter) = node.downcast_ref::<FilterExec>() else { return Ok(Transformed::no(node)) };
            let mut limits: Vec<_> = split_conjunction(filter.predicate()).into_iter().filter_map(find_limit).collect();
            limits.sort_unstable();
            for (column, limit) in limits {
                if let Some(input) = push_limit(filter.input(), column, limit)? {
                    return with_inputs(node, vec![input]).map(Transformed::yes);
                }
            }
            Ok(Transformed::no(node))
        });
        Ok(rewritten?.data)
    }

    fn name(&self) -> &str {
        "top_rows_per_key"
    }

    fn schema_check(&self) -> bool {
        true
    }
}

/// Returns the integer column that a condition limits, and its highest value.
fn find_limit(condition: &Arc<dyn PhysicalExpr>) -> Option<(usize, u64)> {
    let comparison = condition.downcast_ref::<BinaryExpr>()?;
    let (value, operator, bound) = match comparison.left().downcast_ref::<Literal>() {
        Some(bound) => (comparison.right(), comparison.op().swap()?, bound),
        None => (comparison.left(), *comparison.op(), comparison.right().downcast_ref::<Literal>()?),
    };
    let bound = match bound.value() {
        ScalarValue::UInt64(bound) => (*bound)?,
        ScalarValue::Int64(bound) => u64::try_from((*bound)?).ok()?,
        ScalarValue::Int32(bound) => u64::try_from((*bound)?).ok()?,
        _ => return None,
    };
    let limit = match operator {
        Operator::Eq | Operator::LtEq => bound,
        Operator::Lt => bound.checked_sub(1)?,
        _ => return None,
    };
    Some((find_column(value)?, limit))
}

/// Returns the index of a column, which may be cast to an integer, as ranks are in Spark's dialect.
fn find_column(value: &Arc<dyn PhysicalExpr>) -> Option<usize> {
    match value.downcast_ref::<CastExpr>() {
        Some(cast) if cast.cast_type().is_integer() => find_column(cast.expr()),
        _ => column_index(value),
    }
}

/// Returns a plan that may lack the rows in which `column` exceeds `limit`, or `None` if the column is not a rank.
fn push_limit(node: &PlanRef, column: usize, limit: u64) -> Result<Option<PlanRef>> {
    if let Some(window) = node.downcast_ref::<BoundedWindowAggExec>() {
        return limit_window(node, window, column, limit);
    }
    let Some(projection) = node.downcast_ref::<ProjectionExec>() else { return Ok(None) };
    let Some(column) = find_column(&projection.expr()[column].expr) else { return Ok(None) };
    push_limit(projection.input(), column, limit)?.map(|input| with_inputs(Arc::clone(node), vec![input])).transpose()
}

fn limit_window(node: &PlanRef, window: &BoundedWindowAggExec, column: usize, limit: u64) -> Result<Option<PlanRef>> {
    // Another function of the same operator may need the dropped rows.
    let [call] = window.window_expr() else { return Ok(None) };
    let ranking = match window_function_name(call.as_ref()) {
        Some("row_number") => Ranking::RowNumber,
        Some("rank") => Ranking::Rank,
        Some("dense_rank") => Ranking::DenseRank,
        _ => return Ok(None),
    };
    let input = window.input();
    let width = input.schema().fields().len();
    let is_global = call.partition_by().is_empty();
    let needs_no_sort = is_global && input.equivalence_properties().ordering_satisfy(call.order_by().to_vec())?;
    if column != width || needs_no_sort {
        return Ok(None);
    }

    let mut projection = KeyProjection::new(input);
    let keys: Vec<_> = call.partition_by().iter().cloned().map(PhysicalSortExpr::new_default).collect();
    let partition_by = projection.add_order(&keys)?;
    let mut spec =
        TopRowsSpec { partition_by, order_by: projection.add_order(call.order_by())?, ranking, limit, number_column: None };
    let partial: PlanRef = Arc::new(TopRowsExec::try_new(projection.finish()?, spec.clone())?);
    if is_global || !spec.keeps_one_row() {
        return with_inputs(Arc::clone(node), vec![keep_columns(partial, (0..width).collect())?]).map(Some);
    }

    spec.number_column = Some(node.schema().field(column).name().clone());
    let columns = (0..width).chain([partial.schema().fields().len()]).collect();
    keep_columns(Arc::new(TopRowsExec::try_new(partial, spec)?), columns).map(Some)
}

/// Removes the computed keys, which are the columns that are not listed.
fn keep_columns(plan: PlanRef, columns: Vec<usize>) -> Result<PlanRef> {
    if columns.len() == plan.schema().fields().len() {
        return Ok(plan);
    }
    let columns: Vec<_> = columns.into_iter().map(|index| select_column(&plan, index)).collect();
    Ok(Arc::new(ProjectionExec::try_new(columns, plan)?))
}
