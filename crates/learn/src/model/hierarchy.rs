//! The fitted hierarchy of clusters from bisecting k-means. A row descends the tree to its cluster.

use std::collections::BTreeMap;
use std::ops::Range;

use serde::{Deserialize, Serialize};
use serde_json::json;
use sheaf_errors::LearnError;
use sheaf_learn_core::model_kind::{ModelKind, ModelScorer, check_shape};
use sheaf_learn_core::model_table::ModelTable;
use sheaf_learn_core::scaling::{feature_shifts_and_scales, numeric_feature_mask};
use sheaf_learn_core::shard::{EncodedSchema, EncodedShard};
use sheaf_model_spec::task::PredictionTask;
use sheaf_numeric::simd::SimdLevel;

use super::row_reader::FeatureRowReader;

/// The hyperplane that divides a cluster, and the first of its two consecutive child nodes.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub(crate) struct ClusterSplit {
    pub normal: Vec<f64>,
    pub threshold: f64,
    pub first_child: usize,
}

impl ClusterSplit {
    /// Returns 0 or 1, the side on which a row lies.
    #[inline(always)]
    pub fn find_side(&self, features: &[(usize, f64)]) -> usize {
        // Training adds the terms in the same order.
        let mut sums = [0.0; 4];
        for (position, (j, x)) in features.iter().enumerate() {
            sums[position % 4] += self.normal[*j] * x;
        }
        usize::from((sums[0] + sums[2]) + (sums[1] + sums[3]) > self.threshold)
    }
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub(crate) struct ClusterNode {
    pub center: Vec<f64>,
    pub weight: f64,
    pub squared_error: f64,
    /// It has no element for a leaf, and otherwise one.
    pub split: Vec<ClusterSplit>,
}

/// Measures Euclidean distances to centers, reading only the stored entries of a row.
pub(super) struct CenterDistances {
    /// Each center, with the squared norm of its coordinates that are not numeric.
    centers: Vec<(f64, Vec<f64>)>,
    is_numeric: Vec<bool>,
}

impl CenterDistances {
    pub fn new(centers: Vec<Vec<f64>>, schema: &EncodedSchema) -> Self {
        let is_numeric = numeric_feature_mask(schema);
        let norm =
            |center: &[f64]| center.iter().zip(&is_numeric).filter(|(_, is_numeric)| !**is_numeric).map(|(c, _)| c * c).sum();
        Self { centers: centers.into_iter().map(|center| (norm(&center), center)).collect(), is_numeric }
    }

    pub fn measure(&self, cluster: usize, features: &[(usize, f64)]) -> f64 {
        let (norm, center) = &self.centers[cluster];
        let term = |&(j, x): &(usize, f64)| {
            if self.is_numeric[j] { (x - center[j]) * (x - center[j]) } else { x * (x - 2.0 * center[j]) }
        };
        (norm + features.iter().map(term).sum::<f64>()).abs().sqrt()
    }
}

/// A binary tree of clusters.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct HierarchyModel {
    /// The stored feature values that the coordinates of the nodes are relative to.
    pub(crate) origin: Vec<f64>,
    /// The nodes, starting with the root. Children follow their parents.
    pub(crate) nodes: Vec<ClusterNode>,
}

impl HierarchyModel {
    /// Returns the node of each cluster, by decreasing weight.
    fn list_leaves(&self) -> Vec<usize> {
        let mut leaves: Vec<usize> = (0..self.nodes.len()).filter(|node| self.nodes[*node].split.is_empty()).collect();
        leaves.sort_by(|a, b| self.nodes[*b].weight.total_cmp(&self.nodes[*a].weight));
        leaves
    }
}

struct HierarchyScorer {
    nodes: Vec<ClusterNode>,
    clusters: Vec<f64>,
    distances: CenterDistances,
    reader: FeatureRowReader,
}

impl ModelScorer for HierarchyScorer {
    fn margins(&self, shard: &EncodedShard, rows: Range<usize>) -> Vec<f64> {
        self.reader.map_rows(shard, rows, 2, |features, out| {
            let mut node = 0;
            while let Some(split) = self.nodes[node].split.first() {
                node = split.first_child + split.find_side(features);
            }
            out.copy_from_slice(&[self.clusters[node], self.distances.measure(node, features)]);
        })
    }

    fn link(&self, _: &mut [f64]) {}
}

impl ModelKind for HierarchyModel {
    fn task(&self) -> PredictionTask {
        PredictionTask::Cluster
    }

    fn check(&self, schema: &EncodedSchema) -> Result<(), LearnError> {
        let (width, count) = (schema.width(), self.nodes.len());
        let is_valid = |(index, node): (usize, &ClusterNode)| {
            node.center.len() == width
                && node
                    .split
                    .iter()
                    .all(|split| split.normal.len() == width && (index + 1..count - 1).contains(&split.first_child))
        };
        check_shape(width > 0 && count > 0 && self.origin.len() == width && self.nodes.iter().enumerate().all(is_valid))
    }

    fn create_scorer(&self, _: SimdLevel, schema: &EncodedSchema) -> Box<dyn ModelScorer> {
        let (mut reader, mut clusters) = (FeatureRowReader::new(schema), vec![0.0; self.nodes.len()]);
        reader.transform.shift.clone_from(&self.origin);
        self.list_leaves().into_iter().enumerate().for_each(|(cluster, node)| clusters[node] = cluster as f64);
        let distances = CenterDistances::new(self.nodes.iter().map(|node| node.center.clone()).collect(), schema);
        Box::new(HierarchyScorer { nodes: self.nodes.clone(), clusters, distances, reader })
    }

    fn centers(&self, schema: &EncodedSchema) -> Vec<Vec<f64>> {
        let (shift, scale) = feature_shifts_and_scales(schema);
        let convert = |(j, coordinate): (usize, &f64)| coordinate + (self.origin[j] - shift[j]) * scale[j];
        self.list_leaves().into_iter().map(|node| self.nodes[node].center.iter().enumerate().map(convert).collect()).collect()
    }

    fn cluster_centers(&self, schema: &EncodedSchema) -> Option<Vec<BTreeMap<String, f64>>> {
        super::ClusterModel { centers: self.centers(schema) }.cluster_centers(schema)
    }

    fn tables<'a>(&'a self, _: &'a EncodedSchema) -> Vec<ModelTable<'a>> {
        let leaves = self.list_leaves();
        let rows = self.nodes.iter().enumerate().map(move |(index, node)| {
            let parent = self
                .nodes
                .iter()
                .position(|other| other.split.iter().any(|split| (split.first_child..split.first_child + 2).contains(&index)));
            json!([index, parent, leaves.iter().position(|leaf| *leaf == index), node.weight, node.squared_error])
        });
        vec![ModelTable::new("tree", &["node", "parent", "cluster", "weight", "sse"], rows)]
    }
}
