//! Inlining barriers: plan nodes through which the optimizer substitutes no computed column.
//!
//! A barrier returns its input. Unused columns are still pruned, and filters of other columns still reach the scans.

use std::collections::HashSet;
use std::fmt;
use std::sync::Arc;

use datafusion::common::{DFSchemaRef, Result, internal_err};
use datafusion::logical_expr::{Expr, Extension, LogicalPlan, UserDefinedLogicalNode, UserDefinedLogicalNodeCore};
use datafusion::physical_plan::ExecutionPlan;
use sheaf_sql_operators::workarounds::reset_equivalence_properties::ResetEquivalencesExec;

/// Puts a barrier for these columns above a plan.
pub(crate) fn add_barrier(input: LogicalPlan, computed_columns: Vec<String>) -> LogicalPlan {
    LogicalPlan::Extension(Extension { node: Arc::new(InliningBarrier { input, computed_columns }) })
}

/// Returns whether a node is a barrier.
pub fn is_barrier(node: &LogicalPlan) -> bool {
    matches!(node, LogicalPlan::Extension(extension) if extension.node.as_any().is::<InliningBarrier>())
}

#[derive(Debug, PartialEq, Eq, PartialOrd, Hash)]
struct InliningBarrier {
    input: LogicalPlan,
    computed_columns: Vec<String>,
}

impl UserDefinedLogicalNodeCore for InliningBarrier {
    fn name(&self) -> &str {
        "InliningBarrier"
    }

    fn inputs(&self) -> Vec<&LogicalPlan> {
        vec![&self.input]
    }

    fn schema(&self) -> &DFSchemaRef {
        self.input.schema()
    }

    fn expressions(&self) -> Vec<Expr> {
        Vec::new()
    }

    fn prevent_predicate_push_down_columns(&self) -> HashSet<String> {
        self.computed_columns.iter().cloned().collect()
    }

    fn necessary_children_exprs(&self, output_columns: &[usize]) -> Option<Vec<Vec<usize>>> {
        Some(vec![output_columns.to_vec()])
    }

    fn supports_limit_pushdown(&self) -> bool {
        true
    }

    fn fmt_for_explain(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("InliningBarrier")
    }

    fn with_exprs_and_inputs(&self, _: Vec<Expr>, mut inputs: Vec<LogicalPlan>) -> Result<Self> {
        let Some(input) = inputs.pop() else { return internal_err!("an inlining barrier has one input") };
        Ok(Self { input, computed_columns: self.computed_columns.clone() })
    }
}

/// Plans a barrier as a [`ResetEquivalencesExec`], through which no physical rule moves an expression either.
pub(crate) fn plan_barrier(
    node: &dyn UserDefinedLogicalNode,
    physical_inputs: &[Arc<dyn ExecutionPlan>],
) -> Result<Option<Arc<dyn ExecutionPlan>>> {
    let (true, [input]) = (node.as_any().is::<InliningBarrier>(), physical_inputs) else { return Ok(None) };
    let plan: Arc<dyn ExecutionPlan> = Arc::new(ResetEquivalencesExec::new(Arc::clone(input))?);
    Ok(Some(plan))
}
