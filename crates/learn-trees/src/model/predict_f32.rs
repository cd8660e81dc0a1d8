//! Single-precision link functions, for imported models whose library (mainly XGBoost) computes in `f32`.
//!
//! Every operation is computed in `f64` and then rounded to the nearest `f32`. For correctly rounded operations, this
//! equals the result of `f32` arithmetic.

use sheaf_numeric::math;

use crate::loss::objective::LinkFunction;

/// The value at which XGBoost clamps the exponent of its sigmoid, to avoid overflow.
const MAX_EXPONENT: f64 = 88.699_996_948_242_19;

/// Like [`LinkFunction::predict`], but rounds to `f32` after every operation.
pub fn predict(link: LinkFunction, scores: &mut [f64], outputs: usize) {
    match link {
        LinkFunction::Logistic => scores.iter_mut().for_each(|x| *x = logistic(*x)),
        LinkFunction::Softmax => scores.chunks_exact_mut(outputs).for_each(softmax),
        _ => {
            link.predict(scores, outputs);
            scores.iter_mut().for_each(|x| *x = round_to_f32(*x));
        }
    }
}

fn round_to_f32(x: f64) -> f64 {
    f64::from(x as f32)
}

fn logistic(x: f64) -> f64 {
    let exponent = if -x > MAX_EXPONENT { MAX_EXPONENT } else { -x };
    round_to_f32(1.0 / round_to_f32(round_to_f32(math::exp(exponent)) + 1.0))
}

/// Applies the softmax function. The denominator is summed in `f64` and rounded once.
fn softmax(scores: &mut [f64]) {
    let max = scores.iter().fold(f64::NEG_INFINITY, |a, &b| if b > a { b } else { a });
    scores.iter_mut().for_each(|x| *x = round_to_f32(math::exp(round_to_f32(*x - max))));
    let sum = round_to_f32(scores.iter().sum());
    scores.iter_mut().for_each(|x| *x = round_to_f32(*x / sum));
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn predictions_are_f32_and_close_to_f64() {
        let links = [
            LinkFunction::Identity,
            LinkFunction::Logistic,
            LinkFunction::Log,
            LinkFunction::Softmax,
            LinkFunction::Square,
            LinkFunction::LogOnePlus,
            LinkFunction::Step,
        ];
        let scores: Vec<f64> = (-60..60).map(|i| round_to_f32(f64::from(i) * 0.37)).collect();
        for link in links {
            let (mut f32_predictions, mut f64_predictions) = (scores.clone(), scores.clone());
            predict(link, &mut f32_predictions, 3);
            link.predict(&mut f64_predictions, 3);
            for (a, b) in f32_predictions.iter().zip(&f64_predictions) {
                assert!(*a == round_to_f32(*a) && (a - b).abs() <= 4e-7 * b.abs(), "{link:?}: {a} {b}");
            }
        }
        let mut extreme_scores = [-1e9, 1e9, f64::NAN];
        predict(LinkFunction::Logistic, &mut extreme_scores, 1);
        assert!(extreme_scores[0] > 0.0 && extreme_scores[0] < 1e-38 && extreme_scores[1] == 1.0 && extreme_scores[2].is_nan());
    }
}
