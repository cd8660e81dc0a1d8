//! Physical optimizer rules and custom operators, shared by single-process and distributed execution.

mod in_turn;
mod needs;
mod nullable;
mod quick;
mod settings;
mod shielded;
mod shifted;
mod sliding;
pub mod unary;
mod viewed;
mod whole;

use std::sync::Arc;

use arrow::datatypes::Schema;
use datafusion::common::Result;
use datafusion::physical_optimizer::PhysicalOptimizerRule;
use datafusion::physical_optimizer::optimizer::PhysicalOptimizer;
use datafusion::physical_plan::statistics::StatisticsContext;
use datafusion::physical_plan::{ExecutionPlan, StatisticsArgs};

use crate::bundle_schema;
use crate::deadline::DeadlineRule;
pub use in_turn::UnionInTurnExec;
use in_turn::UnionsInTurn;
use needs::StateNeeds;
pub use nullable::BeyondExec;
use nullable::beyond_joins;
pub use quick::quick;
pub use settings::QuerySettings;
use shielded::shielded;
pub use whole::WholeExec;

/// The name of the DataFusion rule that chooses between a broadcast join and a partitioned join.
pub const MODES: &str = "join_selection";

/// The name of the DataFusion rule that inserts shuffles and sorts.
pub const PLANS_EXCHANGES: &str = "EnsureRequirements";

/// The assumed size of a variable-width value in bytes. It matches the Ballista scheduler's estimate.
const TEXT_BYTES: usize = 32;

/// The name of the sort pushdown rule. It is removed because its hint does not reach the scans.
const HINTS_SCANS: &str = "PushdownSort";

/// Physical optimizer rules, in the order in which they are applied.
pub type Rules = Vec<Arc<dyn PhysicalOptimizerRule + Send + Sync>>;

/// Returns the physical optimizer rules for single-process execution: DataFusion's rules with guards against known
/// bugs, plus the input requirements that operators do not declare.
pub fn rules() -> Rules {
    let mut rules: Rules = PhysicalOptimizer::new().rules.into_iter().map(shielded).map(beyond_joins).collect();
    rules.retain(|rule| rule.name() != HINTS_SCANS);
    rules.insert(after_modes(&rules), Arc::new(UnionsInTurn));
    rules.insert(after_modes(&rules), Arc::new(StateNeeds));
    rules.into_iter().map(|rule| Arc::new(DeadlineRule(rule)) as _).collect()
}

/// Returns the position in `rules` just after join selection, where join modes are fixed but no sorts have been
/// inserted yet.
pub fn after_modes(rules: &Rules) -> usize {
    rules.iter().position(|rule| rule.name() == MODES).map_or(0, |at| at + 1)
}

/// Returns the estimated size of one output row of `node` in bytes.
pub fn row_bytes(node: &dyn ExecutionPlan) -> usize {
    width(&node.schema())
}

/// Returns the estimated size of one row with this schema in bytes.
pub fn width(columns: &Schema) -> usize {
    bundle_schema::flat_fields(columns).map(|field| field.data_type().primitive_width().unwrap_or(TEXT_BYTES)).sum()
}

/// Returns the estimated total output size of `node` in bytes. Without statistics, sums the estimates of its children.
pub fn built_bytes(node: &dyn ExecutionPlan) -> Result<usize> {
    let known = StatisticsContext::new().compute(node, &StatisticsArgs::new())?;
    if let Some(bytes) = known.total_byte_size.get_value() {
        return Ok(*bytes);
    }
    if let Some(rows) = known.num_rows.get_value() {
        return Ok(rows.saturating_mul(row_bytes(node)));
    }
    let below = node.children().into_iter().map(|child| built_bytes(child.as_ref())).collect::<Result<Vec<_>>>()?;
    Ok(below.into_iter().fold(0, usize::saturating_add))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Rules are wrapped by name, so an upstream rename would silently disable a guard.
    #[test]
    fn rules_that_are_held_back_are_there() {
        for name in [shielded::PUSHES_PROJECTIONS, shielded::PUSHES_FILTERS, PLANS_EXCHANGES] {
            assert!(rules().iter().any(|rule| rule.name() == name), "{name}");
        }
    }
}
