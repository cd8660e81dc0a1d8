//! Optional prediction outputs: feature contributions (SHAP values), leaf indices, staged predictions and raw margins.

use serde::{Deserialize, Serialize};
use serde_json::Value;
use sheaf_errors::JobError;

use super::TrainSpec;
use crate::RecommenderQuery;

/// Additional outputs to write with the predictions.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct PredictionDetails {
    /// Per-feature contributions to each row's score.
    pub explain: Option<ContributionOutput>,
    /// Whether to write the index of the leaf that the row reaches in each tree.
    pub leaves: bool,
    /// The interval of staged predictions, in boosting rounds. One more prediction is written after the last round.
    pub staged: Option<u32>,
    /// Whether to write the raw scores, before the link function.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub margins: bool,
    /// A query of a recommender, whose results are written instead of predictions.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub query: Option<RecommenderQuery>,
}

/// Selects the feature contributions to write.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ContributionOutput {
    /// All contributions, with one column per feature.
    All,
    /// This many of the largest contributions of each row, as a list.
    Largest(u32),
}

/// Maximum number of contributions per row, as columns or as list entries.
pub const MAX_CONTRIBUTIONS: usize = 2_000;
/// Maximum length of a row's list of leaf indices or staged predictions.
pub const MAX_LIST_ENTRIES: usize = 10_000;

/// Number of trees to assume if the `trees` parameter is not set.
const DEFAULT_TREES: u64 = 100;

impl PredictionDetails {
    /// Returns which of the keys `explain`, `leaves` and `staged` are set.
    pub fn requested_keys(&self) -> Vec<&'static str> {
        let keys = [("explain", self.explain.is_some()), ("leaves", self.leaves), ("staged", self.staged.is_some())];
        keys.into_iter().filter_map(|(key, requested)| requested.then_some(key)).collect()
    }

    /// Returns an error for the first requested output that this learner does not support.
    pub fn unsupported_error(&self, algorithm: &str) -> Option<JobError> {
        let supported = sheaf_learn::registry::learner(algorithm).map_or(&[][..], |learner| learner.extra_outputs);
        if let Some(key) = self.query.map(|query| query.operation.name()).filter(|key| !supported.contains(key)) {
            let message = format!("`{key}` needs a recommender, and `{algorithm}` is not one");
            return Some(JobError::at(format!("predict.{key}"), message).hint("remove it"));
        }
        let key = self.requested_keys().into_iter().find(|key| !supported.contains(key))?;
        // Only tree models support `leaves`. For them, the one output that can be unsupported is `staged`.
        if !supported.contains(&"leaves") {
            return Some(requires_tree_model(key, &format!("`{algorithm}`")).into_job_error(key));
        }
        let message = format!("`{algorithm}` has no stages: its trees are independent and are averaged");
        Some(JobError::at("predict.staged", message).hint("remove `staged`, or use `gradient_boosting`"))
    }

    /// Returns an error if a model trained with `train` would not support the requested outputs, or if they would be
    /// too long.
    pub fn error_for_training(&self, train: &TrainSpec) -> Option<JobError> {
        let trees = train.params.get("trees").and_then(Value::as_u64).unwrap_or(DEFAULT_TREES) as usize;
        let length_error = || self.list_length_error(trees, trees).map(|(key, error)| error.into_job_error(key));
        self.unsupported_error(&train.algorithm).or_else(length_error)
    }

    /// Returns the offending key and an error if an output list would be too long for a model with this many trees and
    /// boosting rounds.
    pub fn list_length_error(&self, trees: usize, rounds: usize) -> Option<(&'static str, PredictionDetailError)> {
        let limit = format!("the maximum is {MAX_LIST_ENTRIES}");
        if self.leaves && trees > MAX_LIST_ENTRIES {
            let message = format!("`leaves` would write {trees} numbers per row; {limit}");
            return Some(("leaves", PredictionDetailError { message, hint: "remove `leaves`".into() }));
        }
        let interval = self.staged.filter(|interval| rounds.div_ceil((*interval).max(1) as usize) > MAX_LIST_ENTRIES)?;
        let message =
            format!("`staged: {interval}` would write {} numbers per row; {limit}", rounds.div_ceil(interval.max(1) as usize));
        let hint = format!("use a larger interval: `staged: {}`", rounds.div_ceil(MAX_LIST_ENTRIES));
        Some(("staged", PredictionDetailError { message, hint }))
    }

    /// Returns an error if there would be too many contribution columns. There is one for each feature and class.
    pub fn column_count_error(&self, columns: usize) -> Option<JobError> {
        let is_too_wide = self.explain == Some(ContributionOutput::All) && columns > MAX_CONTRIBUTIONS;
        is_too_wide.then(|| {
            let message = format!("`explain` would write {columns} columns of contributions; the maximum is {MAX_CONTRIBUTIONS}");
            JobError::at("predict.explain", message)
                .hint("write only the largest contributions of each row, as a list: `explain: 20`")
        })
    }
}

/// The reason why a prediction output cannot be written, with a suggested fix.
pub struct PredictionDetailError {
    /// Description of the problem, in lower case and without a final period.
    pub message: String,
    /// Suggested fix.
    pub hint: String,
}

impl PredictionDetailError {
    fn into_job_error(self, key: &str) -> JobError {
        JobError::at(format!("predict.{key}"), self.message).hint(self.hint)
    }
}

/// Returns the error for requesting a tree-specific output from another kind of model, which `model_kind` names.
pub fn requires_tree_model(key: &str, model_kind: &str) -> PredictionDetailError {
    let (other_models, hint) = match key {
        "explain" => (
            ", factorization machines and linear models",
            "remove it; `evaluate: {explain: true}` computes feature importance for any model with features",
        ),
        _ => ("", "remove it"),
    };
    let mut tree_learners: Vec<_> = sheaf_learn::registry::learners().filter(|l| l.is_tree_learner).map(|l| l.name).collect();
    tree_learners.sort_unstable();
    let message =
        format!("`{key}` is supported only for tree models ({}){other_models}, not for {model_kind}", tree_learners.join(", "));
    let hint = hint.to_owned();
    PredictionDetailError { message, hint }
}

#[cfg(test)]
mod tests {
    #![expect(clippy::unwrap_used, reason = "tests")]
    use super::*;
    use serde_json::json;

    fn error_text(algorithm: &str, trees: u64, details: &PredictionDetails) -> String {
        let params = [("trees".to_owned(), json!(trees))].into();
        let train = TrainSpec { algorithm: algorithm.into(), params, features: None };
        details.error_for_training(&train).map_or_else(|| "fine".into(), |e| e.to_string())
    }

    #[test]
    fn unsupported_outputs_are_rejected() {
        let all_outputs = PredictionDetails {
            explain: Some(ContributionOutput::Largest(3)),
            leaves: true,
            staged: Some(1),
            ..Default::default()
        };
        assert_eq!(error_text("gradient_boosting", 10_000, &all_outputs), "fine");
        assert_eq!(error_text("linear_regression", 1, &PredictionDetails::default()), "fine");
        let linear = error_text("linear_regression", 1, &all_outputs);
        assert!(linear.starts_with("predict.leaves: `leaves` is supported only for tree models (decision_tree"), "{linear}");
        assert_eq!(all_outputs.unsupported_error("mlp").unwrap().path, "predict.explain");
        assert!(error_text("random_forest", 9, &all_outputs).starts_with("predict.staged: `random_forest` has no stages"));
        assert!(error_text("gradient_boosting", 10_001, &all_outputs).contains("`leaves` would write 10001 numbers"));
        let staged = PredictionDetails { leaves: false, ..all_outputs };
        assert!(error_text("gradient_boosting", 90_000, &staged).contains("`staged: 9`"));
        assert_eq!(staged.column_count_error(5_000), None);
        let wide = PredictionDetails { explain: Some(ContributionOutput::All), ..PredictionDetails::default() };
        assert!(
            wide.column_count_error(2_001).unwrap().to_string().contains("`explain: 20`")
                && wide.column_count_error(2_000).is_none()
        );
    }
}
