//! The `rename` step: renames columns simultaneously, so two names can be swapped.

use std::collections::BTreeSet;

use serde::Deserialize;

use crate::JobError;
use crate::features::op::FeatureOp;
use crate::features::plan::FeaturePlanner;
use crate::features::step::{StepAction, StepArguments, StepDefinition, StepSyntax, plan_arguments};

pub const STEP: StepDefinition = StepDefinition {
    name: "rename",
    doc: "renames columns",
    syntax: StepSyntax::Renames,
    aliases: &[],
    plan: plan_arguments::<Rename>,
};

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Rename {
    names: Vec<(String, String)>,
}

impl StepArguments for Rename {
    fn plan(self, planner: &mut FeaturePlanner<'_>) -> Vec<StepAction> {
        let names = self.names;
        let mut moved: Vec<(usize, String)> = Vec::new();
        let mut taken = BTreeSet::new();
        for (old, new) in &names {
            let place = format!("{}.{old}", planner.step_path);
            if !planner.validate_column(&place, old, |_| true, "feature columns", false) {
                continue;
            }
            if new.is_empty() || !taken.insert(new.as_str()) {
                planner.errors.push(JobError::at(
                    &place,
                    format!("invalid new name `{new}`: it must not be empty or be used for two columns"),
                ));
            } else if planner.frame.get(new).is_some() && !names.iter().any(|(o, _)| o == new) {
                let error = JobError::at(&place, format!("column `{new}` already exists"));
                planner.errors.push(error.hint("drop it first, or choose another name"));
            } else if let Some(at) = planner.frame.position(old) {
                moved.push((at, new.clone()));
            }
        }
        for (at, new) in moved {
            let description = format!("renamed to `{new}` by {}", planner.step_path);
            let old = std::mem::replace(&mut planner.frame.cols[at].name, new);
            planner.note(&old, description);
        }
        vec![StepAction::Ready(vec![FeatureOp::Rename(names)])]
    }
}
