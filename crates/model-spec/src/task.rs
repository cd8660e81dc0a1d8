//! Prediction tasks, and the table that describes each of them.

use serde::{Deserialize, Serialize};

/// The type of prediction that a model makes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum PredictionTask {
    /// A number: the predicted mean.
    Regression,
    /// The probability of the positive class.
    Binary,
    /// The probability of every class, in the order of the schema's classes.
    Multiclass,
    /// A relevance score: within a query group, rows with higher scores rank first.
    Ranking,
    /// An anomaly score between 0 and 1. Training is unsupervised, but a binary target can be used for evaluation.
    Anomaly,
    /// The cluster of a row and the distance to its center. Training is unsupervised.
    Cluster,
    /// The preference of a user for an item. The metrics evaluate each user's top items.
    Recommendation,
    /// A risk score, which is higher for an earlier event. The target is a time that may be censored.
    Survival,
    /// The main topic of a document. Training is unsupervised.
    Topics,
    /// The frequent patterns that apply to a row. Training is unsupervised, and there are no metrics.
    Patterns,
    /// The cluster of a vertex in a graph. Training is unsupervised, and there are no metrics.
    GraphCluster,
}

/// The description of a task.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct TaskInfo {
    /// The task.
    pub task: PredictionTask,
    /// Name in job files and results.
    pub name: &'static str,
    /// Whether training needs a target.
    pub is_supervised: bool,
    /// A description of the target column, for documentation.
    pub target: &'static str,
    /// A description of the prediction columns, for documentation.
    pub predictions: &'static str,
}

/// All tasks.
#[rustfmt::skip]
pub const TASKS: &[TaskInfo] = &[
    TaskInfo { task: PredictionTask::Regression, name: "regression", is_supervised: true, target: "numbers", predictions: "`prediction`" },
    TaskInfo { task: PredictionTask::Binary, name: "binary", is_supervised: true, target: "two classes", predictions: "`prediction`, and `probability` of the positive class" },
    TaskInfo { task: PredictionTask::Multiclass, name: "multiclass", is_supervised: true, target: "2 to 1,000 classes", predictions: "`prediction`, and `probability_CLASS` for each class" },
    TaskInfo { task: PredictionTask::Ranking, name: "ranking", is_supervised: true, target: "relevance grades within each query group", predictions: "`prediction`, a score by which rows are ranked within a query group, highest first" },
    TaskInfo { task: PredictionTask::Anomaly, name: "anomaly", is_supervised: false, target: "none, or a binary label used only for evaluation", predictions: "`prediction`, an anomaly score (higher is more anomalous)" },
    TaskInfo { task: PredictionTask::Cluster, name: "cluster", is_supervised: false, target: "none", predictions: "`cluster` (0 is the largest), and `distance` to the cluster center" },
    TaskInfo { task: PredictionTask::Recommendation, name: "recommendation", is_supervised: true, target: "a rating, or an amount of implicit feedback", predictions: "`prediction`, the preference of the user for the item" },
    TaskInfo { task: PredictionTask::Survival, name: "survival", is_supervised: true, target: "a time, which `columns.event` marks as observed or censored", predictions: "`prediction`, a risk score (higher means an earlier event), and the model's times or survival probabilities" },
    TaskInfo { task: PredictionTask::Topics, name: "topics", is_supervised: false, target: "none", predictions: "`prediction`, the main topic, and `topic_N`, the proportion of each topic" },
    TaskInfo { task: PredictionTask::Patterns, name: "patterns", is_supervised: false, target: "none", predictions: "`prediction`, the recommended items or the longest pattern, and its `score`" },
    TaskInfo { task: PredictionTask::GraphCluster, name: "graph_cluster", is_supervised: false, target: "none", predictions: "`prediction`, the cluster of the source vertex" },
];

impl PredictionTask {
    /// Returns whether the metrics are computed from the model and the features, without a target.
    pub fn is_evaluated_without_target(self) -> bool {
        matches!(self, Self::Cluster | Self::Topics)
    }

    /// Returns whether the task has metrics.
    pub fn has_metrics(self) -> bool {
        !matches!(self, Self::Patterns | Self::GraphCluster)
    }

    /// Returns whether a weighted average of predictions is a prediction.
    pub fn is_stackable(self) -> bool {
        matches!(self, Self::Regression | Self::Binary | Self::Multiclass)
    }

    /// Returns whether one number per row summarizes the prediction.
    pub fn has_single_score(self) -> bool {
        !(self.predicts_index() || matches!(self, Self::Multiclass | Self::Patterns))
    }

    /// Returns whether the first output is an index, such as that of a cluster.
    pub fn predicts_index(self) -> bool {
        matches!(self, Self::Cluster | Self::Topics | Self::GraphCluster)
    }

    /// Returns the description of the task.
    pub fn info(self) -> &'static TaskInfo {
        let entry = TASKS.iter().find(|info| info.task == self);
        entry.unwrap_or_else(|| unreachable!("every task has a row in TASKS"))
    }

    /// Returns the name that job files and results use.
    pub fn name(self) -> &'static str {
        self.info().name
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn task_names_match_their_serialized_form() {
        for task in [
            PredictionTask::Regression,
            PredictionTask::Binary,
            PredictionTask::Multiclass,
            PredictionTask::Ranking,
            PredictionTask::Recommendation,
            PredictionTask::Anomaly,
            PredictionTask::Cluster,
            PredictionTask::Survival,
            PredictionTask::Topics,
            PredictionTask::Patterns,
            PredictionTask::GraphCluster,
        ] {
            assert_eq!(serde_json::json!(task), task.name());
        }
    }
}
