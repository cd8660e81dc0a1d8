//! The `keep` step: removes all features except the given columns.

use super::drop::remove;
use crate::features::planner::FeaturePlanner;
use crate::features::step::{
    COLUMNS, ColumnsArgs, StepAction, StepArguments, StepDefinition, StepSyntax, plan_arguments, store_unchanged,
};

pub const STEP: StepDefinition = StepDefinition {
    name: "keep",
    doc: "keeps these features and removes all others",
    syntax: StepSyntax::Parameters(&[COLUMNS], store_unchanged),
    aliases: &["VectorSlicer", "select_columns"],
    plan: plan_arguments::<Keep>,
};

#[derive(serde::Deserialize)]
#[serde(transparent)]
struct Keep(ColumnsArgs);

impl StepArguments for Keep {
    fn plan(self, planner: &mut FeaturePlanner<'_>) -> Vec<StepAction> {
        let selected_columns =
            planner.select(&self.0.columns, |_| true, |_| true, "feature columns", /* allow_roles */ false);
        let other_columns: Vec<String> =
            planner.schema.features().filter(|c| !selected_columns.contains(&c.name)).map(|c| c.name.clone()).collect();
        remove(planner, &other_columns)
    }
}
