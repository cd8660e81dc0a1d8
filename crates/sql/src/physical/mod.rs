//! Physical optimizer rules and custom operators, shared by single-process and distributed execution.

mod operator_substitution;
mod sequential_union;
mod settings;
mod sliding;
mod string_view_filter;
mod timestamp_arithmetic;
pub mod unary;

use std::sync::Arc;

use arrow::datatypes::Schema;
use datafusion::common::Result;
use datafusion::physical_optimizer::PhysicalOptimizerRule;
use datafusion::physical_optimizer::optimizer::PhysicalOptimizer;
use datafusion::physical_plan::statistics::StatisticsContext;
use datafusion::physical_plan::{ExecutionPlan, StatisticsArgs};

use crate::bundle_schema;
use crate::deadline::DeadlineRule;
use crate::workarounds::distribution_requirements::DeclareRequirementsRule;
use crate::workarounds::pushdown_guards::guard_pushdown;
pub use crate::workarounds::require_single_partition::RequireSinglePartitionExec;
pub use crate::workarounds::reset_equivalence_properties::ResetEquivalencesExec;
use crate::workarounds::reset_equivalence_properties::with_property_resets;
pub use operator_substitution::substitute_operators;
pub use sequential_union::SequentialUnionExec;
use sequential_union::SequentialUnionRule;
pub use settings::QuerySettings;

/// The name of the DataFusion rule that chooses between a broadcast join and a partitioned join.
pub const JOIN_SELECTION_RULE: &str = "join_selection";

/// The name of the DataFusion rule that inserts shuffles and sorts.
pub const ENSURE_REQUIREMENTS_RULE: &str = "EnsureRequirements";

/// The assumed size of a variable-width value in bytes. It matches the Ballista scheduler's estimate.
const VARIABLE_WIDTH_BYTES: usize = 32;

/// The name of the sort pushdown rule. It is removed because its hint does not reach the scans.
const SORT_PUSHDOWN_RULE: &str = "PushdownSort";

/// Physical optimizer rules, in the order in which they are applied.
pub type PhysicalRules = Vec<Arc<dyn PhysicalOptimizerRule + Send + Sync>>;

/// Returns the physical optimizer rules for single-process execution: DataFusion's rules with guards against known
/// bugs, plus the input requirements that operators do not declare.
pub fn rules() -> PhysicalRules {
    let mut rules: PhysicalRules =
        PhysicalOptimizer::new().rules.into_iter().map(guard_pushdown).map(with_property_resets).collect();
    rules.retain(|rule| rule.name() != SORT_PUSHDOWN_RULE);
    rules.insert(position_after_join_selection(&rules), Arc::new(SequentialUnionRule));
    rules.insert(position_after_join_selection(&rules), Arc::new(DeclareRequirementsRule));
    rules.into_iter().map(|rule| Arc::new(DeadlineRule(rule)) as _).collect()
}

/// Returns the position in `rules` just after join selection, where join modes are fixed but no sorts have been
/// inserted yet.
pub fn position_after_join_selection(rules: &PhysicalRules) -> usize {
    rules.iter().position(|rule| rule.name() == JOIN_SELECTION_RULE).map_or(0, |index| index + 1)
}

/// Returns the estimated size of one output row of `node` in bytes.
pub fn estimate_row_bytes(node: &dyn ExecutionPlan) -> usize {
    estimate_row_width(&node.schema())
}

/// Returns the estimated size of one row with this schema in bytes.
pub fn estimate_row_width(schema: &Schema) -> usize {
    bundle_schema::flat_fields(schema).map(|field| field.data_type().primitive_width().unwrap_or(VARIABLE_WIDTH_BYTES)).sum()
}

/// Returns the estimated total output size of `node` in bytes. Without statistics, sums the estimates of its children.
pub fn estimate_output_bytes(node: &dyn ExecutionPlan) -> Result<usize> {
    let statistics = StatisticsContext::new().compute(node, &StatisticsArgs::new())?;
    if let Some(bytes) = statistics.total_byte_size.get_value() {
        return Ok(*bytes);
    }
    if let Some(rows) = statistics.num_rows.get_value() {
        return Ok(rows.saturating_mul(estimate_row_bytes(node)));
    }
    let child_bytes =
        node.children().into_iter().map(|child| estimate_output_bytes(child.as_ref())).collect::<Result<Vec<_>>>()?;
    Ok(child_bytes.into_iter().fold(0, usize::saturating_add))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Rules are wrapped by name, so an upstream rename would silently disable a guard.
    #[test]
    fn guarded_rules_exist_in_datafusion() {
        for name in [
            crate::workarounds::pushdown_guards::PROJECTION_PUSHDOWN_RULE,
            crate::workarounds::pushdown_guards::FILTER_PUSHDOWN_PREFIX,
            ENSURE_REQUIREMENTS_RULE,
        ] {
            assert!(rules().iter().any(|rule| rule.name() == name), "{name}");
        }
    }
}
