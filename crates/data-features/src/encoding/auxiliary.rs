//! Auxiliary columns that are encoded next to the features for model evaluation.
//!
//! They are computed from the original prepared columns, regardless of any feature steps.

use std::sync::Arc;

use arrow::datatypes::SchemaRef;
use arrow::record_batch::RecordBatch;
use datafusion::prelude::SessionContext;
use serde::{Deserialize, Serialize};
use sheaf_data_shards::ranking_groups;
use sheaf_learn_core::shard::EncodedColumn;
use sheaf_learn_statistics::row_sketch::RowSketch;

use super::metric_term::{CompiledTerm, MetricTerm};
use super::row_fingerprints::{SketchLookup, read_numbers};
use super::{ColumnReader, column_reader};
use crate::features::FitError;
use crate::features::distinct::distinct_strings;
use crate::split::SplitPermutation;

/// The source of an auxiliary column.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum AuxiliaryColumn {
    /// A prepared column as canonical strings.
    Text(String),
    /// A pseudorandom integer below 2^53 for resampling, derived from the row ID or from the row's value in a prepared
    /// column.
    #[serde(rename = "lot")]
    SamplingKey(Option<String>),
    /// The argument of an aggregate in a custom metric.
    Term(Box<MetricTerm>),
    /// A prepared column as the numbers from which row fingerprints are computed.
    ValueHash(String),
    /// 1 for a row that the sketch contains, 0 for one that it does not, and NaN for one that it does not cover.
    InSketch(Arc<RowSketch>),
}

impl AuxiliaryColumn {
    /// Returns the column's name in the encoded schema. Sampling keys are named `lot`.
    pub(super) fn name(&self) -> String {
        match self {
            AuxiliaryColumn::Text(column) | AuxiliaryColumn::ValueHash(column) => column.clone(),
            AuxiliaryColumn::InSketch(_) => "in sketch".to_owned(),
            AuxiliaryColumn::SamplingKey(_) => "lot".to_owned(),
            AuxiliaryColumn::Term(term) => term.sql.clone(),
        }
    }

    /// Returns the prepared columns that this column is computed from.
    pub(super) fn inputs(&self) -> Vec<String> {
        match self {
            AuxiliaryColumn::Text(column) | AuxiliaryColumn::ValueHash(column) => vec![column.clone()],
            AuxiliaryColumn::InSketch(sketch) => sketch.identity.columns.iter().map(|(name, _)| name.clone()).collect(),
            AuxiliaryColumn::SamplingKey(column) => column.iter().cloned().collect(),
            AuxiliaryColumn::Term(term) => term.inputs(),
        }
    }

    pub(super) fn compile(&self, prepared: &SchemaRef, session: &SessionContext) -> Result<CompiledAuxiliaryColumn, FitError> {
        Ok(match self {
            AuxiliaryColumn::Text(column) => CompiledAuxiliaryColumn::Text(column_reader(prepared, column, None)?),
            AuxiliaryColumn::SamplingKey(column) => CompiledAuxiliaryColumn::SamplingKey(
                column.as_ref().map(|column| column_reader(prepared, column, None)).transpose()?,
            ),
            AuxiliaryColumn::Term(term) => CompiledAuxiliaryColumn::Term(Box::new(term.compile(prepared, session)?)),
            AuxiliaryColumn::ValueHash(column) => CompiledAuxiliaryColumn::ValueHash(column_reader(prepared, column, None)?),
            AuxiliaryColumn::InSketch(sketch) => CompiledAuxiliaryColumn::InSketch(SketchLookup::compile(sketch, prepared)?),
        })
    }
}

/// A compiled [`AuxiliaryColumn`].
pub(super) enum CompiledAuxiliaryColumn {
    Text(ColumnReader),
    SamplingKey(Option<ColumnReader>),
    Term(Box<CompiledTerm>),
    ValueHash(ColumnReader),
    InSketch(SketchLookup),
}

impl CompiledAuxiliaryColumn {
    /// Computes the column for a batch, in the row order of `permutation`.
    pub fn encode(
        &self,
        batch: &RecordBatch,
        row_ids: &[u128],
        permutation: &SplitPermutation,
    ) -> Result<EncodedColumn, FitError> {
        // Keep 53 bits of the ID, which an `f64` represents exactly.
        let sampling_keys =
            |ids: &[u128]| EncodedColumn::F64(permutation.gather(ids.len(), |row| (ids[row] as u64 >> 11) as f64).into());
        Ok(match self {
            Self::Text(column) => {
                let (codes, values) = distinct_strings(&column.read(batch)?, column.ty)?;
                EncodedColumn::Bytes { codes: permutation.apply(codes).into(), values: values.into() }
            }
            Self::SamplingKey(None) => sampling_keys(row_ids),
            Self::SamplingKey(Some(column)) => {
                sampling_keys(&ranking_groups::group_ids(&column.read(batch)?).map_err(|e| FitError::Data(e.to_string()))?)
            }
            Self::Term(term) => EncodedColumn::F64(permutation.apply(term.values(batch)?).into()),
            Self::ValueHash(column) => EncodedColumn::F64(permutation.apply(read_numbers(column, batch)?).into()),
            Self::InSketch(lookup) => {
                let answers = lookup.look_up(batch)?;
                EncodedColumn::F64(permutation.gather(answers.len(), |row| answers[row].map_or(f64::NAN, f64::from)).into())
            }
        })
    }
}
