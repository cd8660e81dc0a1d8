//! The `unique` check: no two rows may have the same values in the given columns.

use super::{COLUMNS, CheckArguments, CheckCounts, CheckDefinition, CheckPlan, CheckPlanner, CheckVerdict, table_rows};
use crate::features::step::store_unchanged;

pub const KIND: CheckDefinition = CheckDefinition {
    name: "unique",
    doc: "no two rows have the same values in all of these columns; rows with a null in any of them are ignored",
    keys: &[COLUMNS],
    aliases: &["is_unique", "expect_column_values_to_be_unique"],
    normalize: store_unchanged,
    input: table_rows,
    plan: super::plan_check::<Unique>,
};

#[derive(serde::Deserialize)]
#[serde(deny_unknown_fields)]
struct Unique {
    columns: Vec<String>,
}

impl CheckArguments for Unique {
    fn plan(self, planner: &mut CheckPlanner<'_>) -> CheckPlan {
        let columns = planner.resolve_columns(&self.columns, |_| true, "columns of a supported type");
        let names = columns.iter().map(|column| format!("`{column}`")).collect::<Vec<_>>().join(", ");
        CheckPlan::new(CheckCounts::Duplicates(columns), move |counts| {
            let violations = counts.violations.iter().sum();
            CheckVerdict { violations, message: format!("duplicate values of {names} in {violations} of {} rows", counts.rows) }
        })
    }
}
