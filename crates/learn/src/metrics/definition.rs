//! Metric definitions: the properties of a built-in metric, and the statistics that it is computed from.

use sheaf_model_spec::task::PredictionTask;

use super::auc::ThresholdScan;
use super::binary_confusion::BinaryConfusion;
use super::lift::GainsScan;
use super::multiclass::ConfusionTotals;
use super::outcome::MetricOutcome;
use super::sums::MetricSums;

/// The definition of a built-in metric.
#[derive(Debug)]
pub struct MetricDefinition {
    /// The name used in job files and results.
    pub name: &'static str,
    /// The tasks that this metric applies to.
    pub tasks: &'static [PredictionTask],
    /// The tasks that report this metric by default, when the job lists no metrics.
    pub default_for: &'static [PredictionTask],
    /// True if a larger value means a better model.
    pub higher_is_better: bool,
    /// The names that other tools use for this metric.
    pub aliases: &'static [&'static str],
    /// The names that other tools use for the negated metric. They are rejected, because a threshold would have the
    /// wrong sign.
    pub negated_aliases: &'static [&'static str],
    /// The description shown to users.
    pub doc: &'static str,
    pub(super) computation: MetricComputation,
}

/// The input that a metric is computed from, and the function that computes it.
#[derive(Debug, Clone, Copy)]
pub(super) enum MetricComputation {
    /// The sum of the per-row losses.
    Loss,
    /// Other sums over rows.
    Sums(fn(&MetricSums) -> MetricOutcome),
    /// The binary confusion matrix.
    Confusion(fn(&BinaryConfusion) -> MetricOutcome),
    /// The mean of a per-row term. Holds the term as a function of prediction and target, the reason to report if it is
    /// NaN, and the function that turns the mean into the metric.
    Term(fn(f64, f64) -> f64, &'static str, fn(&MetricSums, f64) -> MetricOutcome),
    /// The mean of a per-row term, as a function of the bounds of the prediction interval, the target and the level.
    Interval(fn([f64; 2], f64, f64) -> f64),
    /// The class weights among the highest-scoring rows (gains, lift and KS).
    Gains(fn(&GainsScan) -> MetricOutcome),
    /// The rows sorted by score.
    Ranks(fn(&ThresholdScan) -> MetricOutcome),
    /// The multiclass confusion matrix.
    Classes(fn(&ConfusionTotals) -> MetricOutcome),
    /// The mean one-vs-rest AUC, optionally weighted by class support.
    OneVsRestAuc { weighted: bool },
    /// The ranking within each query group.
    Queries(QueryMetric),
    /// The top k recommendations of each user.
    TopK(usize, TopKFormula),
    /// The task has an evaluator of its own.
    Dedicated,
}

/// A per-query metric with an optional cutoff.
#[derive(Debug, Clone, Copy)]
pub(super) struct QueryMetric {
    /// The kind of metric.
    pub kind: QueryMetricKind,
    /// The number of top ranks to consider, or `None` for all.
    pub cutoff: Option<u32>,
}

/// The kind of a per-query metric.
#[derive(Debug, Clone, Copy)]
pub(super) enum QueryMetricKind {
    /// Normalized discounted cumulative gain, with gains 2^label − 1.
    Ndcg,
    /// Average precision.
    Map,
    /// 1 / rank of the first relevant row.
    Mrr,
    /// The fraction of the relevant rows that are retrieved.
    Recall,
}

/// Computes a user's metric from the 1-based ranks of the relevant items in the top k, the number of all relevant items,
/// and k.
pub(super) type TopKFormula = fn(&[usize], usize, usize) -> f64;

/// Defaults for the registry's entries. Each entry overrides the name, tasks, description and computation.
pub(super) const HIGHER_IS_BETTER: MetricDefinition = MetricDefinition {
    name: "",
    tasks: &[],
    default_for: &[],
    higher_is_better: true,
    aliases: &[],
    negated_aliases: &[],
    doc: "",
    computation: MetricComputation::OneVsRestAuc { weighted: false },
};
pub(super) const LOWER_IS_BETTER: MetricDefinition = MetricDefinition { higher_is_better: false, ..HIGHER_IS_BETTER };

/// Defines a learning-to-rank metric.
pub(super) const fn define_query_metric(
    name: &'static str,
    is_default: bool,
    doc: &'static str,
    metric: QueryMetric,
) -> MetricDefinition {
    let default_for: &[PredictionTask] = if is_default { &[PredictionTask::Ranking] } else { &[] };
    MetricDefinition {
        name,
        tasks: &[PredictionTask::Ranking],
        default_for,
        doc,
        computation: MetricComputation::Queries(metric),
        ..HIGHER_IS_BETTER
    }
}

impl MetricDefinition {
    /// Returns the function that computes this metric from a binary confusion matrix, if the metric depends on a
    /// threshold.
    pub fn confusion_fn(&self) -> Option<fn(&BinaryConfusion) -> MetricOutcome> {
        if let MetricComputation::Confusion(compute) = self.computation { Some(compute) } else { None }
    }

    /// Returns true if this metric needs the rows sorted by score.
    pub(super) fn is_ranked(&self) -> bool {
        matches!(
            self.computation,
            MetricComputation::Ranks(_) | MetricComputation::Gains(_) | MetricComputation::OneVsRestAuc { .. }
        )
    }
}
