//! The fitted isolation forest model.
//!
//! The anomaly score of a row is 2^(−E[h] / c(n)), where E[h] is its mean path length over the trees and c(n) is the
//! average path length for the sample size n. Scores lie between 0 and 1, and higher is more anomalous.

use std::ops::Range;

use serde::{Deserialize, Serialize};
use sheaf_errors::LearnError;
use sheaf_learn_core::fit_result::ModelTag;
use sheaf_learn_core::model_kind::{ModelKind, ModelScorer};
use sheaf_learn_core::shard::{EncodedSchema, EncodedShard};
use sheaf_model_spec::task::PredictionTask;
use sheaf_numeric::math;
use sheaf_numeric::simd::SimdLevel;

use crate::model::TreeModel;

/// An isolation forest, stored as a tree ensemble that predicts normalized path lengths.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct IsolationModel {
    /// The trees. A row's leaf values sum to E[h] / c(n).
    pub forest: TreeModel,
    /// Rows that score above this are anomalies. Only set if `contamination` was given.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub threshold: Option<f64>,
}

/// Converts a normalized mean path length to the anomaly score 2^−length.
pub fn anomaly_score(length: f64) -> f64 {
    math::exp(-std::f64::consts::LN_2 * length)
}

/// Wraps the scorer of the tree ensemble, converting its path lengths to anomaly scores.
struct IsolationScorer(Box<dyn ModelScorer>);

impl ModelScorer for IsolationScorer {
    fn margins(&self, shard: &EncodedShard, rows: Range<usize>) -> Vec<f64> {
        self.0.margins(shard, rows)
    }

    fn link(&self, scores: &mut [f64]) {
        scores.iter_mut().for_each(|length| *length = anomaly_score(*length));
    }
}

impl ModelTag for IsolationModel {
    const TAG: &'static str = "isolation";
}

impl ModelKind for IsolationModel {
    fn task(&self) -> PredictionTask {
        PredictionTask::Anomaly
    }

    fn check(&self, schema: &EncodedSchema) -> Result<(), LearnError> {
        self.forest.check(schema)
    }

    fn create_scorer(&self, simd_level: SimdLevel, schema: &EncodedSchema) -> Box<dyn ModelScorer> {
        Box::new(IsolationScorer(self.forest.create_scorer(simd_level, schema)))
    }

    fn anomaly_threshold(&self) -> Option<f64> {
        self.threshold
    }
}

/// Returns the anomaly scores of `rows` of a shard.
///
/// # Panics
/// Panics if the shard does not match the schema.
pub fn anomaly_scores(forest: &TreeModel, schema: &EncodedSchema, shard: &EncodedShard, rows: Range<usize>) -> Vec<f64> {
    let mut scores = forest.scores(schema, shard, rows, forest.trees.len());
    scores.iter_mut().for_each(|x| *x = anomaly_score(*x));
    scores
}
