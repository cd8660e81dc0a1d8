//! Top-k ranking metrics of recommenders, defined as in Spark's `RankingMetrics`.
//!
//! Each metric compares a user's recommendations with the relevant items among that user's held-out rows, and is
//! averaged over the users who have any. [`evaluator`] computes them on the cluster.

pub(super) mod evaluator;

use sheaf_model_spec::task::PredictionTask::Recommendation;
use sheaf_numeric::math::ln;

use super::definition::{MetricComputation, MetricDefinition};

fn compute_ndcg(ranks: &[usize], relevant: usize, k: usize) -> f64 {
    let add_gain = |sum: f64, rank: usize| sum + 1.0 / ln(rank as f64 + 1.0);
    ranks.iter().copied().fold(0.0, add_gain) / (1..=relevant.min(k)).fold(0.0, add_gain)
}

fn compute_average_precision(ranks: &[usize], relevant: usize, k: usize) -> f64 {
    (1..).zip(ranks).fold(0.0, |sum, (hits, rank)| sum + f64::from(hits) / *rank as f64) / relevant.min(k) as f64
}

/// Defines a metric for each cutoff. The one at 10 is a default.
macro_rules! at_cutoffs {
    ($name:literal, $formula:expr, $doc:literal) => { at_cutoffs!($name, $formula, $doc, 1 5 10 20 50 100) };
    ($name:literal, $formula:expr, $doc:literal, $($k:literal)*) => {
        [$(MetricDefinition {
            name: concat!($name, "@", $k),
            tasks: &[Recommendation],
            default_for: if matches!($k, 10) { &[Recommendation] } else { &[] },
            higher_is_better: true,
            aliases: &[],
            negated_aliases: &[],
            doc: $doc,
            computation: MetricComputation::TopK($k, $formula),
        },)*]
    };
}

/// All metrics of recommendations.
#[rustfmt::skip]
pub(super) static TOP_K_METRICS: [[MetricDefinition; 6]; 5] = [
    at_cutoffs!("ndcg", compute_ndcg, "normalized discounted cumulative gain of a user's top k recommendations, with gain 1 for each relevant item"),
    at_cutoffs!("map", compute_average_precision, "mean average precision of a user's top k recommendations"),
    at_cutoffs!("precision", |ranks, _, k| ranks.len() as f64 / k as f64, "number of relevant items in a user's top k recommendations, divided by k"),
    at_cutoffs!("recall", |ranks, relevant, _| ranks.len() as f64 / relevant as f64, "fraction of a user's relevant items that are in the top k recommendations"),
    at_cutoffs!("hit_rate", |ranks, _, _| ranks.len().min(1) as f64, "fraction of users with a relevant item in their top k recommendations"),
];

#[cfg(test)]
mod tests {
    use super::*;
    use crate::metrics::definition::TopKFormula;

    /// The three users of Spark's `RankingMetrics` example. Spark counts the third, who has no relevant item, as zero.
    #[test]
    fn metrics_match_the_example_of_spark() {
        let mean = |formula: TopKFormula, k: usize| {
            let users: [&[usize]; 2] = [&[1, 3, 6, 9, 10], &[2, 5, 7]];
            users.iter().map(|ranks| formula(&ranks[..ranks.partition_point(|rank| *rank <= k)], ranks.len(), k)).sum::<f64>()
                / 3.0
        };
        let actual = [
            mean(compute_average_precision, 10),
            mean(compute_average_precision, 2),
            mean(compute_ndcg, 5),
            mean(compute_ndcg, 10),
        ];
        assert!(actual.iter().zip([0.355_026, 0.25, 0.328_788, 0.487_913]).all(|(a, b)| (a - b).abs() < 1e-6), "{actual:?}");
    }
}
