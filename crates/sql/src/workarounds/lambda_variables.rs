//! Keeps the indices of lambda variables apart from those of columns.
//!
//! DataFusion 55 numbers a lambda's variables after the columns of its input, and keeps these numbers when it moves the
//! expression to a wider input. They then refer to columns (unreported). Only the order of the numbers matters, so this rule
//! moves them beyond any schema before the operators are rearranged.

use std::sync::Arc;

use datafusion::common::Result;
use datafusion::common::config::ConfigOptions;
use datafusion::common::tree_node::{Transformed, TransformedResult};
use datafusion::physical_expr::expressions::LambdaVariable;
use datafusion::physical_expr::{LexOrdering, PhysicalExpr};
use datafusion::physical_optimizer::PhysicalOptimizerRule;
use datafusion::physical_plan::ExecutionPlan;
use datafusion::physical_plan::filter::{FilterExec, FilterExecBuilder};
use datafusion::physical_plan::projection::ProjectionExec;
use datafusion::physical_plan::sorts::sort::SortExec;

use crate::traversal::TreeTraversal;

const FIRST_VARIABLE_INDEX: usize = 1 << 30;

#[derive(Debug)]
pub(crate) struct RenumberLambdaVariablesRule;

impl PhysicalOptimizerRule for RenumberLambdaVariablesRule {
    fn name(&self) -> &str {
        "renumber_lambda_variables"
    }

    fn schema_check(&self) -> bool {
        true
    }

    fn optimize(&self, plan: Arc<dyn ExecutionPlan>, _config: &ConfigOptions) -> Result<Arc<dyn ExecutionPlan>> {
        plan.transform_up(|node| Ok(renumber_operator(&node)?.map_or(Transformed::no(node), Transformed::yes))).data()
    }
}

/// Returns a replacement for an operator whose expressions can be pushed down and contain lambda variables.
fn renumber_operator(node: &Arc<dyn ExecutionPlan>) -> Result<Option<Arc<dyn ExecutionPlan>>> {
    if let Some(projection) = node.downcast_ref::<ProjectionExec>() {
        let mut columns = projection.expr().to_vec();
        if renumber(columns.iter_mut().map(|column| &mut column.expr).collect())? {
            let input = Arc::clone(projection.input());
            return Ok(Some(Arc::new(ProjectionExec::try_new_with_schema_metadata(columns, input, &node.schema())?)));
        }
    } else if let Some(filter) = node.downcast_ref::<FilterExec>() {
        let mut predicate = Arc::clone(filter.predicate());
        if renumber(vec![&mut predicate])? {
            return Ok(Some(Arc::new(FilterExecBuilder::from(filter).with_predicate(predicate).build()?)));
        }
    } else if let Some(sort) = node.downcast_ref::<SortExec>() {
        let mut keys = sort.expr().to_vec();
        if renumber(keys.iter_mut().map(|key| &mut key.expr).collect())?
            && let Some(order) = LexOrdering::new(keys)
        {
            let renumbered =
                SortExec::new(order, Arc::clone(sort.input())).with_preserve_partitioning(sort.preserve_partitioning());
            return Ok(Some(Arc::new(renumbered.with_fetch(sort.fetch()))));
        }
    }
    Ok(None)
}

/// Renumbers the variables in place, and returns whether there were any.
fn renumber(exprs: Vec<&mut Arc<dyn PhysicalExpr>>) -> Result<bool> {
    let mut changed = false;
    for expr in exprs {
        let result = Arc::clone(expr).transform_up(|node| match node.downcast_ref::<LambdaVariable>() {
            Some(variable) if variable.index() < FIRST_VARIABLE_INDEX => {
                let renumbered = LambdaVariable::new(FIRST_VARIABLE_INDEX + variable.index(), Arc::clone(variable.field()));
                Ok(Transformed::yes(Arc::new(renumbered) as Arc<dyn PhysicalExpr>))
            }
            _ => Ok(Transformed::no(node)),
        })?;
        changed |= result.transformed;
        *expr = result.data;
    }
    Ok(changed)
}
