//! The `rename` step: renames columns simultaneously, so two names can be swapped.

use std::collections::BTreeSet;

use serde::Deserialize;
use sheaf_errors::JobError;

use crate::features::op::FeatureOp;
use crate::features::planner::FeaturePlanner;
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
    /// Pairs of old and new column names.
    names: Vec<(String, String)>,
}

impl StepArguments for Rename {
    fn plan(self, planner: &mut FeaturePlanner<'_>) -> Vec<StepAction> {
        let mut names = self.names;
        for (old, _) in &mut names {
            match planner.schema.find_spelling(&format!("{}.{old}", planner.step_path), old) {
                Ok(spelling) => spelling.clone_into(old),
                Err(error) if !planner.schema_unknown => planner.errors.push(error),
                Err(_) => {}
            }
        }
        names.retain(|(old, _)| planner.schema.get(old).is_some());

        // Collect the column positions first and rename afterward, so that names can be swapped.
        let mut renames: Vec<(usize, String)> = Vec::new();
        let mut new_names = BTreeSet::new();
        for (old, new) in &names {
            let key_path = format!("{}.{old}", planner.step_path);
            if !planner.validate_column(&key_path, old, |_| true, "feature columns", /* allow_roles */ false) {
                continue;
            }
            if new.is_empty() || !new_names.insert(new.as_str()) {
                planner.errors.push(JobError::at(
                    &key_path,
                    format!("invalid new name `{new}`: it must not be empty or be used for two columns"),
                ));
            } else if planner.schema.get(new).is_some() && !names.iter().any(|(renamed, _)| renamed == new) {
                // The new name belongs to a column that is not itself being renamed.
                let error = JobError::at(&key_path, format!("column `{new}` already exists"));
                planner.errors.push(error.hint("drop it first, or choose another name"));
            } else if let Some(position) = planner.schema.position(old) {
                renames.push((position, new.clone()));
            }
        }
        for (position, new) in renames {
            let description = format!("renamed to `{new}` by {}", planner.step_path);
            let old = std::mem::replace(&mut planner.schema.cols[position].name, new);
            planner.record_change(&old, description);
        }
        vec![StepAction::Ready(vec![FeatureOp::Rename(names)])]
    }
}
