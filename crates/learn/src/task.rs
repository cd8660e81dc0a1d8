//! What can be predicted: a row each.

use serde::{Deserialize, Serialize};

/// What a model predicts.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Task {
    /// A number: the predicted mean.
    Regression,
    /// The probability of the positive class.
    Binary,
    /// The probability of every class, in the order of the schema's classes.
    Multiclass,
    /// A score: within a query, rows with higher ones stand above.
    Ranking,
    /// How anomalous a row is, between 0 and 1. Learnt without a target; one of two classes may measure it.
    Anomaly,
    /// The cluster that a row lies in, and how far from its centre. Learnt without a target.
    Cluster,
}

/// What is known of a task.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Facts {
    /// Which one.
    pub task: Task,
    /// Name in job files and results.
    pub name: &'static str,
    /// Whether a target is learnt.
    pub learns_target: bool,
    /// What a target holds.
    pub target: &'static str,
    /// What predictions hold.
    pub predictions: &'static str,
}

/// All tasks.
#[rustfmt::skip]
pub const TASKS: &[Facts] = &[
    Facts { task: Task::Regression, name: "regression", learns_target: true, target: "numbers", predictions: "`prediction`" },
    Facts { task: Task::Binary, name: "binary", learns_target: true, target: "two classes", predictions: "`prediction`, and `probability` of the positive class" },
    Facts { task: Task::Multiclass, name: "multiclass", learns_target: true, target: "2 to 1,000 classes", predictions: "`prediction`, and `probability_CLASS` for each" },
    Facts { task: Task::Ranking, name: "ranking", learns_target: true, target: "grades of the rows of a query", predictions: "`prediction`: within a query the highest belongs on top" },
    Facts { task: Task::Anomaly, name: "anomaly", learns_target: false, target: "none, or two classes to measure by", predictions: "`prediction`: the higher, the more anomalous" },
    Facts { task: Task::Cluster, name: "cluster", learns_target: false, target: "none", predictions: "`cluster`, 0 for the largest, and `distance` to its centre" },
];

impl Task {
    /// What is known of it.
    pub fn facts(self) -> &'static Facts {
        let found = TASKS.iter().find(|facts| facts.task == self);
        found.unwrap_or_else(|| unreachable!("a test finds a row for every task"))
    }

    /// Its name in job files and results.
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
