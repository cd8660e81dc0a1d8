//! Pinned models: the versions of the models that a job or a query calls with `predict()` or `ML.PREDICT`.
//!
//! Each model is pinned when the job or query is accepted. Before planning, the calls are expanded like macros into calls of
//! ordinary scalar functions, whose names identify the version.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

/// The path of errors in an ad-hoc statement.
pub const STATEMENT_PATH: &str = "sql";

/// Pinned models, by the reference that the SQL uses.
pub type SqlModels = BTreeMap<String, SqlModel>;

/// A model version with its signature, which is all that planning needs.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct SqlModel {
    /// `NAME@VERSION`, or the job ID of an unpublished model.
    pub version: String,
    /// The model hash.
    pub sha256: String,
    /// The hash of the artifact document.
    pub artifact: String,
    /// The hashes of the model's binary parts.
    pub blobs: Vec<String>,
    /// The name and type name of each prepared column that the model reads.
    pub inputs: Vec<(String, String)>,
    /// The name and type name of each prediction column.
    pub outputs: Vec<(String, String)>,
    /// The label column.
    pub target: Option<String>,
    /// The classes of a classifier. The second of a binary one is positive.
    pub classes: Vec<String>,
}

/// The value that a model function returns.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ModelOutput {
    /// The first prediction column.
    Prediction,
    /// The probability of the positive class.
    Probability,
    /// A struct of all prediction columns.
    Details,
    /// The list of the raw scores, before the link function.
    Margins,
    /// The list of the leaf that the row reaches in each tree.
    Leaves,
    /// A struct of the feature contributions and their base value, under BigQuery ML's names.
    Attributions,
    /// A struct of the columns that `ML.PREDICT` adds.
    MlPredict,
}

impl ModelOutput {
    /// All outputs.
    pub const ALL: [Self; 7] =
        [Self::Prediction, Self::Probability, Self::Details, Self::Margins, Self::Leaves, Self::Attributions, Self::MlPredict];

    /// Returns the output of the scalar function that has a name in any case.
    pub fn from_function(name: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|output| *output != Self::MlPredict && output.name().eq_ignore_ascii_case(name))
    }

    /// Returns the name of the function in SQL.
    pub fn name(self) -> &'static str {
        ["predict", "predict_proba", "predict_details", "predict_margins", "predict_leaves", "predict_attributions", "ml_predict"]
            [self as usize]
    }
}

impl SqlModel {
    /// Returns the name of the function that a call expands to. It identifies the model, and so does a dataset's
    /// fingerprint, which covers the expanded SQL.
    pub fn function_name(&self, output: ModelOutput) -> String {
        format!("{}_{:.16}", output.name(), self.sha256)
    }

    /// Returns whether expanded SQL calls this model.
    pub fn is_called_in(&self, sql: &str) -> bool {
        ModelOutput::ALL.into_iter().any(|output| sql.contains(&self.function_name(output)))
    }

    /// Returns whether the model is a binary classifier.
    pub fn is_binary(&self) -> bool {
        self.classes.len() == 2 && self.outputs.get(1).is_some_and(|(name, _)| name == "probability")
    }

    /// Returns the columns that `ML.PREDICT` adds: one per output, and then a classifier's list of probabilities.
    pub fn list_ml_predict_columns(&self) -> Vec<String> {
        let label = format!("predicted_{}", self.target.as_deref().unwrap_or("label"));
        let rename = |(name, _): &(String, String)| match name.as_str() {
            "prediction" => label.clone(),
            other => format!("predicted_{other}"),
        };
        self.outputs.iter().map(rename).chain((!self.classes.is_empty()).then(|| format!("{label}_probs"))).collect()
    }
}
