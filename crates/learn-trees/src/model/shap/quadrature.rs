//! Gauss-Legendre quadrature on [0, 1]. A rule with n points is exact for polynomials up to degree 2n − 1.

use sheaf_numeric::math::cos;

/// A quadrature node and its weight.
#[derive(Debug, Clone, Copy)]
pub(super) struct QuadraturePoint {
    /// The position t.
    pub position: f64,
    /// 1 − t, computed without cancellation.
    pub complement: f64,
    /// The quadrature weight.
    pub weight: f64,
}

/// The number of Newton iterations. The initial estimate has at least three correct digits, and each iteration doubles
/// that.
const NEWTON_STEPS: usize = 6;

/// Returns the rule with `count` points, in descending order of position.
pub(super) fn gauss_legendre(count: usize) -> Vec<QuadraturePoint> {
    let n = count as f64;
    let point = |i: usize| {
        // Tricomi's approximation of the roots of the Legendre polynomial on [−1, 1].
        let mut x = cos(std::f64::consts::PI * (i as f64 + 0.75) / (n + 0.5));
        let mut derivative = 0.0;
        for _ in 0..NEWTON_STEPS {
            let [value, previous_value] = legendre(count, x);
            derivative = n * (x * value - previous_value) / (x * x - 1.0);
            x -= value / derivative;
        }
        let (position, complement) = ((1.0 + x) * 0.5, (1.0 - x) * 0.5);
        QuadraturePoint { position, complement, weight: 1.0 / (4.0 * position * complement * derivative * derivative) }
    };
    (0..count).map(point).collect()
}

/// Evaluates the Legendre polynomials of degrees `count` and `count - 1` at `x`.
fn legendre(count: usize, x: f64) -> [f64; 2] {
    let (mut current, mut previous) = (1.0, 0.0);
    for k in 0..count {
        let k = k as f64;
        (current, previous) = (((2.0 * k + 1.0) * x * current - k * previous) / (k + 1.0), current);
    }
    [current, previous]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn polynomials_are_integrated_exactly() {
        for count in (1..=40).chain([200]) {
            let rule = gauss_legendre(count);
            assert!(rule.windows(2).all(|pair| pair[1].position < pair[0].position), "{count}");
            // ∫ tᵏ (1 − t)ˡ dt = k! l! / (k + l + 1)!
            for (k, l) in [(0, 0), (0, 2 * count - 1), (2 * count - 1, 0), (count, count - 1), (1, count - 1)] {
                let power = |base: f64, times: usize| (0..times).fold(1.0, |product, _| product * base);
                let integral: f64 = rule.iter().map(|p| p.weight * power(p.position, k) * power(p.complement, l)).sum();
                let expected = (1..=l).map(|i| i as f64 / (k + i) as f64).product::<f64>() / (k + l + 1) as f64;
                assert!(
                    (integral - expected).abs() < 1e-12 * expected.max(1e-3),
                    "{count} points, t^{k} (1 - t)^{l}: {integral} {expected}"
                );
            }
        }
    }
}
