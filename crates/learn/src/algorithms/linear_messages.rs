//! The step inputs and partial results that the coordinator and the workers exchange while they train a generalized
//! linear model (see [`super::glm`]).
//!
//! The *stored columns* are the features as a shard holds them, before standardization. A *feature index* is the
//! position of a coefficient; a categorical or sparse column has several. Their number is the schema's *width*.

use std::sync::OnceLock;

use serde::{Deserialize, Serialize};
use sheaf_learn_core::kernels::DesignStatistics;
use sheaf_learn_core::scaling::{FeatureScaling, numeric_feature_mask};
use sheaf_learn_core::shard::{EncodedSchema, FeatureKind};
use sheaf_numeric::partial::MergeablePartial;

use crate::optimizer::ranges::{add_up, update_ranges};

/// The input of one step.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub enum GlmStepInput {
    /// The statistics pass.
    Statistics,
    /// Computes the loss and gradient at a point.
    Gradient(LinearFunction),
    /// Computes the loss, gradient and Hessian at a point, with respect to the standardized features.
    SecondOrder {
        /// The point.
        point: LinearFunction,
        /// The value subtracted from each feature.
        #[serde(rename = "centre")]
        center: Vec<f64>,
        /// The factor applied after centering.
        factor: Vec<f64>,
    },
}

/// A linear function of the stored columns.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct LinearFunction {
    /// The intercept.
    pub intercept: f64,
    /// The value subtracted from each numeric feature. Other features are not shifted and have no entry.
    pub shift: Vec<f64>,
    /// The weight multipliers of the two classes.
    pub class_weight: Option<[f64; 2]>,
    /// The coefficient of each feature index, applied after the shift. It is encoded last, so that the buffer grows once.
    #[serde(with = "sheaf_learn_core::plain_vector")]
    pub weight: Vec<f64>,
    /// The result of [`LinearFunction::expand_shifts`]. It can take megabytes, so all shards of a step share it.
    #[serde(skip)]
    expanded_shifts: OnceLock<Option<Vec<f64>>>,
}

impl LinearFunction {
    /// Converts coefficients of standardized features to a function of the stored columns. The centers of categorical
    /// and sparse features are folded into the intercept, so that their zeros cost nothing.
    pub fn from_standardized(schema: &EncodedSchema, scaling: &FeatureScaling, intercept: f64, coefficients: &[f64]) -> Self {
        let is_numeric = numeric_feature_mask(schema);
        let mut weight = vec![0.0; is_numeric.len()];
        let [intercept] = add_up(update_ranges(&mut weight, |range, weight| {
            let mut intercept = if range.start == 0 { intercept } else { 0.0 };
            let features =
                is_numeric[range.clone()].iter().zip(&scaling.center[range.clone()]).zip(&scaling.factor[range.clone()]);
            for ((weight, coefficient), ((is_numeric, center), factor)) in
                weight.iter_mut().zip(&coefficients[range]).zip(features)
            {
                *weight = coefficient * factor;
                intercept -= if *is_numeric { 0.0 } else { center * *weight };
            }
            [intercept]
        }));
        let shift = list_numeric_indices(schema).map(|j| scaling.center[j]).collect();
        Self { intercept, shift, weight, class_weight: scaling.class_weight, expanded_shifts: OnceLock::new() }
    }

    /// Returns the shift of every feature index, or `None` if the number of shifts does not match the number of numeric
    /// features.
    pub fn expand_shifts(&self, schema: &EncodedSchema) -> Option<&[f64]> {
        let expand = || {
            let mut shifts = vec![0.0; schema.width()];
            list_numeric_indices(schema).zip(&self.shift).for_each(|(j, shift)| shifts[j] = *shift);
            (list_numeric_indices(schema).count() == self.shift.len()).then_some(shifts)
        };
        self.expanded_shifts.get_or_init(expand).as_deref()
    }
}

/// Returns the feature indices of the numeric columns.
fn list_numeric_indices(schema: &EncodedSchema) -> impl Iterator<Item = usize> {
    let mut end = 0;
    schema.features.iter().filter_map(move |feature| {
        let start = end;
        end += feature.kind.width();
        matches!(feature.kind, FeatureKind::Numeric { .. }).then_some(start)
    })
}

/// The partial result of one step. Below, w is the row weight, r the weighted residual, c the weighted second
/// derivative, and t the standardized features.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub enum GlmPartial {
    /// The dataset statistics.
    Statistics(DesignStatistics),
    /// The sums for the loss and the gradient.
    Gradient {
        /// Σ w·loss.
        loss: f64,
        /// Σ r.
        residual: f64,
        /// Σ r·x, where x is the stored columns after the shift.
        #[serde(with = "sheaf_learn_core::plain_vector")]
        sums: Vec<f64>,
    },
    /// The sums for the loss, the gradient and the packed Hessian with respect to `[1, t]`, where 1 stands for the
    /// intercept.
    SecondOrder {
        /// Σ w·loss.
        loss: f64,
        /// Σ r·t.
        gradient: Vec<f64>,
        /// Σ c·t t'.
        hessian: Vec<f64>,
    },
    /// An error message: a shard does not match the schema, or incompatible partials were merged.
    Error(String),
}

impl GlmPartial {
    /// Returns whether the partial matches a schema with this many columns and feature indices.
    pub fn matches_dimensions(&self, columns: usize, width: usize) -> bool {
        let dimension = width + 1;
        match self {
            GlmPartial::Statistics(statistics) => {
                let dense_width = statistics.min.len();
                // The moments have one entry per dense feature, plus one for the target.
                let moments_match =
                    statistics.classes.iter().all(|c| [c.mean.len(), c.squared_deviations.len()] == [dense_width + 1; 2]);
                let sparse_sums_match = statistics
                    .sparse
                    .iter()
                    .all(|sums| dense_width + sums.linear.len() == width && dense_width + sums.squares.len() == width);
                moments_match
                    && sparse_sums_match
                    && !statistics.sparse.is_empty()
                    && [statistics.max.len(), statistics.invalid_values.len()] == [dense_width, columns]
            }
            GlmPartial::Gradient { sums, .. } => sums.len() == width,
            GlmPartial::SecondOrder { gradient, hessian, .. } => {
                gradient.len() == dimension && hessian.len() == dimension * (dimension + 1) / 2
            }
            GlmPartial::Error(_) => true,
        }
    }

    /// Returns whether both partials belong to the same kind of step and the same schema.
    fn is_compatible_with(&self, other: &Self) -> bool {
        match (self, other) {
            (GlmPartial::Statistics(a), GlmPartial::Statistics(b)) => {
                let width = a.min.len() + a.sparse.first().map_or(0, |sums| sums.linear.len());
                [a.classes.len(), a.sparse.len(), a.min.len()] == [b.classes.len(), b.sparse.len(), b.min.len()]
                    && other.matches_dimensions(a.invalid_values.len(), width)
            }
            // The number of columns matters only for statistics, so pass 0.
            (GlmPartial::Gradient { sums, .. }, GlmPartial::Gradient { .. }) => other.matches_dimensions(0, sums.len()),
            (
                GlmPartial::SecondOrder { gradient, hessian, .. },
                GlmPartial::SecondOrder { gradient: other_gradient, hessian: other_hessian, .. },
            ) => (gradient.len(), hessian.len()) == (other_gradient.len(), other_hessian.len()),
            (GlmPartial::Error(_), _) | (_, GlmPartial::Error(_)) => true,
            _ => false,
        }
    }
}

impl MergeablePartial for GlmPartial {
    fn merge(&mut self, right: Self) {
        let add = |a: &mut [f64], b: Vec<f64>| a.iter_mut().zip(b).for_each(|(a, b)| *a += b);
        if !self.is_compatible_with(&right) {
            *self = GlmPartial::Error("cannot merge partial results from different steps".into());
            return;
        }
        match (&mut *self, right) {
            (GlmPartial::Error(_), _) => {}
            (_, GlmPartial::Error(message)) => *self = GlmPartial::Error(message),
            (GlmPartial::Statistics(a), GlmPartial::Statistics(b)) => a.merge(b),
            (
                GlmPartial::Gradient { loss, residual, sums },
                GlmPartial::Gradient { loss: right_loss, residual: right_residual, sums: right_sums },
            ) => {
                *loss += right_loss;
                *residual += right_residual;
                add(sums, right_sums);
            }
            (
                GlmPartial::SecondOrder { loss, gradient, hessian },
                GlmPartial::SecondOrder { loss: right_loss, gradient: right_gradient, hessian: right_hessian },
            ) => {
                *loss += right_loss;
                add(gradient, right_gradient);
                add(hessian, right_hessian);
            }
            _ => *self = GlmPartial::Error("cannot merge partial results from different steps".into()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn merging_partials_of_different_schemas_gives_an_error() {
        let gradient = |n: usize| GlmPartial::Gradient { loss: 1.0, residual: 2.0, sums: vec![3.0; n] };
        let second_order = |n: usize| GlmPartial::SecondOrder {
            loss: 1.0,
            gradient: vec![2.0; n + 1],
            hessian: vec![3.0; (n + 1) * (n + 2) / 2],
        };
        for (mut left, right) in [(gradient(2), gradient(3)), (second_order(3), second_order(2)), (gradient(2), second_order(2))]
        {
            left.merge(right);
            assert!(matches!(left, GlmPartial::Error(_)), "{left:?}");
            assert!(left.matches_dimensions(7, 7));
        }
        let mut left = second_order(2);
        left.merge(second_order(2));
        assert!(left.matches_dimensions(2, 2) && !left.matches_dimensions(2, 3), "{left:?}");
        left.merge(GlmPartial::Error("odd".into()));
        assert_eq!(left, GlmPartial::Error("odd".into()));
    }
}
