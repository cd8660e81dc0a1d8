//! Power transforms (Box-Cox and Yeo-Johnson): the `power` program finds the exponent that makes each numeric column
//! closest to normal, by maximum likelihood.
//!
//! It also returns the mean and variance of the transformed values. Each step tries several exponents for all columns
//! at once and narrows the interval around the best.
//!
//! Far from zero, a transformation is a tiny change on top of a large constant: with λ = −5, every year becomes 0.2.
//! The search therefore measures values relative to an origin, the training value nearest to zero. That is an
//! increasing affine function of the transformation, so it has the same best exponent and the same standardized values.
//!
//! Sources: Box and Cox (1964); Yeo and Johnson (2000).

use serde::{Deserialize, Serialize};
use sheaf_errors::LearnError;
use sheaf_learn_core::algorithm::{AlgorithmProgress, DistributedAlgorithm};
use sheaf_learn_core::program::{DistributedProgram, ErasedAlgorithm, ProgramSpec};
use sheaf_learn_core::shard::EncodedShard;
use sheaf_numeric::math::{exp, expm1, ln, log1p};
use sheaf_numeric::partial::MergeablePartial;

use super::{PerColumn, SplitChoice, column_names, numeric_values, parse_params};

/// The number of exponents that one step tries.
const CANDIDATES_PER_STEP: usize = 9;
/// The initial search interval of the exponent.
const INITIAL_INTERVAL: (f64, f64) = (-5.0, 5.0);
/// The search ends when the interval is narrower than this.
const INTERVAL_TOLERANCE: f64 = 1e-7;
/// Values count as nearly constant if their standard deviation is below this fraction of their magnitude.
const MIN_RELATIVE_DEVIATION: f64 = 1e-7;

/// A family of power transforms.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum PowerTransformFamily {
    /// Yeo-Johnson, which accepts any number.
    YeoJohnson,
    /// Box-Cox, which accepts only positive numbers.
    BoxCox,
}

impl PowerTransformFamily {
    /// Returns the transformed value, or NaN if `x` is outside the domain.
    pub fn apply(self, x: f64, lambda: f64) -> f64 {
        match self {
            PowerTransformFamily::BoxCox if x <= 0.0 => f64::NAN,
            PowerTransformFamily::BoxCox => box_cox_from_log(ln(x), lambda),
            PowerTransformFamily::YeoJohnson if x >= 0.0 => box_cox_from_log(log1p(x), lambda),
            PowerTransformFamily::YeoJohnson => -box_cox_from_log(log1p(-x), 2.0 - lambda),
        }
    }

    /// Returns `(apply(x) − apply(origin)) / scale_at(origin)` without cancellation, or `apply(x)` if there is no origin.
    pub fn apply_relative(self, x: f64, lambda: f64, origin: Option<f64>) -> f64 {
        let Some(origin) = origin else { return self.apply(x, lambda) };
        let is_same_branch = if origin > 0.0 { x > 0.0 } else { x < 0.0 };
        if !is_same_branch {
            return (self.apply(x, lambda) - self.apply(origin, lambda)) / self.scale_at(origin, lambda);
        }
        let (log_ratio, exponent) = (self.log_ratio(x, origin), branch_exponent(origin, lambda));
        origin.signum() * if exponent == 0.0 { log_ratio } else { expm1(exponent * log_ratio) / exponent }
    }

    /// Returns the factor between differences of transformed values and differences of values relative to `origin`.
    fn scale_at(self, origin: f64, lambda: f64) -> f64 {
        exp(branch_exponent(origin, lambda) * ln(self.base(origin)))
    }

    /// Returns the number that is raised to a power.
    fn base(self, x: f64) -> f64 {
        match self {
            PowerTransformFamily::BoxCox => x,
            PowerTransformFamily::YeoJohnson => 1.0 + x.abs(),
        }
    }

    /// Returns `ln(base(x) / base(origin))` for two numbers of the same sign.
    fn log_ratio(self, x: f64, origin: f64) -> f64 {
        let change = (x.abs() - origin.abs()) / self.base(origin);
        if change.abs() < 0.5 { log1p(change) } else { ln(self.base(x)) - ln(self.base(origin)) }
    }

    /// Returns the logarithm of the derivative at `x` for λ = 2. For any other exponent, it is (λ − 1) times this
    /// value.
    fn log_jacobian(self, x: f64, origin: Option<f64>) -> f64 {
        match (self, origin) {
            (_, Some(origin)) => origin.signum() * self.log_ratio(x, origin),
            (PowerTransformFamily::BoxCox, None) => ln(x),
            (PowerTransformFamily::YeoJohnson, None) if x >= 0.0 => log1p(x),
            (PowerTransformFamily::YeoJohnson, None) => -log1p(-x),
        }
    }

    /// Returns true if `x` is in the domain of the transform.
    fn accepts(self, x: f64) -> bool {
        x.is_finite() && (self == PowerTransformFamily::YeoJohnson || x > 0.0)
    }
}

/// Returns the exponent for numbers with the sign of `x`: Yeo-Johnson mirrors it for negative ones.
fn branch_exponent(x: f64, lambda: f64) -> f64 {
    if x < 0.0 { 2.0 - lambda } else { lambda }
}

/// Returns (e^(λ·l) − 1) / λ, the Box-Cox transform of the number whose logarithm is `l`. The limit for λ = 0 is `l`.
fn box_cox_from_log(l: f64, lambda: f64) -> f64 {
    let product = lambda * l;
    // Near 0, use the Taylor series to avoid cancellation.
    if product.abs() < 1e-5 { l * (1.0 + product / 2.0 * (1.0 + product / 3.0)) } else { (exp(product) - 1.0) / lambda }
}

/// The result of `power`.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct PowerTransformOutput {
    /// The numeric columns in schema order. Empty if there are no training rows.
    pub columns: Vec<ColumnPowerTransform>,
}

/// The fitted power transform of one column.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct ColumnPowerTransform {
    /// The name of the column.
    pub name: String,
    /// The number of values that can be transformed.
    #[serde(rename = "values")]
    pub valid_values: u64,
    /// The number of values that cannot be transformed: infinite ones, and non-positive ones for Box-Cox.
    #[serde(rename = "odd")]
    pub invalid_values: u64,
    /// The exponent.
    pub lambda: f64,
    /// The origin for [`PowerTransformFamily::apply_relative`]. It is absent if the values include zero or have both
    /// signs.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub origin: Option<f64>,
    /// Mean of the transformed values, relative to the origin.
    pub mean: f64,
    /// The variance of the transformed values.
    pub variance: f64,
}

impl ColumnPowerTransform {
    /// Returns whether [`PowerTransformFamily::apply`], without an origin, would round away most digits of the
    /// differences between the values.
    pub fn loses_precision(&self, family: PowerTransformFamily) -> bool {
        self.origin.filter(|_| self.variance > 0.0).is_some_and(|origin| {
            let scale = family.scale_at(origin, self.lambda);
            scale < 1.0 && scale * self.variance.sqrt() < MIN_RELATIVE_DEVIATION * family.apply(origin, self.lambda).abs()
        })
    }
}

/// The mean and the sum of squared deviations of the values transformed with one exponent.
#[derive(Debug, Clone, Copy, Default, Serialize, Deserialize)]
struct CandidateMoments {
    mean: f64,
    #[serde(rename = "deviation")]
    squared_deviations: f64,
}

/// The partial result of one column in one step, with the moments of each candidate exponent.
#[derive(Debug, Clone, Serialize, Deserialize)]
struct ColumnPartial {
    #[serde(rename = "values")]
    valid_values: u64,
    #[serde(rename = "odd")]
    invalid_values: u64,
    #[serde(rename = "log_slopes")]
    log_jacobian_sum: f64,
    /// The smallest and the largest value that can be transformed; infinite if there is none.
    range: [f64; 2],
    #[serde(rename = "tried")]
    candidates: Vec<CandidateMoments>,
}

impl MergeablePartial for ColumnPartial {
    /// Chan, Golub and LeVeque (1979).
    fn merge(&mut self, right: Self) {
        let (a, b) = (self.valid_values as f64, right.valid_values as f64);
        if b > 0.0 {
            for (left, right) in self.candidates.iter_mut().zip(right.candidates) {
                let delta = right.mean - left.mean;
                left.squared_deviations += right.squared_deviations + delta * delta * a * (b / (a + b));
                left.mean += delta * (b / (a + b));
            }
        }
        self.valid_values += right.valid_values;
        self.invalid_values += right.invalid_values;
        self.log_jacobian_sum += right.log_jacobian_sum;
        self.range = [self.range[0].min(right.range[0]), self.range[1].max(right.range[1])];
    }
}

/// The search state of one column: the current interval of exponents, the origin, and the best exponent so far.
#[derive(Debug, Clone, Serialize, Deserialize)]
struct ExponentSearch {
    low: f64,
    high: f64,
    origin: Option<f64>,
    #[serde(rename = "found")]
    best: Option<BestExponent>,
}

/// The exponent with the highest likelihood in the last step, and the moments of the values transformed with it.
#[derive(Debug, Clone, Serialize, Deserialize)]
struct BestExponent {
    #[serde(rename = "values")]
    valid_values: u64,
    #[serde(rename = "odd")]
    invalid_values: u64,
    lambda: f64,
    mean: f64,
    variance: f64,
}

impl ExponentSearch {
    fn candidate_exponents(&self) -> Vec<f64> {
        let step = (self.high - self.low) / (CANDIDATES_PER_STEP + 1) as f64;
        (1..=CANDIDATES_PER_STEP).map(|i| self.low + step * i as f64).collect()
    }

    /// Sets the origin if all values lie on one side of zero and it is not set yet. Returns whether it did.
    fn choose_origin(&mut self, partial: &ColumnPartial) -> bool {
        let [min, max] = partial.range;
        if self.origin.is_some() || partial.valid_values == 0 || (min <= 0.0 && max >= 0.0) {
            return false;
        }
        self.origin = Some(if min > 0.0 { min } else { max });
        true
    }

    /// Narrows the interval around the exponent with the highest likelihood.
    fn narrow(&mut self, partial: &ColumnPartial) {
        let exponents = self.candidate_exponents();
        let n = partial.valid_values as f64;
        // The profile log-likelihood under a normal model, up to a constant.
        let likelihood = |i: usize| {
            (exponents[i] - 1.0) * partial.log_jacobian_sum - n / 2.0 * ln(partial.candidates[i].squared_deviations / n)
        };
        let mut best = 0;
        for i in 1..CANDIDATES_PER_STEP {
            // The likelihood is NaN if a transformed value overflows. Such a candidate is never better.
            if likelihood(i) > likelihood(best) || likelihood(best).is_nan() {
                best = i;
            }
        }
        let (mean, variance) = (partial.candidates[best].mean, partial.candidates[best].squared_deviations / n);
        self.best = Some(BestExponent {
            valid_values: partial.valid_values,
            invalid_values: partial.invalid_values,
            lambda: exponents[best],
            mean,
            variance,
        });
        let step = (self.high - self.low) / (CANDIDATES_PER_STEP + 1) as f64;
        (self.low, self.high) = (exponents[best] - step, exponents[best] + step);
    }
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Params {
    family: PowerTransformFamily,
}

/// The origin of a column, and the exponents that one step tries for it.
type Candidates = (Option<f64>, Vec<f64>);

struct PowerTransformSearch {
    family: PowerTransformFamily,
    names: Vec<String>,
}

impl PowerTransformSearch {
    fn summarize_column(&self, values: &[f64], (origin, exponents): &Candidates) -> ColumnPartial {
        let valid_values: Vec<f64> = values.iter().copied().filter(|x| self.family.accepts(*x)).collect();
        let missing = values.iter().filter(|x| x.is_nan()).count();
        let n = valid_values.len() as f64;
        let compute_moments = |lambda: &f64| {
            let transformed: Vec<f64> = valid_values.iter().map(|x| self.family.apply_relative(*x, *lambda, *origin)).collect();
            let mean = if n > 0.0 { transformed.iter().sum::<f64>() / n } else { 0.0 };
            let (mut residual_sum, mut squares) = (0.0, 0.0);
            for y in &transformed {
                residual_sum += y - mean;
                squares += (y - mean) * (y - mean);
            }
            CandidateMoments { mean, squared_deviations: if n > 0.0 { squares - residual_sum * residual_sum / n } else { 0.0 } }
        };
        ColumnPartial {
            valid_values: valid_values.len() as u64,
            invalid_values: (values.len() - missing - valid_values.len()) as u64,
            log_jacobian_sum: valid_values.iter().map(|x| self.family.log_jacobian(*x, *origin)).sum(),
            range: valid_values.iter().fold([f64::INFINITY, f64::NEG_INFINITY], |[low, high], x| [low.min(*x), high.max(*x)]),
            candidates: exponents.iter().map(compute_moments).collect(),
        }
    }
}

impl DistributedAlgorithm for PowerTransformSearch {
    type State = Vec<ExponentSearch>;
    type StepInput = Vec<Candidates>;
    type BroadcastVariable = ();
    type ShardState = ();
    type Partial = PerColumn<ColumnPartial>;
    type Output = PowerTransformOutput;

    fn start(&self) -> Result<Vec<ExponentSearch>, LearnError> {
        let (low, high) = INITIAL_INTERVAL;
        Ok(vec![ExponentSearch { low, high, origin: None, best: None }; self.names.len()])
    }

    fn step_input(&self, state: &Vec<ExponentSearch>) -> Vec<Candidates> {
        state.iter().map(|search| (search.origin, search.candidate_exponents())).collect()
    }

    fn partial(
        &self,
        candidates_by_column: &Vec<Candidates>,
        _: &[()],
        shard: &EncodedShard,
        (): &(),
    ) -> Option<PerColumn<ColumnPartial>> {
        let rows = SplitChoice::Train.range(shard);
        let columns = shard.columns.iter().zip(candidates_by_column);
        let column_partial = |(column, candidates): (_, &Candidates)| {
            numeric_values(column, rows.clone()).map(|values| self.summarize_column(&values, candidates))
        };
        (!rows.is_empty()).then(|| columns.map(column_partial).collect())
    }

    fn update(
        &self,
        state: &mut Vec<ExponentSearch>,
        total: Option<PerColumn<ColumnPartial>>,
    ) -> Result<AlgorithmProgress, LearnError> {
        let Some(total) = total else {
            state.clear();
            return Ok(AlgorithmProgress::Done);
        };
        let mut converged = true;
        for (search, partial) in state.iter_mut().zip(&total) {
            let Some(partial) = partial else { continue };
            // The first step is repeated relative to the origin that it found.
            if search.choose_origin(partial) {
                converged = false;
                continue;
            }
            search.narrow(partial);
            // There is nothing to search for if the column has invalid values or fewer than two distinct ones.
            let is_degenerate = partial.valid_values < 2
                || partial.invalid_values > 0
                || partial.candidates.iter().all(|moments| moments.squared_deviations <= 0.0);
            converged &= is_degenerate || search.high - search.low < INTERVAL_TOLERANCE;
        }
        Ok(if converged { AlgorithmProgress::Done } else { AlgorithmProgress::Continue })
    }

    fn finish(&self, state: Vec<ExponentSearch>) -> Result<PowerTransformOutput, LearnError> {
        let finite_or_zero = |x: f64| if x.is_finite() { x } else { 0.0 };
        let column = |(name, search): (&String, ExponentSearch)| {
            let BestExponent { valid_values: valid_count, invalid_values, lambda, mean, variance } = search.best?;
            Some(ColumnPowerTransform {
                name: name.clone(),
                valid_values: valid_count,
                invalid_values,
                lambda,
                origin: search.origin,
                mean: finite_or_zero(mean),
                variance: finite_or_zero(variance),
            })
        };
        Ok(PowerTransformOutput { columns: self.names.iter().zip(state).filter_map(column).collect() })
    }
}

/// Validates the parameters and builds the `power` program over the training rows. `family` is `yeo-johnson` or
/// `box-cox`.
pub fn build(spec: &ProgramSpec) -> Result<Box<dyn DistributedProgram>, LearnError> {
    let Params { family } = parse_params(spec)?;
    Ok(Box::new(ErasedAlgorithm(PowerTransformSearch { family, names: column_names(spec) })))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn transformed_values_match_scipy() {
        // SciPy 1.17: stats.yeojohnson(x, lmbda), stats.boxcox(x, lmbda)
        for (x, lambda, expected) in [
            (2.0, 0.5, 1.4641016151377544),
            (2.0, 0.0, 1.0986122886681098),
            (-2.0, 2.0, -1.0986122886681098),
            (-2.0, 0.5, -2.797434948471088),
        ] {
            assert!((PowerTransformFamily::YeoJohnson.apply(x, lambda) - expected).abs() < 1e-14, "{x} {lambda}");
        }
        assert!((PowerTransformFamily::BoxCox.apply(3.0, -1.5) - 0.5383666068467498).abs() < 1e-14);
        assert!((box_cox_from_log(0.7, 1.000_1e-5) - box_cox_from_log(0.7, 1.5e-5)).abs() < 2e-6);
    }

    #[test]
    fn relative_values_are_an_affine_function_of_plain_ones() {
        for (family, origin) in [
            (PowerTransformFamily::BoxCox, 0.3),
            (PowerTransformFamily::YeoJohnson, 2.0),
            (PowerTransformFamily::YeoJohnson, -1.5),
        ] {
            for lambda in [-1.5, 0.0, 0.7, 2.0] {
                for x in [-4.0, -1.6, 0.0, 0.25, 2.1, 9.0].into_iter().filter(|x| family.accepts(*x)) {
                    let relative = family.apply_relative(x, lambda, Some(origin));
                    let reconstructed = family.apply(origin, lambda) + relative * family.scale_at(origin, lambda);
                    assert!((reconstructed - family.apply(x, lambda)).abs() < 1e-12, "{family:?} {origin} {lambda} {x}");
                }
            }
        }
    }
}
