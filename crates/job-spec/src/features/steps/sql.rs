//! The `sql` step: row-wise SQL expressions that create or replace columns. Each expression sees the results of earlier
//! ones. It may read role columns, except for the target.

use serde::Deserialize;
use sheaf_errors::{ErrorKind, JobError};
use sheaf_table_spec::feature_type::FeatureType;

use crate::features::op::{FeatureOp, SqlColumn};
use crate::features::planner::FeaturePlanner;
use crate::features::schema::{FeatureColumn, FeatureColumnKind};
use crate::features::step::{StepAction, StepArguments, StepDefinition, StepSyntax, plan_arguments};

pub const STEP: StepDefinition = StepDefinition {
    name: "sql",
    doc: "creates or replaces columns with row-wise SQL expressions",
    syntax: StepSyntax::Expressions,
    aliases: &["SQLTransformer", "expressions"],
    plan: plan_arguments::<SqlStepArgs>,
};

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct SqlStepArgs {
    /// Pairs of output column name and SQL expression, in evaluation order.
    expressions: Vec<(String, String)>,
}

impl StepArguments for SqlStepArgs {
    fn plan(self, planner: &mut FeaturePlanner<'_>) -> Vec<StepAction> {
        let ops = self.expressions.iter().filter_map(|(column, sql)| plan_expression(planner, column, sql));
        vec![StepAction::Ready(ops.collect())]
    }
}

/// Validates one expression and adds its column.
fn plan_expression(planner: &mut FeaturePlanner<'_>, column: &str, expression: &str) -> Option<FeatureOp> {
    let path = format!("{}.{column}", planner.step_path);
    if column.is_empty() {
        planner.errors.push(JobError::at(path, "the column name is empty"));
        return None;
    }
    let expression_plan = match planner.sql.plan(&path, expression, &planner.schema.inputs(), &planner.job.params) {
        Ok(expression_plan) => expression_plan,
        Err(error) => {
            let error = refine_unknown_column_error(planner, &path, error);
            planner.errors.push(error);
            // The column's type is now unknown, so suppress follow-up errors.
            planner.schema_unknown = true;
            return None;
        }
    };
    reject_target_reads(planner, &path, &expression_plan.reads);
    put_output_column(planner, &path, column, expression_plan.ty);
    let params = expression_plan.params.iter().filter_map(|p| Some((p.clone(), planner.job.params.get(p)?.clone()))).collect();
    Some(FeatureOp::Sql(SqlColumn {
        column: column.to_string(),
        expression: expression.to_string(),
        params,
        reads: expression_plan.reads,
        data_type: expression_plan.ty,
    }))
}

/// Replaces a "not found" error with a more precise one if the column was removed or encoded.
fn refine_unknown_column_error(planner: &FeaturePlanner<'_>, path: &str, error: JobError) -> JobError {
    let ErrorKind::UnknownColumn(name) = &error.kind else { return error };
    let Some(col) = planner.schema.cols.iter().find(|c| c.name == *name) else { return error };
    match (&col.removed_by, &col.kind) {
        (Some(_), _) => planner.schema.unknown_column_error(path, name),
        (None, FeatureColumnKind::Plain(_)) => error,
        (None, kind) => JobError::at(path, format!("column `{name}` is {} and cannot be read by an expression", kind.name()))
            .hint("move the expression before the step that encodes it"),
    }
}

/// Records an error if the expression reads the target column.
fn reject_target_reads(planner: &mut FeaturePlanner<'_>, path: &str, reads: &[String]) {
    for name in reads {
        if planner.schema.get(name).and_then(|c| c.role.as_deref()) == Some("target") {
            let error = JobError::at(path, format!("the expression reads the target `{name}`"));
            planner.errors.push(error.hint("a feature derived from the target cannot be computed when scoring"));
        }
    }
}

/// Adds or replaces the output column. Records an error if it would replace a role column.
pub(super) fn put_output_column(planner: &mut FeaturePlanner<'_>, path: &str, column: &str, ty: FeatureType) {
    let existing_column = planner.schema.get(column);
    if let Some(role) = existing_column.and_then(|c| c.role.clone()) {
        let error = JobError::at(path, format!("`{column}` has the role {role} and cannot be replaced by a feature"));
        planner.errors.push(error.hint("give the new column another name"));
        return;
    }
    // A replaced column stays categorical only if its new values are integers.
    let categorical = existing_column.is_some_and(|c| c.categorical) && ty.is_integer();
    planner.schema.insert(FeatureColumn { categorical, ..FeatureColumn::plain(column, ty) });
}
