//! Target summary: the `target_summary` pass collects the statistics needed to validate a numeric target and the row
//! weights before fitting.
//!
//! For each data split, it reports the missing and infinite values, the range, the mean, the counts of classes 0 and 1,
//! and the sum of the weights.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use sheaf_errors::LearnError;
use sheaf_learn_core::program::{DistributedProgram, ErasedAlgorithm, ProgramSpec};
use sheaf_learn_core::shard::{DataSplit, EncodedShard, SharedSlice};
use sheaf_numeric::partial::MergeablePartial;

use super::compensated::CompensatedSum;
use super::moments::{ColumnMoments, NumericMoments};
use super::{BySplit, SinglePass, SinglePassAlgorithm, parse_params, per_split};

/// The result of `target_summary`.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct TargetSummaryOutput {
    /// The summary of each data split. Splits without rows are absent.
    #[serde(rename = "segments")]
    pub splits: BTreeMap<String, TargetSummary>,
}

/// The target and weight statistics of one data split.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct TargetSummary {
    /// Number of rows.
    pub rows: u64,
    /// Rows whose target is null or NaN.
    pub missing: u64,
    /// Rows whose target is infinite.
    pub non_finite: u64,
    /// Smallest finite target.
    pub min: Option<f64>,
    /// Largest finite target.
    pub max: Option<f64>,
    /// Mean of the finite targets, unweighted.
    pub mean: Option<f64>,
    /// The unweighted population variance of the finite targets.
    pub variance: Option<f64>,
    /// Rows whose target is 0.
    pub zeros: u64,
    /// Rows whose target is 1.
    pub ones: u64,
    /// The sum of the finite weights, or the number of rows if there is no weight column.
    pub weight_sum: f64,
    /// Rows whose weight is below 0.
    pub negative_weights: u64,
    /// Rows whose weight is missing or infinite.
    pub unusable_weights: u64,
}

#[derive(Serialize, Deserialize)]
struct TargetPartial {
    has_target: bool,
    target: NumericMoments,
    zeros: u64,
    ones: u64,
    weight_sum: CompensatedSum,
    negative_weights: u64,
    unusable_weights: u64,
}

impl TargetPartial {
    fn from_columns(target: Option<&[f64]>, weight: Option<&[f64]>, rows: usize) -> Self {
        let count = |values: &[f64], predicate: fn(f64) -> bool| values.iter().filter(|v| predicate(**v)).count() as u64;
        let values = target.unwrap_or_default();
        let weights = weight.unwrap_or_default();
        let weight_sum = match weight {
            Some(weights) => CompensatedSum::from_terms(weights.iter().copied().filter(|w| w.is_finite())),
            None => CompensatedSum::from_terms([rows as f64]),
        };
        Self {
            has_target: target.is_some(),
            target: NumericMoments::from_values(values),
            zeros: count(values, |v| v == 0.0),
            ones: count(values, |v| v == 1.0),
            weight_sum,
            negative_weights: count(weights, |w| w < 0.0),
            unusable_weights: count(weights, |w| !w.is_finite()),
        }
    }
}

impl MergeablePartial for TargetPartial {
    fn merge(&mut self, right: Self) {
        self.has_target &= right.has_target;
        self.target.merge(right.target);
        self.zeros += right.zeros;
        self.ones += right.ones;
        self.weight_sum.merge(right.weight_sum);
        self.negative_weights += right.negative_weights;
        self.unusable_weights += right.unusable_weights;
    }
}

impl From<TargetPartial> for TargetSummary {
    fn from(partial: TargetPartial) -> Self {
        let target = ColumnMoments::new("target", &partial.target);
        Self {
            rows: target.rows,
            missing: target.missing,
            non_finite: target.infinite,
            min: target.min,
            max: target.max,
            mean: target.mean,
            variance: target.variance,
            zeros: partial.zeros,
            ones: partial.ones,
            weight_sum: partial.weight_sum.value(),
            negative_weights: partial.negative_weights,
            unusable_weights: partial.unusable_weights,
        }
    }
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Params {}

struct TargetSummaryPass;

impl SinglePass for TargetSummaryPass {
    type Partial = BySplit<TargetPartial>;
    type Output = TargetSummaryOutput;

    fn compute_partial(&self, shard: &EncodedShard) -> Option<Self::Partial> {
        per_split(shard, |rows| {
            let slice_rows = |values: &'_ Option<SharedSlice<f64>>| values.as_ref().map(|v| v[rows.clone()].to_vec());
            TargetPartial::from_columns(slice_rows(&shard.target).as_deref(), slice_rows(&shard.weight).as_deref(), rows.len())
        })
    }

    fn finalize(&self, total: Option<Self::Partial>) -> Result<TargetSummaryOutput, LearnError> {
        let partials = DataSplit::ALL.into_iter().zip(total.into_iter().flatten());
        let mut splits = BTreeMap::new();
        for (split, partial) in partials.filter_map(|(s, p)| p.map(|p| (s, p))) {
            if !partial.has_target {
                return Err(LearnError::Data("the rows have no target: set `columns.target`".into()));
            }
            let summary = TargetSummary::from(partial);
            if !summary.weight_sum.is_finite() {
                return Err(LearnError::Data("the weights overflow when they are summed: scale them down".into()));
            }
            splits.insert(split.name().to_owned(), summary);
        }
        Ok(TargetSummaryOutput { splits })
    }
}

/// Builds the `target_summary` pass, which accepts no parameters.
pub fn build(spec: &ProgramSpec) -> Result<Box<dyn DistributedProgram>, LearnError> {
    let Params {} = parse_params(spec)?;
    Ok(Box::new(ErasedAlgorithm(SinglePassAlgorithm(TargetSummaryPass))))
}
