//! Key ranges: the values that a column must have for a row to match the source of a `MERGE`.
//!
//! They exclude files from the statement's search, and other writers' files from its conflicts.

use std::collections::BTreeSet;
use std::sync::Arc;

use arrow::array::{Array, ArrayRef, AsArray as _, StringArray};
use arrow::datatypes::DataType;
use arrow::error::ArrowError;
use arrow::row::{RowConverter, SortField};
use datafusion::common::{Column, ScalarValue};
use serde::{Deserialize, Serialize};

use super::snapshot::TableSnapshot;
use crate::columns::batches::cast_strict;
use crate::types;

/// The ranges of one key. They are stored with a commit's decision, so their bounds are text.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct KeyRanges {
    /// The column of the table.
    column: String,
    /// The name of a type that holds the values of both the column and the source.
    kind: String,
    starts: Vec<Option<String>>,
    ends: Vec<Option<String>>,
}

impl KeyRanges {
    /// Returns the ranges with these inclusive bounds, or `None` if text cannot represent them.
    pub fn new(column: &str, data_type: &DataType, starts: &ArrayRef, ends: &ArrayRef) -> Option<Self> {
        let kind = types::name(data_type);
        let format = |bounds: &ArrayRef| {
            let bounds = cast_strict(bounds, data_type).ok()?;
            let text = cast_strict(&bounds, &DataType::Utf8).ok()?;
            let is_exact = *cast_strict(&text, &types::parse(&kind)?).ok()? == *bounds;
            is_exact.then(|| text.as_string::<i32>().iter().map(|bound| bound.map(str::to_owned)).collect())
        };
        Some(Self { column: column.to_owned(), starts: format(starts)?, ends: format(ends)?, kind })
    }
}

/// Returns the indexes of the files in which some key is outside all its ranges.
pub fn exclude_files(snapshot: &TableSnapshot, keys: &[KeyRanges]) -> Result<BTreeSet<usize>, ArrowError> {
    let mut excluded = BTreeSet::new();
    for key in keys {
        let Some((bounds, data_type)) = find_bounds(snapshot, &key.column).zip(types::parse(&key.kind)) else { continue };
        let converter = RowConverter::new(vec![SortField::new(data_type.clone())])?;
        let convert = |values: &ArrayRef| converter.convert_columns(&[cast_strict(values, &data_type)?]);
        let parse = |text: &[Option<String>]| convert(&(Arc::new(text.iter().cloned().collect::<StringArray>()) as ArrayRef));
        let starts = parse(&key.starts)?;
        let ends = parse(&key.ends)?;
        let minimums = convert(&bounds[0])?;
        let maximums = convert(&bounds[1])?;

        // The ranges of a later key may overlap, so each gets the largest end so far. Null sorts before all values.
        let mut sorted: Vec<_> = starts.iter().zip(ends.iter()).collect();
        sorted.sort();
        for index in 1..sorted.len() {
            sorted[index].1 = sorted[index].1.max(sorted[index - 1].1);
        }
        for index in (0..snapshot.files.len()).filter(|index| bounds.iter().all(|bound| bound.is_valid(*index))) {
            let begun = &sorted[..sorted.partition_point(|(start, _)| *start <= maximums.row(index))];
            if begun.last().is_none_or(|(_, end)| *end < minimums.row(index)) {
                excluded.insert(index);
            }
        }
    }
    Ok(excluded)
}

/// Returns the minimum and the maximum of a column in each file, with null where they are unknown.
fn find_bounds(snapshot: &TableSnapshot, name: &str) -> Option<[ArrayRef; 2]> {
    let partitions: Option<Vec<_>> = snapshot.files.iter().map(|file| file.partition_values.get(name).cloned()).collect();
    if let Some(values) = partitions {
        let values = ScalarValue::iter_to_array(values).ok()?;
        return Some([values.clone(), values]);
    }
    let statistics = snapshot.statistics.as_ref()?;
    let column = Column::new_unqualified(name);
    Some([statistics.min_values(&column)?, statistics.max_values(&column)?])
}
