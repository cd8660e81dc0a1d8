//! The `not_null` check: columns must not contain nulls.

use super::{
    COLUMNS, CheckArguments, CheckDefinition, CheckPlan, CheckPlanner, ColumnsArgs, RowPredicate, plan_check, table_rows,
};
use crate::features::step::store_unchanged;

pub const KIND: CheckDefinition = CheckDefinition {
    name: "not_null",
    doc: "no value is null",
    keys: &[COLUMNS],
    aliases: &["non_null", "expect_column_values_to_not_be_null"],
    normalize: store_unchanged,
    input: table_rows,
    plan: plan_check::<ColumnsArgs>,
};

impl CheckArguments for ColumnsArgs {
    fn plan(self, planner: &mut CheckPlanner<'_>) -> CheckPlan {
        let columns = planner.resolve_columns(&self.columns, |_| true, "columns of a supported type");
        let describe = |column: &str, nulls, rows| format!("`{column}` has {nulls} nulls in {rows} rows");
        CheckPlan::per_column(&columns, |column| RowPredicate::Null(column.clone()), describe)
    }
}
