//! Partial results of tree training: the values that workers compute from their shards in one step.
//!
//! They contain only integers, maxima, exact sums and ordered rows, so merge order and grouping do not affect the
//! result.

use serde::{Deserialize, Serialize};
use sheaf_learn_core::algorithm::keep_smallest_error;
use sheaf_learn_core::parallel::map_in_pool;
use sheaf_numeric::partial::MergeablePartial;

use super::quantile_leaves::ResidualHistogram;
use super::shard_rows::{ShardRows, merge_shard_rows};
use crate::binning::bin_sample::ColumnSample;
use crate::histogram::{Histogram, is_worth_threads};
use crate::loss::dataset_statistics::TreeDatasetStatistics;
use crate::loss::exact_sum::ExactSum;
use crate::loss::gradient_pair::GradientScale;

/// The partial result of a step.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub enum TreePartial {
    /// The dataset statistics.
    Statistics(Box<TreeDatasetStatistics>),
    /// The sampled values of each requested column.
    Sample(Vec<ColumnSample>),
    /// The gradient statistics and losses.
    Gradients(GradientStatistics),
    /// The histograms of the requested nodes, tree by tree.
    Histograms(#[serde(with = "crate::histogram::wire::list")] Vec<Histogram>),
    /// The exact leaf sums, tree by tree.
    Leaves(Vec<LeafSum>),
    /// The residual histogram of each leaf.
    ResidualCounts(Vec<ResidualHistogram>),
    /// An error, such as a shard that does not match the schema.
    Error(String),
    /// The binned training rows, in the order of their shards.
    Rows(Vec<ShardRows>),
    /// The sums of each feature that gets target statistics.
    CategorySums(Vec<Vec<i64>>),
}

/// The range and spread of the gradients of a set of rows, and their losses.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct GradientStatistics {
    /// The maximum |gradient| and maximum Hessian of each output.
    #[serde(rename = "most")]
    pub max_abs: Vec<[f32; 2]>,
    /// Whether any gradient or Hessian is not finite.
    pub overflow: bool,
    /// The sum of squared gradients and the sum of Hessians of each output, over the training rows.
    #[serde(rename = "spread")]
    pub dispersion_sums: Vec<[ExactSum; 2]>,
    /// The weighted sum of losses over the training rows.
    #[serde(rename = "train")]
    pub train_loss: ExactSum,
    /// The weighted sum of losses over the validation rows.
    #[serde(rename = "validation")]
    pub validation_loss: ExactSum,
}

/// Exact sums of a leaf.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct LeafSum {
    /// The number of rows.
    pub rows: u64,
    /// The gradient sum in fixed point. The unit is 2⁻⁴⁰ times a power of two above the largest gradient, so values
    /// with few significant bits are summed exactly.
    pub gradient: i128,
    /// The Hessian sum, in the same fixed-point format.
    pub hessian: i128,
    /// The sum of the sample weights, scaled by [`super::step_input::BoostingInit::weight_scale`].
    pub weight: i64,
}

/// The number of fixed-point units in the power of two above the largest value: 2⁴⁰.
const FIXED_POINT_SCALE: f64 = 1_099_511_627_776.0;

/// Returns the smallest power of two that is greater than the positive number `x`.
fn power_of_two_above(x: f64) -> f64 {
    // Increment the exponent and clear the 52 fraction bits.
    f64::from_bits(((x.to_bits() >> 52) + 1) << 52)
}

impl LeafSum {
    /// Returns the factors that convert gradients and Hessians to fixed point.
    pub fn factors(scale: GradientScale) -> [f64; 2] {
        let factor = |max: f64| if max > 0.0 { FIXED_POINT_SCALE / power_of_two_above(max) } else { 0.0 };
        [factor(scale.gradient), factor(scale.hessian)]
    }

    /// Converts the gradient and Hessian sums back to floating point.
    pub fn dequantize(self, scale: GradientScale) -> [f64; 2] {
        let to_float =
            |sum: i128, max: f64| if max > 0.0 { sum as f64 * (power_of_two_above(max) / FIXED_POINT_SCALE) } else { 0.0 };
        [to_float(self.gradient, scale.gradient), to_float(self.hessian, scale.hessian)]
    }
}

impl GradientStatistics {
    /// Returns whether both have the same number of outputs.
    fn has_same_shape(&self, other: &Self) -> bool {
        self.max_abs.len() == other.max_abs.len() && self.dispersion_sums.len() == other.dispersion_sums.len()
    }

    /// Returns the dispersion Σ g² / Σ h of an output's gradients, or 0 if it is undefined.
    pub fn dispersion(&self, output: usize) -> f64 {
        let Some([squares, hessians]) = self.dispersion_sums.get(output) else { return 0.0 };
        let ratio = squares.value() / hessians.value();
        if ratio.is_finite() { ratio } else { 0.0 }
    }
}

impl MergeablePartial for GradientStatistics {
    fn merge(&mut self, right: Self) {
        for (a, b) in self.max_abs.iter_mut().flatten().zip(right.max_abs.into_iter().flatten()) {
            *a = if b > *a { b } else { *a };
        }
        self.overflow |= right.overflow;
        self.dispersion_sums.iter_mut().flatten().zip(right.dispersion_sums.iter().flatten()).for_each(|(a, b)| a.merge(b));
        self.train_loss.merge(&right.train_loss);
        self.validation_loss.merge(&right.validation_loss);
    }
}

impl MergeablePartial for TreePartial {
    fn prepare_to_send(&mut self) {
        if let TreePartial::Histograms(histograms) = self {
            let is_large = is_worth_threads(histograms);
            map_in_pool(histograms.iter_mut().collect(), is_large, Histogram::normalize);
        }
    }

    fn merge(&mut self, right: Self) {
        match (&mut *self, right) {
            // Choose between two errors by their text, so that the result does not depend on the merge order.
            (TreePartial::Error(a), TreePartial::Error(b)) => keep_smallest_error(a, b),
            (TreePartial::Error(_), _) => {}
            (_, TreePartial::Error(message)) => *self = TreePartial::Error(message),
            (TreePartial::Statistics(a), TreePartial::Statistics(b)) if a.has_same_shape(&b) => a.merge(*b),
            (TreePartial::Sample(a), TreePartial::Sample(b)) if a.len() == b.len() => {
                a.iter_mut().zip(b).for_each(|(a, b)| a.merge(b));
            }
            (TreePartial::Gradients(a), TreePartial::Gradients(b)) if a.has_same_shape(&b) => a.merge(b),
            (TreePartial::Histograms(a), TreePartial::Histograms(b))
                if a.iter().map(Histogram::layout).eq(b.iter().map(Histogram::layout)) =>
            {
                let is_large = is_worth_threads(&b);
                map_in_pool(a.iter_mut().zip(b).collect(), is_large, |(a, b)| a.merge(b));
            }
            (TreePartial::Leaves(a), TreePartial::Leaves(b)) if a.len() == b.len() => {
                for (a, b) in a.iter_mut().zip(b) {
                    a.rows += b.rows;
                    a.gradient += b.gradient;
                    a.hessian += b.hessian;
                    a.weight += b.weight;
                }
            }
            (TreePartial::ResidualCounts(a), TreePartial::ResidualCounts(b)) if a.len() == b.len() => {
                a.iter_mut().zip(b).for_each(|(a, b)| a.merge(b));
            }
            (TreePartial::CategorySums(a), TreePartial::CategorySums(b)) if a.iter().map(Vec::len).eq(b.iter().map(Vec::len)) => {
                a.iter_mut().flatten().zip(b.into_iter().flatten()).for_each(|(a, b)| *a += b);
            }
            (TreePartial::Rows(a), TreePartial::Rows(b)) => merge_shard_rows(a, b),
            _ => *self = TreePartial::Error("cannot merge partial results from different steps".into()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn gradient_statistics(dispersion_sums: [f64; 2]) -> GradientStatistics {
        GradientStatistics {
            max_abs: vec![[1.0, 1.0]],
            dispersion_sums: vec![dispersion_sums.map(ExactSum::from_value)],
            ..GradientStatistics::default()
        }
    }

    #[test]
    fn dispersion_is_independent_of_merge_order() {
        let shards = [[3.0, 0.1], [0.0, 0.0], [1e-9, 0.2], [0.1, 0.3]];
        let merged = |order: [usize; 4]| {
            let mut out = gradient_statistics([0.0; 2]);
            order.into_iter().for_each(|i| out.merge(gradient_statistics(shards[i])));
            out
        };
        let total = merged([0, 1, 2, 3]);
        assert_eq!(total, merged([3, 2, 0, 1]));
        assert!((total.dispersion(0) - 3.100_000_001 / 0.6).abs() < 1e-12);
        assert_eq!(
            [gradient_statistics([1.0, 0.0]).dispersion(0), gradient_statistics([0.0; 2]).dispersion(0), total.dispersion(1)],
            [0.0; 3]
        );
    }
}
