//! Evaluation curves: the data behind the plots in a model report.
//!
//! For probabilities, this is a histogram of both classes by score, from which ROC and precision-recall curves can be
//! drawn. For regression, it is a sample of (prediction, target) pairs. No metric is computed from this data.

use std::ops::AddAssign;

use serde::{Deserialize, Serialize};
use sheaf_learn_statistics::{SortedRuns, merge_runs};
use sheaf_model_spec::task::PredictionTask;
use sheaf_numeric::partial::MergeablePartial;

use super::scored_rows::ScoredRows;

/// The resolution limit, 2⁻³⁰. All probabilities closer than this to 0 share a bin, and so do those this close to 1.
const MIN_PROBABILITY: f64 = 9.313_225_746_154_785e-10;
/// The number of low bits dropped from a probability to get its bin. The exponent and four bits of the mantissa remain.
const BIN_SHIFT: u32 = 48;
/// The approximate number of points of a curve.
const CURVE_POINTS: f64 = 100.0;
/// The number of rows sampled for a regression plot.
const SAMPLE_ROWS: usize = 400;

/// The plot data of one data split.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct EvaluationCurve {
    /// The mean score, positive weight and negative weight of each group of rows, in descending order of score.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub scores: Vec<[f64; 3]>,
    /// The prediction and target of each sampled row.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub rows: Vec<[f64; 2]>,
}

/// The weighted sum of the scores in a bin, and the weight of each class.
#[derive(Debug, Clone, Copy, Default, PartialEq, Serialize, Deserialize)]
struct ScoreBin {
    #[serde(rename = "scores")]
    score_sum: f64,
    positive: f64,
    negative: f64,
}

impl ScoreBin {
    fn weight(&self) -> f64 {
        self.positive + self.negative
    }
}

impl AddAssign for ScoreBin {
    fn add_assign(&mut self, other: Self) {
        self.score_sum += other.score_sum;
        self.positive += other.positive;
        self.negative += other.negative;
    }
}

/// Mergeable state from which the [`EvaluationCurve`] of a split is built.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub(super) struct CurveAccumulator {
    #[serde(rename = "cells")]
    bins: SortedRuns<u32, ScoreBin>,
    /// The sampled rows as (priority, prediction, target), in ascending order of priority.
    #[serde(rename = "drawn")]
    sample: Vec<(u64, f64, f64)>,
}

/// Returns the bin of a probability. Bins are logarithmic and equally narrow near 0 and near 1.
fn probability_bin(p: f64) -> u32 {
    let log_bin = |p: f64| ((if p > MIN_PROBABILITY { p } else { MIN_PROBABILITY }).to_bits() >> BIN_SHIFT) as u32;
    let (min_bin, middle_bin) = (log_bin(0.0), log_bin(0.5));
    // Mirror the bins above 0.5, using the distance from 1.
    if p < 0.5 { log_bin(p) - min_bin } else { 2 * (middle_bin - min_bin) + 1 - (log_bin(1.0 - p) - min_bin) }
}

impl CurveAccumulator {
    pub fn from_rows(task: PredictionTask, scored: &ScoredRows<'_>) -> Self {
        let mut out = Self::default();
        match task {
            PredictionTask::Binary | PredictionTask::Anomaly => {
                let mut bins = vec![ScoreBin::default(); probability_bin(1.0) as usize + 1];
                for (score, target, weight) in scored.rows().filter(|(score, _, _)| (0.0..=1.0).contains(score)) {
                    let (positive, negative) = if target == 1.0 { (weight, 0.0) } else { (0.0, weight) };
                    bins[probability_bin(score) as usize] += ScoreBin { score_sum: weight * score, positive, negative };
                }
                out.bins = (0..).zip(bins).filter(|(_, bin)| bin.weight() > 0.0).collect();
            }
            PredictionTask::Regression => {
                let mut sampled: Vec<(u64, f64, f64)> = scored
                    .rows()
                    .enumerate()
                    .map(|(i, (score, target, _))| (sampling_priority(score, target, i), score, target))
                    .collect();
                if sampled.len() > SAMPLE_ROWS {
                    sampled.select_nth_unstable_by_key(SAMPLE_ROWS, |(priority, ..)| *priority);
                }
                out.sample = sampled;
                out.truncate_sample();
            }
            _ => {}
        }
        out
    }

    fn truncate_sample(&mut self) {
        self.sample.truncate(SAMPLE_ROWS);
        self.sample.sort_unstable_by_key(|(priority, ..)| *priority);
    }

    /// Builds the curve, merging adjacent bins into about [`CURVE_POINTS`] points.
    pub fn curve(&self) -> EvaluationCurve {
        let total: f64 = self.bins.iter().map(|(_, bin)| bin.weight()).sum();
        let positive: f64 = self.bins.iter().map(|(_, bin)| bin.positive).sum();
        let (mut scores, mut current_point) = (Vec::new(), ScoreBin::default());
        for (_, bin) in self.bins.iter().rev() {
            current_point += *bin;
            // Also cut by positive weight, because all rows of a rare class may be within the top 1% of the scores.
            if current_point.weight() >= total / CURVE_POINTS || current_point.positive > 4.0 * positive / CURVE_POINTS {
                scores.push(std::mem::take(&mut current_point));
            }
        }
        scores.extend((current_point.weight() > 0.0).then_some(current_point));
        let rows = self.sample.iter().filter(|(_, score, target)| score.is_finite() && target.is_finite());
        EvaluationCurve {
            scores: scores.into_iter().map(|bin| [bin.score_sum / bin.weight(), bin.positive, bin.negative]).collect(),
            rows: rows.map(|(_, score, target)| [*score, *target]).collect(),
        }
    }
}

impl EvaluationCurve {
    /// Returns true if there is nothing to plot.
    pub fn is_empty(&self) -> bool {
        self.scores.is_empty() && self.rows.is_empty()
    }
}

impl MergeablePartial for CurveAccumulator {
    fn merge(&mut self, right: Self) {
        merge_runs(&mut self.bins, right.bins);
        self.sample.extend(right.sample);
        self.sample.sort_by_key(|(priority, ..)| *priority);
        self.sample.truncate(SAMPLE_ROWS);
    }
}

/// Returns a pseudorandom sampling priority from a row's score, target and position in its shard. Uses the SplitMix64
/// finalizer (Steele et al. 2014).
fn sampling_priority(score: f64, target: f64, row: usize) -> u64 {
    let mut x = score.to_bits().rotate_left(17) ^ target.to_bits() ^ (row as u64).wrapping_mul(0x9e37_79b9_7f4a_7c15);
    x = (x ^ (x >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    x = (x ^ (x >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    x ^ (x >> 31)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bins_are_monotonic_in_the_probability() {
        let probabilities = [0.0, 1e-12, 1e-7, 0.001, 0.1, 0.3, 0.499, 0.5, 0.52, 0.9, 0.999, 1.0 - 1e-7, 1.0];
        let bins: Vec<u32> = probabilities.iter().map(|p| probability_bin(*p)).collect();
        assert!(bins.windows(2).all(|pair| pair[0] <= pair[1]), "{bins:?}");
        assert!(bins[2] < bins[3] && bins[6] < bins[7] && bins[10] < bins[11]);
    }

    #[test]
    fn merged_curves_cover_all_rows_and_samples_are_bounded() {
        let scores: Vec<f64> = (0..2_000).map(|i| f64::from(i * 37 % 1_999) / 2_000.0).collect();
        let target: Vec<f64> =
            scores.iter().enumerate().map(|(i, p)| f64::from(*p > f64::from(i as u32 * 7 % 100) / 100.0)).collect();
        let accumulate = |task: PredictionTask, rows: std::ops::Range<usize>| {
            CurveAccumulator::from_rows(
                task,
                &ScoredRows { scores: &scores[rows.clone()], target: &target[rows], positive: 1.0, weight: None },
            )
        };
        let mut merged = accumulate(PredictionTask::Binary, 0..700);
        merged.merge(accumulate(PredictionTask::Binary, 700..2_000));
        let curve = merged.curve();
        let rows: f64 = curve.scores.iter().map(|[_, positive, negative]| positive + negative).sum();
        assert!(rows == 2_000.0 && (40..=101).contains(&curve.scores.len()), "{rows} in {}", curve.scores.len());
        assert!(curve.scores.windows(2).all(|pair| pair[0][0] > pair[1][0]));
        let mut regression = accumulate(PredictionTask::Regression, 0..700);
        regression.merge(accumulate(PredictionTask::Regression, 700..2_000));
        assert_eq!(regression.curve().rows.len(), SAMPLE_ROWS);
    }
}
