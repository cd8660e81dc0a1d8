//! Regression of a series' changes on those of its covariates, such as a price, with non-negative garrote shrinkage.

use super::moments::{RELATIVE_PRECISION, differences, mean, mean_magnitude, ratio, square};

/// The number of changes that a regression needs beyond its number of covariates.
const MIN_DEGREES_OF_FREEDOM: usize = 8;
/// A coefficient is 0 unless its squared t-statistic exceeds this value.
const MIN_SQUARED_T: f64 = 3.0;
const SWEEPS: usize = 3;

/// The linear effect of one covariate on one series.
pub(super) struct CovariateEffect {
    coefficient: f64,
    mean: f64,
    /// The range of the covariate, beyond which the effect is not extrapolated.
    range: [f64; 2],
}

impl CovariateEffect {
    fn new(values: &[f64]) -> Self {
        let mean = mean(values.iter().copied());
        let range = values.iter().fold([mean; 2], |[low, high], value| [low.min(*value), high.max(*value)]);
        Self { coefficient: 0.0, mean, range }
    }

    pub fn at(&self, value: f64) -> f64 {
        if value.is_nan() { 0.0 } else { self.coefficient * (value.clamp(self.range[0], self.range[1]) - self.mean) }
    }
}

/// Fits the effects by coordinate descent. Changes are taken over one period or one season, whichever are smaller.
pub(super) fn fit_effects(values: &[f64], covariates: &[&[f64]], season: usize) -> Vec<CovariateEffect> {
    let mut effects: Vec<CovariateEffect> = covariates.iter().map(|covariate| CovariateEffect::new(covariate)).collect();
    let roughness = |lag: usize| mean(differences(values, lag).map(square));
    let lag = if values.len() >= 3 * season && roughness(season) < 0.99 * roughness(1) { season } else { 1 };
    let center_changes = |column: &[f64]| -> Vec<f64> {
        let changes =
            || differences(column, lag).zip(differences(values, lag)).filter(|pair| !pair.1.is_nan()).map(|pair| pair.0);
        let center = mean(changes());
        changes().map(|change| if change.is_nan() { 0.0 } else { change - center }).collect()
    };
    let mut residuals = center_changes(values);
    if residuals.len() < covariates.len() + MIN_DEGREES_OF_FREEDOM {
        return effects;
    }

    let dot = |left: &[f64], right: &[f64]| left.iter().zip(right).map(|(a, b)| a * b).sum::<f64>();
    let columns: Vec<_> = covariates.iter().map(|covariate| (center_changes(covariate), mean_magnitude(covariate))).collect();
    let degrees_of_freedom = (residuals.len() - covariates.len() - 1) as f64;
    for _ in 0..SWEEPS {
        for (effect, (column, size)) in effects.iter_mut().zip(&columns) {
            let squares = dot(column, column);
            if squares <= square(RELATIVE_PRECISION * size) {
                continue;
            }
            let correction = dot(column, &residuals) / squares;
            let estimate = effect.coefficient + correction;
            let variance = (dot(&residuals, &residuals) / squares - square(correction)).max(0.0) / degrees_of_freedom;
            let shrunk = estimate * (1.0 - ratio(MIN_SQUARED_T * variance, square(estimate))).max(0.0);
            residuals.iter_mut().zip(column).for_each(|(residual, change)| *residual -= (shrunk - effect.coefficient) * change);
            effect.coefficient = shrunk;
        }
    }
    effects
}
