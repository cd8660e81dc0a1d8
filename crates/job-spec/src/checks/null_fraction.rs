//! The `null_fraction` check: limits the fraction of nulls in each column.

use serde::Deserialize;
use sheaf_model_spec::parameter::{FRACTION, ParameterDefault, define_parameter};

use super::{
    COLUMNS, CheckArguments, CheckCounts, CheckDefinition, CheckPlan, CheckPlanner, CheckVerdict, RowPredicate, plan_check,
    table_rows,
};
use crate::features::step::store_unchanged;

pub const KIND: CheckDefinition = CheckDefinition {
    name: "null_fraction",
    doc: "the fraction of nulls in each column does not exceed a maximum",
    keys: &[COLUMNS, define_parameter("max", FRACTION, ParameterDefault::Required, "maximum allowed fraction of nulls")],
    aliases: &["missing_fraction"],
    normalize: store_unchanged,
    input: table_rows,
    plan: plan_check::<NullFraction>,
};

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct NullFraction {
    columns: Vec<String>,
    max: f64,
}

impl CheckArguments for NullFraction {
    fn plan(self, planner: &mut CheckPlanner<'_>) -> CheckPlan {
        let (columns, max) = (planner.resolve_columns(&self.columns, |_| true, "columns of a supported type"), self.max);
        let predicates = columns.iter().map(|column| (column.clone(), RowPredicate::Null(column.clone()))).collect();
        CheckPlan::new(CheckCounts::Rows(predicates), move |counts| {
            let fraction = |nulls: u64| nulls as f64 / counts.rows.max(1) as f64;
            let failing = || columns.iter().zip(&counts.violations).filter(|(_, nulls)| fraction(**nulls) > max);
            let describe = |(column, nulls): (&String, &u64)| {
                let percent = 100.0 * fraction(*nulls);
                format!("`{column}` is null in {percent:.3} % of {} rows, more than {} %", counts.rows, 100.0 * max)
            };
            CheckVerdict {
                violations: failing().map(|(_, nulls)| nulls).sum(),
                message: failing().map(describe).collect::<Vec<_>>().join("; "),
            }
        })
    }
}
