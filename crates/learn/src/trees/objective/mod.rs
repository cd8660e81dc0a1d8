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
mod poisson;
mod quantile;
mod shares;
mod squared_error;
mod tweedie;

use serde::{Deserialize, Serialize};

use super::queries::Ranking;
use crate::kernels::LANES;
use crate::kernels::each::Function;
use crate::math;
use crate::model::Task;
use crate::query::{MOST_LABEL, Ranked};

pub use absolute::Absolute;
pub use binary::Binary;
pub use gamma::Gamma;
pub use huber::Huber;
pub use lambdarank::Lambdarank;
pub use map::MeanPrecision;
pub use multiclass::Multiclass;
pub use poisson::Poisson;
pub use quantile::Quantile;
pub use shares::Shares;
pub use squared_error::SquaredError;
pub use tweedie::Tweedie;

/// An objective whose loss depends on one score per row.
pub trait Row: Copy {
    /// Returns the gradient, the Hessian (or a surrogate for it), and the loss.
    fn row(self, score: f64, target: f64) -> [f64; 3];
}

/// The rank cutoff of the reported ranking loss, such as NDCG@10.
pub const MEASURED_RANKS: usize = 10;

/// The parameters of pairwise ranking objectives. The names and defaults follow LightGBM.
#[derive(Debug, Clone, Copy, PartialEq, Serialize, Deserialize)]
pub struct Pairs {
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
    fn pairs(self) -> Pairs;
    /// Given a query's labels in ranked order, fills `terms` with two values per rank for use by [`Self::swap_delta`].
    ///
    /// Returns the normalization factor of all deltas, or 0 if the query has no relevant rows.
    fn worth(self, labels: &[f64], worth: &mut [Vec<f64>; 2]) -> f64;
    /// Returns the unnormalized change in the metric if two rows with different labels swapped ranks.
    fn change(upper: [f64; 2], lower: [f64; 2]) -> f64;
    /// Returns 1 minus the metric over the top [`EVAL_AT`] ranks. Early stopping monitors this.
    fn loss(self, ranked: &Ranked) -> f64;
}

/// An objective with one score per class.
pub trait Classes: Copy {
    /// Converts the scores of `LANES` rows in place to the predictions that [`Self::gradient`] takes, and returns the
    /// rows' losses.
    fn block(self, scores: &mut [[f64; LANES]], target: &[f64; LANES]) -> [f64; LANES];
    /// Returns the gradient and Hessian (or a surrogate) for one class. `hit` is 1 for the row's true class, and 0
    /// otherwise.
    fn slope(self, prediction: f64, hit: f64) -> [f64; 2];
}

/// The objective function of a tree learner, in terms of the raw score f and the target y.
#[derive(Debug, Clone, Copy, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Objective {
    /// (f − y)² / 2.
    SquaredError(SquaredError),
    /// ln(1 + e^f) − y f.
    Binary(Binary),
    /// (f − y)² / 2 of a probability f.
    Brier(SquaredError),
    /// The Huber loss: squared for small residuals, and absolute for large ones.
    Huber(Huber),
    /// The pinball loss.
    Quantile(Quantile),
    /// |f − y|.
    Absolute(Absolute),
    /// e^f − y f.
    Poisson(Poisson),
    /// Tweedie deviance between Poisson and gamma.
    Tweedie(Tweedie),
    /// f + y e^−f.
    Gamma(Gamma),
    /// 1 − NDCG of queries.
    Lambdarank(Lambdarank),
    /// 1 − average precision of queries.
    Map(MeanPrecision),
    /// ln Σ e^f_k − f_y.
    Multiclass(Multiclass),
    /// Σ (f_k − [y = k])² / 2.
    Shares(Shares),
}

/// The inverse link function, which converts raw scores to predictions.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Link {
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
    /// The class scores, clamped at 0 and normalized to sum to 1. Uniform if all are 0.
    Shares,
    /// The signed square of the score. This and the following variants only occur in imported models.
    Square,
    /// ln(1 + e^score).
    LogOnePlus,
    /// 1 above 0, else 0.
    Step,
}

impl Link {
    /// Converts row-major scores, `outputs` per row, to predictions in place.
    pub fn predict(self, scores: &mut [f64], outputs: usize) {
        match self {
            Link::Identity => {}
            Link::Probability => scores.iter_mut().for_each(|x| *x = x.clamp(0.0, 1.0)),
            Link::Logistic => Function::Sigmoid.apply(scores),
            Link::Log => Function::Exp.apply(scores),
            Link::Softmax => scores.chunks_exact_mut(outputs).for_each(softmax),
            Link::Shares => scores.chunks_exact_mut(outputs).for_each(shares),
            Link::Square => scores.iter_mut().for_each(|x| *x *= x.abs()),
            Link::LogOnePlus => scores.iter_mut().for_each(|x| *x = math::log1pexp(*x)),
            Link::Step => scores.iter_mut().filter(|x| !x.is_nan()).for_each(|x| *x = f64::from(u8::from(*x > 0.0))),
        }
    }
}

/// Applies the softmax function in place.
fn softmax(scores: &mut [f64]) {
    let most = scores.iter().fold(f64::NEG_INFINITY, |a, &b| if b > a { b } else { a });
    scores.iter_mut().for_each(|x| *x = math::exp(*x - most));
    let sum: f64 = scores.iter().sum();
    scores.iter_mut().for_each(|x| *x /= sum);
}

/// Clamps the scores at 0 and normalizes them to sum to 1. The result is uniform if all are 0.
fn shares(scores: &mut [f64]) {
    scores.iter_mut().for_each(|x| *x = if *x > 0.0 { *x } else { 0.0 });
    let sum: f64 = scores.iter().sum();
    let even = 1.0 / scores.len() as f64;
    scores.iter_mut().for_each(|x| *x = if sum > 0.0 { *x / sum } else { even });
}

/// The target values that an objective accepts.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Targets {
    /// Any number.
    Any,
    /// 0 or 1.
    Classes,
    /// A class index: a non-negative integer below this bound.
    Below(u32),
    /// At least 0.
    NotNegative,
    /// Above 0.
    Positive,
    /// Relevance labels: integers from 0 up to and including this bound.
    Labels(u32),
}

impl Objective {
    /// Returns the function that converts raw scores to predictions.
    pub fn link(self) -> Link {
        match self {
            Objective::SquaredError(_) | Objective::Huber(_) | Objective::Quantile(_) | Objective::Absolute(_) => Link::Identity,
            Objective::Lambdarank(_) | Objective::Map(_) => Link::Identity,
            Objective::Brier(_) => Link::Probability,
            Objective::Binary(_) => Link::Logistic,
            Objective::Poisson(_) | Objective::Tweedie(_) | Objective::Gamma(_) => Link::Log,
            Objective::Multiclass(_) => Link::Softmax,
            Objective::Shares(_) => Link::Shares,
        }
    }

    /// Returns the prediction task.
    pub fn task(self) -> Task {
        match self {
            Objective::Binary(_) | Objective::Brier(_) => Task::Binary,
            Objective::Lambdarank(_) | Objective::Map(_) => Task::Ranking,
            Objective::Multiclass(_) | Objective::Shares(_) => Task::Multiclass,
            _ => Task::Regression,
        }
    }

    /// Returns the target values that the objective accepts.
    pub fn targets(self) -> Targets {
        match self {
            Objective::SquaredError(_) | Objective::Huber(_) | Objective::Quantile(_) | Objective::Absolute(_) => Targets::Any,
            Objective::Binary(_) | Objective::Brier(_) => Targets::Classes,
            Objective::Poisson(_) | Objective::Tweedie(_) => Targets::NotNegative,
            Objective::Gamma(_) => Targets::Positive,
            Objective::Lambdarank(_) => Targets::Labels(MOST_LABEL),
            Objective::Map(_) => Targets::Labels(1),
            Objective::Multiclass(Multiclass { classes }) | Objective::Shares(Shares { classes }) => Targets::Below(classes),
        }
    }

    /// Returns the number of scores per row, which is also the number of trees per round.
    pub fn outputs(self) -> usize {
        match self {
            Objective::Multiclass(Multiclass { classes }) | Objective::Shares(Shares { classes }) => classes as usize,
            _ => 1,
        }
    }

    /// Returns the ranking objective, if this is one. Ranking models have a base score of 0.
    pub fn ranking(self) -> Option<Ranking> {
        match self {
            Objective::Lambdarank(loss) => Some(Ranking::Gain(loss)),
            Objective::Map(loss) => Some(Ranking::Precision(loss)),
            _ => None,
        }
    }

    /// Returns the quantile that minimizes the loss, for objectives whose base score and leaf values are quantiles.
    ///
    /// `None` means that the base score is a mean and leaf values are −G / H. As in LightGBM, that includes the Huber
    /// loss.
    pub fn quantile(self) -> Option<f64> {
        match self {
            Objective::Quantile(q) => Some(q.probability),
            Objective::Absolute(_) => Some(0.5),
            _ => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Checks the derivatives against finite differences.
    fn check(row: impl Row, scores: &[f64], target: f64, curvature: bool) {
        const STEP: f64 = 1e-5;
        for &f in scores {
            let at = |f: f64| row.row(f, target);
            let slope = (at(f + STEP)[2] - at(f - STEP)[2]) / (2.0 * STEP);
            assert!((slope - at(f)[0]).abs() < 1e-6 * slope.abs().max(1.0), "{f}: {slope} {:?}", at(f));
            if curvature {
                let second = (at(f + STEP)[0] - at(f - STEP)[0]) / (2.0 * STEP);
                assert!((second - at(f)[1]).abs() < 1e-6 * second.abs().max(1.0), "{f}: {second} {:?}", at(f));
            }
        }
    }

    /// Checks the derivatives of a multiclass objective with respect to the score of `class`.
    fn check_class(classes: impl Classes, scores: [f64; 3], class: usize, target: f64, factor: f64) {
        const STEP: f64 = 1e-5;
        let at = |d: f64| {
            let mut block = scores.map(|f| [f; LANES]);
            block[class] = block[class].map(|f| f + d);
            let loss = classes.block(&mut block, &[target; LANES])[3];
            let hit = if target == class as f64 { 1.0 } else { 0.0 };
            (loss, classes.slope(block[class][3], hit))
        };
        let slope = (at(STEP).0 - at(-STEP).0) / (2.0 * STEP);
        assert!((slope - at(0.0).1[0]).abs() < 1e-6, "{scores:?} {class} {target}: {slope} {:?}", at(0.0));
        let second = (at(STEP).1[0] - at(-STEP).1[0]) / (2.0 * STEP) * factor;
        assert!((second - at(0.0).1[1]).abs() < 1e-6, "{scores:?} {class} {target}: {second} {:?}", at(0.0));
    }

    #[test]
    fn derivatives_of_many_classes_are_those_of_the_loss() {
        for scores in [[0.0, 0.0, 0.0], [1.0, -2.0, 0.3], [-30.0, 40.0, 39.0]] {
            for class in 0..3 {
                for target in [0.0, 1.0, 2.0] {
                    check_class(Multiclass { classes: 3 }, scores, class, target, 1.5);
                    check_class(Shares { classes: 3 }, scores, class, target, 1.0);
                }
            }
        }
    }

    #[test]
    fn links_of_many_classes_sum_to_one() {
        let mut scores = [0.0, 0.0, 800.0, 798.0, -3.0, -1.0];
        Link::Softmax.predict(&mut scores, 2);
        assert!(scores.chunks(2).all(|p| (p[0] + p[1] - 1.0).abs() < 1e-15), "{scores:?}");
        assert!((scores[2] - math::sigmoid(2.0)).abs() < 1e-15, "{scores:?}");
        let mut shares = [0.5, 0.25, -0.1, 0.3, 0.0, -0.2];
        Link::Shares.predict(&mut shares, 2);
        assert_eq!(shares, [0.5 / 0.75, 0.25 / 0.75, 0.0, 1.0, 0.5, 0.5]);
    }

    #[test]
    fn derivatives_are_those_of_the_loss() {
        let scores = [-3.1, -0.7, 0.2, 1.3, 2.9];
        for target in [0.0, 1.0] {
            check(SquaredError, &scores, target, true);
            check(Binary, &scores, target, true);
            check(Huber { delta: 0.9 }, &scores, target, false);
            check(Quantile { probability: 0.3 }, &scores, target, false);
            check(Absolute, &scores, target, false);
            check(Poisson { caution: 0.0 }, &scores, target, true);
            check(Tweedie { power: 1.4 }, &scores, target, true);
        }
        check(Gamma, &scores, 2.5, true);
        assert!(Poisson { caution: 0.7 }.row(0.0, 1.0)[1] > 2.0);
    }
}
