//! Prediction tasks, and the table that defines each of them.

use serde::{Deserialize, Serialize};

use self::OutputKind::{Class, ClassProbabilities, Index, Number, Text};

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
    /// The columns that the user's module declares. The module also defines the loss and the metrics.
    Custom,
}

/// The kind of value in a prediction column.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum OutputKind {
    /// A 64-bit float.
    Number,
    /// A class, in the type of the target.
    Class,
    /// One 64-bit float column for each class, whose name replaces `CLASS` in the column's name.
    ClassProbabilities,
    /// A 32-bit index, such as that of a cluster.
    Index,
    /// A string.
    Text,
}

/// A prediction column that every model of a task writes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct OutputColumn {
    /// The name.
    pub name: &'static str,
    /// The kind of its values.
    pub kind: OutputKind,
}

/// The input of a task's metrics.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum TaskEvaluation {
    /// The predictions and the target.
    Target,
    /// The model and the features.
    Features,
    /// The task has no metrics.
    None,
}

/// An option that some tasks do not support.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum TaskOption {
    /// Custom metrics in `evaluate.metrics`.
    CustomMetrics,
    /// `evaluate.explain`.
    Explain,
    /// `publish.export`.
    Export,
    /// `sheaf predict --margins`.
    Margins,
}

/// The error for an option that a task does not support.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct UnsupportedOption {
    /// The option.
    pub option: TaskOption,
    /// The reason.
    pub message: &'static str,
    /// The suggested fix.
    pub hint: &'static str,
}

/// The definition of a task.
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
    /// The prediction columns, in order.
    pub outputs: &'static [OutputColumn],
    /// Whether the full list of prediction columns depends on the trained model.
    pub has_model_outputs: bool,
    /// The output that summarizes a prediction in one number, if there is one.
    pub score_column: Option<&'static str>,
    /// The roles of the columns that learners read as keys, instead of features.
    pub key_roles: &'static [&'static str],
    /// The input of the metrics.
    pub evaluation: TaskEvaluation,
    /// Whether a weighted average of predictions is a prediction.
    pub is_stackable: bool,
    /// Whether a threshold turns a probability into a decision. Calibration and fairness metrics need one.
    pub has_decision_threshold: bool,
    /// The options that are rejected.
    pub unsupported: &'static [UnsupportedOption],
}

const fn output(name: &'static str, kind: OutputKind) -> OutputColumn {
    OutputColumn { name, kind }
}

/// The defaults for an entry of [`TASKS`]: a supervised task that predicts one number.
const NUMERIC_TASK: TaskInfo = TaskInfo {
    task: PredictionTask::Regression,
    name: "regression",
    is_supervised: true,
    target: "numbers",
    predictions: "`prediction`",
    outputs: &[output("prediction", Number)],
    has_model_outputs: false,
    score_column: Some("prediction"),
    key_roles: &[],
    evaluation: TaskEvaluation::Target,
    is_stackable: false,
    has_decision_threshold: false,
    unsupported: &[],
};

/// All tasks, in the order of the variants of [`PredictionTask`].
pub const TASKS: &[TaskInfo] = &[
    TaskInfo { is_stackable: true, ..NUMERIC_TASK },
    TaskInfo {
        task: PredictionTask::Binary,
        name: "binary",
        target: "two classes",
        predictions: "`prediction`, and `probability` of the positive class",
        outputs: &[output("prediction", Class), output("probability", Number)],
        score_column: Some("probability"),
        is_stackable: true,
        has_decision_threshold: true,
        ..NUMERIC_TASK
    },
    TaskInfo {
        task: PredictionTask::Multiclass,
        name: "multiclass",
        target: "2 to 1,000 classes",
        predictions: "`prediction`, and `probability_CLASS` for each class",
        outputs: &[output("prediction", Class), output("probability_CLASS", ClassProbabilities)],
        has_model_outputs: true,
        score_column: None,
        is_stackable: true,
        ..NUMERIC_TASK
    },
    TaskInfo {
        task: PredictionTask::Ranking,
        name: "ranking",
        target: "relevance grades within each query group",
        predictions: "`prediction`, a score by which rows are ranked within a query group, highest first",
        ..NUMERIC_TASK
    },
    TaskInfo {
        task: PredictionTask::Anomaly,
        name: "anomaly",
        is_supervised: false,
        target: "none, or a binary label used only for evaluation",
        predictions: "`prediction`, an anomaly score (higher is more anomalous)",
        has_model_outputs: true,
        ..NUMERIC_TASK
    },
    TaskInfo {
        task: PredictionTask::Cluster,
        name: "cluster",
        is_supervised: false,
        target: "none",
        predictions: "`cluster` (0 is the largest), and `distance` to the cluster center",
        outputs: &[output("cluster", Index), output("distance", Number)],
        has_model_outputs: true,
        score_column: None,
        evaluation: TaskEvaluation::Features,
        unsupported: &[
            UnsupportedOption {
                option: TaskOption::Explain,
                message: "`explain` is not supported for clustering, because a row with a permuted feature just joins another cluster \
                    and scores as well as before",
                hint: "compare the cluster centers with `sheaf models show`",
            },
            UnsupportedOption {
                option: TaskOption::Export,
                message: "clustering models cannot be exported to ONNX",
                hint: "remove `export`, and use `sheaf predict` to assign rows to clusters",
            },
            UnsupportedOption {
                option: TaskOption::Margins,
                message: "a clustering model has no margins",
                hint: "remove `--margins` and use `distance`",
            },
        ],
        ..NUMERIC_TASK
    },
    TaskInfo {
        task: PredictionTask::Recommendation,
        name: "recommendation",
        target: "a rating, or an amount of implicit feedback",
        predictions: "`prediction`, the preference of the user for the item",
        key_roles: &["user", "item"],
        unsupported: &[UnsupportedOption {
            option: TaskOption::CustomMetrics,
            message: "custom metrics are computed over rows, not over recommendations",
            hint: "remove them, or use `task: regression`",
        }],
        ..NUMERIC_TASK
    },
    TaskInfo {
        task: PredictionTask::Survival,
        name: "survival",
        target: "a time, which `columns.event` marks as observed or censored",
        predictions: "`prediction`, a risk score (higher means an earlier event), and the model's times or survival probabilities",
        has_model_outputs: true,
        ..NUMERIC_TASK
    },
    TaskInfo {
        task: PredictionTask::Topics,
        name: "topics",
        is_supervised: false,
        target: "none",
        predictions: "`prediction`, the main topic, and `topic_N`, the proportion of each topic",
        outputs: &[output("prediction", Index)],
        has_model_outputs: true,
        score_column: None,
        evaluation: TaskEvaluation::Features,
        unsupported: &[UnsupportedOption {
            option: TaskOption::Explain,
            message: "`explain` is not supported for topic models",
            hint: "see the topics with `sheaf models table`",
        }],
        ..NUMERIC_TASK
    },
    TaskInfo {
        task: PredictionTask::Patterns,
        name: "patterns",
        is_supervised: false,
        target: "none",
        predictions: "`prediction`, the recommended items or the longest pattern, and its `score`",
        outputs: &[output("prediction", Text), output("score", Number)],
        score_column: None,
        key_roles: &["items"],
        evaluation: TaskEvaluation::None,
        ..NUMERIC_TASK
    },
    TaskInfo {
        task: PredictionTask::GraphCluster,
        name: "graph_cluster",
        is_supervised: false,
        target: "none",
        predictions: "`prediction`, the cluster of the source vertex",
        outputs: &[output("prediction", Index)],
        has_model_outputs: true,
        score_column: None,
        key_roles: &["source", "destination"],
        evaluation: TaskEvaluation::None,
        ..NUMERIC_TASK
    },
    TaskInfo {
        task: PredictionTask::Custom,
        name: "custom",
        is_supervised: false,
        target: "none, or any number in `target_columns`",
        predictions: "the module's output columns",
        outputs: &[],
        has_model_outputs: true,
        score_column: None,
        evaluation: TaskEvaluation::Features,
        unsupported: &[
            UnsupportedOption {
                option: TaskOption::CustomMetrics,
                message: "metrics in SQL are not supported for the task `custom`",
                hint: "log them in the module's `validation_step`, or return them from its `compute_metrics`",
            },
            UnsupportedOption {
                option: TaskOption::Explain,
                message: "`explain` is not supported for the task `custom`",
                hint: "remove it",
            },
            UnsupportedOption {
                option: TaskOption::Margins,
                message: "a model of the task `custom` has no margins",
                hint: "remove `--margins`",
            },
        ],
        ..NUMERIC_TASK
    },
];

impl PredictionTask {
    /// Returns whether the metrics are computed from the model and the features, without a target.
    pub fn is_evaluated_without_target(self) -> bool {
        self.info().evaluation == TaskEvaluation::Features
    }

    /// Returns whether the task has metrics.
    pub fn has_metrics(self) -> bool {
        self.info().evaluation != TaskEvaluation::None
    }

    /// Returns whether the first output is a class.
    #[inline]
    pub fn predicts_class(self) -> bool {
        self.info().outputs.first().is_some_and(|column| column.kind == Class)
    }

    /// Returns whether the first output is an index, such as that of a cluster.
    #[inline]
    pub fn predicts_index(self) -> bool {
        self.info().outputs.first().is_some_and(|column| column.kind == Index)
    }

    /// Returns the error for an option, if the task does not support it.
    pub fn find_unsupported(self, option: TaskOption) -> Option<&'static UnsupportedOption> {
        self.info().unsupported.iter().find(|unsupported| unsupported.option == option)
    }

    /// Returns the definition of the task.
    #[inline]
    pub fn info(self) -> &'static TaskInfo {
        &TASKS[self as usize]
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
            PredictionTask::Custom,
        ] {
            assert_eq!(serde_json::json!(task), task.name());
        }
    }

    #[test]
    fn descriptions_and_score_columns_name_the_outputs() {
        for info in TASKS {
            for column in info.outputs {
                assert!(info.predictions.contains(&format!("`{}`", column.name)), "{}: {}", info.name, column.name);
            }
            assert!(info.score_column.is_none_or(|name| info.outputs.contains(&output(name, Number))), "{}", info.name);
        }
    }
}
