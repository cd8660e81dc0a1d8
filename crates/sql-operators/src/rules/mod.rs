//! Physical optimizer rules and custom operators, shared by single-process and distributed execution.

mod filter_batches;
mod operator_substitution;
mod python_batches;
mod sequential_union;
mod unnest_input;

use std::sync::Arc;

use datafusion::physical_optimizer::PhysicalOptimizerRule;
use datafusion::physical_optimizer::optimizer::PhysicalOptimizer;
use sheaf_sql_core::deadline::DeadlineRule;

pub use crate::joins::range::RangeJoinExec;
use crate::top_rows::TopRowsRule;
use crate::workarounds::distribution_requirements::DeclareRequirementsRule;
use crate::workarounds::lambda_variables::RenumberLambdaVariablesRule;
use crate::workarounds::pushdown_guards::guard_pushdown;
use crate::workarounds::reset_equivalence_properties::{ENSURE_REQUIREMENTS_RULE, with_property_resets};
pub use operator_substitution::substitute_operators;
use python_batches::{PlanBatchesRule, RevealBatchesRule};
pub use sequential_union::SequentialUnionExec;
use sequential_union::SequentialUnionRule;

/// The name of the DataFusion rule that chooses between a broadcast join and a partitioned join.
pub const JOIN_SELECTION_RULE: &str = "join_selection";

/// DataFusion's rules that are removed.
const REMOVED_RULES: [&str; 4] = [
    // It makes a filter of a join's condition. Filter pushdown then puts that before the filters that keep it from failing.
    "EliminateConstantJoin",
    // It reorders row groups for dynamic filters, which are off. Selective scans choose their own order.
    "PushdownSort",
    // They put a limit into an aggregation. Sheaf's hash aggregation, which replaces that operator, has none.
    "LimitAggregation",
    "LimitedDistinctAggregation",
];

/// Physical optimizer rules, in the order in which they are applied.
pub type PhysicalRules = Vec<Arc<dyn PhysicalOptimizerRule + Send + Sync>>;

/// Returns the physical optimizer rules for single-process execution: DataFusion's rules with guards against known
/// bugs, plus the input requirements that operators do not declare.
pub fn rules() -> PhysicalRules {
    let mut rules: PhysicalRules =
        PhysicalOptimizer::new().rules.into_iter().map(guard_pushdown).map(with_property_resets).collect();
    rules.retain(|rule| !REMOVED_RULES.contains(&rule.name()));
    rules.insert(position_after_join_selection(&rules), Arc::new(SequentialUnionRule));
    rules.insert(position_after_join_selection(&rules), Arc::new(DeclareRequirementsRule));
    rules.insert(rules.iter().take_while(|rule| rule.name() != ENSURE_REQUIREMENTS_RULE).count(), Arc::new(TopRowsRule));
    rules.insert(0, Arc::new(PlanBatchesRule));
    rules.insert(0, Arc::new(crate::scan::scan_order::FirstRowsRule));
    rules.insert(0, Arc::new(RenumberLambdaVariablesRule));
    rules.push(Arc::new(crate::scan::scalar_subqueries::ScalarPushdownRule));
    rules.push(Arc::new(RevealBatchesRule));
    rules.into_iter().map(|rule| Arc::new(DeadlineRule(rule)) as _).collect()
}

/// Returns the position in `rules` just after join selection, where join modes are fixed but no sorts have been
/// inserted yet.
pub fn position_after_join_selection(rules: &PhysicalRules) -> usize {
    rules.iter().position(|rule| rule.name() == JOIN_SELECTION_RULE).map_or(0, |index| index + 1)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Rules are wrapped by name, so an upstream rename would silently disable a guard.
    #[test]
    fn guarded_rules_exist_in_datafusion() {
        for name in [crate::workarounds::pushdown_guards::PROJECTION_PUSHDOWN_RULE, ENSURE_REQUIREMENTS_RULE] {
            assert!(rules().iter().any(|rule| rule.name() == name), "{name}");
        }
        assert!(REMOVED_RULES.iter().all(|name| PhysicalOptimizer::new().rules.iter().any(|rule| rule.name() == *name)));
    }
}
