//! A regression model of a transformed target. It applies the inverse of its [`TargetTransform`] to every prediction.

use std::collections::BTreeMap;
use std::ops::Range;

use serde::{Deserialize, Serialize};

use super::{Model, ModelKind, ModelScorer, PredictionTask};
use crate::algorithm::LearnError;
use crate::kernels::SimdLevel;
use crate::model_kind::FeatureImportance;
use crate::shard::{EncodedSchema, EncodedShard};
use crate::target_transform::TargetTransform;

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
