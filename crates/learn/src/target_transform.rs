//! Target transforms for regression, as in scikit-learn's `TransformedTargetRegressor`.
//!
//! The learner is fitted to the transformed target. A [`TransformedModel`] applies the inverse to every prediction, so
//! predictions and metrics are in the unit of the original target.

use std::collections::BTreeMap;
use std::ops::Range;

use serde::{Deserialize, Serialize};

use crate::algorithm::LearnError;
use crate::kernels::SimdLevel;
use crate::math;
use crate::model::{Model, ModelKind, ModelScorer, PredictionTask};
use crate::shard::{EncodedSchema, EncodedShard};
use crate::trees::importance::FeatureImportance;

/// A function that is applied to the target before training.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum TargetTransform {
    /// The natural logarithm.
    Log,
    /// The natural logarithm of one plus the target.
    Log1p,
    /// The square root.
    Sqrt,
}

impl TargetTransform {
    /// All transforms.
    pub const ALL: [Self; 3] = [Self::Log, Self::Log1p, Self::Sqrt];

    /// Returns the name that job files use.
    pub fn name(self) -> &'static str {
        match self {
            Self::Log => "log",
            Self::Log1p => "log1p",
            Self::Sqrt => "sqrt",
        }
    }

    /// Transforms a target value. The result is not finite if the value is outside the [domain](Self::domain).
    pub fn apply(self, target: f64) -> f64 {
        match self {
            Self::Log => math::ln(target),
            Self::Log1p => math::log1p(target),
            Self::Sqrt => target.sqrt(),
        }
    }

    /// Converts a prediction back to the unit of the target. NaN stays NaN.
    pub fn invert(self, prediction: f64) -> f64 {
        match self {
            _ if prediction.is_nan() => prediction,
            Self::Log => math::exp(prediction),
            Self::Log1p => math::expm1(prediction),
            // Squaring a negative prediction would rank it above smaller positive ones.
            Self::Sqrt if prediction < 0.0 => 0.0,
            Self::Sqrt => prediction * prediction,
        }
    }

    /// Describes the target values that can be transformed, for error messages.
    pub fn domain(self) -> &'static str {
        match self {
            Self::Log => "greater than 0",
            Self::Log1p => "greater than -1",
            Self::Sqrt => "at least 0",
        }
    }
}

/// A regression model that was fitted to a transformed target.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct TransformedModel {
    /// The model of the transformed target.
    pub model: Box<Model>,
    /// The transform that predictions invert.
    pub transform: TargetTransform,
}

impl Model {
    /// Wraps a model that was fitted to a transformed target, so that it predicts in the original unit.
    #[must_use]
    pub fn with_target_transform(self, transform: Option<TargetTransform>) -> Model {
        match transform {
            Some(transform) => Model::Transformed(TransformedModel { model: Box::new(self), transform }),
            None => self,
        }
    }

    /// Returns the transform that predictions invert, if there is one.
    pub fn target_transform(&self) -> Option<TargetTransform> {
        if let Model::Transformed(transformed) = self { Some(transformed.transform) } else { None }
    }
}

/// Wraps a scorer, and applies the inverse transform after its link function.
struct InverseTransformScorer(Box<dyn ModelScorer>, TargetTransform);

impl ModelScorer for InverseTransformScorer {
    fn margins(&self, shard: &EncodedShard, rows: Range<usize>) -> Vec<f64> {
        self.0.margins(shard, rows)
    }

    fn link(&self, scores: &mut [f64]) {
        self.0.link(scores);
        scores.iter_mut().for_each(|score| *score = self.1.invert(*score));
    }
}

impl ModelKind for TransformedModel {
    fn task(&self) -> PredictionTask {
        PredictionTask::Regression
    }

    fn check(&self, schema: &EncodedSchema) -> Result<(), LearnError> {
        if self.model.task() != PredictionTask::Regression {
            return Err(LearnError::Data("the model is corrupt: only a regression model can have a target transform".into()));
        }
        self.model.check(schema)
    }

    fn create_scorer(&self, simd_level: SimdLevel, schema: &EncodedSchema) -> Box<dyn ModelScorer> {
        Box::new(InverseTransformScorer(self.model.kind().create_scorer(simd_level, schema), self.transform))
    }

    fn raw_coefficients(&self, schema: &EncodedSchema) -> Option<(Option<f64>, BTreeMap<String, f64>)> {
        self.model.kind().raw_coefficients(schema)
    }

    fn importances(&self, schema: &EncodedSchema) -> Option<BTreeMap<String, FeatureImportance>> {
        self.model.kind().importances(schema)
    }
}
