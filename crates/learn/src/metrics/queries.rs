//! Learning-to-rank metrics: NDCG, MAP, MRR and recall at k.
//!
//! Each metric is a weighted mean over query groups. A query group never spans shards or data splits, so each shard
//! contributes plain sums. Rows with equal scores keep their canonical order. As in LightGBM, a query without relevant
//! rows scores 1.

use serde::{Deserialize, Serialize};

use super::MetricsOutput;
use super::scoring::Segments;
use super::table::{Metric, of_queries};
use crate::algorithm::{Algorithm, LearnError, Merge, Progress};
use crate::query::{self, MOST_LABEL, Ranked, is_label, runs};
use crate::shard::{EncodedShard, Segment};
use crate::statistics::PerSegment;
use crate::statistics::compensated::Compensated;

/// The kind of a per-query metric.
#[derive(Debug, Clone, Copy)]
pub(super) enum Measure {
    /// Normalized discounted cumulative gain, with gains 2^label − 1.
    Ndcg,
    /// Average precision.
    Map,
    /// 1 / rank of the first relevant row.
    Mrr,
    /// The fraction of the relevant rows that are retrieved.
    Recall,
}

/// A per-query metric with an optional cutoff.
#[derive(Debug, Clone, Copy)]
pub(super) struct QueryMetric {
    /// The kind of metric.
    pub measure: Measure,
    /// The number of top ranks to consider, or `None` for all.
    pub at: Option<u32>,
}

/// All learning-to-rank metrics.
#[rustfmt::skip]
pub(super) const ROWS: [Metric; 20] = {
    use Measure::{Map, Mrr, Ndcg, Recall};
    const NDCG: &str = "normalized discounted cumulative gain of the top k results, with gains 2^label − 1";
    const MAP: &str = "mean average precision of the top k results";
    const RECALL: &str = "fraction of a query's relevant rows that are in the top k results";
    [
        Metric { same: &["ndcg_score"], ..row("ndcg", Ndcg, None, true, "normalized discounted cumulative gain of all results, with gains 2^label − 1") },
        row("ndcg@1", Ndcg, Some(1), false, NDCG),
        row("ndcg@3", Ndcg, Some(3), false, NDCG),
        row("ndcg@5", Ndcg, Some(5), true, NDCG),
        row("ndcg@10", Ndcg, Some(10), true, NDCG),
        row("ndcg@20", Ndcg, Some(20), false, NDCG),
        row("ndcg@100", Ndcg, Some(100), false, NDCG),
        Metric { same: &["mean_average_precision"], ..row("map", Map, None, false, "mean average precision of all results") },
        row("map@1", Map, Some(1), false, MAP),
        row("map@3", Map, Some(3), false, MAP),
        row("map@5", Map, Some(5), false, MAP),
        row("map@10", Map, Some(10), true, MAP),
        row("map@100", Map, Some(100), false, MAP),
        Metric { same: &["mean_reciprocal_rank"], ..row("mrr", Mrr, None, true, "mean reciprocal rank: the mean of 1 / rank of the first relevant row") },
        row("recall@1", Recall, Some(1), false, RECALL),
        row("recall@3", Recall, Some(3), false, RECALL),
        row("recall@5", Recall, Some(5), false, RECALL),
        row("recall@10", Recall, Some(10), false, RECALL),
        row("recall@20", Recall, Some(20), false, RECALL),
        row("recall@100", Recall, Some(100), false, RECALL),
    ]
};

const fn row(name: &'static str, measure: Measure, at: Option<u32>, usual: bool, doc: &'static str) -> Metric {
    of_queries(name, usual, doc, QueryMetric { measure, at })
}

impl QueryMetric {
    fn of(self, ranked: &Ranked) -> f64 {
        let at = self.at.map_or(usize::MAX, |at| at as usize);
        match self.measure {
            Measure::Ndcg => ranked.ndcg(at),
            Measure::Map => ranked.average_precision(at),
            Measure::Mrr => ranked.reciprocal_rank(),
            Measure::Recall => ranked.recall(at),
        }
    }
}

/// A function that returns the score of every row of a shard.
pub(super) type Scores = dyn Fn(&EncodedShard) -> Vec<f64> + Send + Sync;

/// The single-step algorithm that computes learning-to-rank metrics over shards.
pub(super) struct QueryMetrics {
    /// Returns the scores of all rows of a shard. The result is shorter if the shard cannot be scored.
    pub scores: Box<Scores>,
    /// The metrics to compute, with their names.
    pub metrics: Vec<(&'static str, QueryMetric)>,
    /// The data splits to evaluate.
    pub segments: Segments,
}

/// Sums over the queries of one data split.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(super) struct Sums {
    rows: u64,
    weight: Compensated,
    /// Σ weight · value of each metric.
    values: Vec<Compensated>,
    /// The numbers of rows with an invalid label, weight and score.
    faults: [u64; 3],
}

impl Merge for Sums {
    fn merge(&mut self, right: Self) {
        self.rows += right.rows;
        self.weight += right.weight;
        self.values.iter_mut().zip(right.values).for_each(|(l, r)| *l += r);
        self.faults.iter_mut().zip(right.faults).for_each(|(l, r)| *l += r);
    }
}

/// The partial result of one or more shards.
#[derive(Debug, Serialize, Deserialize)]
pub(super) enum Partial {
    Sums(Box<PerSegment<Sums>>),
    /// The shard has no target, no query column, or non-numeric scores.
    Unfit,
}

impl Merge for Partial {
    fn merge(&mut self, right: Self) {
        match (self, right) {
            (Partial::Sums(left), Partial::Sums(right)) => left.merge(*right),
            (left, _) => *left = Partial::Unfit,
        }
    }
}

impl QueryMetrics {
    fn sums(&self, shard: &EncodedShard, scores: &[f64], target: &[f64], queries: &[u32], segment: Segment) -> Option<Sums> {
        let rows = shard.range(segment);
        if rows.is_empty() || !self.segments[segment as usize] {
            return None;
        }
        let mut sums =
            Sums { rows: rows.len() as u64, values: vec![Compensated::default(); self.metrics.len()], ..Sums::default() };
        let mut ranked = Ranked::default();
        for run in runs(queries, rows) {
            let (scores, target) = (&scores[run.clone()], &target[run.clone()]);
            let weights = shard.weight.as_ref().map(|w| &w[run]);
            let faults = faults(scores, target, weights);
            sums.faults.iter_mut().zip(faults).for_each(|(sum, own)| *sum += own);
            if faults != [0; 3] {
                continue;
            }
            ranked.rank(scores, target);
            let weight = query::weight(weights);
            sums.weight.add(weight);
            self.metrics.iter().zip(&mut sums.values).for_each(|((_, metric), sum)| sum.add(weight * metric.of(&ranked)));
        }
        Some(sums)
    }
}

fn faults(scores: &[f64], target: &[f64], weights: Option<&[f64]>) -> [u64; 3] {
    let count = |bad: usize| bad as u64;
    [
        count(target.iter().filter(|y| !is_label(**y, MOST_LABEL)).count()),
        count(weights.map_or(0, |w| w.iter().filter(|w| !(w.is_finite() && **w >= 0.0)).count())),
        count(scores.iter().filter(|score| !score.is_finite()).count()),
    ]
}

/// Returns an error if any rows cannot be evaluated. The message gives their count and a fix.
fn check(segment: Segment, sums: &Sums) -> Result<(), LearnError> {
    let cases = [
        "a target that is not an integer from 0 to 31: convert it in `prepare`",
        "a missing, infinite or negative weight: correct the weights",
        "no finite prediction: impute missing features and clip extreme values",
    ];
    match sums.faults.iter().zip(cases).find(|(rows, _)| **rows > 0) {
        Some((rows, what)) => Err(LearnError::Data(format!("{rows} rows of the {} split have {what}", segment.name()))),
        None => Ok(()),
    }
}

impl Algorithm for QueryMetrics {
    type State = PerSegment<Sums>;
    type Message = ();
    type Chapter = ();
    type Local = ();
    type Partial = Partial;
    type Output = MetricsOutput;

    fn start(&self) -> Result<Self::State, LearnError> {
        Ok(Default::default())
    }

    fn message(&self, _: &Self::State) {}

    fn partial(&self, (): &(), _: &[()], shard: &EncodedShard, (): &()) -> Option<Partial> {
        if shard.rows == 0 {
            return None;
        }
        let (Some(target), Some(queries)) = (&shard.target, &shard.query) else { return Some(Partial::Unfit) };
        let scores = (self.scores)(shard);
        let weights = shard.weight.as_ref().map_or(shard.rows, |w| w.len());
        if [scores.len(), target.len(), queries.len(), weights] != [shard.rows; 4] {
            return Some(Partial::Unfit);
        }
        Some(Partial::Sums(Box::new(Segment::ALL.map(|segment| self.sums(shard, &scores, target, queries, segment)))))
    }

    fn update(&self, state: &mut Self::State, total: Option<Partial>) -> Result<Progress, LearnError> {
        match total {
            None => {}
            Some(Partial::Unfit) => {
                let message = "cannot rank the rows: they have no target or query, their scores are not numeric, or their columns do not match the model";
                return Err(LearnError::Data(message.into()));
            }
            Some(Partial::Sums(total)) => {
                for (segment, sums) in Segment::ALL.into_iter().zip(total.iter()) {
                    sums.as_ref().map_or(Ok(()), |sums| check(segment, sums))?;
                }
                *state = *total;
            }
        }
        Ok(Progress::Done)
    }

    fn finish(&self, state: Self::State) -> Result<MetricsOutput, LearnError> {
        let mut output = MetricsOutput::default();
        for (segment, sums) in Segment::ALL.into_iter().zip(state) {
            let Some(sums) = sums else { continue };
            let name = segment.name().to_owned();
            output.rows.insert(name.clone(), sums.rows);
            let weight = sums.weight.value();
            let values = output.segments.entry(name.clone()).or_default();
            for ((name_of, _), sum) in self.metrics.iter().zip(&sums.values) {
                let reason = match weight {
                    _ if !weight.is_finite() => "the sum of the weights is too large to represent",
                    _ if weight <= 0.0 => "all weights are 0",
                    _ => {
                        values.insert((*name_of).to_owned(), Some(sum.value() / weight));
                        continue;
                    }
                };
                values.insert((*name_of).to_owned(), None);
                output.undefined.entry(name.clone()).or_default().insert((*name_of).to_owned(), reason.to_owned());
            }
        }
        Ok(output)
    }
}
