//! Prediction tasks, and the table that describes each of them.

use serde::{Deserialize, Serialize};

/// The type of prediction that a model makes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Task {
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
}

/// The description of a task.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Facts {
    /// The task.
    pub task: Task,
    /// Name in job files and results.
    pub name: &'static str,
    /// Whether training needs a target.
    pub learns_target: bool,
    /// A description of the target column, for documentation.
    pub target: &'static str,
    /// A description of the prediction columns, for documentation.
    pub predictions: &'static str,
}

/// All tasks.
#[rustfmt::skip]
pub const TASKS: &[Facts] = &[
    Facts { task: Task::Regression, name: "regression", learns_target: true, target: "numbers", predictions: "`prediction`" },
    Facts { task: Task::Binary, name: "binary", learns_target: true, target: "two classes", predictions: "`prediction`, and `probability` of the positive class" },
    Facts { task: Task::Multiclass, name: "multiclass", learns_target: true, target: "2 to 1,000 classes", predictions: "`prediction`, and `probability_CLASS` for each class" },
    Facts { task: Task::Ranking, name: "ranking", learns_target: true, target: "relevance grades within each query group", predictions: "`prediction`, a score by which rows are ranked within a query group, highest first" },
    Facts { task: Task::Anomaly, name: "anomaly", learns_target: false, target: "none, or a binary label used only for evaluation", predictions: "`prediction`, an anomaly score (higher is more anomalous)" },
    Facts { task: Task::Cluster, name: "cluster", learns_target: false, target: "none", predictions: "`cluster` (0 is the largest), and `distance` to the cluster center" },
];

impl Task {
    /// Returns the description of the task.
    pub fn facts(self) -> &'static Facts {
        let found = TASKS.iter().find(|facts| facts.task == self);
        found.unwrap_or_else(|| unreachable!("every task has a row in TASKS"))
    }

    /// Returns the name that job files and results use.
    pub fn name(self) -> &'static str {
        self.facts().name
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_task_has_a_row_that_is_called_as_it_is_stored() {
        for task in [Task::Regression, Task::Binary, Task::Multiclass, Task::Ranking, Task::Anomaly, Task::Cluster] {
            assert_eq!(serde_json::json!(task), task.name());
        }
    }
}
