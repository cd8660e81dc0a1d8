//! Auxiliary columns that are encoded next to the features for model evaluation.
//!
//! They are computed from the original prepared columns, regardless of any feature steps.

use arrow::datatypes::SchemaRef;
use arrow::record_batch::RecordBatch;
use datafusion::prelude::SessionContext;
use serde::{Deserialize, Serialize};
use sheaf_learn::shard::Column;

use super::term::{CompiledTerm, Term};
use super::{Reading, reading};
use crate::features::FitError;
use crate::features::distinct::distinct_texts;
use crate::queries;
use crate::split::Grouped;

/// The source of an auxiliary column.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Beside {
    /// A prepared column as canonical strings.
    Text(String),
    /// A pseudorandom integer below 2^53 for resampling, derived from the row ID or from the row's value in a prepared
    /// column.
    Lot(Option<String>),
    /// The argument of an aggregate in a custom metric.
    Term(Box<Term>),
}

impl Beside {
    pub(super) fn name(&self) -> String {
        match self {
            Beside::Text(column) => column.clone(),
            Beside::Lot(_) => "lot".to_owned(),
            Beside::Term(term) => term.sql.clone(),
        }
    }

    pub(super) fn inputs(&self) -> Vec<String> {
        match self {
            Beside::Text(column) => vec![column.clone()],
            Beside::Lot(column) => column.iter().cloned().collect(),
            Beside::Term(term) => term.inputs(),
        }
    }

    pub(super) fn compile(&self, prepared: &SchemaRef, session: &SessionContext) -> Result<CompiledBeside, FitError> {
        Ok(match self {
            Beside::Text(column) => CompiledBeside::Text(reading(prepared, column, None)?),
            Beside::Lot(column) => {
                CompiledBeside::Lot(column.as_ref().map(|column| reading(prepared, column, None)).transpose()?)
            }
            Beside::Term(term) => CompiledBeside::Term(Box::new(term.compile(prepared, session)?)),
        })
    }
}

pub(super) enum CompiledBeside {
    Text(Reading),
    Lot(Option<Reading>),
    Term(Box<CompiledTerm>),
}

impl CompiledBeside {
    pub fn make(&self, batch: &RecordBatch, row_ids: &[u128], grouped: &Grouped) -> Result<Column, FitError> {
        let lots = |ids: &[u128]| Column::F64(grouped.pick(ids.len(), |row| (ids[row] as u64 >> 11) as f64).into());
        Ok(match self {
            Self::Text(column) => {
                let (codes, values) = distinct_texts(&column.read(batch)?, column.ty)?;
                Column::Bytes { codes: grouped.apply(codes).into(), values: values.into() }
            }
            Self::Lot(None) => lots(row_ids),
            Self::Lot(Some(column)) => lots(&queries::ids(&column.read(batch)?).map_err(|e| FitError::Data(e.to_string()))?),
            Self::Term(term) => Column::F64(grouped.apply(term.values(batch)?).into()),
        })
    }
}
