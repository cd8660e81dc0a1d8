//! Objective functions for tree learners, one per file.
//!
//! Given a raw score and a target, an objective provides the loss, gradient and Hessian. It also determines the base
//! score and the link function from raw score to prediction.

mod absolute;
mod binary;
mod gamma;
mod huber;
mod lambdarank;
mod map;
mod multiclass;
mod multiclass_brier;
mod poisson;
mod quantile;
mod squared_error;
mod tweedie;

use serde::{Deserialize, Serialize};
use sheaf_learn_core::kernels::elementwise::ElementwiseFunction;
use sheaf_learn_core::query_group::{MAX_RELEVANCE_LABEL, RankedQuery};
use sheaf_model_spec::task::PredictionTask;
use sheaf_numeric::math;
use sheaf_numeric::simd::LANES;

pub use absolute::AbsoluteObjective;
pub use binary::BinaryObjective;
pub use gamma::GammaObjective;
pub use huber::HuberObjective;
pub use lambdarank::LambdarankObjective;
pub use map::MapObjective;
pub use multiclass::SoftmaxObjective;
pub use multiclass_brier::MulticlassBrierObjective;
pub use poisson::PoissonObjective;
pub use quantile::QuantileObjective;
pub use squared_error::SquaredError;
pub use tweedie::TweedieObjective;

/// An objective whose loss depends on one score per row.
pub trait PointwiseObjective: Copy {
    /// Returns the gradient, the Hessian (or a surrogate for it), and the loss.
    fn evaluate(self, score: f64, target: f64) -> [f64; 3];
}

/// The rank cutoff of the reported ranking loss, such as NDCG@10.
pub const EVAL_AT: usize = 10;

/// The parameters of pairwise ranking objectives. The names and defaults follow LightGBM.
#[derive(Debug, Clone, Copy, PartialEq, Serialize, Deserialize)]
pub struct PairwiseParams {
    /// Only pairs whose higher-ranked row is within this many top ranks are used.
    pub truncation_level: u32,
    /// The steepness of the sigmoid that models the probability of a pair being misordered.
    pub sigmoid: f64,
    /// Whether to normalize the gradients of each query.
    pub norm: bool,
}

/// A ranking objective, whose loss depends on all rows of a query.
pub trait QueryLoss: Copy {
    /// Returns the pair selection and weighting parameters.
    fn pairwise_params(self) -> PairwiseParams;
    /// Given a query's labels in ranked order, fills `terms` with two values per rank for use by [`Self::swap_delta`].
    ///
    /// Returns the normalization factor of all deltas, or 0 if the query has no relevant rows.
    fn rank_terms(self, labels: &[f64], terms: &mut [Vec<f64>; 2]) -> f64;
    /// Returns the unnormalized change in the metric if two rows with different labels swapped ranks. `upper` and
    /// `lower` are the [`Self::rank_terms`] of the higher-ranked and the lower-ranked row.
    fn swap_delta(upper: [f64; 2], lower: [f64; 2]) -> f64;
    /// Returns 1 minus the metric over the top [`EVAL_AT`] ranks. Early stopping monitors this.
    fn loss(self, ranked: &RankedQuery) -> f64;
}

/// An objective with one score per class.
pub trait MulticlassObjective: Copy {
    /// Converts the scores of `LANES` rows in place to the predictions that [`Self::gradient`] takes, and returns the
    /// rows' losses.
    fn evaluate_block(self, scores: &mut [[f64; LANES]], target: &[f64; LANES]) -> [f64; LANES];
    /// Returns the gradient and Hessian (or a surrogate) for one class. `label` is 1 for the row's true class, and 0
    /// otherwise.
    fn gradient(self, prediction: f64, label: f64) -> [f64; 2];
}

/// The objective function of a tree learner, in terms of the raw score f and the target y.
#[derive(Debug, Clone, Copy, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum TreeObjective {
    /// (f − y)² / 2.
    SquaredError(SquaredError),
    /// ln(1 + e^f) − y f.
    Binary(BinaryObjective),
    /// (f − y)² / 2 of a probability f.
    Brier(SquaredError),
    /// The Huber loss: squared for small residuals, and absolute for large ones.
    Huber(HuberObjective),
    /// The pinball loss.
    Quantile(QuantileObjective),
    /// |f − y|.
    Absolute(AbsoluteObjective),
    /// e^f − y f.
    Poisson(PoissonObjective),
    /// Tweedie deviance between Poisson and gamma.
    Tweedie(TweedieObjective),
    /// f + y e^−f.
    Gamma(GammaObjective),
    /// 1 − NDCG of queries.
    Lambdarank(LambdarankObjective),
    /// 1 − average precision of queries.
    Map(MapObjective),
    /// ln Σ e^f_k − f_y.
    Multiclass(SoftmaxObjective),
    /// The multiclass Brier score, Σ (f_k − [y = k])² / 2.
    #[serde(rename = "shares")]
    MulticlassBrier(MulticlassBrierObjective),
}

/// An objective whose loss is computed per query.
#[derive(Debug, Clone, Copy, PartialEq)]
pub enum RankingObjective {
    /// NDCG.
    Ndcg(LambdarankObjective),
    /// Mean average precision.
    Map(MapObjective),
}

/// The inverse link function, which converts raw scores to predictions.
#[derive(Debug, Clone, Copy, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum LinkFunction {
    /// The score is the prediction.
    Identity,
    /// The score, clamped to [0, 1].
    Probability,
    /// 1 / (1 + e^−score).
    Logistic,
    /// e^score.
    Log,
    /// e^score of each class, divided by their sum.
    Softmax,
    /// The class scores, clamped at 0 and normalized to sum to 1. Uniform if all are 0. Stored models call this
    /// `shares`.
    #[serde(rename = "shares")]
    Normalize,
    /// The signed square of the score. This and the next two variants only occur in imported models.
    Square,
    /// ln(1 + e^score).
    LogOnePlus,
    /// 1 above 0, else 0.
    Step,
    /// The standard normal distribution function. This and the following variants only occur in linear models.
    Probit,
    /// 1 − exp(−e^score).
    Cloglog,
    /// 1 / score.
    Inverse,
    /// The square of the score.
    Sqrt,
    /// The logistic function of the score times this slope.
    ScaledLogistic(f64),
    /// The same for each class, normalized to sum to 1.
    NormalizedLogistic(f64),
}

impl LinkFunction {
    /// Converts row-major scores, `outputs` per row, to predictions in place.
    pub fn predict(self, scores: &mut [f64], outputs: usize) {
        match self {
            LinkFunction::Identity => {}
            LinkFunction::Probability => scores.iter_mut().for_each(|x| *x = x.clamp(0.0, 1.0)),
            LinkFunction::Logistic => ElementwiseFunction::Sigmoid.apply(scores),
            LinkFunction::Log => ElementwiseFunction::Exp.apply(scores),
            LinkFunction::Softmax => scores.chunks_exact_mut(outputs).for_each(softmax),
            LinkFunction::Normalize => scores.chunks_exact_mut(outputs).for_each(normalize_probabilities),
            LinkFunction::Square => scores.iter_mut().for_each(|x| *x *= x.abs()),
            LinkFunction::LogOnePlus => scores.iter_mut().for_each(|x| *x = math::log1pexp(*x)),
            LinkFunction::Probit => {
                scores.iter_mut().for_each(|x| *x = sheaf_numeric::distributions::normal_cdf(x.clamp(-40.0, 40.0)))
            }
            LinkFunction::Cloglog => scores.iter_mut().for_each(|x| *x = -math::expm1(-math::exp(*x))),
            LinkFunction::Inverse => scores.iter_mut().for_each(|x| *x = 1.0 / *x),
            LinkFunction::ScaledLogistic(slope) => scores.iter_mut().for_each(|x| *x = math::sigmoid(slope * *x)),
            LinkFunction::NormalizedLogistic(slope) => {
                scores.iter_mut().for_each(|x| *x = -math::log1pexp(-slope * *x));
                scores.chunks_exact_mut(outputs).for_each(softmax);
            }
            LinkFunction::Sqrt => scores.iter_mut().for_each(|x| *x *= *x),
            LinkFunction::Step => scores.iter_mut().filter(|x| !x.is_nan()).for_each(|x| *x = f64::from(u8::from(*x > 0.0))),
        }
    }
}

/// Applies the softmax function in place.
fn softmax(scores: &mut [f64]) {
    let max = scores.iter().fold(f64::NEG_INFINITY, |a, &b| if b > a { b } else { a });
    scores.iter_mut().for_each(|x| *x = math::exp(*x - max));
    let sum: f64 = scores.iter().sum();
    scores.iter_mut().for_each(|x| *x /= sum);
}

/// Clamps the scores at 0 and normalizes them to sum to 1. The result is uniform if all are 0.
fn normalize_probabilities(scores: &mut [f64]) {
    scores.iter_mut().for_each(|x| *x = if *x > 0.0 { *x } else { 0.0 });
    let sum: f64 = scores.iter().sum();
    let uniform = 1.0 / scores.len() as f64;
    scores.iter_mut().for_each(|x| *x = if sum > 0.0 { *x / sum } else { uniform });
}

/// The target values that an objective accepts.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum TargetDomain {
    /// Any number.
    Any,
    /// 0 or 1.
    Binary,
    /// A class index: a non-negative integer below this bound.
    ClassIndex(u32),
    /// At least 0.
    NonNegative,
    /// Above 0.
    Positive,
    /// Relevance labels: integers from 0 up to and including this bound.
    RelevanceLabels(u32),
}

impl TreeObjective {
    /// Returns the function that converts raw scores to predictions.
    pub fn link(self) -> LinkFunction {
        match self {
            TreeObjective::SquaredError(_)
            | TreeObjective::Huber(_)
            | TreeObjective::Quantile(_)
            | TreeObjective::Absolute(_) => LinkFunction::Identity,
            TreeObjective::Lambdarank(_) | TreeObjective::Map(_) => LinkFunction::Identity,
            TreeObjective::Brier(_) => LinkFunction::Probability,
            TreeObjective::Binary(_) => LinkFunction::Logistic,
            TreeObjective::Poisson(_) | TreeObjective::Tweedie(_) | TreeObjective::Gamma(_) => LinkFunction::Log,
            TreeObjective::Multiclass(_) => LinkFunction::Softmax,
            TreeObjective::MulticlassBrier(_) => LinkFunction::Normalize,
        }
    }

    /// Returns the prediction task.
    pub fn task(self) -> PredictionTask {
        match self {
            TreeObjective::Binary(_) | TreeObjective::Brier(_) => PredictionTask::Binary,
            TreeObjective::Lambdarank(_) | TreeObjective::Map(_) => PredictionTask::Ranking,
            TreeObjective::Multiclass(_) | TreeObjective::MulticlassBrier(_) => PredictionTask::Multiclass,
            _ => PredictionTask::Regression,
        }
    }

    /// Returns the target values that the objective accepts.
    pub fn target_domain(self) -> TargetDomain {
        match self {
            TreeObjective::SquaredError(_)
            | TreeObjective::Huber(_)
            | TreeObjective::Quantile(_)
            | TreeObjective::Absolute(_) => TargetDomain::Any,
            TreeObjective::Binary(_) | TreeObjective::Brier(_) => TargetDomain::Binary,
            TreeObjective::Poisson(_) | TreeObjective::Tweedie(_) => TargetDomain::NonNegative,
            TreeObjective::Gamma(_) => TargetDomain::Positive,
            TreeObjective::Lambdarank(_) => TargetDomain::RelevanceLabels(MAX_RELEVANCE_LABEL),
            TreeObjective::Map(_) => TargetDomain::RelevanceLabels(1),
            TreeObjective::Multiclass(SoftmaxObjective { classes })
            | TreeObjective::MulticlassBrier(MulticlassBrierObjective { classes }) => TargetDomain::ClassIndex(classes),
        }
    }

    /// Returns the number of scores per row, which is also the number of trees per round.
    pub fn outputs(self) -> usize {
        match self {
            TreeObjective::Multiclass(SoftmaxObjective { classes })
            | TreeObjective::MulticlassBrier(MulticlassBrierObjective { classes }) => classes as usize,
            _ => 1,
        }
    }

    /// Returns the ranking objective, if this is one. Ranking models have a base score of 0.
    pub fn ranking(self) -> Option<RankingObjective> {
        match self {
            TreeObjective::Lambdarank(loss) => Some(RankingObjective::Ndcg(loss)),
            TreeObjective::Map(loss) => Some(RankingObjective::Map(loss)),
            _ => None,
        }
    }

    /// Returns the quantile that minimizes the loss, for objectives whose base score and leaf values are quantiles.
    ///
    /// `None` means that the base score is a mean and leaf values are −G / H. As in LightGBM, that includes the Huber
    /// loss.
    pub fn quantile(self) -> Option<f64> {
        match self {
            TreeObjective::Quantile(q) => Some(q.probability),
            TreeObjective::Absolute(_) => Some(0.5),
            _ => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Checks the derivatives against finite differences.
    fn check(objective: impl PointwiseObjective, scores: &[f64], target: f64, check_hessian: bool) {
        const STEP: f64 = 1e-5;
        for &f in scores {
            let evaluate = |f: f64| objective.evaluate(f, target);
            let gradient = (evaluate(f + STEP)[2] - evaluate(f - STEP)[2]) / (2.0 * STEP);
            assert!((gradient - evaluate(f)[0]).abs() < 1e-6 * gradient.abs().max(1.0), "{f}: {gradient} {:?}", evaluate(f));
            if check_hessian {
                let hessian = (evaluate(f + STEP)[0] - evaluate(f - STEP)[0]) / (2.0 * STEP);
                assert!((hessian - evaluate(f)[1]).abs() < 1e-6 * hessian.abs().max(1.0), "{f}: {hessian} {:?}", evaluate(f));
            }
        }
    }

    /// Checks the derivatives of a multiclass objective with respect to the score of `class`. The objective is expected
    /// to scale the true Hessian by `hessian_factor`.
    fn check_class(objective: impl MulticlassObjective, scores: [f64; 3], class: usize, target: f64, hessian_factor: f64) {
        const STEP: f64 = 1e-5;
        // Returns the loss, and the gradient and Hessian, after shifting the score of `class`. All lanes hold the same
        // row.
        let evaluate = |shift: f64| {
            let mut block = scores.map(|f| [f; LANES]);
            block[class] = block[class].map(|f| f + shift);
            let loss = objective.evaluate_block(&mut block, &[target; LANES])[3];
            let label = if target == class as f64 { 1.0 } else { 0.0 };
            (loss, objective.gradient(block[class][3], label))
        };
        let gradient = (evaluate(STEP).0 - evaluate(-STEP).0) / (2.0 * STEP);
        assert!((gradient - evaluate(0.0).1[0]).abs() < 1e-6, "{scores:?} {class} {target}: {gradient} {:?}", evaluate(0.0));
        let hessian = (evaluate(STEP).1[0] - evaluate(-STEP).1[0]) / (2.0 * STEP) * hessian_factor;
        assert!((hessian - evaluate(0.0).1[1]).abs() < 1e-6, "{scores:?} {class} {target}: {hessian} {:?}", evaluate(0.0));
    }

    #[test]
    fn multiclass_derivatives_match_finite_differences() {
        for scores in [[0.0, 0.0, 0.0], [1.0, -2.0, 0.3], [-30.0, 40.0, 39.0]] {
            for class in 0..3 {
                for target in [0.0, 1.0, 2.0] {
                    check_class(SoftmaxObjective { classes: 3 }, scores, class, target, 1.5);
                    check_class(MulticlassBrierObjective { classes: 3 }, scores, class, target, 1.0);
                }
            }
        }
    }

    #[test]
    fn multiclass_predictions_sum_to_one() {
        let mut scores = [0.0, 0.0, 800.0, 798.0, -3.0, -1.0];
        LinkFunction::Softmax.predict(&mut scores, 2);
        assert!(scores.chunks(2).all(|p| (p[0] + p[1] - 1.0).abs() < 1e-15), "{scores:?}");
        assert!((scores[2] - math::sigmoid(2.0)).abs() < 1e-15, "{scores:?}");
        let mut class_scores = [0.5, 0.25, -0.1, 0.3, 0.0, -0.2];
        LinkFunction::Normalize.predict(&mut class_scores, 2);
        assert_eq!(class_scores, [0.5 / 0.75, 0.25 / 0.75, 0.0, 1.0, 0.5, 0.5]);
    }

    #[test]
    fn derivatives_match_finite_differences() {
        let scores = [-3.1, -0.7, 0.2, 1.3, 2.9];
        for target in [0.0, 1.0] {
            check(SquaredError, &scores, target, /* check_hessian */ true);
            check(BinaryObjective, &scores, target, /* check_hessian */ true);
            check(HuberObjective { delta: 0.9 }, &scores, target, /* check_hessian */ false);
            check(QuantileObjective { probability: 0.3 }, &scores, target, /* check_hessian */ false);
            check(AbsoluteObjective, &scores, target, /* check_hessian */ false);
            check(PoissonObjective { max_delta_step: 0.0 }, &scores, target, /* check_hessian */ true);
            check(TweedieObjective { power: 1.4 }, &scores, target, /* check_hessian */ true);
        }
        check(GammaObjective, &scores, 2.5, /* check_hessian */ true);
        assert!(PoissonObjective { max_delta_step: 0.7 }.evaluate(0.0, 1.0)[1] > 2.0);
    }
}
