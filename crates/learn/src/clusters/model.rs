//! The fitted k-means model, which assigns each row to the nearest center.

use std::collections::BTreeMap;
use std::ops::Range;

use serde::{Deserialize, Serialize};

use super::points::{Space, nearest};
use crate::algorithm::LearnError;
use crate::kernels::{Design, Level};
use crate::model::{Kind, Score, Task, affine};
use crate::shard::{EncodedShard, Schema};

/// Cluster centers, on the scale of the schema.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct ClusterModel {
    /// The coordinates of each center, ordered by decreasing cluster size.
    pub centres: Vec<Vec<f64>>,
}

struct Opened {
    level: Level,
    schema: Schema,
    space: Space,
    centres: Vec<f64>,
    origin: Vec<f64>,
}

impl Score for Opened {
    /// Returns the cluster index and the squared distance to its center. Both are NaN for a row with a missing value.
    fn margins(&self, shard: &EncodedShard, rows: Range<usize>) -> Vec<f64> {
        let design = Design::new(&self.schema, shard, rows.clone()).unwrap_or_else(|e| panic!("the shard was encoded for a different model: {e}"));
        let mut out = Vec::with_capacity(2 * rows.len());
        self.space.each_block(self.level, &design, (&self.centres, &self.origin), |_, rows, _, squares| {
            let (clusters, squares) = nearest(squares);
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

impl Kind for ClusterModel {
    fn task(&self) -> Task {
        Task::Cluster
    }

    fn check(&self, schema: &Schema) -> Result<(), LearnError> {
        let width = schema.width();
        if !self.centres.is_empty() && width > 0 && self.centres.iter().all(|centre| centre.len() == width) {
            return Ok(());
        }
        Err(LearnError::Data(format!("the model's cluster centers do not have the {width} dimensions of its schema")))
    }

    fn centres(&self, schema: &Schema) -> Option<Vec<BTreeMap<String, f64>>> {
        let ((shift, scale), names) = (affine(schema), schema.slot_names());
        // A scale of 0 means that the column was constant in the training rows.
        let raw = |j: usize, t: f64| if scale[j] == 0.0 { shift[j] } else { t / scale[j] + shift[j] };
        let named = |centre: &Vec<f64>| names.iter().enumerate().map(|(j, name)| (name.clone(), raw(j, centre[j]))).collect();
        Some(self.centres.iter().map(named).collect())
    }

    fn open(&self, level: Level, schema: &Schema) -> Box<dyn Score> {
        let schema = Schema { features: schema.features.clone(), classes: Vec::new() };
        let (space, centres) = (Space::of(&schema), self.centres.concat());
        Box::new(Opened { level, origin: space.origin(&centres), space, schema, centres })
    }
}
