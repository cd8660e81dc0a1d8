//! The fitted isotonic regression, which interpolates linearly between its knots and is constant outside them.

use std::ops::Range;

use serde::{Deserialize, Serialize};
use serde_json::json;
use sheaf_errors::LearnError;
use sheaf_learn_core::model_kind::{ModelKind, ModelScorer, check_shape};
use sheaf_learn_core::model_table::ModelTable;
use sheaf_learn_core::shard::{EncodedSchema, EncodedShard};
use sheaf_model_spec::task::PredictionTask;
use sheaf_numeric::simd::SimdLevel;

/// A monotonic function of one feature.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct IsotonicModel {
    /// Pairs of a stored feature value and its prediction, in ascending order of the value.
    pub(crate) knots: Vec<[f64; 2]>,
}

impl ModelScorer for IsotonicModel {
    fn margins(&self, shard: &EncodedShard, rows: Range<usize>) -> Vec<f64> {
        let interpolate = |x: f64| {
            let next = self.knots.partition_point(|[boundary, _]| *boundary <= x);
            let ([x0, y0], [x1, y1]) = (self.knots[next.saturating_sub(1)], self.knots[next.min(self.knots.len() - 1)]);
            if y0 == y1 { y0 } else { y0 + (y1 - y0) * ((x - x0) / (x1 - x0)) }
        };
        rows.map(|row| shard.columns[0].number(row).filter(|x| !x.is_nan()).map_or(f64::NAN, interpolate)).collect()
    }

    fn link(&self, _: &mut [f64]) {}
}

impl ModelKind for IsotonicModel {
    fn task(&self) -> PredictionTask {
        PredictionTask::Regression
    }

    fn check(&self, schema: &EncodedSchema) -> Result<(), LearnError> {
        check_shape(
            schema.features.len() == 1 && !self.knots.is_empty() && self.knots.is_sorted_by_key(|[boundary, _]| *boundary),
        )
    }

    fn create_scorer(&self, _: SimdLevel, _: &EncodedSchema) -> Box<dyn ModelScorer> {
        Box::new(self.clone())
    }

    fn tables<'a>(&'a self, _: &'a EncodedSchema) -> Vec<ModelTable<'a>> {
        vec![ModelTable::new("knots", &["boundary", "prediction"], self.knots.iter().map(|knot| json!(knot)))]
    }
}
