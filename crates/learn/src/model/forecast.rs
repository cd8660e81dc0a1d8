//! A forecasting model: a regression of a scaled target, whose predictions are converted to the unit of each series.
//!
//! The last features are the [`SCALING_COLUMNS`], which the inner model does not see.

use std::collections::BTreeMap;
use std::ops::Range;

use serde::{Deserialize, Serialize};
use sheaf_errors::LearnError;
use sheaf_learn_core::blob::SharedBlobStore;
use sheaf_learn_core::model_kind::{FeatureImportance, ModelKind, ModelScorer, check_shape};
use sheaf_learn_core::shard::{EncodedSchema, EncodedShard};
use sheaf_model_spec::task::PredictionTask;
use sheaf_numeric::simd::SimdLevel;

use super::Model;

/// The columns of the formula `max(clamp(level + scale * prediction, lower_limit, upper_limit), floor)`. A missing floor or
/// limit has no effect. The limits keep the inner model from adding an event that the level already contains.
pub const SCALING_COLUMNS: [&str; 5] =
    ["forecast_level", "forecast_scale", "forecast_floor", "forecast_lower_limit", "forecast_upper_limit"];
/// Models from before version 0.6 have only this many.
const COLUMNS_WITHOUT_LIMITS: usize = 3;

/// A regression model that was fitted to the scaled values of many series.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ForecastModel {
    /// The model of the scaled target.
    pub model: Box<Model>,
    /// The fraction by which a prediction between -1 and 1 is moved towards 0. A larger one is moved by this amount, so a
    /// rare event such as a holiday keeps most of its effect.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub shrinkage: Option<f64>,
}

/// Returns the features that the inner model reads.
pub fn without_scaling_columns(schema: &EncodedSchema) -> EncodedSchema {
    // An ensemble appends the number of the member to each name.
    let [.., last_name] = SCALING_COLUMNS;
    let has_limits = schema.features.last().is_some_and(|feature| feature.name.starts_with(last_name));
    let count = schema.features.len().saturating_sub(if has_limits { SCALING_COLUMNS.len() } else { COLUMNS_WITHOUT_LIMITS });
    EncodedSchema { features: schema.features[..count].to_vec(), classes: Vec::new() }
}

struct ForecastScorer {
    inner: Box<dyn ModelScorer>,
    /// The number of features of the inner model.
    features: usize,
    scaling_columns: usize,
    shrinkage: Option<f64>,
}

impl ForecastScorer {
    fn select_features(&self, shard: &EncodedShard) -> EncodedShard {
        shard.with_columns(shard.columns[..self.features].to_vec())
    }

    fn read_scaling(&self, shard: &EncodedShard, row: usize) -> [f64; SCALING_COLUMNS.len()] {
        let columns = &shard.columns[self.features..][..self.scaling_columns];
        std::array::from_fn(|index| columns.get(index).and_then(|column| column.number(row)).unwrap_or(f64::NAN))
    }

    fn unscale(&self, predictions: Vec<f64>, shard: &EncodedShard, rows: Range<usize>) -> Vec<f64> {
        let unscale_row = |(prediction, row): (f64, usize)| {
            let [level, scale, floor, lower_limit, upper_limit] = self.read_scaling(shard, row);
            let prediction = self.shrinkage.map_or(prediction, |shrinkage| prediction - shrinkage * prediction.clamp(-1.0, 1.0));
            // Unlike `min` and `max`, these comparisons keep a missing forecast missing.
            let forecast = level + scale * prediction;
            let forecast = if forecast > upper_limit { upper_limit } else { forecast };
            [lower_limit, floor].into_iter().fold(forecast, |forecast, bound| if forecast < bound { bound } else { forecast })
        };
        predictions.into_iter().zip(rows).map(unscale_row).collect()
    }
}

impl ModelScorer for ForecastScorer {
    fn load_blobs(&self, store: Option<&SharedBlobStore>) -> Result<(), LearnError> {
        self.inner.load_blobs(store)
    }

    fn try_margins(&self, shard: &EncodedShard, rows: Range<usize>) -> Result<Vec<f64>, LearnError> {
        Ok(self.unscale(self.inner.try_predict(&self.select_features(shard), rows.clone())?, shard, rows))
    }

    fn margins(&self, shard: &EncodedShard, rows: Range<usize>) -> Vec<f64> {
        self.unscale(self.inner.predict(&self.select_features(shard), rows.clone()), shard, rows)
    }

    fn link(&self, _: &mut [f64]) {}

    fn error_unit(&self, shard: &EncodedShard, row: usize) -> f64 {
        self.read_scaling(shard, row)[1]
    }
}

impl ModelKind for ForecastModel {
    fn task(&self) -> PredictionTask {
        PredictionTask::Regression
    }

    fn check(&self, schema: &EncodedSchema) -> Result<(), LearnError> {
        check_shape(self.model.task() == PredictionTask::Regression && schema.features.len() >= COLUMNS_WITHOUT_LIMITS)?;
        self.model.check(&without_scaling_columns(schema))
    }

    fn create_scorer(&self, simd_level: SimdLevel, schema: &EncodedSchema) -> Box<dyn ModelScorer> {
        let all_columns = schema.features.len();
        let schema = without_scaling_columns(schema);
        Box::new(ForecastScorer {
            inner: self.model.kind().create_scorer(simd_level, &schema),
            features: schema.features.len(),
            scaling_columns: all_columns - schema.features.len(),
            shrinkage: self.shrinkage,
        })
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
        self.model.kind().raw_coefficients(&without_scaling_columns(schema))
    }

    fn importances(&self, schema: &EncodedSchema) -> Option<BTreeMap<String, FeatureImportance>> {
        self.model.kind().importances(&without_scaling_columns(schema))
    }
}
