//! The objective of a linear model in the optimizer's coordinates: the gradient of its loss with respect to the
//! standardized features, and its elastic net penalty. Wide models compute both in parallel over fixed ranges.

use std::ops::Range;

use sheaf_learn_core::scaling::FeatureScaling;

use crate::optimizer::ranges::{add_up, map_ranges, update_ranges};

/// Converts Σ r and the Σ r·x of each stored feature x to Σ r·t / `weight` for the standardized feature t.
pub(super) fn standardize_gradient(
    is_numeric: &[bool],
    scaling: &FeatureScaling,
    (residual, sums): (f64, &[f64]),
    weight: f64,
    gradient: &mut [f64],
) {
    update_ranges(gradient, move |range, gradient| {
        let features = is_numeric[range.clone()].iter().zip(&scaling.center[range.clone()]).zip(&scaling.factor[range.clone()]);
        for ((gradient, &sum), ((&is_numeric, &center), &factor)) in gradient.iter_mut().zip(&sums[range]).zip(features) {
            // The kernels center only numeric features, so center the sums of the others here.
            let sum = if is_numeric { sum } else { sum - center * residual };
            *gradient = factor * sum / weight;
        }
    });
}

/// The penalty of a point that holds the intercept, if there is one, and the coefficients of each class in turn.
#[derive(Clone, Copy)]
pub(super) struct ElasticNet<'a> {
    pub l1: f64,
    pub fit_intercept: bool,
    /// It has the strength of the L2 penalty, and the penalty factors of the features.
    pub scaling: &'a FeatureScaling,
}

impl ElasticNet<'_> {
    /// Returns the sum of the L1 and L2 penalties.
    pub fn evaluate(self, point: &[f64]) -> f64 {
        let [l1_sum, l2_sum] = add_up(map_ranges(point.len(), |range| {
            point[range.clone()].iter().zip(self.list_factors(range)).fold([0.0; 2], |[l1_sum, l2_sum], (x, f)| {
                [l1_sum + self.l1 * f * x.abs(), l2_sum + self.scaling.l2 * f * f * (x * x)]
            })
        }));
        l1_sum + 0.5 * l2_sum
    }

    /// Returns the L2 penalty, and adds its derivatives to `gradient`.
    pub fn add_l2(self, point: &[f64], gradient: &mut [f64]) -> f64 {
        let [squares] = add_up(update_ranges(gradient, |range, gradient| {
            let mut squares = 0.0;
            for ((g, x), f) in gradient.iter_mut().zip(&point[range.clone()]).zip(self.list_factors(range)) {
                let l2 = self.scaling.l2 * f * f;
                *g += l2 * x;
                squares += l2 * (x * x);
            }
            [squares]
        }));
        0.5 * squares
    }

    /// Returns the penalty factors of a range of coordinates. Those of intercepts are 0.
    fn list_factors(self, range: Range<usize>) -> Vec<f64> {
        let features = &self.scaling.penalty_factor;
        let intercepts = usize::from(self.fit_intercept);
        let mut factors = Vec::with_capacity(range.len());
        while factors.len() < range.len() {
            let position = (range.start + factors.len()) % (intercepts + features.len());
            match position.checked_sub(intercepts) {
                None => factors.push(0.0),
                Some(j) => factors.extend_from_slice(&features[j..features.len().min(j + range.len() - factors.len())]),
            }
        }
        factors
    }
}
