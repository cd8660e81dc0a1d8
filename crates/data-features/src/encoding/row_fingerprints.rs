//! Row fingerprints: converts prepared columns to the numbers that a [`RowSketch`] hashes, and looks rows up in one.

use std::sync::Arc;

use arrow::array::Array;
use arrow::datatypes::SchemaRef;
use arrow::record_batch::RecordBatch;
use sheaf_data_shards::ranking_groups;
use sheaf_learn_core::shard::EncodedColumn;
use sheaf_learn_statistics::row_sketch::RowSketch;
use sheaf_numeric::hash::ValueHasher;

use super::{ColumnReader, column_reader};
use crate::features::column_types::to_f64;
use crate::features::distinct::distinct_strings;
use crate::features::{FeatureType, FitError};

/// Returns whether the values of a type enter a fingerprint as they are, rather than as their hashes.
pub(crate) fn is_fingerprinted_as_number(ty: FeatureType) -> bool {
    ty.is_numeric_feature() || matches!(ty, FeatureType::Date | FeatureType::Timestamp)
}

/// Returns the number that stands for each value of a column. A null is NaN, and so is an empty string, because a CSV
/// file does not tell them apart.
pub(super) fn read_numbers(column: &ColumnReader, batch: &RecordBatch) -> Result<Vec<f64>, FitError> {
    // An `f64` represents 53 bits exactly.
    let truncate = |hash: u128| (hash as u64 >> 11) as f64;
    let array = column.read_categories(batch)?;
    if is_fingerprinted_as_number(column.ty) {
        return Ok(to_f64(&array, column.ty));
    }
    if column.ty != FeatureType::Text {
        let hashes = ranking_groups::group_ids(&array).map_err(|error| FitError::Data(error.to_string()))?;
        let to_number = |(row, hash)| if array.is_null(row) { f64::NAN } else { truncate(hash) };
        return Ok(hashes.into_iter().enumerate().map(to_number).collect());
    }

    let (codes, strings) = distinct_strings(&array, column.ty)?;
    let mut hasher = ValueHasher::new();
    let mut numbers = Vec::with_capacity(strings.len());
    for string in &strings {
        hasher.bytes(string);
        let hash = hasher.finish();
        numbers.push(if string.is_empty() { f64::NAN } else { truncate(hash) });
    }
    Ok(codes.into_iter().map(|code| numbers.get(code as usize).copied().unwrap_or(f64::NAN)).collect())
}

/// A sketch with the readers of its columns.
pub(super) struct SketchLookup {
    sketch: Arc<RowSketch>,
    columns: Vec<ColumnReader>,
}

impl SketchLookup {
    pub(super) fn compile(sketch: &Arc<RowSketch>, prepared: &SchemaRef) -> Result<Self, FitError> {
        let columns = sketch.identity.columns.iter().map(|(name, _)| column_reader(prepared, name, None));
        Ok(Self { sketch: Arc::clone(sketch), columns: columns.collect::<Result<_, _>>()? })
    }

    /// Returns [`RowSketch::contains`] for each row.
    pub(super) fn look_up(&self, batch: &RecordBatch) -> Result<Vec<Option<bool>>, FitError> {
        let read = |column: &ColumnReader| Ok(EncodedColumn::F64(read_numbers(column, batch)?.into()));
        let columns: Vec<EncodedColumn> = self.columns.iter().map(read).collect::<Result<_, FitError>>()?;
        let fingerprints = self.sketch.identity.compute_fingerprints(&columns, 0..batch.num_rows());
        Ok(fingerprints.into_iter().map(|fingerprint| self.sketch.contains(fingerprint)).collect())
    }
}
