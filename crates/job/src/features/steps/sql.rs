//! The `sql` step: row-wise SQL expressions that create or replace columns. Each expression sees the results of earlier
//! ones. It may read role columns, except for the target.

use serde::Deserialize;

use crate::features::frame::{Col, Kind};
use crate::features::op::{Op, SqlColumn};
use crate::features::plan::Planner;
use crate::features::step::{Arguments, Planned, Step, Takes, planned};
use crate::features::types::Type;
use crate::{ErrorKind, JobError};

pub const STEP: Step = Step {
    name: "sql",
    doc: "creates or replaces columns with row-wise SQL expressions",
    takes: Takes::Expressions,
    same: &["SQLTransformer", "expressions"],
    plan: planned::<Sql>,
};

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Sql {
    expressions: Vec<(String, String)>,
}

impl Arguments for Sql {
    fn plan(self, planner: &mut Planner<'_>) -> Vec<Planned> {
        let ops = self.expressions.iter().filter_map(|(column, sql)| expression(planner, column, sql));
        vec![Planned::Ready(ops.collect())]
    }
}

/// Validates one expression and adds its column.
fn expression(planner: &mut Planner<'_>, column: &str, expression: &str) -> Option<Op> {
    let path = format!("{}.{column}", planner.place);
    if column.is_empty() {
        planner.errors.push(JobError::at(path, "the column name is empty"));
        return None;
    }
    let planned = match planner.sql.plan(&path, expression, &planner.frame.inputs(), &planner.job.params) {
        Ok(planned) => planned,
        Err(error) => {
            let error = explain(planner, &path, error);
            planner.errors.push(error);
            // The column's type is now unknown, so suppress follow-up errors.
            planner.broken = true;
            return None;
        }
    };
    check_reads(planner, &path, &planned.reads);
    replace(planner, &path, column, planned.ty);
    let params = planned.params.iter().filter_map(|p| Some((p.clone(), planner.job.params.get(p)?.clone()))).collect();
    Some(Op::Sql(SqlColumn {
        column: column.to_string(),
        expression: expression.to_string(),
        params,
        reads: planned.reads,
        data_type: planned.ty,
    }))
}

/// Replaces a "not found" error with a more precise one if the column was removed or encoded.
fn explain(planner: &Planner<'_>, path: &str, error: JobError) -> JobError {
    let ErrorKind::UnknownColumn(name) = &error.kind else { return error };
    let Some(col) = planner.frame.cols.iter().find(|c| c.name == *name) else { return error };
    match (&col.gone, &col.kind) {
        (Some(_), _) => planner.frame.unknown(path, name),
        (None, Kind::Plain(_)) => error,
        (None, kind) => JobError::at(path, format!("column `{name}` is {} and cannot be read by an expression", kind.name()))
            .hint("move the expression before the step that encodes it"),
    }
}

fn check_reads(planner: &mut Planner<'_>, path: &str, reads: &[String]) {
    for name in reads {
        if planner.frame.get(name).and_then(|c| c.role.as_deref()) == Some("target") {
            let error = JobError::at(path, format!("the expression reads the target `{name}`"));
            planner.errors.push(error.hint("a feature derived from the target cannot be computed when scoring"));
        }
    }
}

fn replace(planner: &mut Planner<'_>, path: &str, column: &str, ty: Type) {
    let old = planner.frame.get(column);
    if let Some(role) = old.and_then(|c| c.role.clone()) {
        let error = JobError::at(path, format!("`{column}` has the role {role} and cannot be replaced by a feature"));
        planner.errors.push(error.hint("give the new column another name"));
        return;
    }
    let categorical = old.is_some_and(|c| c.categorical) && ty.is_integer();
    planner.frame.put(Col { categorical, ..Col::plain(column, ty) });
}
