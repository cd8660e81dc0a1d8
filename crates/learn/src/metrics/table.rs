//! Metric registry: the name, tasks, aliases and computation of every built-in metric.
//!
//! Job file parsing, thresholds, help text and the reference in `docs/` are all derived from this table.

use super::decisions::Decisions;
use super::losses;
use super::multiclass::Table;
use super::queries::{self, QueryMetric};
use super::ranking::Scan;
use super::sums::Sums;
use super::tops::Tops;
use crate::algorithm::LearnError;
use crate::task::Task::{self, Anomaly, Binary, Cluster, Multiclass, Regression};

/// A metric value, or the reason why it is undefined.
pub(crate) type Outcome = Result<f64, &'static str>;

/// The definition of a built-in metric.
#[derive(Debug)]
pub struct Metric {
    /// The name used in job files and results.
    pub name: &'static str,
    /// The tasks that this metric applies to.
    pub tasks: &'static [Task],
    /// The tasks that report this metric by default, when the job lists no metrics.
    pub usual: &'static [Task],
    /// True if a larger value means a better model.
    pub higher_is_better: bool,
    /// The names that other tools use for this metric.
    pub same: &'static [&'static str],
    /// The names that other tools use for the negated metric. They are rejected, because a threshold would have the
    /// wrong sign.
    pub negated: &'static [&'static str],
    /// The description shown to users.
    pub doc: &'static str,
    pub(super) how: How,
}

/// The input that a metric is computed from, and the function that computes it.
#[derive(Debug, Clone, Copy)]
pub(super) enum How {
    /// The sum of the per-row losses.
    Loss,
    /// Other sums over rows.
    Sums(fn(&Sums) -> Outcome),
    /// The binary confusion matrix.
    Decisions(fn(&Decisions) -> Outcome),
    /// The mean of a per-row term. Holds the term as a function of prediction and target, the reason to report if it is
    /// NaN, and the function that turns the mean into the metric.
    Term(fn(f64, f64) -> f64, &'static str, fn(&Sums, f64) -> Outcome),
    /// The class weights among the highest-scoring rows (gains, lift and KS).
    Tops(fn(&Tops) -> Outcome),
    /// The rows sorted by score.
    Ranks(fn(&Scan) -> Outcome),
    /// The multiclass confusion matrix.
    Classes(fn(&Table) -> Outcome),
    /// The mean one-vs-rest AUC, optionally weighted by class support.
    Areas { weighted: bool },
    /// The ranking within each query group.
    Queries(QueryMetric),
    /// The distances between rows and cluster centers.
    Clusters,
}

const LARGER: Metric = Metric {
    name: "",
    tasks: &[],
    usual: &[],
    higher_is_better: true,
    same: &[],
    negated: &[],
    doc: "",
    how: How::Areas { weighted: false },
};
const SMALLER: Metric = Metric { higher_is_better: false, ..LARGER };

pub(super) const TOO_LARGE: &str = "the value is too large to represent";
const NO_COUNT: &str = "a target is negative, or a prediction is not positive";

fn mean(_: &Sums, mean: f64) -> Outcome {
    Ok(mean)
}

/// All metrics except the learning-to-rank metrics, which are in `learning_to_rank`.
#[rustfmt::skip]
const ROWS: &[Metric] = &[
    Metric { name: "auc", tasks: &[Binary, Anomaly], usual: &[Binary, Anomaly], doc: "area under the ROC curve; ties count as one half", same: &["roc_auc", "roc_auc_score", "area_under_roc", "auroc"], how: How::Ranks(Scan::auc), ..LARGER },
    Metric { name: "pr_auc", tasks: &[Binary, Anomaly], usual: &[Binary, Anomaly], doc: "average precision: Σ (recallₙ − recallₙ₋₁) · precisionₙ over thresholds", same: &["average_precision", "average_precision_score", "area_under_pr", "aucpr", "auc_pr", "auprc"], how: How::Ranks(Scan::average_precision), ..LARGER },
    Metric { name: "log_loss", tasks: &[Binary, Multiclass], usual: &[Binary, Multiclass], doc: "mean negative log-likelihood, probabilities clipped to [2⁻⁵², 1 − 2⁻⁵²]", same: &["binary_logloss", "multi_logloss", "mlogloss", "cross_entropy"], negated: &["neg_log_loss"], how: How::Loss, ..SMALLER },
    Metric { name: "brier", tasks: &[Binary], usual: &[Binary], doc: "mean squared difference between the predicted probability and the label", same: &["brier_score", "brier_score_loss"], negated: &["neg_brier_score"], how: How::Sums(Sums::mean_square), ..SMALLER },
    Metric { name: "accuracy", tasks: &[Binary], usual: &[Binary], doc: "fraction of rows classified correctly; a row is predicted positive if its probability is at least the model's threshold (default 0.5)", same: &["acc", "accuracy_score"], how: How::Decisions(Decisions::accuracy), ..LARGER },
    Metric { name: "precision", tasks: &[Binary], doc: "fraction of predicted positives that are true positives", same: &["precision_score"], how: How::Decisions(Decisions::precision), ..LARGER },
    Metric { name: "recall", tasks: &[Binary], doc: "fraction of positive rows that are predicted positive", same: &["recall_score"], how: How::Decisions(Decisions::recall), ..LARGER },
    Metric { name: "f1", tasks: &[Binary], usual: &[Binary], doc: "harmonic mean of precision and recall", same: &["f1_score"], how: How::Decisions(Decisions::f1), ..LARGER },
    Metric { name: "balanced_accuracy", tasks: &[Binary], doc: "mean recall of the two classes", how: How::Decisions(Decisions::balanced_accuracy), ..LARGER },
    Metric { name: "mcc", tasks: &[Binary], doc: "Matthews correlation coefficient between labels and predictions", same: &["matthews_corrcoef"], how: How::Decisions(Decisions::mcc), ..LARGER },
    Metric { name: "false_positive_rate", tasks: &[Binary], doc: "fraction of negative rows that are predicted positive", same: &["fpr"], how: How::Decisions(Decisions::false_positive_rate), ..SMALLER },
    Metric { name: "selection_rate", tasks: &[Binary], doc: "fraction of rows that are predicted positive", how: How::Decisions(Decisions::selection_rate), ..LARGER },
    Metric { name: "calibration_error", tasks: &[Binary], doc: "expected calibration error: the mean gap between predicted probability and observed positive rate, over ten equal-width bins", same: &["ece", "expected_calibration_error", "calibration"], how: How::Sums(Sums::calibration_error), ..SMALLER },
    Metric { name: "ks", tasks: &[Binary, Anomaly], doc: "Kolmogorov-Smirnov statistic: the largest distance between the score distributions of the two classes", how: How::Tops(Tops::ks), ..LARGER },
    Metric { name: "gains@1", tasks: &[Binary, Anomaly], doc: "cumulative gains: fraction of all positive rows that are in the top k percent of rows by score", how: How::Tops(Tops::gains::<1>), ..LARGER },
    Metric { name: "gains@5", tasks: &[Binary, Anomaly], doc: "cumulative gains: fraction of all positive rows that are in the top k percent of rows by score", how: How::Tops(Tops::gains::<5>), ..LARGER },
    Metric { name: "gains@10", tasks: &[Binary, Anomaly], doc: "cumulative gains: fraction of all positive rows that are in the top k percent of rows by score", how: How::Tops(Tops::gains::<10>), ..LARGER },
    Metric { name: "gains@20", tasks: &[Binary, Anomaly], doc: "cumulative gains: fraction of all positive rows that are in the top k percent of rows by score", how: How::Tops(Tops::gains::<20>), ..LARGER },
    Metric { name: "gains@50", tasks: &[Binary, Anomaly], doc: "cumulative gains: fraction of all positive rows that are in the top k percent of rows by score", how: How::Tops(Tops::gains::<50>), ..LARGER },
    Metric { name: "lift@1", tasks: &[Binary, Anomaly], doc: "positive rate in the top k percent of rows by score, divided by the overall positive rate", how: How::Tops(Tops::lift::<1>), ..LARGER },
    Metric { name: "lift@5", tasks: &[Binary, Anomaly], doc: "positive rate in the top k percent of rows by score, divided by the overall positive rate", how: How::Tops(Tops::lift::<5>), ..LARGER },
    Metric { name: "lift@10", tasks: &[Binary, Anomaly], doc: "positive rate in the top k percent of rows by score, divided by the overall positive rate", how: How::Tops(Tops::lift::<10>), ..LARGER },
    Metric { name: "lift@20", tasks: &[Binary, Anomaly], doc: "positive rate in the top k percent of rows by score, divided by the overall positive rate", how: How::Tops(Tops::lift::<20>), ..LARGER },
    Metric { name: "lift@50", tasks: &[Binary, Anomaly], doc: "positive rate in the top k percent of rows by score, divided by the overall positive rate", how: How::Tops(Tops::lift::<50>), ..LARGER },

    Metric { name: "rmse", tasks: &[Regression], usual: &[Regression], doc: "root mean squared error", same: &["root_mean_squared_error"], negated: &["neg_root_mean_squared_error"], how: How::Sums(Sums::root_mean_square), ..SMALLER },
    Metric { name: "mae", tasks: &[Regression], usual: &[Regression], doc: "mean absolute error", same: &["mean_absolute_error", "l1"], negated: &["neg_mean_absolute_error"], how: How::Sums(Sums::mean_absolute), ..SMALLER },
    Metric { name: "r2", tasks: &[Regression], usual: &[Regression], doc: "coefficient of determination: 1 − Σ w·(y − f)² / Σ w·(y − ȳ)²", same: &["r2_score", "r_squared"], how: How::Sums(Sums::r2), ..LARGER },
    Metric { name: "mse", tasks: &[Regression], doc: "mean squared error", same: &["mean_squared_error", "l2"], negated: &["neg_mean_squared_error"], how: How::Sums(Sums::mean_square), ..SMALLER },
    Metric { name: "wape", tasks: &[Regression], doc: "weighted absolute percentage error: the sum of absolute errors divided by the sum of absolute targets", same: &["wmape"], how: How::Term(|_, y| y.abs(), TOO_LARGE, Sums::wape), ..SMALLER },
    Metric { name: "mape", tasks: &[Regression], doc: "mean absolute percentage error, as a fraction: 0.1 means 10%", same: &["mean_absolute_percentage_error"], negated: &["neg_mean_absolute_percentage_error"], how: How::Term(losses::relative, "a target is 0; use `wape`, which allows zero targets", mean), ..SMALLER },
    Metric { name: "rmsle", tasks: &[Regression], doc: "root mean squared error of ln(1 + y)", same: &["root_mean_squared_log_error"], negated: &["neg_root_mean_squared_log_error"], how: How::Term(losses::squared_log, "a target or a prediction is not greater than -1", |_, mean| Ok(mean.sqrt())), ..SMALLER },
    Metric { name: "poisson_deviance", tasks: &[Regression], doc: "mean Poisson deviance, for counts", same: &["mean_poisson_deviance"], negated: &["neg_mean_poisson_deviance"], how: How::Term(losses::poisson, NO_COUNT, mean), ..SMALLER },
    Metric { name: "gamma_deviance", tasks: &[Regression], doc: "mean gamma deviance, for positive targets", same: &["mean_gamma_deviance"], negated: &["neg_mean_gamma_deviance"], how: How::Term(losses::gamma, "a target or a prediction is not positive", mean), ..SMALLER },
    Metric { name: "tweedie_deviance", tasks: &[Regression], doc: "mean Tweedie deviance with power 1.5, for non-negative targets", how: How::Term(losses::tweedie, NO_COUNT, mean), ..SMALLER },
    Metric { name: "quantile_loss@1", tasks: &[Regression], doc: "mean pinball loss at the k-th percentile", how: How::Term(losses::pinball::<1>, TOO_LARGE, mean), ..SMALLER },
    Metric { name: "quantile_loss@5", tasks: &[Regression], doc: "mean pinball loss at the k-th percentile", how: How::Term(losses::pinball::<5>, TOO_LARGE, mean), ..SMALLER },
    Metric { name: "quantile_loss@10", tasks: &[Regression], doc: "mean pinball loss at the k-th percentile", how: How::Term(losses::pinball::<10>, TOO_LARGE, mean), ..SMALLER },
    Metric { name: "quantile_loss@20", tasks: &[Regression], doc: "mean pinball loss at the k-th percentile", how: How::Term(losses::pinball::<20>, TOO_LARGE, mean), ..SMALLER },
    Metric { name: "quantile_loss@25", tasks: &[Regression], doc: "mean pinball loss at the k-th percentile", how: How::Term(losses::pinball::<25>, TOO_LARGE, mean), ..SMALLER },
    Metric { name: "quantile_loss@50", tasks: &[Regression], doc: "mean pinball loss at the k-th percentile", how: How::Term(losses::pinball::<50>, TOO_LARGE, mean), ..SMALLER },
    Metric { name: "quantile_loss@75", tasks: &[Regression], doc: "mean pinball loss at the k-th percentile", how: How::Term(losses::pinball::<75>, TOO_LARGE, mean), ..SMALLER },
    Metric { name: "quantile_loss@80", tasks: &[Regression], doc: "mean pinball loss at the k-th percentile", how: How::Term(losses::pinball::<80>, TOO_LARGE, mean), ..SMALLER },
    Metric { name: "quantile_loss@90", tasks: &[Regression], doc: "mean pinball loss at the k-th percentile", how: How::Term(losses::pinball::<90>, TOO_LARGE, mean), ..SMALLER },
    Metric { name: "quantile_loss@95", tasks: &[Regression], doc: "mean pinball loss at the k-th percentile", how: How::Term(losses::pinball::<95>, TOO_LARGE, mean), ..SMALLER },
    Metric { name: "quantile_loss@99", tasks: &[Regression], doc: "mean pinball loss at the k-th percentile", how: How::Term(losses::pinball::<99>, TOO_LARGE, mean), ..SMALLER },

    Metric { name: "accuracy", tasks: &[Multiclass], usual: &[Multiclass], doc: "fraction of rows classified correctly; the predicted class is the most probable one, or the first in case of a tie", how: How::Classes(Table::accuracy), ..LARGER },
    Metric { name: "balanced_accuracy", tasks: &[Multiclass], usual: &[Multiclass], doc: "mean recall of the classes that have rows", same: &["balanced_accuracy_score"], how: How::Classes(Table::balanced_accuracy), ..LARGER },
    Metric { name: "f1_macro", tasks: &[Multiclass], usual: &[Multiclass], doc: "unweighted mean F1 of the classes that have rows or are predicted; a class without correct predictions counts as 0", how: How::Classes(|table| table.plain(Table::f1)), ..LARGER },
    Metric { name: "f1_micro", tasks: &[Multiclass], doc: "F1 over all predictions pooled, which equals accuracy", same: &["precision_micro", "recall_micro"], how: How::Classes(Table::accuracy), ..LARGER },
    Metric { name: "f1_weighted", tasks: &[Multiclass], doc: "mean F1 of the classes, weighted by support", same: &["weighted_f1", "weighted_f_measure"], how: How::Classes(|table| table.weighted(Table::f1)), ..LARGER },
    Metric { name: "precision_macro", tasks: &[Multiclass], doc: "unweighted mean precision of the classes that have rows or are predicted; a class that is never predicted counts as 0", how: How::Classes(|table| table.plain(Table::precision)), ..LARGER },
    Metric { name: "precision_weighted", tasks: &[Multiclass], doc: "mean precision of the classes, weighted by support", same: &["weighted_precision"], how: How::Classes(|table| table.weighted(Table::precision)), ..LARGER },
    Metric { name: "recall_macro", tasks: &[Multiclass], doc: "unweighted mean recall of the classes that have rows or are predicted; a class without rows counts as 0", how: How::Classes(|table| table.plain(Table::recall)), ..LARGER },
    Metric { name: "recall_weighted", tasks: &[Multiclass], doc: "mean recall of the classes, weighted by support", same: &["weighted_recall"], how: How::Classes(|table| table.weighted(Table::recall)), ..LARGER },
    Metric { name: "auc_ovr", tasks: &[Multiclass], doc: "mean one-vs-rest ROC AUC; each class needs a pass over the scores", same: &["roc_auc_ovr"], how: How::Areas { weighted: false }, ..LARGER },
    Metric { name: "auc_ovr_weighted", tasks: &[Multiclass], doc: "mean one-vs-rest ROC AUC, weighted by support", same: &["roc_auc_ovr_weighted"], how: How::Areas { weighted: true }, ..LARGER },
    Metric { name: "mcc", tasks: &[Multiclass], doc: "multiclass Matthews correlation coefficient between labels and predictions", how: How::Classes(Table::mcc), ..LARGER },
    Metric { name: "accuracy@2", tasks: &[Multiclass], doc: "top-k accuracy: fraction of rows whose class is among the k most probable", same: &["top_2_accuracy"], how: How::Sums(|sums| sums.top(2)), ..LARGER },
    Metric { name: "accuracy@3", tasks: &[Multiclass], doc: "top-k accuracy: fraction of rows whose class is among the k most probable", same: &["top_3_accuracy"], how: How::Sums(|sums| sums.top(3)), ..LARGER },
    Metric { name: "accuracy@5", tasks: &[Multiclass], doc: "top-k accuracy: fraction of rows whose class is among the k most probable", same: &["top_5_accuracy"], how: How::Sums(|sums| sums.top(5)), ..LARGER },

    Metric { name: "silhouette", tasks: &[Cluster], usual: &[Cluster], doc: "mean of (b − a) / max(a, b), where a and b are a row's mean squared distances to the rows of its own cluster and of the nearest other cluster", same: &["silhouette_score"], how: How::Clusters, ..LARGER },
    Metric { name: "sse", tasks: &[Cluster], usual: &[Cluster], doc: "weighted sum of squared distances to the cluster centers", same: &["inertia", "wssse", "training_cost"], how: How::Clusters, ..SMALLER },
];

/// Metric names that are reserved but not implemented yet.
pub const LATER: &[&str] = &["auc_ovo", "confusion", "median_absolute_error", "explained_variance"];

/// Defines a learning-to-rank metric.
pub(super) const fn of_queries(name: &'static str, usual: bool, doc: &'static str, metric: QueryMetric) -> Metric {
    let usual: &[Task] = if usual { &[Task::Ranking] } else { &[] };
    Metric { name, tasks: &[Task::Ranking], usual, doc, how: How::Queries(metric), ..LARGER }
}

/// Returns all built-in metrics.
pub fn all() -> impl Iterator<Item = &'static Metric> {
    ROWS.iter().chain(&queries::ROWS)
}

/// Returns the metrics of a task.
pub fn of(task: Task) -> impl Iterator<Item = &'static Metric> {
    all().filter(move |metric| metric.tasks.contains(&task))
}

/// Returns the names of all metrics of a task.
pub fn known(task: Task) -> Vec<&'static str> {
    of(task).map(|metric| metric.name).collect()
}

/// Returns the names of the metrics that a task reports when the job lists none.
pub fn usual(task: Task) -> Vec<&'static str> {
    of(task).filter(|metric| metric.usual.contains(&task)).map(|metric| metric.name).collect()
}

/// Returns the metrics to suggest in place of one that the task does not have: its averaged variants (such as
/// `f1_macro` for `f1`) if there are any, and otherwise all metrics of the task.
pub fn instead(task: Task, name: &str) -> Vec<&'static str> {
    let ours = canonical_name(name);
    let is_average = |name: &&str| name.strip_prefix(ours).is_some_and(|end| end.starts_with('_'));
    let averages: Vec<_> = known(task).into_iter().filter(is_average).collect();
    if averages.is_empty() { known(task) } else { averages }
}

/// Maps another tool's name for a metric to Sheaf's name. Unknown names are returned unchanged.
pub fn canonical_name(name: &str) -> &str {
    if all().any(|metric| metric.name == name) {
        return name;
    }
    let called = |metric: &&Metric| metric.same.iter().chain([&metric.name]).any(|theirs| folded(theirs) == folded(name));
    all().find(called).map_or(name, |metric| metric.name)
}

/// Normalizes a metric name for comparison. Case and punctuation are ignored, except for a cutoff such as that of
/// `ndcg@10`.
fn folded(name: &str) -> String {
    let (name, at) = name.split_once('@').map_or((name, None), |(name, at)| (name, Some(at)));
    crate::suggest::folded(name) + &at.map(|at| format!("@{at}")).unwrap_or_default()
}

/// Returns the metric whose negation other tools call `name`, such as `log_loss` for `neg_log_loss`.
pub fn negated(name: &str) -> Option<&'static Metric> {
    all().find(|metric| metric.negated.contains(&name))
}

impl Metric {
    /// Looks up a metric of a task by its name or an alias. The error for an unknown name lists the valid ones.
    pub fn parse(task: Task, name: &str) -> Result<&'static Metric, LearnError> {
        let ours = canonical_name(name);
        if let Some(metric) = of(task).find(|metric| metric.name == ours) {
            return Ok(metric);
        }
        if let Some(metric) = negated(name) {
            let message = format!("`{name}` is not supported; use `{}`, which has the opposite sign", metric.name);
            return Err(LearnError::param("metrics", message));
        }
        let message = match all().any(|metric| metric.name == ours) {
            true => format!("`{name}` is not a metric of task {}", task.name()),
            false => format!("`{name}` is not a known metric"),
        };
        Err(LearnError::param("metrics", message).hint(format!("use one of: {}", instead(task, name).join(", "))))
    }

    /// Returns the function that computes this metric from a binary confusion matrix, if the metric depends on a
    /// threshold.
    pub fn of_decisions(&self) -> Option<fn(&Decisions) -> Outcome> {
        if let How::Decisions(of) = self.how { Some(of) } else { None }
    }

    /// Returns true if this metric needs the rows sorted by score.
    pub(super) fn is_ranked(&self) -> bool {
        matches!(self.how, How::Ranks(_) | How::Tops(_) | How::Areas { .. })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::task::TASKS;

    #[test]
    fn a_name_is_one_metric_of_a_task() {
        for task in TASKS.iter().map(|facts| facts.task) {
            let names = known(task);
            assert!(names.iter().enumerate().all(|(i, name)| !names[..i].contains(name)), "{names:?}");
            assert!(!usual(task).is_empty() && usual(task).iter().all(|name| names.contains(name)));
        }
        for metric in all() {
            assert_eq!(canonical_name(metric.name), metric.name);
            assert!(!metric.doc.is_empty() && !LATER.contains(&metric.name), "{}", metric.name);
            for name in metric.same {
                assert_eq!(canonical_name(name), metric.name, "{name}");
            }
        }
        let larger = |task, name| Metric::parse(task, name).map(|metric| metric.higher_is_better);
        assert_eq!((larger(Task::Binary, "auc"), larger(Task::Regression, "RMSE")), (Ok(true), Ok(false)));
        assert_eq!(usual(Task::Ranking), ["ndcg", "ndcg@5", "ndcg@10", "map@10", "mrr"]);
    }

    #[test]
    fn wrong_names_are_answered() {
        let parse = |task, name| Metric::parse(task, name).map(|metric| metric.name).map_err(|e| e.to_string());
        assert_eq!(parse(Task::Binary, "auc"), Ok("auc"));
        assert_eq!(parse(Task::Binary, "areaUnderROC"), Ok("auc"));
        let negated = "metrics: `neg_log_loss` is not supported; use `log_loss`, which has the opposite sign";
        assert_eq!(parse(Task::Binary, "neg_log_loss"), Err(negated.into()));
        let known = format!("use one of: {}", known(Task::Regression).join(", "));
        assert!(known.starts_with("use one of: rmse, mae, r2, mse"));
        let other = format!("metrics: `auc` is not a metric of task regression; {known}");
        assert_eq!(parse(Task::Regression, "auc"), Err(other));
        assert_eq!(parse(Task::Regression, "map"), Err(format!("metrics: `map` is not a metric of task regression; {known}")));
        assert_eq!(parse(Task::Regression, "gini"), Err(format!("metrics: `gini` is not a known metric; {known}")));
        let averages = "is not a metric of task multiclass; use one of: f1_macro, f1_micro, f1_weighted";
        for f1 in ["f1", "f1_score"] {
            assert_eq!(parse(Task::Multiclass, f1), Err(format!("metrics: `{f1}` {averages}")));
        }
        assert_eq!(parse(Task::Multiclass, "weightedF1"), Ok("f1_weighted"));
        assert!(parse(Task::Multiclass, "roc_auc").is_err_and(|e| e.ends_with("use one of: auc_ovr, auc_ovr_weighted")));
        assert!(parse(Task::Binary, "f1_macro").is_err_and(|e| e.contains("recall, f1")));
        assert_eq!(parse(Task::Ranking, "meanAveragePrecision"), Ok("map"));
        assert!(parse(Task::Ranking, "ndcg@11").is_err());
    }
}
