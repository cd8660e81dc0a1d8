//! A regression model of a transformed target. It applies the inverse of its [`TargetTransform`] to every prediction.

use std::collections::BTreeMap;
use std::ops::Range;

use serde::{Deserialize, Serialize};
use sheaf_errors::LearnError;
use sheaf_learn_core::blob::SharedBlobStore;
use sheaf_learn_core::model_kind::{FeatureImportance, ModelKind, ModelScorer};
use sheaf_learn_core::shard::{EncodedSchema, EncodedShard};
use sheaf_model_spec::task::PredictionTask;
use sheaf_numeric::simd::SimdLevel;
use sheaf_numeric::target_transform::TargetTransform;

use super::Model;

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
        if let Model::Transformed(transformed) = self.without_intervals() { Some(transformed.transform) } else { None }
    }
}

/// Wraps a scorer, and applies the inverse transform after its link function.
struct InverseTransformScorer(Box<dyn ModelScorer>, TargetTransform);

impl ModelScorer for InverseTransformScorer {
    fn load_blobs(&self, store: Option<&SharedBlobStore>) -> Result<(), LearnError> {
        self.0.load_blobs(store)
    }

    fn try_margins(&self, shard: &EncodedShard, rows: Range<usize>) -> Result<Vec<f64>, LearnError> {
        self.0.try_margins(shard, rows)
    }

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

    fn blob_hashes(&self) -> Vec<String> {
        self.model.kind().blob_hashes()
    }

    fn attach_blob_store(&self, store: &SharedBlobStore) {
        self.model.kind().attach_blob_store(store);
    }

    fn load_all_blobs(&self) -> Result<(), LearnError> {
        self.model.kind().load_all_blobs()
    }

    fn uses_python(&self) -> bool {
        self.model.kind().uses_python()
    }

    fn raw_coefficients(&self, schema: &EncodedSchema) -> Option<(Option<f64>, BTreeMap<String, f64>)> {
        self.model.kind().raw_coefficients(schema)
    }

    fn importances(&self, schema: &EncodedSchema) -> Option<BTreeMap<String, FeatureImportance>> {
        self.model.kind().importances(schema)
    }
}
