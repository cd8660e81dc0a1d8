//! The `drop` step: removes columns.

use crate::features::planner::FeaturePlanner;
use crate::features::step::{
    COLUMNS, ColumnsArgs, StepAction, StepArguments, StepDefinition, StepSyntax, plan_arguments, store_unchanged,
};

pub const STEP: StepDefinition = StepDefinition {
    name: "drop",
    doc: "removes columns",
    syntax: StepSyntax::Parameters(&[COLUMNS], store_unchanged),
    aliases: &["remove"],
    plan: plan_arguments::<DropArgs>,
};

#[derive(serde::Deserialize)]
#[serde(transparent)]
struct DropArgs(ColumnsArgs);

impl StepArguments for DropArgs {
    /// Accepts features, and columns that an earlier step has consumed.
    fn plan(self, planner: &mut FeaturePlanner<'_>) -> Vec<StepAction> {
        let names = planner.select(&self.0.columns, |_| true, |_| true, "feature columns", /* allow_roles */ false);
        remove(planner, &names)
    }
}

/// Marks columns as removed for all later steps. This needs no row operations.
pub fn remove(planner: &mut FeaturePlanner<'_>, columns: &[String]) -> Vec<StepAction> {
    for name in columns {
        let step_path = planner.step_path.clone();
        planner.record_change(name, format!("removed by {step_path}"));
        if let Some(col) = planner.schema.get_mut(name) {
            col.removed_by = Some(step_path);
        }
    }
    Vec::new()
}
