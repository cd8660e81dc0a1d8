//! The fitted k-means model, which assigns each row to the nearest center.

use std::collections::BTreeMap;
use std::ops::Range;

use serde::{Deserialize, Serialize};

use super::distances::{FeatureSpace, nearest_centers};
use crate::algorithm::LearnError;
use crate::kernels::{DesignMatrix, SimdLevel};
use crate::model::{ModelKind, ModelScorer, PredictionTask, feature_shifts_and_scales};
use crate::shard::{EncodedSchema, EncodedShard};

/// Cluster centers, on the scale of the schema.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct ClusterModel {
    /// The coordinates of each center, ordered by decreasing cluster size.
    pub centres: Vec<Vec<f64>>,
}

struct ClusterScorer {
    level: SimdLevel,
    schema: EncodedSchema,
    space: FeatureSpace,
    centers: Vec<f64>,
    origin: Vec<f64>,
}

impl ModelScorer for ClusterScorer {
    /// Returns the cluster index and the squared distance to its center. Both are NaN for a row with a missing value.
    fn margins(&self, shard: &EncodedShard, rows: Range<usize>) -> Vec<f64> {
        let design = DesignMatrix::new(&self.schema, shard, rows.clone())
            .unwrap_or_else(|e| panic!("the shard was encoded for a different model: {e}"));
        let mut out = Vec::with_capacity(2 * rows.len());
        self.space.for_each_block(self.level, &design, (&self.centers, &self.origin), |_, rows, _, squares| {
            let (clusters, squares) = nearest_centers(squares);
            for (cluster, square) in clusters.iter().zip(squares).take(rows) {
                out.extend(if square.is_finite() { [f64::from(*cluster), square] } else { [f64::NAN; 2] });
            }
        });
        out
    }

    fn link(&self, scores: &mut [f64]) {
        scores.iter_mut().skip(1).step_by(2).for_each(|square| *square = square.sqrt());
    }
}

impl ModelKind for ClusterModel {
    fn task(&self) -> PredictionTask {
        PredictionTask::Cluster
    }

    fn check(&self, schema: &EncodedSchema) -> Result<(), LearnError> {
        let width = schema.width();
        if !self.centres.is_empty() && width > 0 && self.centres.iter().all(|centre| centre.len() == width) {
            return Ok(());
        }
        Err(LearnError::Data(format!("the model's cluster centers do not have the {width} dimensions of its schema")))
    }

    fn cluster_centers(&self, schema: &EncodedSchema) -> Option<Vec<BTreeMap<String, f64>>> {
        let ((shift, scale), names) = (feature_shifts_and_scales(schema), schema.expanded_names());
        // A scale of 0 means that the column was constant in the training rows.
        let raw = |j: usize, t: f64| if scale[j] == 0.0 { shift[j] } else { t / scale[j] + shift[j] };
        let named = |centre: &Vec<f64>| names.iter().enumerate().map(|(j, name)| (name.clone(), raw(j, centre[j]))).collect();
        Some(self.centres.iter().map(named).collect())
    }

    fn create_scorer(&self, level: SimdLevel, schema: &EncodedSchema) -> Box<dyn ModelScorer> {
        let schema = EncodedSchema { features: schema.features.clone(), classes: Vec::new() };
        let (space, centres) = (FeatureSpace::from_schema(&schema), self.centres.concat());
        Box::new(ClusterScorer { level, origin: space.mean_center(&centres), space, schema, centers: centres })
    }
}
