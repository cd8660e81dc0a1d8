//! The interface through which SQL scores rows with stored models. `sheaf-score` implements it.

use std::fmt::Debug;
use std::sync::Arc;

use arrow::array::RecordBatch;
use sheaf_table_spec::sql_models::SqlModel;

use super::StoreRegistry;
use crate::error::DataError;

/// A model that scores batches.
pub trait BatchScorer: Send + Sync {
    /// Returns the prediction columns for rows that have the model's inputs. The first call blocks to load the model.
    fn score(&self, rows: &RecordBatch) -> Result<RecordBatch, DataError>;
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

impl StoreRegistry {
    /// Returns the origin of the models that queries call.
    pub fn model_source(&self) -> &ModelSource {
        &self.model_source
    }

    /// Returns a handle to the same stores whose queries call the models of `source`.
    #[must_use]
    pub fn with_model_source(&self, source: ModelSource) -> Self {
        Self { model_source: Arc::new(source), ..self.clone() }
    }
}
