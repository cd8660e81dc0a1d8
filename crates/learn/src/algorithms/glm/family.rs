//! Exponential families and link functions: the deviance of a row and its derivatives by the linear predictor η.
//!
//! Source: McCullagh and Nelder (1989), "Generalized Linear Models", chapter 2.

use serde::{Deserialize, Serialize};
use sheaf_learn_core::kernels::{CHUNK, RowTargets};
use sheaf_learn_trees::loss::objective::LinkFunction;
use sheaf_numeric::distributions::{normal_cdf, normal_quantile};
use sheaf_numeric::math::{exp, expm1, ln, log1p};
use sheaf_numeric::simd::{SimdKernel, SimdLevel, SimdVector};

/// The distribution of the target.
#[derive(Debug, Clone, Copy, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum GlmFamily {
    Gaussian,
    Binomial,
    Poisson,
    Gamma,
    /// The variance is μ to this power, which is above 1 and not 2.
    Tweedie(f64),
    /// The variance is μ + μ² / θ, with this θ.
    NegativeBinomial(f64),
}

impl GlmFamily {
    pub fn name(self) -> &'static str {
        match self {
            Self::Gaussian => "gaussian",
            Self::Binomial => "binomial",
            Self::Poisson => "poisson",
            Self::Gamma => "gamma",
            Self::Tweedie(_) => "tweedie",
            Self::NegativeBinomial(_) => "negative_binomial",
        }
    }

    /// Returns the links that suit the family, starting with the default.
    pub fn links(self) -> &'static [GlmLink] {
        use GlmLink::{Cloglog, Identity, Inverse, Log, Logit, Probit, Sqrt};
        match self {
            Self::Gaussian => &[Identity, Log, Inverse],
            Self::Binomial => &[Logit, Probit, Cloglog, Log],
            Self::Gamma => &[Inverse, Log, Identity, Sqrt],
            Self::Poisson | Self::NegativeBinomial(_) | Self::Tweedie(_) => &[Log, Identity, Sqrt, Inverse],
        }
    }

    /// Returns the range of valid targets, and a description of the others.
    pub fn target_domain(self) -> (std::ops::RangeInclusive<f64>, &'static str) {
        match self {
            Self::Gaussian => (f64::MIN..=f64::MAX, "that is not finite"),
            Self::Binomial => (0.0..=1.0, "outside the range from 0 to 1"),
            Self::Poisson | Self::NegativeBinomial(_) | Self::Tweedie(..2.0) => (0.0..=f64::MAX, "below 0"),
            Self::Gamma | Self::Tweedie(_) => (f64::MIN_POSITIVE..=f64::MAX, "of 0 or below"),
        }
    }
}

/// The function that maps the mean μ to the linear predictor η.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum GlmLink {
    Identity,
    Log,
    Logit,
    Probit,
    Cloglog,
    Inverse,
    Sqrt,
}

impl GlmLink {
    /// The names of the variants, in order.
    pub const NAMES: &[&str] = &["identity", "log", "logit", "probit", "cloglog", "inverse", "sqrt"];

    pub fn name(self) -> &'static str {
        Self::NAMES[self as usize]
    }

    /// Returns η for a mean.
    pub fn apply(self, mean: f64) -> f64 {
        match self {
            Self::Identity => mean,
            Self::Log => ln(mean),
            Self::Logit => ln(mean / (1.0 - mean)),
            Self::Probit => normal_quantile(mean),
            Self::Cloglog => ln(-log1p(-mean)),
            Self::Inverse => 1.0 / mean,
            Self::Sqrt => mean.sqrt(),
        }
    }

    /// Returns the link as a model stores it.
    pub fn to_link_function(self) -> LinkFunction {
        use LinkFunction::{Cloglog, Identity, Inverse, Log, Logistic, Probit, Sqrt};
        [Identity, Log, Logistic, Probit, Cloglog, Inverse, Sqrt][self as usize]
    }
}

/// The weighted terms of each row. They are 0 for a row without weight.
#[derive(Default)]
pub(super) struct RowTerms {
    /// Half of the deviance. It is NaN if the mean is outside the family's range.
    pub loss: Vec<f64>,
    /// The derivative of the loss.
    pub gradient: Vec<f64>,
    /// The expected second derivative, which is the Fisher information, or else the actual one.
    pub information: Vec<f64>,
}

/// A family with its link.
#[derive(Debug, Clone, Copy, PartialEq, Serialize, Deserialize)]
pub(crate) struct GlmLikelihood {
    pub family: GlmFamily,
    pub link: GlmLink,
}

impl GlmLikelihood {
    /// Evaluates rows at their linear predictors. For `is_newton_step`, the information is the actual second derivative
    /// wherever that is always positive, because it converges faster.
    pub(super) fn evaluate(self, simd: SimdLevel, margins: &[f64], rows: RowTargets<'_>, is_newton_step: bool) -> RowTerms {
        simd.run(LikelihoodKernel { likelihood: self, margins, rows, is_newton_step })
    }
}

struct LikelihoodKernel<'a> {
    likelihood: GlmLikelihood,
    margins: &'a [f64],
    rows: RowTargets<'a>,
    is_newton_step: bool,
}

/// Three values for each row of a chunk.
type ChunkValues = [[f64; CHUNK]; 3];

/// Fills [`ChunkValues`] from an expression of the row. Each use is a loop without branches, which is vectorized.
macro_rules! fill {
    ($out:ident, $inputs:ident, |$row:ident, $input:ident| $values:expr) => {
        for ($row, &$input) in (0..CHUNK).zip($inputs) {
            [$out[0][$row], $out[1][$row], $out[2][$row]] = $values;
        }
    };
}

/// Computes μ, 1 − μ without cancellation, and dμ/dη. Extreme predictors are clamped before a probability underflows.
#[inline(always)]
fn invert_link(link: GlmLink, margins: &[f64], out: &mut ChunkValues) {
    let with_complement = |mean: f64, slope: f64| [mean, 1.0 - mean, slope];
    match link {
        GlmLink::Identity => fill!(out, margins, |row, eta| with_complement(eta, 1.0)),
        GlmLink::Inverse => fill!(out, margins, |row, eta| with_complement(1.0 / eta, -1.0 / (eta * eta))),
        GlmLink::Sqrt => fill!(out, margins, |row, eta| with_complement(eta * eta.abs(), 2.0 * eta)),
        GlmLink::Log => fill!(out, margins, |row, eta| {
            let mean = exp(eta.clamp(-300.0, f64::INFINITY));
            with_complement(mean, mean)
        }),
        GlmLink::Logit => fill!(out, margins, |row, eta| {
            let odds = exp(eta.clamp(-600.0, 600.0));
            let complement = 1.0 / (1.0 + odds);
            [odds * complement, complement, odds * complement * complement]
        }),
        GlmLink::Cloglog => fill!(out, margins, |row, eta| {
            let hazard = exp(eta.clamp(-600.0, 6.4));
            let survival = exp(-hazard);
            [-expm1(-hazard), survival, hazard * survival]
        }),
        GlmLink::Probit => fill!(out, margins, |row, eta| {
            let z = eta.clamp(-35.0, 35.0);
            let (tail, density) = (normal_cdf(-z.abs()), exp(-0.5 * z * z) / std::f64::consts::TAU.sqrt());
            if z < 0.0 { [tail, 1.0 - tail, density] } else { [1.0 - tail, tail, density] }
        }),
    }
}

/// Returns y·ln(y / μ), which is 0 at y = 0, and NaN unless μ is positive.
#[inline(always)]
pub(super) fn relative_entropy(y: f64, mean: f64) -> f64 {
    y * ln(if y > 0.0 { y } else { 1.0 } / mean)
}

/// Computes half of the unit deviance, μ − y, and the variance function.
#[inline(always)]
fn evaluate_family(family: GlmFamily, targets: &[f64], [means, complements, _]: &ChunkValues, out: &mut ChunkValues) {
    match family {
        GlmFamily::Gaussian => fill!(out, targets, |row, y| [0.5 * (means[row] - y) * (means[row] - y), means[row] - y, 1.0]),
        GlmFamily::Poisson => {
            fill!(out, targets, |row, y| [relative_entropy(y, means[row]) + (means[row] - y), means[row] - y, means[row]])
        }
        GlmFamily::Binomial => fill!(out, targets, |row, y| {
            let (p, q) = (means[row], complements[row]);
            [relative_entropy(y, p) + relative_entropy(1.0 - y, q), (1.0 - y) * p - y * q, p * q]
        }),
        GlmFamily::Gamma => fill!(out, targets, |row, y| {
            let (mean, ratio) = (means[row], y / means[row]);
            [ratio - 1.0 - ln(ratio), mean - y, mean * mean]
        }),
        GlmFamily::Tweedie(power) => fill!(out, targets, |row, y| {
            let (mean, a, b) = (means[row], 1.0 - power, 2.0 - power);
            let mean_to_a = exp(a * ln(mean));
            [exp(b * ln(y)) / (a * b) + mean_to_a * (mean / b - y / a), mean - y, mean / mean_to_a]
        }),
        GlmFamily::NegativeBinomial(theta) => fill!(out, targets, |row, y| {
            let mean = means[row];
            [relative_entropy(y, mean) + (y + theta) * log1p((mean - y) / (y + theta)), mean - y, mean + mean * mean / theta]
        }),
    }
}

impl SimdKernel for LikelihoodKernel<'_> {
    type Output = RowTerms;

    #[inline(always)]
    fn run<V: SimdVector>(self) -> RowTerms {
        let Self { likelihood: GlmLikelihood { family, link }, margins, rows, is_newton_step } = self;
        // With the log link, the second derivative is the information times 1 − c·(μ − y) / (μ + d).
        let correction = match family {
            _ if !is_newton_step || link != GlmLink::Log => None,
            GlmFamily::Gamma => Some((1.0, 0.0)),
            GlmFamily::Tweedie(power) if power < 2.0 => Some((power - 1.0, 0.0)),
            GlmFamily::NegativeBinomial(theta) => Some((1.0, theta)),
            _ => None,
        };
        let [mut means, mut parts, mut terms] = [[[0.0; CHUNK]; 3]; 3];
        let mut out = [(); 3].map(|()| Vec::with_capacity(margins.len()));
        for (first_row, margins) in (0..).step_by(CHUNK).zip(margins.chunks(CHUNK)) {
            invert_link(link, margins, &mut means);
            evaluate_family(family, &rows.target[first_row..][..margins.len()], &means, &mut parts);
            let weights = &rows.weight.map_or(&[1.0; CHUNK][..], |weights| &weights[first_row..])[..margins.len()];
            fill!(terms, weights, |row, weight| {
                let (error, slope) = (parts[1][row], means[2][row]);
                let factor = weight * (slope / parts[2][row]);
                let ratio = correction.map_or(1.0, |(c, d)| 1.0 - c * error / (means[0][row] + d));
                if weight > 0.0 { [weight * parts[0][row], factor * error, factor * slope * ratio] } else { [0.0; 3] }
            });
            out.iter_mut().zip(&terms).for_each(|(out, terms)| out.extend_from_slice(&terms[..margins.len()]));
        }
        let [loss, gradient, information] = out;
        RowTerms { loss, gradient, information }
    }
}

/// Adds values pairwise, which keeps the rounding error below what a line search can detect.
pub(crate) fn sum_pairwise(values: &[f64]) -> f64 {
    if values.len() <= 32 {
        return values.iter().sum();
    }
    let (left, right) = values.split_at(values.len() / 2);
    sum_pairwise(left) + sum_pairwise(right)
}
