//! Output transforms: converts prepared rows to the rows of an output directory (unchanged, features or predictions).

use arrow::datatypes::SchemaRef;
use arrow::record_batch::RecordBatch;
use datafusion::prelude::SessionContext;
use serde::{Deserialize, Serialize};
use sheaf_learn::model::Model;
use sheaf_learn_statistics::drift::DriftCounts;

use crate::encoding::prepared::PreparedShard;
use crate::features::FitError;
use crate::fitted::forecast_range::ImplausibleForecasts;
use crate::fitted::skew::SkewCounts;
use crate::score::matrix::{CompiledMatrix, FeatureMatrixSpec};
use crate::score::{CompiledScorer, ScorerSpec};

/// Specifies the rows to write. It is serialized and sent to workers.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum OutputRows {
    /// All prepared columns.
    Prepared,
    /// The feature matrix.
    Features(Box<FeatureMatrixSpec>),
    /// Predictions.
    Scores(Box<ScorerSpec>),
}

impl OutputRows {
    /// Returns the prepared columns that are read, sorted by name, or `None` for all columns.
    pub fn inputs(&self) -> Option<Vec<String>> {
        match self {
            OutputRows::Prepared => None,
            OutputRows::Features(matrix) => Some(matrix.inputs()),
            OutputRows::Scores(scorer) => Some(scorer.inputs()),
        }
    }

    /// Returns whether a shard may be transformed in parts of any length. Python's results and the sums of monitored slices
    /// can depend on them, and row IDs are read for whole shards.
    pub(crate) fn is_streamable(&self) -> bool {
        match self {
            OutputRows::Prepared => true,
            OutputRows::Features(_) => false,
            OutputRows::Scores(scorer) => {
                let uses_python = scorer.pipeline.runs_python() || scorer.model.kind().uses_python();
                !uses_python && scorer.drift.as_ref().is_none_or(|drift| drift.slices.is_empty())
            }
        }
    }

    /// Returns the model that scores the rows, if there is one.
    pub fn model(&self) -> Option<&Model> {
        match self {
            OutputRows::Prepared | OutputRows::Features(_) => None,
            OutputRows::Scores(scorer) => Some(&scorer.model),
        }
    }

    /// Compiles the transform for shards with the schema `prepared`.
    pub fn compile(&self, prepared: SchemaRef, session: &SessionContext) -> Result<CompiledRows, FitError> {
        Ok(match self {
            OutputRows::Prepared => CompiledRows::Prepared(prepared),
            OutputRows::Features(matrix) => CompiledRows::Features(Box::new(matrix.compile(prepared, session)?)),
            OutputRows::Scores(scorer) => CompiledRows::Scores(Box::new(scorer.compile(prepared, session)?)),
        })
    }
}

/// A compiled [`OutputRows`], which can be shared between threads.
pub enum CompiledRows {
    /// All columns.
    Prepared(SchemaRef),
    /// The feature matrix.
    Features(Box<CompiledMatrix>),
    /// Predictions.
    Scores(Box<CompiledScorer>),
}

impl CompiledRows {
    /// Returns the output schema.
    pub fn schema(&self) -> SchemaRef {
        match self {
            CompiledRows::Prepared(schema) => SchemaRef::clone(schema),
            CompiledRows::Features(matrix) => matrix.schema(),
            CompiledRows::Scores(scorer) => scorer.schema(),
        }
    }

    /// Returns the recommended number of rows per batch. The output does not depend on the batch size.
    pub fn batch_rows(&self) -> usize {
        match self {
            CompiledRows::Prepared(_) | CompiledRows::Features(_) => usize::MAX,
            CompiledRows::Scores(scorer) => scorer.batch_rows(),
        }
    }

    /// Returns the working memory for a batch of that size, in addition to the shard itself.
    pub fn batch_bytes(&self) -> usize {
        match self {
            CompiledRows::Prepared(_) | CompiledRows::Features(_) => 0,
            CompiledRows::Scores(scorer) => scorer.batch_bytes(),
        }
    }

    /// Returns empty histogram counts for drift monitoring, or `None` if the output is not monitored.
    pub fn empty_drift_counts(&self) -> Option<DriftCounts> {
        match self {
            CompiledRows::Prepared(_) | CompiledRows::Features(_) => None,
            CompiledRows::Scores(scorer) => scorer.empty_drift_counts(),
        }
    }

    /// Like [`Self::transform`], but also adds scored rows to `drift_counts` and `skew`.
    pub fn transform_and_count(
        &self,
        shard: &PreparedShard,
        drift_counts: &mut Option<DriftCounts>,
        skew: &mut SkewCounts,
    ) -> Result<RecordBatch, FitError> {
        let output = self.transform(shard)?;
        let CompiledRows::Scores(scorer) = self else { return Ok(output) };
        scorer.count_skew(&shard.batch, skew)?;
        if scorer.checks_forecast_range {
            skew.forecasts.merge(ImplausibleForecasts::find(&shard.batch, &output)?);
        }
        if let Some(drift_counts) = drift_counts {
            scorer.update_drift_counts(&shard.batch, &output, drift_counts)?;
        }
        Ok(output)
    }

    /// Computes the output rows of a shard, preserving its row order.
    pub fn transform(&self, shard: &PreparedShard) -> Result<RecordBatch, FitError> {
        match self {
            CompiledRows::Prepared(_) => Ok(shard.batch.clone()),
            CompiledRows::Features(matrix) => matrix.transform(shard),
            CompiledRows::Scores(scorer) => scorer.score(&shard.batch),
        }
    }
}
