//! The regression summary: standard errors, tests, confidence intervals, deviances and AIC, as R's `summary.glm` has
//! them. Robust standard errors are the sandwich estimator HC0 (White 1980).

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use sheaf_learn_core::kernels::GlmLoss;
use sheaf_learn_core::scaling::{FeatureScaling, numeric_feature_mask};
use sheaf_learn_core::shard::EncodedSchema;
use sheaf_numeric::distributions::{ln_gamma, normal_cdf, t_two_sided_p_value};
use sheaf_numeric::linalg::{CholeskyFactorization, SymmetricMatrix};
use sheaf_numeric::math::ln;
use sheaf_numeric::partial::MergeablePartial;

use super::family::{GlmFamily, GlmLink};
use super::format_name_list;
use crate::algorithms::glm::GlmLearner;
use crate::algorithms::glm::family::GlmLikelihood;
use crate::optimizer::dot;

const INTERCEPT_NAME: &str = "(intercept)";
/// One minus the level of the confidence intervals.
const SIGNIFICANCE: f64 = 0.05;
/// The relative pivots below which a term depends on earlier ones, if the fit has used it and if it has not.
const RANK_TOLERANCES: [f64; 2] = [1e-12, 1e-7];
/// The degrees of freedom from which Student's t distribution is treated as normal.
const NORMAL_DF: f64 = 1e7;
/// The change of the linear predictor that one more Newton step may make before an estimate counts as diverging.
const DIVERGENT_STEP: f64 = 0.02;

/// One row of the summary, on the original scale of its column. A value that is undefined is `None`.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct SummaryTerm {
    /// The feature's name, or `(intercept)`.
    pub name: String,
    /// The coefficient. It is undefined for a reference category and for a constant or collinear feature.
    pub estimate: Option<f64>,
    /// The standard error if the family's variance is right.
    pub standard_error: Option<f64>,
    /// The heteroskedasticity-consistent standard error.
    pub robust_standard_error: Option<f64>,
    /// The estimate divided by its standard error.
    pub statistic: Option<f64>,
    /// The two-sided p-value of the statistic.
    pub p_value: Option<f64>,
    /// The 95% Wald interval.
    pub confidence_interval: Option<[f64; 2]>,
}

/// The summary of a linear model. A penalized one has no standard errors, tests or AIC.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct RegressionSummary {
    /// The distribution of the target.
    pub family: String,
    /// The link function.
    pub link: String,
    /// `t` if the dispersion is estimated, otherwise `z`.
    pub statistic: String,
    /// The intercept and the features, in order.
    pub terms: Vec<SummaryTerm>,
    /// The number of training rows with a positive weight.
    pub rows: u64,
    /// Pearson's estimate of the dispersion, or 1 if the family fixes it.
    pub dispersion: Option<f64>,
    /// The θ of the negative binomial family.
    pub theta: Option<f64>,
    /// The residual deviance.
    pub deviance: Option<f64>,
    /// The residual degrees of freedom.
    pub residual_df: u64,
    /// The deviance of the model without features.
    pub null_deviance: Option<f64>,
    /// The degrees of freedom of that model.
    pub null_df: u64,
    /// Akaike's information criterion. The Tweedie family has none.
    pub aic: Option<f64>,
    /// The reasons to distrust the table.
    pub warnings: Vec<String>,
}

impl RegressionSummary {
    /// Returns the standard errors of a model's coefficients. It omits those that differ from their estimates in the
    /// table, which happens if a solver has spread an effect over collinear features.
    pub fn standard_errors(&self, intercept: Option<f64>, coefficients: &BTreeMap<String, f64>) -> BTreeMap<String, f64> {
        let find_error = |term: &SummaryTerm| {
            let (coefficient, error) = (coefficients.get(&term.name).copied().or(intercept)?, term.standard_error?);
            ((term.estimate? - coefficient).abs() <= 1e-6 * (error + coefficient.abs())).then(|| (term.name.clone(), error))
        };
        self.terms.iter().filter_map(find_error).collect()
    }
}

fn keep_finite(value: f64) -> Option<f64> {
    value.is_finite().then_some(value)
}

fn compute_p_value(statistic: f64, df: f64) -> f64 {
    if df >= NORMAL_DF { 2.0 * normal_cdf(-statistic.abs()) } else { t_two_sided_p_value(statistic, df) }
}

/// Returns the statistic whose p-value is [`SIGNIFICANCE`], by bisection. It is 12.7 at one degree of freedom.
fn find_critical_value(df: f64) -> f64 {
    let (mut value, mut step) = (8.0, 4.0);
    while step > f64::EPSILON {
        value += if compute_p_value(value, df) > SIGNIFICANCE { step } else { -step };
        step /= 2.0;
    }
    value
}

/// Returns the log-likelihood, with the dispersion estimated from the deviance as in R.
fn compute_log_likelihood(family: GlmFamily, sums: &SummarySums, total_weight: f64) -> f64 {
    let (rows, shape) = (sums.rows as f64, total_weight / sums.deviance);
    sums.likelihood_constant
        + match family {
            GlmFamily::Gaussian => -0.5 * rows * (ln(std::f64::consts::TAU * sums.deviance / rows) + 1.0),
            GlmFamily::Gamma if shape > 0.0 && shape.is_finite() => {
                total_weight * (shape * ln(shape) - ln_gamma(shape) - shape - 0.5)
            }
            GlmFamily::Gamma | GlmFamily::Tweedie(_) => f64::NAN,
            GlmFamily::Binomial | GlmFamily::Poisson | GlmFamily::NegativeBinomial(_) => -0.5 * sums.deviance,
        }
}

/// The inverse of the information matrix, over the terms that can be estimated.
struct InverseInformation {
    /// The terms in the order of the factorization.
    order: Vec<usize>,
    factorization: CholeskyFactorization,
    is_estimable: Vec<bool>,
}

impl InverseInformation {
    fn new(request: &SummaryRequest, information: &SymmetricMatrix) -> Self {
        // The terms that the fit has left at zero come last, so that the same ones are found to be collinear.
        let is_unused = |term: usize| term > 0 && request.point[term] == 0.0;
        let mut order: Vec<usize> = (usize::from(!request.fit_intercept)..request.point.len()).collect();
        order.sort_by_key(|term| is_unused(*term));
        let factorization =
            CholeskyFactorization::new(information.select(&order), |index| RANK_TOLERANCES[usize::from(is_unused(order[index]))]);
        let mut is_estimable = vec![false; request.point.len()];
        order.iter().zip(&factorization.dependent).for_each(|(term, is_dependent)| is_estimable[*term] = !is_dependent);
        Self { order, factorization, is_estimable }
    }

    fn multiply(&self, vector: &[f64]) -> Vec<f64> {
        let solution = self.factorization.substitute(&self.order.iter().map(|term| vector[*term]).collect::<Vec<_>>());
        let mut product = vec![0.0; vector.len()];
        self.order.iter().zip(solution).for_each(|(term, value)| product[*term] = value);
        product
    }
}

/// Returns a warning about the features whose estimates would keep growing with more iterations.
fn warn_about_divergence(request: &SummaryRequest, schema: &EncodedSchema, newton_step: &[f64]) -> Option<String> {
    if matches!(request.likelihood.link, GlmLink::Identity | GlmLink::Inverse | GlmLink::Sqrt) {
        return None;
    }
    // The step is measured per standard deviation of a number, and from 0 to 1 for an indicator.
    let (names, is_numeric) = (schema.expanded_names(), numeric_feature_mask(schema));
    let diverges =
        |j: &usize| newton_step[j + 1].abs() * if is_numeric[*j] { 1.0 } else { request.scaling.factor[*j] } > DIVERGENT_STEP;
    let list = format_name_list((0..names.len()).filter(diverges).map(|j| names[j].as_str()))?;
    Some(format!(
        "the estimates and standard errors of these features have not converged, usually because they separate the targets: \
         {list}; merge rare categories, or set `l2` above 0"
    ))
}

pub(super) fn tabulate(
    request: &SummaryRequest,
    schema: &EncodedSchema,
    sums: SummarySums,
    null_deviance: f64,
) -> RegressionSummary {
    let (SummaryRequest { likelihood, point, scaling, .. }, size) = (request, request.point.len());
    let log_likelihood = compute_log_likelihood(likelihood.family, &sums, scaling.weight);
    let [information, score_products] = [sums.information, sums.score_products].map(|packed| SymmetricMatrix::new(size, packed));
    let inverse = InverseInformation::new(request, &information);
    let rank = inverse.is_estimable.iter().filter(|is_estimable| **is_estimable).count() as u64;
    let residual_df = sums.rows.saturating_sub(rank);
    let has_dispersion = matches!(likelihood.family, GlmFamily::Gaussian | GlmFamily::Gamma | GlmFamily::Tweedie(_));
    let (dispersion, df) =
        if has_dispersion { (sums.pearson / residual_df as f64, residual_df as f64) } else { (1.0, NORMAL_DF) };
    let critical_value = find_critical_value(df);

    // Move any effect of collinear terms to the terms that they depend on. This does not change the predictions.
    let collinear: Vec<f64> = (0..size).map(|term| if inverse.is_estimable[term] { 0.0 } else { point[term] }).collect();
    let moved = inverse.multiply(&information.multiply_vector(&collinear));
    let estimates: Vec<f64> = (0..size).map(|term| point[term] - collinear[term] + moved[term]).collect();
    let summarize_term = |(term, name): (usize, String)| {
        if !inverse.is_estimable[term] && !request.is_penalized {
            return SummaryTerm { name, ..SummaryTerm::default() };
        }
        // On the original scale, a term is a linear combination of the standardized ones.
        let weigh = |other: usize| match (term, other) {
            (0, 0) => 1.0,
            (0, _) => -scaling.center[other - 1] * scaling.factor[other - 1],
            _ if term == other => scaling.factor[term - 1],
            _ => 0.0,
        };
        let combination: Vec<f64> = (0..size).map(weigh).collect();
        if request.is_penalized {
            return SummaryTerm { name, estimate: keep_finite(dot(&combination, point)), ..SummaryTerm::default() };
        }
        let (estimate, covariances) = (dot(&combination, &estimates), inverse.multiply(&combination));
        let standard_error = keep_finite((dispersion * dot(&combination, &covariances)).sqrt());
        let statistic = standard_error.and_then(|error| keep_finite(estimate / error));
        let robust_variance = dot(&covariances, &score_products.multiply_vector(&covariances));
        SummaryTerm {
            name,
            estimate: keep_finite(estimate),
            standard_error,
            robust_standard_error: keep_finite(robust_variance.sqrt()).filter(|_| residual_df > 0),
            statistic,
            p_value: statistic.and_then(|statistic| keep_finite(compute_p_value(statistic, df))),
            confidence_interval: statistic
                .and(standard_error)
                .map(|error| [-1.0, 1.0].map(|sign| estimate + sign * critical_value * error)),
        }
    };
    let names = [INTERCEPT_NAME.to_owned()].into_iter().chain(schema.expanded_names());
    let parameters = rank + u64::from(has_dispersion || request.is_theta_estimated);
    RegressionSummary {
        family: likelihood.family.name().into(),
        link: likelihood.link.name().into(),
        statistic: if has_dispersion { "t" } else { "z" }.into(),
        terms: names.enumerate().skip(usize::from(!request.fit_intercept)).map(summarize_term).collect(),
        rows: sums.rows,
        dispersion: keep_finite(dispersion),
        theta: if let GlmFamily::NegativeBinomial(theta) = likelihood.family { Some(theta) } else { None },
        deviance: keep_finite(sums.deviance),
        residual_df,
        null_deviance: keep_finite(null_deviance),
        null_df: sums.rows.saturating_sub(u64::from(request.fit_intercept)),
        aic: keep_finite(2.0 * (parameters as f64 - log_likelihood)).filter(|_| !request.is_penalized),
        warnings: warn_about_divergence(request, schema, &inverse.multiply(&sums.gradient))
            .filter(|_| !request.is_penalized)
            .into_iter()
            .collect(),
    }
}

/// The fit to summarize.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct SummaryRequest {
    pub(super) likelihood: GlmLikelihood,
    pub(super) is_theta_estimated: bool,
    /// Whether the fit has a penalty, so that it has no valid standard errors.
    pub(super) is_penalized: bool,
    pub(super) fit_intercept: bool,
    /// The intercept and the coefficients of the standardized features.
    pub(super) point: Vec<f64>,
    pub(super) scaling: FeatureScaling,
    /// The intercept from which the null model is fitted.
    pub(super) null_intercept: f64,
}

impl SummaryRequest {
    /// Describes a linear or logistic regression at the optimizer's `point`.
    pub(super) fn new(learner: &GlmLearner, scaling: &FeatureScaling, point: &[f64]) -> Self {
        let (intercept, coefficients) = learner.split_intercept(point);
        Self {
            likelihood: match learner.loss {
                GlmLoss::Squared => GlmLikelihood { family: GlmFamily::Gaussian, link: GlmLink::Identity },
                GlmLoss::Logistic => GlmLikelihood { family: GlmFamily::Binomial, link: GlmLink::Logit },
            },
            is_theta_estimated: false,
            is_penalized: learner.l1 > 0.0 || scaling.l2 > 0.0,
            fit_intercept: learner.fit_intercept,
            point: [&[intercept], coefficients].concat(),
            scaling: scaling.clone(),
            null_intercept: if learner.fit_intercept { scaling.null_intercept() } else { 0.0 },
        }
    }

    /// Returns false if a statistic has overflowed, in which case there is nothing to summarize.
    pub(super) fn is_finite(&self) -> bool {
        let FeatureScaling { center, factor, penalty_factor, mean, class_totals, weight, target_mean, .. } = &self.scaling;
        let values = [center, factor, penalty_factor, mean, class_totals, &self.point].into_iter().flatten();
        values.chain([weight, target_mean, &self.null_intercept]).all(|value| value.is_finite())
    }
}

/// Sums over the training rows with a positive weight. Vectors refer to the intercept and the standardized features.
#[derive(Clone, Default, Serialize, Deserialize)]
pub(super) struct SummarySums {
    pub rows: u64,
    pub deviance: f64,
    pub pearson: f64,
    /// The part of the log-likelihood that depends on neither the means nor the dispersion.
    pub likelihood_constant: f64,
    /// The loss of the null model, its gradient and its information.
    pub(super) null: [f64; 3],
    pub gradient: Vec<f64>,
    pub information: Vec<f64>,
    /// The outer products of the rows' gradients, which are the middle of the sandwich estimator.
    pub score_products: Vec<f64>,
    pub(super) error: Option<String>,
}

impl MergeablePartial for SummarySums {
    fn merge(&mut self, right: Self) {
        let add = |sums: &mut [f64], others: &[f64]| sums.iter_mut().zip(others).for_each(|(sum, other)| *sum += other);
        self.rows += right.rows;
        self.deviance += right.deviance;
        self.pearson += right.pearson;
        self.likelihood_constant += right.likelihood_constant;
        add(&mut self.null, &right.null);
        add(&mut self.gradient, &right.gradient);
        add(&mut self.information, &right.information);
        add(&mut self.score_products, &right.score_products);
        self.error = self.error.take().or(right.error);
    }
}
