//! Partial results of tree training. They contain only integers, maxima and exact sums, so merge order and grouping do
//! not affect the result.

use serde::{Deserialize, Serialize};

use crate::algorithm::{Merge, keep_least};
use crate::parallel::map_in_pool;

use super::exact::ExactSum;
use super::histogram::Histogram;
use super::renewal::Counts;
use super::sample::Keys;
use super::split::Scale;
use super::survey::Survey;

/// The partial result of a step.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub enum Partial {
    /// The dataset statistics.
    Survey(Survey),
    /// The sampled values of each requested column.
    Sample(Vec<Keys>),
    /// The gradient statistics and losses.
    Slopes(Extent),
    /// The histograms of the requested nodes, tree by tree.
    Level(#[serde(with = "super::wire::list")] Vec<Histogram>),
    /// The exact leaf sums, tree by tree.
    Leaves(Vec<LeafSum>),
    /// The residual histogram of each leaf.
    Counts(Vec<Counts>),
    /// An error, such as a shard that does not match the schema.
    Fault(String),
}

/// The range and spread of the gradients of a set of rows, and their losses.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct Extent {
    /// The maximum |gradient| and maximum Hessian of each output.
    pub most: Vec<[f32; 2]>,
    /// Whether any gradient or Hessian is not finite.
    pub overflow: bool,
    /// The sum of squared gradients and the sum of Hessians of each output, over the training rows.
    pub spread: Vec<[ExactSum; 2]>,
    /// The weighted sum of losses over the training rows.
    pub train: ExactSum,
    /// The weighted sum of losses over the validation rows.
    pub validation: ExactSum,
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
    /// The sum of the sample weights, scaled by [`super::boosting::BoostingInit::weight_unit`].
    pub weight: i64,
}

/// 2⁴⁰.
const FINE: f64 = 1_099_511_627_776.0;

/// Returns the smallest power of two that is greater than the positive number `x`.
fn above(x: f64) -> f64 {
    f64::from_bits(((x.to_bits() >> 52) + 1) << 52)
}

impl LeafSum {
    /// Returns the factors that convert gradients and Hessians to fixed point.
    pub fn factors(scale: Scale) -> [f64; 2] {
        let factor = |most: f64| if most > 0.0 { FINE / above(most) } else { 0.0 };
        [factor(scale.gradient), factor(scale.hessian)]
    }

    /// Converts the gradient and Hessian sums back to floating point.
    pub fn real(self, scale: Scale) -> [f64; 2] {
        let real = |sum: i128, most: f64| if most > 0.0 { sum as f64 * (above(most) / FINE) } else { 0.0 };
        [real(self.gradient, scale.gradient), real(self.hessian, scale.hessian)]
    }
}

impl Extent {
    /// Returns whether both have the same number of outputs.
    fn is_like(&self, other: &Self) -> bool {
        self.most.len() == other.most.len() && self.spread.len() == other.spread.len()
    }

    /// Returns the dispersion Σ g² / Σ h of an output's gradients, or 0 if it is undefined.
    pub fn dispersion(&self, output: usize) -> f64 {
        let Some([squares, hessians]) = self.spread.get(output) else { return 0.0 };
        let ratio = squares.value() / hessians.value();
        if ratio.is_finite() { ratio } else { 0.0 }
    }
}

impl Merge for Extent {
    fn merge(&mut self, right: Self) {
        for (a, b) in self.most.iter_mut().flatten().zip(right.most.into_iter().flatten()) {
            *a = if b > *a { b } else { *a };
        }
        self.overflow |= right.overflow;
        self.spread.iter_mut().flatten().zip(right.spread.iter().flatten()).for_each(|(a, b)| a.merge(b));
        self.train.merge(&right.train);
        self.validation.merge(&right.validation);
    }
}

impl Merge for Partial {
    fn settle(&mut self) {
        if let Partial::Level(histograms) = self {
            let is_large = is_worth_threads(histograms);
            map_in_pool(histograms.iter_mut().collect(), is_large, Histogram::settle);
        }
    }

    fn merge(&mut self, right: Self) {
        match (&mut *self, right) {
            (Partial::Fault(a), Partial::Fault(b)) => keep_least(a, b),
            (Partial::Fault(_), _) => {}
            (_, Partial::Fault(fault)) => *self = Partial::Fault(fault),
            (Partial::Survey(a), Partial::Survey(b)) if a.is_like(&b) => a.merge(b),
            (Partial::Sample(a), Partial::Sample(b)) if a.len() == b.len() => {
                a.iter_mut().zip(b).for_each(|(a, b)| a.merge(b));
            }
            (Partial::Slopes(a), Partial::Slopes(b)) if a.is_like(&b) => a.merge(b),
            (Partial::Level(a), Partial::Level(b)) if features(a) == features(&b) => {
                let is_large = is_worth_threads(&b);
                map_in_pool(a.iter_mut().zip(b).collect(), is_large, |(a, b)| a.merge(b));
            }
            (Partial::Leaves(a), Partial::Leaves(b)) if a.len() == b.len() => {
                for (a, b) in a.iter_mut().zip(b) {
                    a.rows += b.rows;
                    a.gradient += b.gradient;
                    a.hessian += b.hessian;
                    a.weight += b.weight;
                }
            }
            (Partial::Counts(a), Partial::Counts(b)) if a.len() == b.len() => {
                a.iter_mut().zip(b).for_each(|(a, b)| a.merge(b));
            }
            _ => *self = Partial::Fault("cannot merge partial results from different steps".into()),
        }
    }
}

/// Returns whether one pass over the cells of these histograms takes longer than waking another thread.
pub(super) fn is_worth_threads(histograms: &[Histogram]) -> bool {
    const MIN_CELLS: u64 = 16 << 10;
    let cells = |histogram: &Histogram| histogram.features() as u64 * histogram.rows().min(super::CELLS as u64);
    histograms.iter().map(cells).sum::<u64>() >= MIN_CELLS
}

fn features(histograms: &[Histogram]) -> Vec<usize> {
    histograms.iter().map(Histogram::features).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn extent(spread: [f64; 2]) -> Extent {
        Extent { most: vec![[1.0, 1.0]], spread: vec![spread.map(ExactSum::of)], ..Extent::default() }
    }

    #[test]
    fn dispersion_is_that_of_all_rows_in_any_order() {
        let shards = [[3.0, 0.1], [0.0, 0.0], [1e-9, 0.2], [0.1, 0.3]];
        let merged = |order: [usize; 4]| {
            let mut out = extent([0.0; 2]);
            order.into_iter().for_each(|i| out.merge(extent(shards[i])));
            out
        };
        let all = merged([0, 1, 2, 3]);
        assert_eq!(all, merged([3, 2, 0, 1]));
        assert!((all.dispersion(0) - 3.100_000_001 / 0.6).abs() < 1e-12);
        assert_eq!([extent([1.0, 0.0]).dispersion(0), extent([0.0; 2]).dispersion(0), all.dispersion(1)], [0.0; 3]);
    }
}
