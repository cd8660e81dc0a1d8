//! The cross-validation and hyperparameter search sections of a job result.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use serde_json::Value;
use sheaf_learn::search::SearchMethod;

use super::macros::result_structs;

/// The final state of a trial of a hyperparameter search.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum TrialState {
    /// The trial was fully trained on all folds.
    Done,
    /// The trial was pruned.
    Stopped,
    /// Training failed, or the metric was undefined.
    Failed,
}

result_structs! {
    /// The results of cross-validation. Each list has one entry per fold.
    #[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
    pub struct CrossValidation {
        /// The number of folds.
        pub count: usize,
        /// The number of held-out rows.
        pub rows: Vec<u64>,
        /// The number of training iterations.
        pub iterations: Vec<u32>,
        /// The start of the held-out period, in a split by time.
        #[serde(default, skip_serializing_if = "Vec::is_empty")]
        pub from: Vec<String>,
        /// The metrics by name.
        pub metrics: BTreeMap<String, FoldMetric>,
    }

    /// One metric across the folds.
    #[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
    pub struct FoldMetric {
        /// The mean. It is null if the metric is undefined in any fold.
        pub mean: Option<f64>,
        /// The standard deviation.
        pub std: Option<f64>,
        /// The value in each fold.
        pub values: Vec<Option<f64>>,
    }

    /// The results of a hyperparameter search.
    #[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
    pub struct TuningSummary {
        /// The search method.
        pub search: SearchMethod,
        /// The metric that was optimized.
        pub metric: String,
        /// Whether higher values of the metric are better.
        pub maximize: bool,
        /// The number of folds. It is null if trials were evaluated on the validation rows.
        pub folds: Option<u32>,
        /// Whether the final model was also trained on the validation rows.
        pub refit: bool,
        /// Whether the search had no time budget, so that a rerun has the same trials.
        pub reproducible: bool,
        /// Whether the time budget ended the search.
        pub out_of_time: bool,
        /// The number of the best trial.
        pub best: usize,
        /// All trials, the best first.
        pub trials: Vec<TrialResult>,
        /// The stacked ensemble, if the search made one.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        pub ensemble: Option<EnsembleResult>,
    }

    /// A stacked ensemble of trials.
    #[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
    pub struct EnsembleResult {
        /// Whether it is the job's model. It is not if it has a single member, or a worse metric than the best trial.
        pub selected: bool,
        /// The trials that have a weight.
        pub members: Vec<EnsembleWeight>,
        /// The metrics by name, on the held-out rows that the weights were fitted on.
        pub metrics: BTreeMap<String, FoldMetric>,
    }

    /// One member of an ensemble.
    #[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
    pub struct EnsembleWeight {
        /// The trial's number, from 1.
        pub trial: usize,
        /// The trial's algorithm.
        pub algorithm: String,
        /// The weight of its predictions. The weights sum to 1.
        pub weight: f64,
    }

    /// One trial of a hyperparameter search.
    #[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
    pub struct TrialResult {
        /// The position in the leaderboard, from 1.
        pub rank: usize,
        /// The trial's number, from 1.
        pub trial: usize,
        /// How the trial ended.
        pub state: TrialState,
        /// How far a pruned trial got, such as `2 of 5 folds`.
        pub after: Option<String>,
        /// The reason why the trial failed.
        pub error: Option<String>,
        /// The index of the learner in the job file, from 0.
        pub learner: usize,
        /// The learner's algorithm.
        pub algorithm: String,
        /// The hyperparameter values, by their path in the job file.
        pub settings: BTreeMap<String, Value>,
        /// The metrics by name.
        pub metrics: BTreeMap<String, FoldMetric>,
        /// The number of training iterations in each fold.
        pub iterations: Vec<u32>,
        /// The time spent on the trial.
        pub seconds: f64,
    }
}
