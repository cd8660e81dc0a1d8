//! The fitted k-means model, which assigns each row to the nearest center.

use std::collections::BTreeMap;
use std::ops::Range;

use serde::{Deserialize, Serialize};
use sheaf_errors::LearnError;
use sheaf_learn_core::fit_result::ModelTag;
use sheaf_learn_core::kernels::DesignMatrix;
use sheaf_learn_core::model_kind::{ModelKind, ModelScorer};
use sheaf_learn_core::scaling::feature_shifts_and_scales;
use sheaf_learn_core::shard::{EncodedSchema, EncodedShard};
use sheaf_model_spec::task::PredictionTask;
use sheaf_numeric::simd::SimdLevel;

use super::distances::{FeatureSpace, nearest_centers};

/// The cluster centers of a k-means model. Their coordinates are the features after the shift and scale that the schema
/// specifies.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct ClusterModel {
    /// The coordinates of each center, ordered by decreasing cluster size.
    #[serde(rename = "centres")]
    pub centers: Vec<Vec<f64>>,
}

/// Assigns encoded rows to the nearest center of a [`ClusterModel`].
struct ClusterScorer {
    simd_level: SimdLevel,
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
        let mut outputs = Vec::with_capacity(2 * rows.len());
        self.space.for_each_block(self.simd_level, &design, (&self.centers, &self.origin), |_, rows, _, squared_distances| {
            let (clusters, squared_distances) = nearest_centers(squared_distances);
            for (cluster, squared_distance) in clusters.iter().zip(squared_distances).take(rows) {
                outputs.extend(if squared_distance.is_finite() {
                    [f64::from(*cluster), squared_distance]
                } else {
                    [f64::NAN; 2]
                });
            }
        });
        outputs
    }

    fn link(&self, scores: &mut [f64]) {
        // Convert each squared distance, which is every second value, to a distance.
        scores.iter_mut().skip(1).step_by(2).for_each(|squared_distance| *squared_distance = squared_distance.sqrt());
    }
}

impl ModelTag for ClusterModel {
    const TAG: &'static str = "clusters";
}

impl ModelKind for ClusterModel {
    fn task(&self) -> PredictionTask {
        PredictionTask::Cluster
    }

    fn check(&self, schema: &EncodedSchema) -> Result<(), LearnError> {
        let width = schema.width();
        if !self.centers.is_empty() && width > 0 && self.centers.iter().all(|center| center.len() == width) {
            return Ok(());
        }
        Err(LearnError::Data(format!("the model's cluster centers do not have the {width} dimensions of its schema")))
    }

    fn centers(&self, _: &EncodedSchema) -> Vec<Vec<f64>> {
        self.centers.clone()
    }

    fn cluster_centers(&self, schema: &EncodedSchema) -> Option<Vec<BTreeMap<String, f64>>> {
        let ((shift, scale), names) = (feature_shifts_and_scales(schema), schema.expanded_names());
        // A scale of 0 means that the column was constant in the training rows.
        let to_raw_scale = |j: usize, t: f64| if scale[j] == 0.0 { shift[j] } else { t / scale[j] + shift[j] };
        let to_named_coordinates =
            |center: &Vec<f64>| names.iter().enumerate().map(|(j, name)| (name.clone(), to_raw_scale(j, center[j]))).collect();
        Some(self.centers.iter().map(to_named_coordinates).collect())
    }

    fn create_scorer(&self, simd_level: SimdLevel, schema: &EncodedSchema) -> Box<dyn ModelScorer> {
        let schema = EncodedSchema { features: schema.features.clone(), classes: Vec::new() };
        let (space, centers) = (FeatureSpace::from_schema(&schema), self.centers.concat());
        Box::new(ClusterScorer { simd_level, origin: space.mean_center(&centers), space, schema, centers })
    }
}
