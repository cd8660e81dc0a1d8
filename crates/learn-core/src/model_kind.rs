//! The traits of fitted models: [`ModelKind`], which each kind of model implements, and [`ModelScorer`], which computes
//! its predictions. The `sheaf_learn::model::Model` enum lists the kinds.

use std::collections::BTreeMap;
use std::ops::Range;

use serde::{Deserialize, Serialize};
use sheaf_errors::LearnError;
use sheaf_model_spec::task::PredictionTask;
use sheaf_numeric::partial::MergeablePartial;
use sheaf_numeric::simd::SimdLevel;

use crate::blob::SharedBlobStore;
use crate::model_table::ModelTable;
use crate::shard::{EncodedSchema, EncodedShard};

/// The behavior that each kind of model implements.
pub trait ModelKind {
    /// Returns the model's task.
    fn task(&self) -> PredictionTask;

    /// Checks that the model matches the schema.
    ///
    /// # Errors
    /// Returns an error if it does not match, or if the model is corrupt.
    fn check(&self, schema: &EncodedSchema) -> Result<(), LearnError>;

    /// Creates a scorer for shards of the schema that the model was checked against. Work that is the same for all rows
    /// is done once, here.
    fn create_scorer(&self, simd: SimdLevel, schema: &EncodedSchema) -> Box<dyn ModelScorer>;

    /// Returns the intercept and the coefficients by feature name, on the original scale of the columns, or `None` if
    /// the model has none. They are for display only; scoring does not use them.
    fn raw_coefficients(&self, _schema: &EncodedSchema) -> Option<(Option<f64>, BTreeMap<String, f64>)> {
        None
    }

    /// Returns the importance of each feature that is used in a split, by name, or `None` if the model has no splits.
    fn importances(&self, _schema: &EncodedSchema) -> Option<BTreeMap<String, FeatureImportance>> {
        None
    }

    /// Returns the cluster centers by feature name, on the original scale of the columns, or `None` if the model has no
    /// clusters. They are for display only.
    fn cluster_centers(&self, _schema: &EncodedSchema) -> Option<Vec<BTreeMap<String, f64>>> {
        None
    }

    /// Returns the cluster centers on the scale of the schema, if the model has clusters.
    fn centers(&self, _schema: &EncodedSchema) -> Vec<Vec<f64>> {
        Vec::new()
    }

    /// Returns the names of the numeric prediction columns that follow those of the task.
    fn extra_columns(&self) -> Vec<String> {
        Vec::new()
    }

    /// For the task `custom`, returns the name and the type name of each prediction column.
    fn declared_columns(&self) -> &[(String, String)] {
        &[]
    }

    /// Returns the tables that describe the model. It must have been checked against the schema.
    fn tables<'a>(&'a self, _schema: &'a EncodedSchema) -> Vec<ModelTable<'a>> {
        Vec::new()
    }

    /// Returns the content hashes of the model's parts that are stored as blobs.
    fn blob_hashes(&self) -> Vec<String> {
        Vec::new()
    }

    /// Provides the store from which the model, its clones and its scorers load their blobs.
    fn attach_blob_store(&self, _store: &SharedBlobStore) {}

    /// Loads every blob from the attached store, including those that plain predictions do not need.
    fn load_all_blobs(&self) -> Result<(), LearnError> {
        Ok(())
    }

    /// Returns whether scoring runs user code.
    fn uses_python(&self) -> bool {
        false
    }

    /// Returns whether metrics leave out the rows that the model cannot score. Otherwise such rows are an error.
    fn skips_unscored_rows(&self) -> bool {
        false
    }

    /// Returns the score above which a row is an anomaly, or `None` if the model has no such threshold.
    fn anomaly_threshold(&self) -> Option<f64> {
        None
    }
}

/// A model that is prepared for scoring. It can be shared between threads.
///
/// A model that runs user code can fail, so callers outside this crate must use the `try_` methods. Distributed
/// algorithms use the others: if a call of user code fails during a step, the worker reports that error, and discards
/// the step's partial results and shard states.
pub trait ModelScorer: Send + Sync {
    /// Loads the model's blobs, if it has any, from the attached store or else from `store`. This must precede scoring.
    /// It blocks the first time, and costs almost nothing afterward.
    fn load_blobs(&self, _store: Option<&SharedBlobStore>) -> Result<(), LearnError> {
        Ok(())
    }

    /// Returns the raw scores of some rows of a shard, including the shard's offsets, with `Model::output_count`
    /// values per row in row-major order. These are the linear predictors of a linear model, or the mean path lengths
    /// of an isolation forest.
    ///
    /// # Panics
    /// Panics if the shard does not match the schema. The encoder produces both, so they normally match.
    fn margins(&self, shard: &EncodedShard, rows: Range<usize>) -> Vec<f64>;

    /// Converts raw scores to predictions in place, by applying the inverse link function.
    fn link(&self, scores: &mut [f64]);

    /// Returns `Model::output_count` predictions per row, in row-major order. Depending on the task, these are the
    /// mean, the probability of the positive class, the probabilities of all classes in schema order, or the cluster
    /// and the distance to its center. A row with a missing value that the model cannot handle gets NaN.
    ///
    /// # Panics
    /// See [`ModelScorer::margins`].
    fn predict(&self, shard: &EncodedShard, rows: Range<usize>) -> Vec<f64> {
        let mut out = self.margins(shard, rows);
        self.link(&mut out);
        out
    }

    /// Like [`ModelScorer::margins`], but loads the blobs first, and returns the errors of user code.
    fn try_margins(&self, shard: &EncodedShard, rows: Range<usize>) -> Result<Vec<f64>, LearnError> {
        self.load_blobs(None)?;
        Ok(self.margins(shard, rows))
    }

    /// Like [`ModelScorer::predict`], but loads the blobs first, and returns the errors of user code.
    fn try_predict(&self, shard: &EncodedShard, rows: Range<usize>) -> Result<Vec<f64>, LearnError> {
        let mut out = self.try_margins(shard, rows)?;
        self.link(&mut out);
        Ok(out)
    }

    /// Returns the values of [`ModelKind::extra_columns`] in row-major order.
    fn predict_extra(&self, _shard: &EncodedShard, _rows: Range<usize>) -> Vec<f64> {
        Vec::new()
    }

    /// Returns the lower and the upper bounds of the prediction intervals around the rows' `predictions`, or `None` if the
    /// model has no intervals.
    fn predict_bounds(&self, _shard: &EncodedShard, _rows: Range<usize>, _predictions: &[f64]) -> Option<[Vec<f64>; 2]> {
        None
    }

    /// Returns the unit in which a row's error is comparable with those of other rows, such as the scale of its time series.
    fn error_unit(&self, _shard: &EncodedShard, _row: usize) -> f64 {
        1.0
    }

    /// Returns the predictions of a model that predicts text.
    fn predict_text(&self, _shard: &EncodedShard, _rows: Range<usize>) -> Option<Vec<Option<String>>> {
        None
    }

    /// Returns the values of [`ModelKind::declared_columns`], as Arrow IPC streams of consecutive rows.
    fn predict_declared(&self, _shard: &EncodedShard, _rows: Range<usize>) -> Result<Vec<Vec<u8>>, LearnError> {
        Ok(Vec::new())
    }

    /// For the task `custom`, returns the sums of the metrics that the model computes itself.
    fn sum_own_metrics(&self, _shard: &EncodedShard, _rows: Range<usize>) -> Result<OwnMetricSums, LearnError> {
        Ok(OwnMetricSums::default())
    }

    /// For a generative model, returns each row's log-likelihood and its number of observations, such as words.
    fn log_likelihoods(&self, _shard: &EncodedShard, _rows: Range<usize>) -> Option<Vec<[f64; 2]>> {
        None
    }
}

/// The numerator and the denominator of each metric that a model computes itself, by name.
#[derive(Debug, Default, Serialize, Deserialize)]
pub struct OwnMetricSums(pub BTreeMap<String, [f64; 2]>);

impl MergeablePartial for OwnMetricSums {
    fn merge(&mut self, right: Self) {
        for (name, [numerator, denominator]) in right.0 {
            let sums = self.0.entry(name).or_default();
            *sums = [sums[0] + numerator, sums[1] + denominator];
        }
    }
}

/// Returns the error of [`ModelKind::check`] unless `is_valid`.
pub fn check_shape(is_valid: bool) -> Result<(), LearnError> {
    if is_valid { Ok(()) } else { Err(LearnError::Data("the model is corrupt, or does not match its schema".into())) }
}

/// The importance of one feature.
#[derive(Debug, Clone, Copy, Default, PartialEq, Serialize, Deserialize)]
pub struct FeatureImportance {
    /// The total gain of its splits.
    pub gain: f64,
    /// The total weight of the training rows that reached its splits (`DecisionTree::cover`).
    pub cover: f64,
    /// The number of its splits.
    pub splits: u64,
}
