//! The interface through which SQL scores rows with stored models. `sheaf-model-score` implements it.

use std::fmt::Debug;
use std::sync::Arc;

use arrow::array::RecordBatch;
use sheaf_data_storage::error::DataError;
use sheaf_sql_spec::sql_models::{ModelOutput, SqlModel};

/// A model that scores batches.
pub trait BatchScorer: Send + Sync {
    /// Returns the prediction columns for rows that have the model's inputs, followed by the optional columns that
    /// `output` needs. The first call blocks to load the model.
    fn score(&self, rows: &RecordBatch, output: ModelOutput) -> Result<RecordBatch, DataError>;
}

/// The loader of the models of one process.
pub trait ModelLoader: Debug + Send + Sync {
    /// Returns the scorer of a model in `store`, without reading anything yet.
    fn open(&self, store: &str, model: &SqlModel) -> Arc<dyn BatchScorer>;
}

/// The origin of the models that queries call. With the default, calls can be planned but not run.
#[derive(Debug, Clone, Default)]
pub struct ModelSource {
    /// The root of the store. A worker has none, because each plan names its own.
    pub store: String,
    /// The loader.
    pub loader: Option<Arc<dyn ModelLoader>>,
}
