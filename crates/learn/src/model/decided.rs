//! A binary classifier together with its probability calibration and decision threshold.

use std::collections::BTreeMap;
use std::ops::Range;

use serde::{Deserialize, Serialize};
use sheaf_errors::LearnError;
use sheaf_learn_core::blob::SharedBlobStore;
use sheaf_learn_core::model_kind::{FeatureImportance, ModelKind, ModelScorer};
use sheaf_learn_core::shard::{EncodedSchema, EncodedShard};
use sheaf_model_spec::task::PredictionTask;
use sheaf_numeric::simd::SimdLevel;

use super::Model;
use super::calibration::ProbabilityCalibration;

/// The decision threshold of a model that has no tuned threshold.
pub const DEFAULT_THRESHOLD: f64 = 0.5;

/// A binary classifier with the calibration and decision threshold that were chosen after training, in the job's
/// `decide` phase. It is named after its stored model kind, `Model::Decided`.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct DecidedModel {
    /// The underlying trained model.
    pub model: Box<Model>,
    /// The calibration that is applied to the model's probabilities, if any.
    pub calibration: Option<ProbabilityCalibration>,
    /// A row is predicted positive if its calibrated probability is at least this value.
    pub threshold: f64,
}

/// Returns a copy of `model` with the given calibration and threshold, replacing any that it already has.
pub fn with_calibration_and_threshold(model: &Model, calibration: Option<ProbabilityCalibration>, threshold: f64) -> Model {
    let model = model.base_model().clone();
    if calibration.is_none() && threshold == DEFAULT_THRESHOLD {
        return model;
    }
    Model::Decided(DecidedModel { model: Box::new(model), calibration, threshold })
}

/// A scorer that calibrates the probabilities of another scorer.
struct CalibratedScorer(Box<dyn ModelScorer>, ProbabilityCalibration);

impl ModelScorer for CalibratedScorer {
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
        scores.iter_mut().for_each(|score| *score = self.1.apply(*score));
    }
}

impl ModelKind for DecidedModel {
    fn task(&self) -> PredictionTask {
        PredictionTask::Binary
    }

    fn check(&self, schema: &EncodedSchema) -> Result<(), LearnError> {
        if self.model.task() != PredictionTask::Binary
            || self.calibration.as_ref().is_some_and(|calibration| !calibration.is_valid())
        {
            return Err(LearnError::Data(
                "the model is corrupt: its threshold or calibration is not valid for this model".into(),
            ));
        }
        self.model.check(schema)
    }

    fn create_scorer(&self, simd_level: SimdLevel, schema: &EncodedSchema) -> Box<dyn ModelScorer> {
        let base_scorer = self.model.kind().create_scorer(simd_level, schema);
        match &self.calibration {
            Some(calibration) => Box::new(CalibratedScorer(base_scorer, calibration.clone())),
            None => base_scorer,
        }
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
