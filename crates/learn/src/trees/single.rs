//! Predictions as a library makes them that keeps scores as f32 numbers, XGBoost above all: every step is rounded to the nearest
//! one. What rounds itself correctly in f64 and then to f32 is what f32 gives.

use crate::math;

use super::objective::Link;

/// Where XGBoost cuts the exponent of its logistic function, so that it stays a number.
const MOST_EXPONENT: f64 = 88.699_996_948_242_19;

/// [`Link::predict`] in f32 steps.
pub fn predict(link: Link, scores: &mut [f64], outputs: usize) {
    match link {
        Link::Logistic => scores.iter_mut().for_each(|x| *x = logistic(*x)),
        Link::Softmax => scores.chunks_exact_mut(outputs).for_each(softmax),
        _ => {
            link.predict(scores, outputs);
            scores.iter_mut().for_each(|x| *x = narrow(*x));
        }
    }
}

fn narrow(x: f64) -> f64 {
    f64::from(x as f32)
}

fn logistic(x: f64) -> f64 {
    let exponent = if -x > MOST_EXPONENT { MOST_EXPONENT } else { -x };
    narrow(1.0 / narrow(narrow(math::exp(exponent)) + 1.0))
}

/// The sum is one of f64 numbers, rounded once.
fn softmax(scores: &mut [f64]) {
    let most = scores.iter().fold(f64::NEG_INFINITY, |a, &b| if b > a { b } else { a });
    scores.iter_mut().for_each(|x| *x = narrow(math::exp(narrow(*x - most))));
    let sum = narrow(scores.iter().sum());
    scores.iter_mut().for_each(|x| *x = narrow(*x / sum));
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_prediction_is_an_f32_number_near_the_exact_one() {
        let all = [Link::Identity, Link::Logistic, Link::Log, Link::Softmax, Link::Square, Link::LogOnePlus, Link::Step];
        let scores: Vec<f64> = (-60..60).map(|i| narrow(f64::from(i) * 0.37)).collect();
        for link in all {
            let (mut steps, mut exact) = (scores.clone(), scores.clone());
            predict(link, &mut steps, 3);
            link.predict(&mut exact, 3);
            for (a, b) in steps.iter().zip(&exact) {
                assert!(*a == narrow(*a) && (a - b).abs() <= 4e-7 * b.abs(), "{link:?}: {a} {b}");
            }
        }
        let mut far = [-1e9, 1e9, f64::NAN];
        predict(Link::Logistic, &mut far, 1);
        assert!(far[0] > 0.0 && far[0] < 1e-38 && far[1] == 1.0 && far[2].is_nan());
    }
}
