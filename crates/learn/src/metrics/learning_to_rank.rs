//! Learning-to-rank metrics: NDCG, MAP, MRR and recall at k.
//!
//! Each metric is a weighted mean over query groups (the rows that are ranked against each other). A query group never
//! spans shards or data splits, so each shard contributes plain sums. Rows with equal scores keep their order in the
//! dataset. As in LightGBM, a query without relevant rows scores 1.

use serde::{Deserialize, Serialize};
use sheaf_errors::LearnError;
use sheaf_learn_core::algorithm::{AlgorithmProgress, DistributedAlgorithm};
use sheaf_learn_core::query_group::{self, MAX_RELEVANCE_LABEL, RankedQuery, is_relevance_label, query_ranges};
use sheaf_learn_core::shard::{DataSplit, EncodedShard};
use sheaf_learn_statistics::BySplit;
use sheaf_learn_statistics::compensated::CompensatedSum;
use sheaf_numeric::partial::MergeablePartial;

use super::MetricsOutput;
use super::definition::{MetricDefinition, QueryMetric, QueryMetricKind, define_query_metric};
use super::scoring::SplitSelection;

/// All learning-to-rank metrics.
#[rustfmt::skip]
pub(super) const QUERY_METRICS: [MetricDefinition; 20] = {
    use QueryMetricKind::{Map, Mrr, Ndcg, Recall};
    const NDCG: &str = "normalized discounted cumulative gain of the top k results, with gains 2^label − 1";
    const MAP: &str = "mean average precision of the top k results";
    const RECALL: &str = "fraction of a query's relevant rows that are in the top k results";
    [
        MetricDefinition { aliases: &["ndcg_score"], ..define("ndcg", Ndcg, None, true, "normalized discounted cumulative gain of all results, with gains 2^label − 1") },
        define("ndcg@1", Ndcg, Some(1), false, NDCG),
        define("ndcg@3", Ndcg, Some(3), false, NDCG),
        define("ndcg@5", Ndcg, Some(5), true, NDCG),
        define("ndcg@10", Ndcg, Some(10), true, NDCG),
        define("ndcg@20", Ndcg, Some(20), false, NDCG),
        define("ndcg@100", Ndcg, Some(100), false, NDCG),
        MetricDefinition { aliases: &["mean_average_precision"], ..define("map", Map, None, false, "mean average precision of all results") },
        define("map@1", Map, Some(1), false, MAP),
        define("map@3", Map, Some(3), false, MAP),
        define("map@5", Map, Some(5), false, MAP),
        define("map@10", Map, Some(10), true, MAP),
        define("map@100", Map, Some(100), false, MAP),
        MetricDefinition { aliases: &["mean_reciprocal_rank"], ..define("mrr", Mrr, None, true, "mean reciprocal rank: the mean of 1 / rank of the first relevant row") },
        define("recall@1", Recall, Some(1), false, RECALL),
        define("recall@3", Recall, Some(3), false, RECALL),
        define("recall@5", Recall, Some(5), false, RECALL),
        define("recall@10", Recall, Some(10), false, RECALL),
        define("recall@20", Recall, Some(20), false, RECALL),
        define("recall@100", Recall, Some(100), false, RECALL),
    ]
};

/// Defines one entry of [`QUERY_METRICS`]. `is_default` says whether the metric is reported when a job lists no
/// metrics.
const fn define(
    name: &'static str,
    kind: QueryMetricKind,
    cutoff: Option<u32>,
    is_default: bool,
    doc: &'static str,
) -> MetricDefinition {
    define_query_metric(name, is_default, doc, QueryMetric { kind, cutoff })
}

impl QueryMetric {
    fn compute(self, query: &RankedQuery) -> f64 {
        let cutoff = self.cutoff.map_or(usize::MAX, |cutoff| cutoff as usize);
        match self.kind {
            QueryMetricKind::Ndcg => query.ndcg(cutoff),
            QueryMetricKind::Map => query.average_precision(cutoff),
            QueryMetricKind::Mrr => query.reciprocal_rank(),
            QueryMetricKind::Recall => query.recall(cutoff),
        }
    }
}

/// A function that returns the score of every row of a shard.
pub(super) type ShardScoreFn = dyn Fn(&EncodedShard) -> Vec<f64> + Send + Sync;

/// The single-step algorithm that computes learning-to-rank metrics over shards.
pub(super) struct QueryMetrics {
    /// Returns the scores of all rows of a shard. The result is shorter if the shard cannot be scored.
    pub scores: Box<ShardScoreFn>,
    /// The metrics to compute, with their names.
    pub metrics: Vec<(&'static str, QueryMetric)>,
    /// The data splits to evaluate.
    pub splits: SplitSelection,
}

/// Sums over the queries of one data split.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(super) struct QuerySums {
    rows: u64,
    weight: CompensatedSum,
    /// Σ weight · value of each metric.
    values: Vec<CompensatedSum>,
    /// The numbers of rows with an invalid label, weight and score.
    #[serde(rename = "faults")]
    invalid_rows: [u64; 3],
}

impl MergeablePartial for QuerySums {
    fn merge(&mut self, right: Self) {
        self.rows += right.rows;
        self.weight += right.weight;
        self.values.iter_mut().zip(right.values).for_each(|(l, r)| *l += r);
        self.invalid_rows.iter_mut().zip(right.invalid_rows).for_each(|(l, r)| *l += r);
    }
}

/// The partial result of one or more shards.
#[derive(Debug, Serialize, Deserialize)]
pub(super) enum QueryMetricsPartial {
    Sums(Box<BySplit<QuerySums>>),
    /// The shard has no target, no query column, or non-numeric scores.
    InvalidShard,
}

impl MergeablePartial for QueryMetricsPartial {
    fn merge(&mut self, right: Self) {
        match (self, right) {
            (QueryMetricsPartial::Sums(left), QueryMetricsPartial::Sums(right)) => left.merge(*right),
            (left, _) => *left = QueryMetricsPartial::InvalidShard,
        }
    }
}

impl QueryMetrics {
    /// Returns the sums over the queries of one data split, or `None` if the split is empty or is not evaluated.
    fn sums(&self, shard: &EncodedShard, scores: &[f64], target: &[f64], queries: &[u32], split: DataSplit) -> Option<QuerySums> {
        let rows = shard.range(split);
        if rows.is_empty() || !self.splits[split as usize] {
            return None;
        }
        let mut sums = QuerySums {
            rows: rows.len() as u64,
            values: vec![CompensatedSum::default(); self.metrics.len()],
            ..QuerySums::default()
        };
        let mut query = RankedQuery::default();
        for query_rows in query_ranges(queries, rows) {
            let (scores, target) = (&scores[query_rows.clone()], &target[query_rows.clone()]);
            let weights = shard.weight.as_ref().map(|w| &w[query_rows]);
            let invalid_rows = count_invalid_rows(scores, target, weights);
            sums.invalid_rows.iter_mut().zip(invalid_rows).for_each(|(sum, count)| *sum += count);
            if invalid_rows != [0; 3] {
                continue;
            }
            query.rank(scores, target);
            let weight = query_group::query_weight(weights);
            sums.weight.add(weight);
            self.metrics.iter().zip(&mut sums.values).for_each(|((_, metric), sum)| sum.add(weight * metric.compute(&query)));
        }
        Some(sums)
    }
}

/// Returns the numbers of rows with an invalid label, weight and score.
fn count_invalid_rows(scores: &[f64], target: &[f64], weights: Option<&[f64]>) -> [u64; 3] {
    let count = |rows: usize| rows as u64;
    [
        count(target.iter().filter(|y| !is_relevance_label(**y, MAX_RELEVANCE_LABEL)).count()),
        count(weights.map_or(0, |w| w.iter().filter(|w| !(w.is_finite() && **w >= 0.0)).count())),
        count(scores.iter().filter(|score| !score.is_finite()).count()),
    ]
}

/// Returns an error if any rows cannot be evaluated. The message gives their count and a fix.
fn check_invalid_rows(split: DataSplit, sums: &QuerySums) -> Result<(), LearnError> {
    let problems = [
        "a target that is not an integer from 0 to 31: convert it in `prepare`",
        "a missing, infinite or negative weight: correct the weights",
        "no finite prediction: impute missing features and clip extreme values",
    ];
    match sums.invalid_rows.iter().zip(problems).find(|(rows, _)| **rows > 0) {
        Some((rows, problem)) => Err(LearnError::Data(format!("{rows} rows of the {} split have {problem}", split.name()))),
        None => Ok(()),
    }
}

impl DistributedAlgorithm for QueryMetrics {
    type State = BySplit<QuerySums>;
    type StepInput = ();
    type BroadcastVariable = ();
    type ShardState = ();
    type Partial = QueryMetricsPartial;
    type Output = MetricsOutput;

    fn start(&self) -> Result<Self::State, LearnError> {
        Ok(Default::default())
    }

    fn step_input(&self, _: &Self::State) {}

    fn partial(&self, (): &(), _: &[()], shard: &EncodedShard, (): &()) -> Option<QueryMetricsPartial> {
        if shard.rows == 0 {
            return None;
        }
        let (Some(target), Some(queries)) = (&shard.target, &shard.query) else { return Some(QueryMetricsPartial::InvalidShard) };
        let scores = (self.scores)(shard);
        let weight_count = shard.weight.as_ref().map_or(shard.rows, |w| w.len());
        if [scores.len(), target.len(), queries.len(), weight_count] != [shard.rows; 4] {
            return Some(QueryMetricsPartial::InvalidShard);
        }
        Some(QueryMetricsPartial::Sums(Box::new(DataSplit::ALL.map(|split| self.sums(shard, &scores, target, queries, split)))))
    }

    fn update(&self, state: &mut Self::State, total: Option<QueryMetricsPartial>) -> Result<AlgorithmProgress, LearnError> {
        match total {
            None => {}
            Some(QueryMetricsPartial::InvalidShard) => {
                let message = "cannot rank the rows: they have no target or query, their scores are not numeric, or their columns \
                     do not match the model";
                return Err(LearnError::Data(message.into()));
            }
            Some(QueryMetricsPartial::Sums(total)) => {
                for (split, sums) in DataSplit::ALL.into_iter().zip(total.iter()) {
                    sums.as_ref().map_or(Ok(()), |sums| check_invalid_rows(split, sums))?;
                }
                *state = *total;
            }
        }
        Ok(AlgorithmProgress::Done)
    }

    fn finish(&self, state: Self::State) -> Result<MetricsOutput, LearnError> {
        let mut output = MetricsOutput::default();
        for (split, sums) in DataSplit::ALL.into_iter().zip(state) {
            let Some(sums) = sums else { continue };
            let name = split.name().to_owned();
            output.rows.insert(name.clone(), sums.rows);
            let weight = sums.weight.value();
            let values = output.splits.entry(name.clone()).or_default();
            for ((metric_name, _), sum) in self.metrics.iter().zip(&sums.values) {
                let reason = match weight {
                    _ if !weight.is_finite() => "the sum of the weights is too large to represent",
                    _ if weight <= 0.0 => "all weights are 0",
                    _ => {
                        values.insert((*metric_name).to_owned(), Some(sum.value() / weight));
                        continue;
                    }
                };
                values.insert((*metric_name).to_owned(), None);
                output.undefined.entry(name.clone()).or_default().insert((*metric_name).to_owned(), reason.to_owned());
            }
        }
        Ok(output)
    }
}
