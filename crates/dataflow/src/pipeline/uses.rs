//! Column usage report: each prepared column's role, whether the job reads it, and why.

use std::collections::BTreeSet;

use arrow::datatypes::Schema;
use serde::{Deserialize, Serialize};
use sheaf_job::Job;
use sheaf_job::features::frame::{Col, Kind};
use sheaf_job::features::{Plan, type_name};

use crate::pipeline::{encodes, measure};
use crate::roles::ROW_LABEL;
use crate::target;
use crate::view::{Output, Source, View};

/// The usage of one prepared column.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ColumnUse {
    /// The prepared column.
    pub name: String,
    /// Its type.
    pub data_type: String,
    /// `feature`, `target`, `key`, `ignore`, …; several are separated by commas.
    pub role: String,
    /// Whether the job reads it.
    pub used: bool,
    /// A human-readable reason why the column is or is not used.
    pub why: String,
}

/// Returns the usage of all prepared columns, in order.
pub(crate) fn uses(job: &Job, prepared: &Schema, plan: &Plan) -> Vec<ColumnUse> {
    let read = read_by_features(plan);
    let start = plan.roles.iter();
    let positions = crate::types::index_by_name(prepared);
    let of = |col: &Col| {
        let data_type = positions.get(col.name.as_str()).map(|at| type_name(prepared.field(*at).data_type())).unwrap_or_default();
        let role = col.role.clone().unwrap_or_else(|| "feature".into());
        let feature = read.contains(&col.name);
        let needed = role.split(", ").any(|r| ["target", "weight", "offset", "split", "key", "query"].contains(&r));
        let why = why(job, plan, col, feature);
        ColumnUse { name: col.name.clone(), data_type, role, used: feature || needed, why }
    };
    start.map(of).collect()
}

fn why(job: &Job, plan: &Plan, col: &Col, feature: bool) -> String {
    let algorithm = job.train.as_ref().map_or("nothing", |t| t.algorithm.as_str());
    let role = col.role.as_deref().map(|r| r.split(", ").next().unwrap_or(r));
    match role {
        Some("target") if job.train.as_ref().is_some_and(target::is_free) => match target::kind_of(job) {
            Some(_) => "used for evaluation only, not for training".into(),
            None => "not used for training or as a feature".into(),
        },
        Some("target") if plan.transform_target.is_some() => "feature steps are fitted against it".into(),
        Some("target") => format!("target of {algorithm}"),
        Some("key") => "identifies the row".into(),
        Some("weight") => "sample weight".into(),
        Some("offset") => "added to the linear predictor".into(),
        Some("query") => "groups the rows that are ranked together".into(),
        Some("split") => "assigns the row to a split".into(),
        Some(_) if feature => "not a feature, but read by a step".into(),
        Some("ignore") => "listed in columns.ignore".into(),
        Some(ROW_LABEL) => "the index of a pandas frame; rename it in `prepare` to use it as a feature".into(),
        Some(_) => "has a role, but is not read".into(),
        None => match (plan.notes.get(&col.name), feature) {
            (Some(note), true) => format!("other features are derived from it; {note}"),
            (Some(note), false) => note.clone(),
            (None, true) => last_kind(plan, &col.name),
            (None, false) if plan.frame.get(&col.name).is_some_and(|c| c.feature) => match encodes(&col.kind) {
                true => "replaced by a step that does not read it".into(),
                false => format!("{} and no step encodes it", col.kind.name()),
            },
            (None, false) => "not needed by any feature".into(),
        },
    }
}

fn last_kind(plan: &Plan, name: &str) -> String {
    match plan.frame.get(name).map(|c| &c.kind) {
        Some(Kind::Slots) if plan.takes_categories(name) => "feature, treated as categorical".into(),
        Some(Kind::Slots) => "feature, one-hot encoded".into(),
        Some(Kind::Sparse(_)) => "feature, hashed".into(),
        Some(Kind::Words) => "feature, bag of words".into(),
        _ => "feature".into(),
    }
}

/// Returns the prepared columns that the final features depend on.
fn read_by_features(plan: &Plan) -> BTreeSet<String> {
    let features = plan.frame.features().filter(|c| encodes(&c.kind));
    let outputs = features.map(|c| Output { name: c.name.clone(), source: Source::Feature }).collect();
    View { steps: measure::fitted(&plan.steps), outputs, ..View::of(plan.inputs.clone()) }.lowered().1
}
