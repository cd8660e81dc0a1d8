//! The fitted clustering of a graph, which looks up the cluster of a row's source vertex.

use std::ops::Range;

use serde::{Deserialize, Serialize};
use serde_json::json;
use sheaf_errors::LearnError;
use sheaf_learn_core::model_kind::{ModelKind, ModelScorer, check_shape};
use sheaf_learn_core::model_table::ModelTable;
use sheaf_learn_core::shard::{EncodedSchema, EncodedShard};
use sheaf_model_spec::task::PredictionTask;
use sheaf_numeric::simd::SimdLevel;

/// The cluster of each vertex.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct VertexModel {
    /// The vertices in byte order.
    pub(crate) vertices: Vec<String>,
    pub(crate) clusters: Vec<u32>,
    /// The values that were clustered.
    pub(crate) embedding: Vec<f64>,
}

impl ModelScorer for VertexModel {
    fn margins(&self, shard: &EncodedShard, rows: Range<usize>) -> Vec<f64> {
        let find = |row: usize| {
            self.vertices.binary_search_by_key(&shard.columns.first()?.byte_value(row)?, |vertex| vertex.as_bytes()).ok()
        };
        rows.map(|row| find(row).map_or(f64::NAN, |index| f64::from(self.clusters[index]))).collect()
    }

    fn link(&self, _: &mut [f64]) {}
}

impl ModelKind for VertexModel {
    fn task(&self) -> PredictionTask {
        PredictionTask::GraphCluster
    }

    fn check(&self, _: &EncodedSchema) -> Result<(), LearnError> {
        check_shape(self.vertices.is_sorted() && [self.clusters.len(), self.embedding.len()] == [self.vertices.len(); 2])
    }

    fn create_scorer(&self, _: SimdLevel, _: &EncodedSchema) -> Box<dyn ModelScorer> {
        Box::new(self.clone())
    }

    fn tables<'a>(&'a self, _: &'a EncodedSchema) -> Vec<ModelTable<'a>> {
        let rows =
            self.vertices.iter().enumerate().map(|(index, vertex)| json!([vertex, self.clusters[index], self.embedding[index]]));
        vec![ModelTable::new("assignments", &["vertex", "cluster", "embedding"], rows)]
    }
}
