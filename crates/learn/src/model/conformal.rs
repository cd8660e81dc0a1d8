//! Conformal regression model: a regression model together with its prediction intervals.
//!
//! The interval of a row is `prediction ± quantile · scale`. The *scale model* predicts the size of the row's error from
//! its dense features and its prediction. [`crate::conformal`] fits the scale model and the quantile. With a target
//! transform, the interval is computed on the transformed scale.

use std::collections::BTreeMap;
use std::ops::Range;

use serde::{Deserialize, Serialize};
use sheaf_errors::LearnError;
use sheaf_learn_core::blob::SharedBlobStore;
use sheaf_learn_core::model_kind::{FeatureImportance, ModelKind, ModelScorer, check_shape};
use sheaf_learn_core::shard::{EncodedSchema, EncodedShard};
use sheaf_learn_trees::model::TreeModel;
use sheaf_model_spec::task::PredictionTask;
use sheaf_numeric::simd::SimdLevel;
use sheaf_numeric::target_transform::TargetTransform;

use super::Model;
use super::forecast::SCALING_COLUMNS;
use super::scale_inputs::ScaleInputs;

/// The names of the prediction columns with the lower and the upper bound.
pub const BOUND_COLUMNS: [&str; 2] = ["prediction_lower", "prediction_upper"];

/// The fitted prediction intervals of a model.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ConformalIntervals {
    /// The fraction of new rows whose target the intervals should contain.
    pub level: f64,
    /// The scale model. Without one, every scale is 1.
    pub scale: Option<TreeModel>,
    /// The calibrated quantile of the absolute residuals divided by their scales.
    pub quantile: f64,
    /// Whether no target was negative. The interval of a non-negative prediction then ends at 0.
    pub is_non_negative: bool,
    /// The transform after which the residuals were measured.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub transform: Option<TargetTransform>,
    /// If set, the interval of a forecast ends at the floor of its own series instead, and reaches that floor from a
    /// prediction within this many error units. Most values of an intermittent series are exactly the floor.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub floor_margin: Option<f64>,
}

/// A regression model with prediction intervals.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ConformalModel {
    /// The model that makes the point predictions.
    pub model: Box<Model>,
    /// The intervals around them.
    pub intervals: ConformalIntervals,
}

impl Model {
    /// Wraps a regression model, so that it also predicts intervals.
    #[must_use]
    pub fn with_intervals(self, intervals: ConformalIntervals) -> Model {
        Model::Conformal(ConformalModel { model: Box::new(self), intervals })
    }

    /// Returns the model that makes the point predictions.
    pub fn without_intervals(&self) -> &Model {
        if let Model::Conformal(conformal) = self { &conformal.model } else { self }
    }

    /// Returns the level of the model's prediction intervals, if it has any.
    pub fn interval_level(&self) -> Option<f64> {
        if let Model::Conformal(conformal) = self { Some(conformal.intervals.level) } else { None }
    }
}

struct ConformalScorer {
    point: Box<dyn ModelScorer>,
    inputs: ScaleInputs,
    scale: Option<Box<dyn ModelScorer>>,
    quantile: f64,
    is_non_negative: bool,
    transform: Option<TargetTransform>,
    /// The feature with the floor of a forecast, and [`ConformalIntervals::floor_margin`].
    floor: Option<(usize, f64)>,
}

impl ConformalScorer {
    fn apply_floor(&self, shard: &EncodedShard, row: usize, prediction: f64, lower: f64) -> f64 {
        let Some((column, margin)) = self.floor else {
            return if self.is_non_negative && prediction >= 0.0 { lower.max(0.0) } else { lower };
        };
        match shard.columns[column].number(row) {
            Some(floor) if lower < floor || prediction - floor < margin * self.point.error_unit(shard, row) => floor,
            _ => lower,
        }
    }
}

impl ModelScorer for ConformalScorer {
    fn load_blobs(&self, store: Option<&SharedBlobStore>) -> Result<(), LearnError> {
        self.point.load_blobs(store)
    }

    fn try_margins(&self, shard: &EncodedShard, rows: Range<usize>) -> Result<Vec<f64>, LearnError> {
        self.point.try_margins(shard, rows)
    }

    fn margins(&self, shard: &EncodedShard, rows: Range<usize>) -> Vec<f64> {
        self.point.margins(shard, rows)
    }

    fn link(&self, scores: &mut [f64]) {
        self.point.link(scores);
    }

    fn predict_bounds(&self, shard: &EncodedShard, rows: Range<usize>, predictions: &[f64]) -> Option<[Vec<f64>; 2]> {
        let scales = self.inputs.predict_scales(self.scale.as_deref(), shard, rows.clone(), predictions);
        let compute_bounds = |((prediction, scale), row): ((&f64, f64), usize)| {
            let radius = self.quantile * (scale * self.point.error_unit(shard, row));
            let [lower, upper] = [-radius, radius].map(|offset| match self.transform {
                Some(transform) if radius != 0.0 => transform.invert(transform.apply(*prediction) + offset),
                _ => prediction + offset,
            });
            (self.apply_floor(shard, row, *prediction, lower), upper)
        };
        let (lower, upper): (Vec<f64>, Vec<f64>) = predictions.iter().zip(scales).zip(rows).map(compute_bounds).unzip();
        Some([lower, upper])
    }
}

impl ModelKind for ConformalModel {
    fn task(&self) -> PredictionTask {
        PredictionTask::Regression
    }

    fn check(&self, schema: &EncodedSchema) -> Result<(), LearnError> {
        let intervals = &self.intervals;
        check_shape(self.model.task() == self.task() && intervals.quantile >= 0.0 && (0.0..1.0).contains(&intervals.level))?;
        if let Some(scale) = &intervals.scale {
            check_shape(scale.task == self.task())?;
            ModelKind::check(scale, &ScaleInputs::new(schema, schema).schema)?;
        }
        self.model.check(schema)
    }

    fn create_scorer(&self, simd: SimdLevel, schema: &EncodedSchema) -> Box<dyn ModelScorer> {
        let inputs = ScaleInputs::new(schema, schema);
        // An ensemble appends the number of the member to each name.
        let [_, _, floor_name, ..] = SCALING_COLUMNS;
        let floor_column = schema.features.iter().position(|feature| feature.name.starts_with(floor_name));
        Box::new(ConformalScorer {
            point: self.model.kind().create_scorer(simd, schema),
            scale: self.intervals.scale.as_ref().map(|scale| ModelKind::create_scorer(scale, simd, &inputs.schema)),
            inputs,
            quantile: self.intervals.quantile,
            is_non_negative: self.intervals.is_non_negative,
            transform: self.intervals.transform,
            floor: floor_column.zip(self.intervals.floor_margin),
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

    fn skips_unscored_rows(&self) -> bool {
        self.model.kind().skips_unscored_rows()
    }

    fn raw_coefficients(&self, schema: &EncodedSchema) -> Option<(Option<f64>, BTreeMap<String, f64>)> {
        self.model.kind().raw_coefficients(schema)
    }

    fn importances(&self, schema: &EncodedSchema) -> Option<BTreeMap<String, FeatureImportance>> {
        self.model.kind().importances(schema)
    }
}
