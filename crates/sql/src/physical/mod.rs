//! Plans as they run: the optimizer's rules that one process and many share, and the needs that operators do not state.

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

/// Name of the rule that decides whether a join's side is given to all tasks or both are cut alike.
pub const MODES: &str = "join_selection";

/// Name of the rule that plans exchanges and sorts.
pub const PLANS_EXCHANGES: &str = "EnsureRequirements";

/// Bytes that a value without a width of its own is taken to have, as the scheduler takes it.
const TEXT_BYTES: usize = 32;

/// A hint for scans, which does not reach them.
const HINTS_SCANS: &str = "PushdownSort";

/// Rules in the order in which they are applied.
pub type Rules = Vec<Arc<dyn PhysicalOptimizerRule + Send + Sync>>;

/// The optimizer's rules for a query in one process: without what gives wrong rows, and with the needs that operators do not
/// state.
pub fn rules() -> Rules {
    let mut rules: Rules = PhysicalOptimizer::new().rules.into_iter().map(shielded).map(beyond_joins).collect();
    rules.retain(|rule| rule.name() != HINTS_SCANS);
    rules.insert(after_modes(&rules), Arc::new(UnionsInTurn));
    rules.insert(after_modes(&rules), Arc::new(StateNeeds));
    rules.into_iter().map(|rule| Arc::new(DeadlineRule(rule)) as _).collect()
}

/// Where joins have their mode, and there is no order of rows yet.
pub fn after_modes(rules: &Rules) -> usize {
    rules.iter().position(|rule| rule.name() == MODES).map_or(0, |at| at + 1)
}

/// Bytes of a row, about.
pub fn row_bytes(node: &dyn ExecutionPlan) -> usize {
    width(&node.schema())
}

/// The same of any columns.
pub fn width(columns: &Schema) -> usize {
    bundle_schema::flat_fields(columns).map(|field| field.data_type().primitive_width().unwrap_or(TEXT_BYTES)).sum()
}

/// Bytes of all rows that a node gives, as far as statistics tell; where they do not, those of the tables below it.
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

    /// Under another name a rule that gives wrong rows would not be held back.
    #[test]
    fn rules_that_are_held_back_are_there() {
        for name in [shielded::PUSHES_PROJECTIONS, shielded::PUSHES_FILTERS, PLANS_EXCHANGES] {
            assert!(rules().iter().any(|rule| rule.name() == name), "{name}");
        }
    }
}
