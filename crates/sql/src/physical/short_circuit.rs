//! Short-circuit evaluation of filters that call Spark's functions.
//!
//! Spark evaluates a conjunct only for the rows that passed the earlier ones, and queries rely on that, as in
//! `kind = 'number' AND int(text) > 1`. DataFusion may evaluate it for the whole batch. This rewrite follows logical
//! optimization, so it also covers filters that were merged from several subqueries.

use std::sync::Arc;

use datafusion::common::Result;
use datafusion::common::config::ConfigOptions;
use datafusion::common::tree_node::{Transformed, TransformedResult, TreeNode};
use datafusion::logical_expr::Operator;
use datafusion::physical_expr::expressions::{BinaryExpr, CaseExpr, lit};
use datafusion::physical_expr::{PhysicalExpr, ScalarFunctionExpr, conjunction, conjunction_opt, split_conjunction};
use datafusion::physical_optimizer::PhysicalOptimizerRule;
use datafusion::physical_plan::ExecutionPlan;
use datafusion::physical_plan::filter::{FilterExec, FilterExecBuilder};

type Predicate = Arc<dyn PhysicalExpr>;

#[derive(Debug)]
pub(super) struct ShortCircuitRule;

impl PhysicalOptimizerRule for ShortCircuitRule {
    fn name(&self) -> &str {
        "short_circuit_filters"
    }

    fn schema_check(&self) -> bool {
        true
    }

    fn optimize(&self, plan: Arc<dyn ExecutionPlan>, _config: &ConfigOptions) -> Result<Arc<dyn ExecutionPlan>> {
        let rewrite = |node: Arc<dyn ExecutionPlan>| -> Result<Transformed<Arc<dyn ExecutionPlan>>> {
            let Some(filter) = node.downcast_ref::<FilterExec>() else { return Ok(Transformed::no(node)) };
            let predicate = short_circuit(Arc::clone(filter.predicate()))?;
            if !predicate.transformed {
                return Ok(Transformed::no(node));
            }
            let rewritten: Arc<dyn ExecutionPlan> =
                Arc::new(FilterExecBuilder::from(filter).with_predicate(predicate.data).build()?);
            Ok(Transformed::yes(rewritten))
        };
        plan.transform_up(rewrite).data()
    }
}

/// Returns a predicate that keeps the same rows, and evaluates the conjuncts with function calls last and one at a time.
/// The other conjuncts remain visible for pruning. Doing this twice changes nothing.
pub(crate) fn short_circuit(predicate: Predicate) -> Result<Transformed<Predicate>> {
    let (mut plain, mut calls) = (Vec::new(), Vec::new());
    for conjunct in split_conjunction(&predicate) {
        let list = if calls_function(conjunct, "")? { &mut calls } else { &mut plain };
        list.push(Arc::clone(conjunct));
    }
    let Some(last) = calls.pop() else { return Ok(Transformed::no(predicate)) };
    let plain = conjunction_opt(plain);
    let to_exit = |test: Predicate| -> (Predicate, Predicate) {
        (Arc::new(BinaryExpr::new(test, Operator::IsDistinctFrom, lit(true))), lit(false))
    };
    let exits: Vec<(Predicate, Predicate)> = plain.clone().into_iter().chain(calls).map(to_exit).collect();
    let is_guarded = exits.is_empty()
        || last.downcast_ref::<CaseExpr>().is_some_and(|case| case.expr().is_none() && case.when_then_expr().starts_with(&exits));
    if is_guarded || !calls_function(&predicate, "spark_")? {
        return Ok(Transformed::no(predicate));
    }
    let guarded: Predicate = Arc::new(CaseExpr::try_new(None, exits, Some(last))?);
    Ok(Transformed::yes(conjunction(plain.into_iter().chain([guarded]))))
}

fn calls_function(expr: &Predicate, prefix: &str) -> Result<bool> {
    expr.exists(|part| Ok(part.downcast_ref::<ScalarFunctionExpr>().is_some_and(|call| call.name().starts_with(prefix))))
}
