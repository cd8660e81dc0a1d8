//! Column usage report: each prepared column's role, whether the job reads it, and why.

use std::collections::BTreeSet;

use arrow::datatypes::Schema;
use serde::{Deserialize, Serialize};
use sheaf_job_spec::Job;
use sheaf_job_spec::features::FeaturePlan;
use sheaf_job_spec::features::schema::{FeatureColumn, FeatureColumnKind};
use sheaf_model_spec::user_code::list_raw_columns;
use sheaf_table_spec::feature_type::type_name;

use crate::encoding::{EncodedOutput, EncodingSpec};
use crate::pipeline::{fit_statistics, is_encodable};
use crate::roles::{PANDAS_INDEX_ROLE, target};

/// The roles whose columns are read even if no feature depends on them.
const REQUIRED_ROLES: &[&str] =
    &["target", "weight", "offset", "split", "key", "query", "user", "item", "items", "source", "destination", "event"];

/// The usage of one prepared column.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ColumnUse {
    /// The prepared column.
    pub name: String,
    /// The name of the column's type.
    pub data_type: String,
    /// `feature`, `target`, `key`, `ignore`, …; several are separated by commas.
    pub role: String,
    /// Whether the job reads the column.
    pub used: bool,
    /// Whether the column is encoded as categories or text, replaced by a step, or left to the learner to encode. It is
    /// absent for an existing model.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub encoded: Option<bool>,
    /// A human-readable reason why the column is or is not used.
    #[serde(rename = "why")]
    pub reason: String,
}

impl ColumnUse {
    /// Names `auto` in the reason, instead of the learner and steps of its provisional expansion, which the user never sees.
    pub fn attribute_to_auto(&mut self) {
        if self.reason.starts_with("target of ") {
            self.reason = "target of auto".into();
        } else if let Some(start) = self.reason.find("train.features[") {
            self.reason.replace_range(start.., "the preprocessing of auto");
        }
    }
}

/// Returns the usage of all prepared columns, in order.
pub(crate) fn column_uses(job: &Job, prepared_schema: &Schema, plan: &FeaturePlan) -> Vec<ColumnUse> {
    let feature_inputs = feature_input_columns(plan);
    let raw_columns = job.train.as_ref().map(|train| list_raw_columns(&train.params)).unwrap_or_default();
    let columns = plan.initial_columns.iter();
    let positions = sheaf_data_formats::types::index_by_name(prepared_schema);
    let usage = |col: &FeatureColumn| {
        let data_type = positions
            .get(col.name.as_str())
            .map(|index| type_name(prepared_schema.field(*index).data_type()))
            .unwrap_or_default();
        let is_raw_target = raw_columns.iter().any(|raw| raw.is_target && raw.name == col.name);
        let role = col.role.as_deref().unwrap_or(if is_raw_target { "target" } else { "feature" }).to_owned();
        let feeds_feature = feature_inputs.contains(&col.name);
        let has_required_role = role.split(", ").any(|r| REQUIRED_ROLES.contains(&r));
        let reason = usage_reason(job, plan, col, feeds_feature);
        let kind = plan.schema.get(&col.name).map(|column| &column.kind);
        let is_encoded =
            matches!(kind, Some(FeatureColumnKind::OneHot | FeatureColumnKind::Sparse(_) | FeatureColumnKind::BagOfWords));
        let is_replaced = feeds_feature && plan.schema.get(&col.name).is_some_and(|column| !column.feature);
        let encoded = Some(is_encoded || is_replaced || plan.raw_columns.contains(&col.name));
        ColumnUse { name: col.name.clone(), data_type, role, used: feeds_feature || has_required_role, encoded, reason }
    };
    columns.map(usage).collect()
}

/// Explains why a column is or is not used.
fn usage_reason(job: &Job, plan: &FeaturePlan, col: &FeatureColumn, feeds_feature: bool) -> String {
    let algorithm = job.train.as_ref().map_or("nothing", |t| t.algorithm.as_str());
    // A column with several roles is explained by the first.
    let role = col.role.as_deref().map(|r| r.split(", ").next().unwrap_or(r));
    match role {
        Some("target") if job.train.as_ref().is_some_and(target::is_unsupervised) => match target::has_class_labels(job) {
            Some(_) => "used for evaluation only, not for training".into(),
            None => "not used for training or as a feature".into(),
        },
        Some("target") if plan.transform_target.is_some() => "feature steps are fitted against it".into(),
        Some("target") => format!("target of {algorithm}"),
        Some("key") => "identifies the row".into(),
        Some(role @ ("user" | "item" | "items" | "source" | "destination" | "event")) => format!("{role} of {algorithm}"),
        Some("weight") => "sample weight".into(),
        Some("offset") => "added to the linear predictor".into(),
        Some("query") => "groups the rows that are ranked together".into(),
        Some("split") => "assigns the row to a split".into(),
        _ if plan.raw_columns.contains(&col.name) => format!("passed to {algorithm} without encoding"),
        Some(_) if feeds_feature => "not a feature, but read by a step".into(),
        Some("ignore") if job.forecast.is_some() && col.name.starts_with(sheaf_job_spec::forecast::COLUMN_PREFIX) => {
            "scales or evaluates the forecast".into()
        }
        Some("ignore") => "listed in columns.ignore".into(),
        Some(PANDAS_INDEX_ROLE) => "the index of a pandas frame; rename it in `prepare` to use it as a feature".into(),
        Some(_) => "has a role, but is not read".into(),
        None => match (plan.notes.get(&col.name), feeds_feature) {
            (Some(note), true) => format!("other features are derived from it; {note}"),
            (Some(note), false) => note.clone(),
            (None, true) => describe_encoding(plan, &col.name),
            (None, false) if plan.schema.get(&col.name).is_some_and(|c| c.feature) => match is_encodable(&col.kind) {
                true => "replaced by a step that does not read it".into(),
                false => format!("{} and no step encodes it", col.kind.name()),
            },
            (None, false) => "not needed by any feature".into(),
        },
    }
}

fn describe_encoding(plan: &FeaturePlan, name: &str) -> String {
    match plan.schema.get(name).map(|c| &c.kind) {
        Some(FeatureColumnKind::OneHot) if plan.is_native_categorical(name) => "feature, treated as categorical".into(),
        Some(FeatureColumnKind::OneHot) => "feature, one-hot encoded".into(),
        Some(FeatureColumnKind::Sparse(_)) => "feature, hashed".into(),
        Some(FeatureColumnKind::BagOfWords) => "feature, bag of words".into(),
        _ => "feature".into(),
    }
}

/// Returns the prepared columns that the final features depend on.
fn feature_input_columns(plan: &FeaturePlan) -> BTreeSet<String> {
    let features = plan.schema.features().filter(|c| is_encodable(&c.kind));
    let names = plan.raw_columns.iter().chain(features.map(|c| &c.name));
    let outputs = names.map(|name| EncodedOutput::for_feature(name, &plan.raw_columns)).collect();
    EncodingSpec { steps: fit_statistics::to_fitted_steps(&plan.steps), outputs, ..EncodingSpec::new(plan.inputs.clone()) }
        .required_ops()
        .1
}
