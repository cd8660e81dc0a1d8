//! Output transforms: converts prepared rows to the rows of an output directory (unchanged, features or predictions).

use arrow::datatypes::SchemaRef;
use arrow::record_batch::RecordBatch;
use datafusion::prelude::SessionContext;
use serde::{Deserialize, Serialize};
use sheaf_errors::JobError;
use sheaf_formats::delta::DeltaLayout;
use sheaf_learn::model::Model;
use sheaf_statistics::drift::DriftCounts;
use sheaf_table_spec::TextOutput;

use crate::features::FitError;
use crate::matrix::{CompiledMatrix, FeatureMatrixSpec};
use crate::microseconds;
use crate::prepared::PreparedShard;
use crate::score::{CompiledScorer, ScorerSpec};

/// Specifies the rows to write. It is serialized and sent to workers.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum OutputRows {
    /// All prepared columns.
    Prepared,
    /// All prepared columns, for text files.
    Text(TextOutput),
    /// The feature matrix.
    Features(Box<FeatureMatrixSpec>),
    /// Predictions.
    Scores(Box<ScorerSpec>),
    /// Another output, with its timestamps converted to [`microseconds`].
    InMicroseconds(Box<OutputRows>),
    /// Another output, in Hive-style directories of these columns.
    Partitioned(Box<OutputRows>, Vec<String>),
    /// Another output, converted for the data files of a Delta table.
    Delta {
        /// The rows before the conversion.
        rows: Box<OutputRows>,
        /// The table's layout.
        layout: Box<DeltaLayout>,
    },
}

impl OutputRows {
    /// Returns the prepared columns that are read, sorted by name, or `None` for all columns.
    pub fn inputs(&self) -> Option<Vec<String>> {
        match self {
            OutputRows::Prepared | OutputRows::Text(_) => None,
            OutputRows::Features(matrix) => Some(matrix.inputs()),
            OutputRows::Scores(scorer) => Some(scorer.inputs()),
            OutputRows::InMicroseconds(rows) | OutputRows::Partitioned(rows, _) | OutputRows::Delta { rows, .. } => rows.inputs(),
        }
    }

    /// Returns the model that scores the rows, if there is one.
    pub fn model(&self) -> Option<&Model> {
        match self {
            OutputRows::Prepared | OutputRows::Text(_) | OutputRows::Features(_) => None,
            OutputRows::Scores(scorer) => Some(&scorer.model),
            OutputRows::InMicroseconds(rows) | OutputRows::Partitioned(rows, _) | OutputRows::Delta { rows, .. } => rows.model(),
        }
    }

    /// Compiles the transform for shards with the schema `prepared`.
    pub fn compile(&self, prepared: SchemaRef, session: &SessionContext) -> Result<CompiledRows, FitError> {
        Ok(match self {
            OutputRows::Prepared => CompiledRows::Prepared(prepared),
            OutputRows::Text(text) => CompiledRows::Text(prepared, text.clone()),
            OutputRows::Features(matrix) => CompiledRows::Features(Box::new(matrix.compile(prepared, session)?)),
            OutputRows::Scores(scorer) => CompiledRows::Scores(Box::new(scorer.compile(prepared, session)?)),
            OutputRows::InMicroseconds(rows) => CompiledRows::InMicroseconds(Box::new(rows.compile(prepared, session)?)),
            OutputRows::Partitioned(rows, columns) => {
                CompiledRows::Partitioned(Box::new(rows.compile(prepared, session)?), columns.clone())
            }
            OutputRows::Delta { rows, layout } => rows.compile(prepared, session)?.into_delta(DeltaLayout::clone(layout))?,
        })
    }
}

/// A compiled [`OutputRows`], which can be shared between threads.
pub enum CompiledRows {
    /// All columns.
    Prepared(SchemaRef),
    /// All columns, for text files.
    Text(SchemaRef, TextOutput),
    /// The feature matrix.
    Features(Box<CompiledMatrix>),
    /// Predictions.
    Scores(Box<CompiledScorer>),
    /// Another output, with its timestamps converted to [`microseconds`].
    InMicroseconds(Box<CompiledRows>),
    /// Another output, in Hive-style directories of these columns.
    Partitioned(Box<CompiledRows>, Vec<String>),
    /// Another output, converted for the data files of a Delta table.
    Delta {
        /// The rows before the conversion.
        rows: Box<CompiledRows>,
        /// The table's layout.
        layout: Box<DeltaLayout>,
        /// The schema of the data files.
        schema: SchemaRef,
    },
}

/// Reports a value that a Delta table cannot store as a data error.
fn rejected_value(error: JobError) -> FitError {
    FitError::Data(error.to_string())
}

impl CompiledRows {
    /// Returns the same rows, converted for the data files of a Delta table.
    pub fn into_delta(self, layout: DeltaLayout) -> Result<Self, FitError> {
        let schema = layout.file_schema(self.schema()).map_err(FitError::Job)?;
        Ok(CompiledRows::Delta { rows: Box::new(self), layout: Box::new(layout), schema })
    }

    /// Returns the output schema.
    pub fn schema(&self) -> SchemaRef {
        match self {
            CompiledRows::Prepared(schema) | CompiledRows::Text(schema, _) | CompiledRows::Delta { schema, .. } => {
                SchemaRef::clone(schema)
            }
            CompiledRows::Features(matrix) => matrix.schema(),
            CompiledRows::Scores(scorer) => scorer.schema(),
            CompiledRows::Partitioned(rows, _) => rows.schema(),
            CompiledRows::InMicroseconds(rows) => microseconds::convert_schema(&rows.schema()),
        }
    }

    /// Returns the recommended number of rows per batch. The output does not depend on the batch size.
    pub fn batch_rows(&self) -> usize {
        match self {
            CompiledRows::Prepared(_) | CompiledRows::Text(..) | CompiledRows::Features(_) => usize::MAX,
            CompiledRows::Scores(scorer) => scorer.batch_rows(),
            CompiledRows::InMicroseconds(rows) | CompiledRows::Partitioned(rows, _) | CompiledRows::Delta { rows, .. } => {
                rows.batch_rows()
            }
        }
    }

    /// Returns the working memory for a batch of that size, in addition to the shard itself.
    pub fn batch_bytes(&self) -> usize {
        match self {
            CompiledRows::Prepared(_) | CompiledRows::Text(..) | CompiledRows::Features(_) => 0,
            CompiledRows::Scores(scorer) => scorer.batch_bytes(),
            CompiledRows::InMicroseconds(rows) | CompiledRows::Partitioned(rows, _) | CompiledRows::Delta { rows, .. } => {
                rows.batch_bytes()
            }
        }
    }

    /// Returns empty histogram counts for drift monitoring, or `None` if the output is not monitored.
    pub fn empty_drift_counts(&self) -> Option<DriftCounts> {
        match self {
            CompiledRows::Prepared(_) | CompiledRows::Text(..) | CompiledRows::Features(_) => None,
            CompiledRows::Scores(scorer) => scorer.empty_drift_counts(),
            CompiledRows::InMicroseconds(rows) | CompiledRows::Partitioned(rows, _) | CompiledRows::Delta { rows, .. } => {
                rows.empty_drift_counts()
            }
        }
    }

    /// Like [`Self::transform`], but also adds the rows to `drift_counts`.
    pub fn transform_and_count(
        &self,
        shard: &PreparedShard,
        drift_counts: &mut Option<DriftCounts>,
    ) -> Result<RecordBatch, FitError> {
        if let CompiledRows::Partitioned(rows, _) = self {
            return rows.transform_and_count(shard, drift_counts);
        }
        if let CompiledRows::InMicroseconds(rows) = self {
            return Ok(microseconds::convert_batch(&rows.transform_and_count(shard, drift_counts)?));
        }
        if let CompiledRows::Delta { rows, layout, .. } = self {
            return layout.convert(&rows.transform_and_count(shard, drift_counts)?).map_err(rejected_value);
        }
        let output = self.transform(shard)?;
        if let (CompiledRows::Scores(scorer), Some(drift_counts)) = (self, drift_counts) {
            scorer.update_drift_counts(&shard.batch, &output, drift_counts)?;
        }
        Ok(output)
    }

    /// Computes the output rows of a shard, preserving its row order.
    pub fn transform(&self, shard: &PreparedShard) -> Result<RecordBatch, FitError> {
        match self {
            CompiledRows::Prepared(_) | CompiledRows::Text(..) => Ok(shard.batch.clone()),
            CompiledRows::Features(matrix) => matrix.transform(shard),
            CompiledRows::Scores(scorer) => scorer.score(&shard.batch),
            CompiledRows::Partitioned(rows, _) => rows.transform(shard),
            CompiledRows::InMicroseconds(rows) => Ok(microseconds::convert_batch(&rows.transform(shard)?)),
            CompiledRows::Delta { rows, layout, .. } => layout.convert(&rows.transform(shard)?).map_err(rejected_value),
        }
    }
}
