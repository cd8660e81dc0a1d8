//! Optional prediction outputs: feature contributions (SHAP values), leaf indices, staged predictions and raw margins.

use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::{JobError, Train};

/// Additional outputs to write with the predictions.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct Details {
    /// Per-feature contributions to each row's score.
    pub explain: Option<Explain>,
    /// The index of the leaf that the row reaches in each tree.
    pub leaves: bool,
    /// Staged predictions: one after every this many boosting rounds, and one after the last round.
    pub staged: Option<u32>,
    /// The raw scores, before the link function.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub margins: bool,
}

/// Selects the feature contributions to write.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Explain {
    /// All contributions, with one column per feature.
    All,
    /// This many of the largest contributions of each row, as a list.
    Largest(u32),
}

/// Maximum number of contributions per row, as columns or as list entries.
pub const MOST_CONTRIBUTIONS: usize = 2_000;
/// Maximum length of a row's list of leaf indices or staged predictions.
pub const MOST_ENTRIES: usize = 10_000;

/// Number of trees to assume if the `trees` parameter is not set.
const DEFAULT_TREES: u64 = 100;

impl Details {
    /// Returns which of the keys `explain`, `leaves` and `staged` are set.
    pub fn asked(&self) -> Vec<&'static str> {
        let all = [("explain", self.explain.is_some()), ("leaves", self.leaves), ("staged", self.staged.is_some())];
        all.into_iter().filter_map(|(key, asked)| asked.then_some(key)).collect()
    }

    /// Returns an error for the first requested output that this learner does not support.
    pub fn refused_by(&self, algorithm: &str) -> Option<JobError> {
        let has = sheaf_learn::registry::learner(algorithm).map_or(&[][..], |learner| learner.details);
        let key = self.asked().into_iter().find(|key| !has.contains(key))?;
        if !has.contains(&"leaves") {
            return Some(not_of_trees(key, &format!("`{algorithm}`")).at_place(key));
        }
        let message = format!("`{algorithm}` has no stages: its trees are independent and are averaged");
        Some(JobError::at("predict.staged", message).hint("remove `staged`, or use `gradient_boosting`"))
    }

    /// Returns an error if a model trained with `train` would not support the requested outputs, or if they would be
    /// too long.
    pub fn refused_after(&self, train: &Train) -> Option<JobError> {
        let trees = train.params.get("trees").and_then(Value::as_u64).unwrap_or(DEFAULT_TREES) as usize;
        let too_many = || self.too_many(trees, trees).map(|(key, refusal)| refusal.at_place(key));
        self.refused_by(&train.algorithm).or_else(too_many)
    }

    /// Returns the offending key and an error if an output list would be too long for a model with this many trees and
    /// boosting rounds.
    pub fn too_many(&self, trees: usize, rounds: usize) -> Option<(&'static str, Refusal)> {
        let limit = format!("the maximum is {MOST_ENTRIES}");
        if self.leaves && trees > MOST_ENTRIES {
            let message = format!("`leaves` would write {trees} numbers per row; {limit}");
            return Some(("leaves", Refusal { message, hint: "remove `leaves`".into() }));
        }
        let step = self.staged.filter(|step| rounds.div_ceil((*step).max(1) as usize) > MOST_ENTRIES)?;
        let message = format!("`staged: {step}` would write {} numbers per row; {limit}", rounds.div_ceil(step.max(1) as usize));
        let hint = format!("use a larger interval: `staged: {}`", rounds.div_ceil(MOST_ENTRIES));
        Some(("staged", Refusal { message, hint }))
    }

    /// Returns an error if there would be too many contribution columns. There is one for each feature and class.
    pub fn too_wide(&self, columns: usize) -> Option<JobError> {
        let wide = self.explain == Some(Explain::All) && columns > MOST_CONTRIBUTIONS;
        wide.then(|| {
            let message = format!("`explain` would write {columns} columns of contributions; the maximum is {MOST_CONTRIBUTIONS}");
            JobError::at("predict.explain", message).hint("write only the largest contributions of each row, as a list: `explain: 20`")
        })
    }
}

/// The reason why a prediction output cannot be written, with a suggested fix.
pub struct Refusal {
    /// Description of the problem, in lower case and without a final period.
    pub message: String,
    /// Suggested fix.
    pub hint: String,
}

impl Refusal {
    fn at_place(self, key: &str) -> JobError {
        JobError::at(format!("predict.{key}"), self.message).hint(self.hint)
    }
}

/// Returns the error for requesting a tree-specific output from another kind of model, which `model_kind` names.
pub fn not_of_trees(key: &str, what: &str) -> Refusal {
    let (others, hint) = match key {
        "explain" => (" and linear models", "remove it; `evaluate: {explain: true}` computes feature importance for any model"),
        _ => ("", "remove it"),
    };
    let mut trees: Vec<_> = sheaf_learn::registry::learners().filter(|l| l.details.contains(&"leaves")).map(|l| l.name).collect();
    trees.sort_unstable();
    let message = format!("`{key}` is supported only for tree models ({}){others}, not for {what}", trees.join(", "));
    let hint = hint.to_owned();
    Refusal { message, hint }
}

#[cfg(test)]
mod tests {
    #![expect(clippy::unwrap_used, reason = "tests")]
    use super::*;
    use serde_json::json;

    fn refused(algorithm: &str, trees: u64, details: &Details) -> String {
        let params = [("trees".to_owned(), json!(trees))].into();
        let train = Train { algorithm: algorithm.into(), params };
        details.refused_after(&train).map_or_else(|| "fine".into(), |e| e.to_string())
    }

    #[test]
    fn what_a_learner_does_not_have_is_refused() {
        let all = Details { explain: Some(Explain::Largest(3)), leaves: true, staged: Some(1), margins: false };
        assert_eq!(refused("gradient_boosting", 10_000, &all), "fine");
        assert_eq!(refused("linear_regression", 1, &Details::default()), "fine");
        let linear = refused("linear_regression", 1, &all);
        assert!(linear.starts_with("predict.leaves: `leaves` is supported only for tree models (decision_tree"), "{linear}");
        assert_eq!(all.refused_by("mlp").unwrap().path, "predict.explain");
        assert!(refused("random_forest", 9, &all).starts_with("predict.staged: `random_forest` has no stages"));
        assert!(refused("gradient_boosting", 10_001, &all).contains("`leaves` would write 10001 numbers"));
        let staged = Details { leaves: false, ..all };
        assert!(refused("gradient_boosting", 90_000, &staged).contains("`staged: 9`"));
        assert_eq!(staged.too_wide(5_000), None);
        let wide = Details { explain: Some(Explain::All), ..Details::default() };
        assert!(wide.too_wide(2_001).unwrap().to_string().contains("`explain: 20`") && wide.too_wide(2_000).is_none());
    }
}
