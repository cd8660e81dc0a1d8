//! Metric registry: the name, tasks, aliases and computation of every built-in metric.
//!
//! Job file parsing, thresholds, help text and the reference in `docs/` are all derived from this table.

use sheaf_errors::LearnError;
use sheaf_model_spec::task::PredictionTask;
use sheaf_model_spec::task::PredictionTask::{Anomaly, Binary, Cluster, Multiclass, Regression};

use super::auc::ThresholdScan;
use super::binary_confusion::BinaryConfusion;
use super::definition::{HIGHER_IS_BETTER, LOWER_IS_BETTER, MetricComputation, MetricDefinition};
use super::lift::GainsScan;
use super::multiclass::ConfusionTotals;
use super::outcome::MetricOutcome;
use super::prediction_intervals::INTERVAL_METRICS;
use super::recommendation::TOP_K_METRICS;
use super::sums::MetricSums;
use super::{learning_to_rank, losses};

/// The name of the classification metric that is defined even if the rows have only one class.
pub const LOG_LOSS: &str = "log_loss";
/// The name of the root mean squared error.
pub const RMSE: &str = "rmse";

pub(super) const TOO_LARGE: &str = "the value is too large to represent";
const OUTSIDE_DEVIANCE_DOMAIN: &str = "a target is negative, or a prediction is not positive";

/// Returns the mean of a per-row term unchanged, for metrics that need no further transformation.
fn mean(_: &MetricSums, mean: f64) -> MetricOutcome {
    Ok(mean)
}

/// All metrics except those in `learning_to_rank` and `recommendation`.
#[rustfmt::skip]
const METRICS: &[MetricDefinition] = &[
    MetricDefinition { name: "auc", tasks: &[Binary, Anomaly], default_for: &[Binary, Anomaly], doc: "area under the ROC curve; ties count as one half", aliases: &["roc_auc", "roc_auc_score", "area_under_roc", "auroc"], computation: MetricComputation::Ranks(ThresholdScan::auc), ..HIGHER_IS_BETTER },
    MetricDefinition { name: "pr_auc", tasks: &[Binary, Anomaly], default_for: &[Binary, Anomaly], doc: "average precision: Σ (recallₙ − recallₙ₋₁) · precisionₙ over thresholds", aliases: &["average_precision", "average_precision_score", "area_under_pr", "aucpr", "auc_pr", "auprc"], computation: MetricComputation::Ranks(ThresholdScan::average_precision), ..HIGHER_IS_BETTER },
    MetricDefinition { name: LOG_LOSS, tasks: &[Binary, Multiclass], default_for: &[Binary, Multiclass], doc: "mean negative log-likelihood, probabilities clipped to [2⁻⁵², 1 − 2⁻⁵²]", aliases: &["binary_logloss", "multi_logloss", "mlogloss", "cross_entropy"], negated_aliases: &["neg_log_loss"], computation: MetricComputation::Loss, ..LOWER_IS_BETTER },
    MetricDefinition { name: "brier", tasks: &[Binary], default_for: &[Binary], doc: "mean squared difference between the predicted probability and the label", aliases: &["brier_score", "brier_score_loss"], negated_aliases: &["neg_brier_score"], computation: MetricComputation::Sums(MetricSums::mean_squared_error), ..LOWER_IS_BETTER },
    MetricDefinition { name: "accuracy", tasks: &[Binary], default_for: &[Binary], doc: "fraction of rows classified correctly; a row is predicted positive if its probability is at least the model's \
         threshold (default 0.5)", aliases: &["acc", "accuracy_score"], computation: MetricComputation::Confusion(BinaryConfusion::accuracy), ..HIGHER_IS_BETTER },
    MetricDefinition { name: "precision", tasks: &[Binary], doc: "fraction of predicted positives that are true positives", aliases: &["precision_score"], computation: MetricComputation::Confusion(BinaryConfusion::precision), ..HIGHER_IS_BETTER },
    MetricDefinition { name: "recall", tasks: &[Binary], doc: "fraction of positive rows that are predicted positive", aliases: &["recall_score"], computation: MetricComputation::Confusion(BinaryConfusion::recall), ..HIGHER_IS_BETTER },
    MetricDefinition { name: "f1", tasks: &[Binary], default_for: &[Binary], doc: "harmonic mean of precision and recall", aliases: &["f1_score"], computation: MetricComputation::Confusion(BinaryConfusion::f1), ..HIGHER_IS_BETTER },
    MetricDefinition { name: "balanced_accuracy", tasks: &[Binary], doc: "mean recall of the two classes", computation: MetricComputation::Confusion(BinaryConfusion::balanced_accuracy), ..HIGHER_IS_BETTER },
    MetricDefinition { name: "mcc", tasks: &[Binary], doc: "Matthews correlation coefficient between labels and predictions", aliases: &["matthews_corrcoef"], computation: MetricComputation::Confusion(BinaryConfusion::mcc), ..HIGHER_IS_BETTER },
    MetricDefinition { name: "false_positive_rate", tasks: &[Binary], doc: "fraction of negative rows that are predicted positive", aliases: &["fpr"], computation: MetricComputation::Confusion(BinaryConfusion::false_positive_rate), ..LOWER_IS_BETTER },
    MetricDefinition { name: "selection_rate", tasks: &[Binary], doc: "fraction of rows that are predicted positive", computation: MetricComputation::Confusion(BinaryConfusion::selection_rate), ..HIGHER_IS_BETTER },
    MetricDefinition { name: "calibration_error", tasks: &[Binary], doc: "expected calibration error: the mean gap between predicted probability and observed positive rate, over ten \
         equal-width bins", aliases: &["ece", "expected_calibration_error", "calibration"], computation: MetricComputation::Sums(MetricSums::calibration_error), ..LOWER_IS_BETTER },
    MetricDefinition { name: "ks", tasks: &[Binary, Anomaly], doc: "Kolmogorov-Smirnov statistic: the largest distance between the score distributions of the two classes", computation: MetricComputation::Gains(GainsScan::ks), ..HIGHER_IS_BETTER },
    MetricDefinition { name: "gains@1", tasks: &[Binary, Anomaly], doc: "cumulative gains: fraction of all positive rows that are in the top k percent of rows by score", computation: MetricComputation::Gains(GainsScan::gains::<1>), ..HIGHER_IS_BETTER },
    MetricDefinition { name: "gains@5", tasks: &[Binary, Anomaly], doc: "cumulative gains: fraction of all positive rows that are in the top k percent of rows by score", computation: MetricComputation::Gains(GainsScan::gains::<5>), ..HIGHER_IS_BETTER },
    MetricDefinition { name: "gains@10", tasks: &[Binary, Anomaly], doc: "cumulative gains: fraction of all positive rows that are in the top k percent of rows by score", computation: MetricComputation::Gains(GainsScan::gains::<10>), ..HIGHER_IS_BETTER },
    MetricDefinition { name: "gains@20", tasks: &[Binary, Anomaly], doc: "cumulative gains: fraction of all positive rows that are in the top k percent of rows by score", computation: MetricComputation::Gains(GainsScan::gains::<20>), ..HIGHER_IS_BETTER },
    MetricDefinition { name: "gains@50", tasks: &[Binary, Anomaly], doc: "cumulative gains: fraction of all positive rows that are in the top k percent of rows by score", computation: MetricComputation::Gains(GainsScan::gains::<50>), ..HIGHER_IS_BETTER },
    MetricDefinition { name: "lift@1", tasks: &[Binary, Anomaly], doc: "positive rate in the top k percent of rows by score, divided by the overall positive rate", computation: MetricComputation::Gains(GainsScan::lift::<1>), ..HIGHER_IS_BETTER },
    MetricDefinition { name: "lift@5", tasks: &[Binary, Anomaly], doc: "positive rate in the top k percent of rows by score, divided by the overall positive rate", computation: MetricComputation::Gains(GainsScan::lift::<5>), ..HIGHER_IS_BETTER },
    MetricDefinition { name: "lift@10", tasks: &[Binary, Anomaly], doc: "positive rate in the top k percent of rows by score, divided by the overall positive rate", computation: MetricComputation::Gains(GainsScan::lift::<10>), ..HIGHER_IS_BETTER },
    MetricDefinition { name: "lift@20", tasks: &[Binary, Anomaly], doc: "positive rate in the top k percent of rows by score, divided by the overall positive rate", computation: MetricComputation::Gains(GainsScan::lift::<20>), ..HIGHER_IS_BETTER },
    MetricDefinition { name: "lift@50", tasks: &[Binary, Anomaly], doc: "positive rate in the top k percent of rows by score, divided by the overall positive rate", computation: MetricComputation::Gains(GainsScan::lift::<50>), ..HIGHER_IS_BETTER },

    MetricDefinition { name: RMSE, tasks: &[Regression], default_for: &[Regression], doc: "root mean squared error", aliases: &["root_mean_squared_error"], negated_aliases: &["neg_root_mean_squared_error"], computation: MetricComputation::Sums(MetricSums::root_mean_squared_error), ..LOWER_IS_BETTER },
    MetricDefinition { name: "mae", tasks: &[Regression], default_for: &[Regression], doc: "mean absolute error", aliases: &["mean_absolute_error", "l1"], negated_aliases: &["neg_mean_absolute_error"], computation: MetricComputation::Sums(MetricSums::mean_absolute_error), ..LOWER_IS_BETTER },
    MetricDefinition { name: "r2", tasks: &[Regression], default_for: &[Regression], doc: "coefficient of determination: 1 − Σ w·(y − f)² / Σ w·(y − ȳ)²", aliases: &["r2_score", "r_squared"], computation: MetricComputation::Sums(MetricSums::r2), ..HIGHER_IS_BETTER },
    MetricDefinition { name: "mse", tasks: &[Regression], doc: "mean squared error", aliases: &["mean_squared_error", "l2"], negated_aliases: &["neg_mean_squared_error"], computation: MetricComputation::Sums(MetricSums::mean_squared_error), ..LOWER_IS_BETTER },
    MetricDefinition { name: "wape", tasks: &[Regression], doc: "weighted absolute percentage error: the sum of absolute errors divided by the sum of absolute targets", aliases: &["wmape"], computation: MetricComputation::Term(|_, y| y.abs(), TOO_LARGE, MetricSums::wape), ..LOWER_IS_BETTER },
    MetricDefinition { name: "mape", tasks: &[Regression], doc: "mean absolute percentage error, as a fraction: 0.1 means 10%", aliases: &["mean_absolute_percentage_error"], negated_aliases: &["neg_mean_absolute_percentage_error"], computation: MetricComputation::Term(losses::absolute_percentage_error, "a target is 0; use `wape`, which allows zero targets", mean), ..LOWER_IS_BETTER },
    MetricDefinition { name: "rmsle", tasks: &[Regression], doc: "root mean squared error of ln(1 + y)", aliases: &["root_mean_squared_log_error"], negated_aliases: &["neg_root_mean_squared_log_error"], computation: MetricComputation::Term(losses::squared_log_error, "a target or a prediction is not greater than -1", |_, mean| Ok(mean.sqrt())), ..LOWER_IS_BETTER },
    MetricDefinition { name: "poisson_deviance", tasks: &[Regression], doc: "mean Poisson deviance, for counts", aliases: &["mean_poisson_deviance"], negated_aliases: &["neg_mean_poisson_deviance"], computation: MetricComputation::Term(losses::poisson_deviance, OUTSIDE_DEVIANCE_DOMAIN, mean), ..LOWER_IS_BETTER },
    MetricDefinition { name: "gamma_deviance", tasks: &[Regression], doc: "mean gamma deviance, for positive targets", aliases: &["mean_gamma_deviance"], negated_aliases: &["neg_mean_gamma_deviance"], computation: MetricComputation::Term(losses::gamma_deviance, "a target or a prediction is not positive", mean), ..LOWER_IS_BETTER },
    MetricDefinition { name: "tweedie_deviance", tasks: &[Regression], doc: "mean Tweedie deviance with power 1.5, for non-negative targets", computation: MetricComputation::Term(losses::tweedie_deviance, OUTSIDE_DEVIANCE_DOMAIN, mean), ..LOWER_IS_BETTER },
    MetricDefinition { name: "tweedie_deviance@1.1", tasks: &[Regression], doc: "mean Tweedie deviance with the power k", computation: MetricComputation::Term(losses::tweedie_deviance_at::<1>, OUTSIDE_DEVIANCE_DOMAIN, mean), ..LOWER_IS_BETTER },
    MetricDefinition { name: "tweedie_deviance@1.2", tasks: &[Regression], doc: "mean Tweedie deviance with the power k", computation: MetricComputation::Term(losses::tweedie_deviance_at::<2>, OUTSIDE_DEVIANCE_DOMAIN, mean), ..LOWER_IS_BETTER },
    MetricDefinition { name: "tweedie_deviance@1.3", tasks: &[Regression], doc: "mean Tweedie deviance with the power k", computation: MetricComputation::Term(losses::tweedie_deviance_at::<3>, OUTSIDE_DEVIANCE_DOMAIN, mean), ..LOWER_IS_BETTER },
    MetricDefinition { name: "tweedie_deviance@1.4", tasks: &[Regression], doc: "mean Tweedie deviance with the power k", computation: MetricComputation::Term(losses::tweedie_deviance_at::<4>, OUTSIDE_DEVIANCE_DOMAIN, mean), ..LOWER_IS_BETTER },
    MetricDefinition { name: "tweedie_deviance@1.5", tasks: &[Regression], doc: "mean Tweedie deviance with the power k", computation: MetricComputation::Term(losses::tweedie_deviance_at::<5>, OUTSIDE_DEVIANCE_DOMAIN, mean), ..LOWER_IS_BETTER },
    MetricDefinition { name: "tweedie_deviance@1.6", tasks: &[Regression], doc: "mean Tweedie deviance with the power k", computation: MetricComputation::Term(losses::tweedie_deviance_at::<6>, OUTSIDE_DEVIANCE_DOMAIN, mean), ..LOWER_IS_BETTER },
    MetricDefinition { name: "tweedie_deviance@1.7", tasks: &[Regression], doc: "mean Tweedie deviance with the power k", computation: MetricComputation::Term(losses::tweedie_deviance_at::<7>, OUTSIDE_DEVIANCE_DOMAIN, mean), ..LOWER_IS_BETTER },
    MetricDefinition { name: "tweedie_deviance@1.8", tasks: &[Regression], doc: "mean Tweedie deviance with the power k", computation: MetricComputation::Term(losses::tweedie_deviance_at::<8>, OUTSIDE_DEVIANCE_DOMAIN, mean), ..LOWER_IS_BETTER },
    MetricDefinition { name: "tweedie_deviance@1.9", tasks: &[Regression], doc: "mean Tweedie deviance with the power k", computation: MetricComputation::Term(losses::tweedie_deviance_at::<9>, OUTSIDE_DEVIANCE_DOMAIN, mean), ..LOWER_IS_BETTER },
    MetricDefinition { name: "quantile_loss@1", tasks: &[Regression], doc: "mean pinball loss at the k-th percentile", computation: MetricComputation::Term(losses::pinball::<1>, TOO_LARGE, mean), ..LOWER_IS_BETTER },
    MetricDefinition { name: "quantile_loss@5", tasks: &[Regression], doc: "mean pinball loss at the k-th percentile", computation: MetricComputation::Term(losses::pinball::<5>, TOO_LARGE, mean), ..LOWER_IS_BETTER },
    MetricDefinition { name: "quantile_loss@10", tasks: &[Regression], doc: "mean pinball loss at the k-th percentile", computation: MetricComputation::Term(losses::pinball::<10>, TOO_LARGE, mean), ..LOWER_IS_BETTER },
    MetricDefinition { name: "quantile_loss@20", tasks: &[Regression], doc: "mean pinball loss at the k-th percentile", computation: MetricComputation::Term(losses::pinball::<20>, TOO_LARGE, mean), ..LOWER_IS_BETTER },
    MetricDefinition { name: "quantile_loss@25", tasks: &[Regression], doc: "mean pinball loss at the k-th percentile", computation: MetricComputation::Term(losses::pinball::<25>, TOO_LARGE, mean), ..LOWER_IS_BETTER },
    MetricDefinition { name: "quantile_loss@50", tasks: &[Regression], doc: "mean pinball loss at the k-th percentile", computation: MetricComputation::Term(losses::pinball::<50>, TOO_LARGE, mean), ..LOWER_IS_BETTER },
    MetricDefinition { name: "quantile_loss@75", tasks: &[Regression], doc: "mean pinball loss at the k-th percentile", computation: MetricComputation::Term(losses::pinball::<75>, TOO_LARGE, mean), ..LOWER_IS_BETTER },
    MetricDefinition { name: "quantile_loss@80", tasks: &[Regression], doc: "mean pinball loss at the k-th percentile", computation: MetricComputation::Term(losses::pinball::<80>, TOO_LARGE, mean), ..LOWER_IS_BETTER },
    MetricDefinition { name: "quantile_loss@90", tasks: &[Regression], doc: "mean pinball loss at the k-th percentile", computation: MetricComputation::Term(losses::pinball::<90>, TOO_LARGE, mean), ..LOWER_IS_BETTER },
    MetricDefinition { name: "quantile_loss@95", tasks: &[Regression], doc: "mean pinball loss at the k-th percentile", computation: MetricComputation::Term(losses::pinball::<95>, TOO_LARGE, mean), ..LOWER_IS_BETTER },
    MetricDefinition { name: "quantile_loss@99", tasks: &[Regression], doc: "mean pinball loss at the k-th percentile", computation: MetricComputation::Term(losses::pinball::<99>, TOO_LARGE, mean), ..LOWER_IS_BETTER },

    MetricDefinition { name: "accuracy", tasks: &[Multiclass], default_for: &[Multiclass], doc: "fraction of rows classified correctly; the predicted class is the most probable one, or the first in case of a tie", computation: MetricComputation::Classes(ConfusionTotals::accuracy), ..HIGHER_IS_BETTER },
    MetricDefinition { name: "balanced_accuracy", tasks: &[Multiclass], default_for: &[Multiclass], doc: "mean recall of the classes that have rows", aliases: &["balanced_accuracy_score"], computation: MetricComputation::Classes(ConfusionTotals::balanced_accuracy), ..HIGHER_IS_BETTER },
    MetricDefinition { name: "f1_macro", tasks: &[Multiclass], default_for: &[Multiclass], doc: "unweighted mean F1 of the classes that have rows or are predicted; a class without correct predictions counts as 0", computation: MetricComputation::Classes(|table| table.macro_average(ConfusionTotals::f1)), ..HIGHER_IS_BETTER },
    MetricDefinition { name: "f1_micro", tasks: &[Multiclass], doc: "F1 over all predictions pooled, which equals accuracy", aliases: &["precision_micro", "recall_micro"], computation: MetricComputation::Classes(ConfusionTotals::accuracy), ..HIGHER_IS_BETTER },
    MetricDefinition { name: "f1_weighted", tasks: &[Multiclass], doc: "mean F1 of the classes, weighted by support", aliases: &["weighted_f1", "weighted_f_measure"], computation: MetricComputation::Classes(|table| table.weighted_average(ConfusionTotals::f1)), ..HIGHER_IS_BETTER },
    MetricDefinition { name: "precision_macro", tasks: &[Multiclass], doc: "unweighted mean precision of the classes that have rows or are predicted; a class that is never predicted counts as 0", computation: MetricComputation::Classes(|table| table.macro_average(ConfusionTotals::precision)), ..HIGHER_IS_BETTER },
    MetricDefinition { name: "precision_weighted", tasks: &[Multiclass], doc: "mean precision of the classes, weighted by support", aliases: &["weighted_precision"], computation: MetricComputation::Classes(|table| table.weighted_average(ConfusionTotals::precision)), ..HIGHER_IS_BETTER },
    MetricDefinition { name: "recall_macro", tasks: &[Multiclass], doc: "unweighted mean recall of the classes that have rows or are predicted; a class without rows counts as 0", computation: MetricComputation::Classes(|table| table.macro_average(ConfusionTotals::recall)), ..HIGHER_IS_BETTER },
    MetricDefinition { name: "recall_weighted", tasks: &[Multiclass], doc: "mean recall of the classes, weighted by support", aliases: &["weighted_recall"], computation: MetricComputation::Classes(|table| table.weighted_average(ConfusionTotals::recall)), ..HIGHER_IS_BETTER },
    MetricDefinition { name: "auc_ovr", tasks: &[Multiclass], doc: "mean one-vs-rest ROC AUC; each class needs a pass over the scores", aliases: &["roc_auc_ovr"], computation: MetricComputation::OneVsRestAuc { weighted: false }, ..HIGHER_IS_BETTER },
    MetricDefinition { name: "auc_ovr_weighted", tasks: &[Multiclass], doc: "mean one-vs-rest ROC AUC, weighted by support", aliases: &["roc_auc_ovr_weighted"], computation: MetricComputation::OneVsRestAuc { weighted: true }, ..HIGHER_IS_BETTER },
    MetricDefinition { name: "mcc", tasks: &[Multiclass], doc: "multiclass Matthews correlation coefficient between labels and predictions", computation: MetricComputation::Classes(ConfusionTotals::mcc), ..HIGHER_IS_BETTER },
    MetricDefinition { name: "accuracy@2", tasks: &[Multiclass], doc: "top-k accuracy: fraction of rows whose class is among the k most probable", aliases: &["top_2_accuracy"], computation: MetricComputation::Sums(|sums| sums.top_k_accuracy(2)), ..HIGHER_IS_BETTER },
    MetricDefinition { name: "accuracy@3", tasks: &[Multiclass], doc: "top-k accuracy: fraction of rows whose class is among the k most probable", aliases: &["top_3_accuracy"], computation: MetricComputation::Sums(|sums| sums.top_k_accuracy(3)), ..HIGHER_IS_BETTER },
    MetricDefinition { name: "accuracy@5", tasks: &[Multiclass], doc: "top-k accuracy: fraction of rows whose class is among the k most probable", aliases: &["top_5_accuracy"], computation: MetricComputation::Sums(|sums| sums.top_k_accuracy(5)), ..HIGHER_IS_BETTER },

    MetricDefinition { name: "silhouette", tasks: &[Cluster], default_for: &[Cluster], doc: "mean of (b − a) / max(a, b), where a and b are a row's mean squared distances to the rows of its own cluster and \
         of the nearest other cluster", aliases: &["silhouette_score"], computation: MetricComputation::Dedicated, ..HIGHER_IS_BETTER },
    MetricDefinition { name: "sse", tasks: &[Cluster], default_for: &[Cluster], doc: "weighted sum of squared distances to the cluster centers", aliases: &["inertia", "wssse", "training_cost"], computation: MetricComputation::Dedicated, ..LOWER_IS_BETTER },
    MetricDefinition { name: "mean_squared_distance", tasks: &[Cluster], doc: "weighted mean of squared distances to the cluster centers", computation: MetricComputation::Dedicated, ..LOWER_IS_BETTER },
    MetricDefinition { name: "davies_bouldin", tasks: &[Cluster], doc: "Davies-Bouldin index: mean over the clusters of the largest ratio of two clusters' scatter to their distance", aliases: &["davies_bouldin_index", "davies_bouldin_score"], computation: MetricComputation::Dedicated, ..LOWER_IS_BETTER },
    MetricDefinition { name: "log_likelihood", tasks: &[Cluster], doc: "mean log-likelihood of the rows under a Gaussian mixture", computation: MetricComputation::Dedicated, ..HIGHER_IS_BETTER },
    MetricDefinition { name: "perplexity", tasks: &[PredictionTask::Topics], default_for: &[PredictionTask::Topics], doc: "exp(−bound / words), from the variational lower bound on the log-likelihood of the documents", computation: MetricComputation::Dedicated, ..LOWER_IS_BETTER },
    MetricDefinition { name: "concordance", tasks: &[PredictionTask::Survival], default_for: &[PredictionTask::Survival], doc: "Harrell's C: the fraction of comparable pairs in which the earlier event has the higher risk score; a split of more than 262,144 rows is sampled", aliases: &["c_index", "concordance_index"], computation: MetricComputation::Dedicated, ..HIGHER_IS_BETTER },
    MetricDefinition { name: "loss", tasks: &[PredictionTask::Custom], default_for: &[PredictionTask::Custom], doc: "the module's mean loss in evaluation mode; its other metrics are reported with it", computation: MetricComputation::Dedicated, ..LOWER_IS_BETTER },
];

/// Metric names that are reserved but not implemented yet.
pub const UNIMPLEMENTED_METRICS: &[&str] = &["auc_ovo", "confusion", "median_absolute_error", "explained_variance"];

/// Returns all built-in metrics.
pub fn all_metrics() -> impl Iterator<Item = &'static MetricDefinition> {
    METRICS.iter().chain(INTERVAL_METRICS).chain(&learning_to_rank::QUERY_METRICS).chain(TOP_K_METRICS.as_flattened())
}

/// Returns the metrics of a task.
pub fn metrics_for_task(task: PredictionTask) -> impl Iterator<Item = &'static MetricDefinition> {
    all_metrics().filter(move |metric| metric.tasks.contains(&task))
}

/// Returns the names of all metrics of a task.
pub fn metric_names(task: PredictionTask) -> Vec<&'static str> {
    metrics_for_task(task).map(|metric| metric.name).collect()
}

/// Returns the names of the metrics that a task reports when the job lists none.
pub fn default_metric_names(task: PredictionTask) -> Vec<&'static str> {
    metrics_for_task(task).filter(|metric| metric.default_for.contains(&task)).map(|metric| metric.name).collect()
}

/// Returns the metrics to suggest in place of one that the task does not have: its averaged variants (such as
/// `f1_macro` for `f1`) if there are any, and otherwise all metrics of the task.
pub fn suggest_metrics(task: PredictionTask, name: &str) -> Vec<&'static str> {
    let canonical = canonical_name(name);
    let is_average = |name: &&str| name.strip_prefix(canonical).is_some_and(|suffix| suffix.starts_with('_'));
    let averages: Vec<_> = metric_names(task).into_iter().filter(is_average).collect();
    if averages.is_empty() { metric_names(task) } else { averages }
}

/// Maps another tool's name for a metric to Sheaf's name. Unknown names are returned unchanged.
pub fn canonical_name(name: &str) -> &str {
    if all_metrics().any(|metric| metric.name == name) {
        return name;
    }
    let matches_name = |metric: &&MetricDefinition| {
        metric.aliases.iter().chain([&metric.name]).any(|alias| normalize_metric_name(alias) == normalize_metric_name(name))
    };
    all_metrics().find(matches_name).map_or(name, |metric| metric.name)
}

/// Normalizes a metric name for comparison. Case and punctuation are ignored, except for a cutoff such as that of
/// `ndcg@10`.
fn normalize_metric_name(name: &str) -> String {
    let (name, cutoff) = name.split_once('@').map_or((name, None), |(name, cutoff)| (name, Some(cutoff)));
    sheaf_errors::suggest::normalize_name(name) + &cutoff.map(|cutoff| format!("@{cutoff}")).unwrap_or_default()
}

/// Returns the metric whose negation other tools call `name`, such as `log_loss` for `neg_log_loss`.
pub fn find_negated_metric(name: &str) -> Option<&'static MetricDefinition> {
    all_metrics().find(|metric| metric.negated_aliases.contains(&name))
}

impl MetricDefinition {
    /// Looks up a metric of a task by its name or an alias. The error for an unknown name lists the valid ones.
    pub fn parse(task: PredictionTask, name: &str) -> Result<&'static MetricDefinition, LearnError> {
        let canonical = canonical_name(name);
        if let Some(metric) = metrics_for_task(task).find(|metric| metric.name == canonical) {
            return Ok(metric);
        }
        if let Some(metric) = find_negated_metric(name) {
            let message = format!("`{name}` is not supported; use `{}`, which has the opposite sign", metric.name);
            return Err(LearnError::param("metrics", message));
        }
        let message = match all_metrics().any(|metric| metric.name == canonical) {
            true => format!("`{name}` is not a metric of task {}", task.name()),
            false => format!("`{name}` is not a known metric"),
        };
        Err(LearnError::param("metrics", message).hint(format!("use one of: {}", suggest_metrics(task, name).join(", "))))
    }
}

#[cfg(test)]
mod tests {
    use sheaf_model_spec::task::TASKS;

    use super::*;

    #[test]
    fn metric_names_are_unique_per_task() {
        for task in TASKS.iter().map(|task_info| task_info.task).filter(|task| task.has_metrics()) {
            let names = metric_names(task);
            assert!(names.iter().enumerate().all(|(i, name)| !names[..i].contains(name)), "{names:?}");
            assert!(!default_metric_names(task).is_empty() && default_metric_names(task).iter().all(|name| names.contains(name)));
        }
        for metric in all_metrics() {
            assert_eq!(canonical_name(metric.name), metric.name);
            assert!(!metric.doc.is_empty() && !UNIMPLEMENTED_METRICS.contains(&metric.name), "{}", metric.name);
            for name in metric.aliases {
                assert_eq!(canonical_name(name), metric.name, "{name}");
            }
        }
        let higher_is_better = |task, name| MetricDefinition::parse(task, name).map(|metric| metric.higher_is_better);
        assert_eq!(
            (higher_is_better(PredictionTask::Binary, "auc"), higher_is_better(PredictionTask::Regression, "RMSE")),
            (Ok(true), Ok(false))
        );
        assert_eq!(default_metric_names(PredictionTask::Ranking), ["ndcg", "ndcg@5", "ndcg@10", "map@10", "mrr"]);
    }

    #[test]
    fn invalid_metric_names_get_suggestions() {
        let parse = |task, name| MetricDefinition::parse(task, name).map(|metric| metric.name).map_err(|e| e.to_string());
        assert_eq!(parse(PredictionTask::Binary, "auc"), Ok("auc"));
        assert_eq!(parse(PredictionTask::Binary, "areaUnderROC"), Ok("auc"));
        let negated = "metrics: `neg_log_loss` is not supported; use `log_loss`, which has the opposite sign";
        assert_eq!(parse(PredictionTask::Binary, "neg_log_loss"), Err(negated.into()));
        let suggestions = format!("use one of: {}", metric_names(PredictionTask::Regression).join(", "));
        assert!(suggestions.starts_with("use one of: rmse, mae, r2, mse"));
        let wrong_task = format!("metrics: `auc` is not a metric of task regression; {suggestions}");
        assert_eq!(parse(PredictionTask::Regression, "auc"), Err(wrong_task));
        assert_eq!(
            parse(PredictionTask::Regression, "map"),
            Err(format!("metrics: `map` is not a metric of task regression; {suggestions}"))
        );
        assert_eq!(
            parse(PredictionTask::Regression, "gini"),
            Err(format!("metrics: `gini` is not a known metric; {suggestions}"))
        );
        let averages = "is not a metric of task multiclass; use one of: f1_macro, f1_micro, f1_weighted";
        for f1 in ["f1", "f1_score"] {
            assert_eq!(parse(PredictionTask::Multiclass, f1), Err(format!("metrics: `{f1}` {averages}")));
        }
        assert_eq!(parse(PredictionTask::Multiclass, "weightedF1"), Ok("f1_weighted"));
        assert!(
            parse(PredictionTask::Multiclass, "roc_auc").is_err_and(|e| e.ends_with("use one of: auc_ovr, auc_ovr_weighted"))
        );
        assert!(parse(PredictionTask::Binary, "f1_macro").is_err_and(|e| e.contains("recall, f1")));
        assert_eq!(parse(PredictionTask::Ranking, "meanAveragePrecision"), Ok("map"));
        assert!(parse(PredictionTask::Ranking, "ndcg@11").is_err());
    }
}
