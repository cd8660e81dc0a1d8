//! Maximum likelihood estimation of the negative binomial's θ, by Newton's method on ln θ.
//!
//! The steps alternate with fits of the coefficients, as in `glm.nb` of R's MASS package. The two are nearly
//! independent, so few alternations are needed.

use sheaf_numeric::math::{exp, ln, log1p};

/// The largest estimate. The distribution is then practically Poisson.
pub(super) const MAX_THETA: f64 = 1e6;
/// The largest change of ln θ in one step, and the change below which the estimate has converged.
const MAX_STEP: f64 = 2.0;
const TOLERANCE: f64 = 1e-8;
/// The argument from which the asymptotic series of the digamma function is accurate to rounding error.
const SERIES_START: f64 = 20.0;

/// Returns ψ(x) − ln x and its derivative, where ψ is the digamma function (DLMF 5.5.2 and 5.11.2).
fn reduced_digamma(x: f64) -> [f64; 2] {
    let (mut shifted, mut value, mut derivative) = (x, 0.0, 0.0);
    while shifted < SERIES_START {
        let inverse = 1.0 / shifted;
        (shifted, value, derivative) = (shifted + 1.0, value - inverse, derivative + inverse * inverse);
    }
    let (r, s) = (1.0 / shifted, 1.0 / (shifted * shifted));
    [
        value + ln(shifted / x) - r / 2.0 - s * (1.0 / 12.0 - s * (1.0 / 120.0 - s * (1.0 / 252.0 - s / 240.0))),
        derivative + (r - 1.0 / x) + s / 2.0 + r * s * (1.0 / 6.0 - s * (1.0 / 30.0 - s * (1.0 / 42.0 - s / 30.0))),
    ]
}

/// Returns the first two derivatives of the log-likelihood by θ, from each row's target, mean and weight.
pub(super) fn sum_theta_derivatives(theta: f64, rows: impl Iterator<Item = (f64, f64, f64)>) -> [f64; 2] {
    let (at_theta, mut sums) = (reduced_digamma(theta), [0.0; 2]);
    for (y, mean, weight) in rows.filter(|(.., weight)| *weight > 0.0) {
        let (at_target, residual) = (if y > 0.0 { reduced_digamma(theta + y) } else { at_theta }, (y - mean) / (theta + mean));
        sums[0] += weight * (at_target[0] - at_theta[0] + (log1p(residual) - residual));
        sums[1] += weight * (at_target[1] - at_theta[1] + residual * residual / (theta + y));
    }
    sums
}

/// Returns the next estimate, or `None` if `theta` has converged.
pub(super) fn update_theta(theta: f64, [first, second]: [f64; 2]) -> Option<f64> {
    // Where the likelihood is not concave in ln θ, move uphill by half of the largest step, so that steps cannot cycle.
    let curvature = first + theta * second;
    let step = if curvature < 0.0 { (-first / curvature).clamp(-MAX_STEP, MAX_STEP) } else { first.signum() * MAX_STEP / 2.0 };
    Some((theta * exp(step)).min(MAX_THETA)).filter(|next| (next / theta - 1.0).abs() > TOLERANCE)
}
