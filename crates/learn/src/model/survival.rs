//! Fitted survival models: accelerated failure time (AFT) and Cox proportional hazards.
//!
//! The prediction is a risk score, which is higher for an earlier event. In a shard, the target of a censored row is its
//! negated time.

use std::collections::BTreeMap;
use std::ops::Range;

use serde::{Deserialize, Serialize};
use serde_json::json;
use sheaf_errors::LearnError;
use sheaf_learn_core::model_kind::{ModelKind, ModelScorer, check_shape};
use sheaf_learn_core::model_table::ModelTable;
use sheaf_learn_core::shard::{EncodedSchema, EncodedShard};
use sheaf_model_spec::task::PredictionTask;
use sheaf_numeric::distributions::{normal_cdf, normal_quantile};
use sheaf_numeric::math::{exp, ln, log1p};
use sheaf_numeric::simd::SimdLevel;

use crate::model::LinearModel;

/// The distribution of the time in an AFT model.
#[derive(Debug, Clone, Copy, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum TimeDistribution {
    Weibull,
    Lognormal,
    Loglogistic,
}

/// The survival function of a row whose margin is 0, and the points of it that predictions include.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum SurvivalBaseline {
    /// The margin is the location of the log time.
    Parametric { distribution: TimeDistribution, scale: f64, quantiles: Vec<f64> },
    /// The margin is the log hazard ratio.
    Breslow { event_times: Vec<f64>, cumulative_hazard: Vec<f64>, times: Vec<f64> },
}

/// A linear survival model.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct SurvivalModel {
    linear: LinearModel,
    baseline: SurvivalBaseline,
    /// One per row of the table of coefficients, with 0 for a fixed term. It is empty for a penalized fit.
    standard_errors: Vec<f64>,
}

/// Returns the error for training rows that are all censored.
pub(crate) fn no_events_error() -> LearnError {
    LearnError::Data("all training rows are censored: check `columns.event`, which must be 1 where the event occurred".into())
}

impl SurvivalModel {
    pub(crate) fn new(linear: LinearModel, baseline: SurvivalBaseline, variances: Vec<f64>) -> Self {
        let standard_errors =
            variances.into_iter().map(f64::sqrt).map(|error| if error.is_finite() { error } else { 0.0 }).collect();
        Self { linear, baseline, standard_errors }
    }

    fn is_parametric(&self) -> bool {
        matches!(self.baseline, SurvivalBaseline::Parametric { .. })
    }
}

struct SurvivalScorer {
    linear: Box<dyn ModelScorer>,
    is_parametric: bool,
    /// The baseline's quantiles of the time, or its cumulative hazards.
    points: Vec<f64>,
}

impl ModelScorer for SurvivalScorer {
    fn margins(&self, shard: &EncodedShard, rows: Range<usize>) -> Vec<f64> {
        self.linear.margins(shard, rows)
    }

    fn link(&self, scores: &mut [f64]) {
        if self.is_parametric {
            scores.iter_mut().for_each(|score| *score = -*score);
        }
    }

    fn predict_extra(&self, shard: &EncodedShard, rows: Range<usize>) -> Vec<f64> {
        let expand = |margin: f64| {
            let factor = exp(margin);
            [factor].into_iter().chain(
                self.points.iter().map(move |point| if self.is_parametric { factor * point } else { exp(-factor * point) }),
            )
        };
        self.margins(shard, rows).into_iter().flat_map(expand).collect()
    }
}

impl ModelKind for SurvivalModel {
    fn task(&self) -> PredictionTask {
        PredictionTask::Survival
    }

    fn check(&self, schema: &EncodedSchema) -> Result<(), LearnError> {
        self.linear.check(schema)?;
        check_shape(match &self.baseline {
            SurvivalBaseline::Parametric { quantiles, .. } => quantiles.iter().all(|p| *p > 0.0 && *p < 1.0),
            SurvivalBaseline::Breslow { event_times, cumulative_hazard, .. } => event_times.len() == cumulative_hazard.len(),
        })
    }

    fn create_scorer(&self, simd: SimdLevel, schema: &EncodedSchema) -> Box<dyn ModelScorer> {
        let points = match &self.baseline {
            SurvivalBaseline::Parametric { distribution, scale, quantiles } => {
                let error_quantile = |p: f64| match distribution {
                    TimeDistribution::Weibull => ln(-log1p(-p)),
                    TimeDistribution::Lognormal => normal_quantile(p),
                    TimeDistribution::Loglogistic => ln(p / (1.0 - p)),
                };
                quantiles.iter().map(|p| exp(scale * error_quantile(*p))).collect()
            }
            SurvivalBaseline::Breslow { event_times, cumulative_hazard, times } => {
                let hazard_at = |time: &f64| {
                    cumulative_hazard[..event_times.partition_point(|event| event <= time)].last().copied().unwrap_or(0.0)
                };
                times.iter().map(hazard_at).collect()
            }
        };
        Box::new(SurvivalScorer { linear: self.linear.create_scorer(simd, schema), is_parametric: self.is_parametric(), points })
    }

    fn extra_columns(&self) -> Vec<String> {
        let (first, prefix, points) = match &self.baseline {
            SurvivalBaseline::Parametric { quantiles, .. } => ("predicted_time", "time_quantile", quantiles),
            SurvivalBaseline::Breslow { times, .. } => ("hazard_ratio", "survival", times),
        };
        [first.to_owned()].into_iter().chain(points.iter().map(|point| format!("{prefix}_{point}"))).collect()
    }

    fn raw_coefficients(&self, schema: &EncodedSchema) -> Option<(Option<f64>, BTreeMap<String, f64>)> {
        self.linear
            .raw_coefficients(schema)
            .map(|(intercept, coefficients)| (intercept.filter(|_| self.is_parametric()), coefficients))
    }

    fn tables<'a>(&'a self, schema: &'a EncodedSchema) -> Vec<ModelTable<'a>> {
        let (intercept, coefficients) =
            super::linear::to_original_scale(schema, self.linear.intercept, &self.linear.coefficients);
        let (mut terms, mut tables): (Vec<_>, _) = (schema.expanded_names().into_iter().zip(coefficients).collect(), Vec::new());
        match &self.baseline {
            SurvivalBaseline::Parametric { scale, .. } => {
                terms.insert(0, ("(intercept)".into(), intercept));
                terms.push(("(log scale)".into(), ln(*scale)));
            }
            SurvivalBaseline::Breslow { event_times, cumulative_hazard, .. } => {
                let rows = event_times.iter().zip(cumulative_hazard).map(|(time, hazard)| json!([time, hazard, exp(-hazard)]));
                tables.push(ModelTable::new("baseline", &["time", "cumulative_hazard", "survival"], rows));
            }
        }
        let rows = terms.into_iter().enumerate().map(|(index, (term, coefficient))| {
            let error = self.standard_errors.get(index).filter(|error| **error > 0.0);
            let z = error.map(|error| coefficient / error);
            json!([term, coefficient, error, z, z.map(|z| 2.0 * normal_cdf(-z.abs().min(40.0)))])
        });
        tables.insert(0, ModelTable::new("coefficients", &["term", "coefficient", "standard_error", "z", "p_value"], rows));
        tables
    }
}
