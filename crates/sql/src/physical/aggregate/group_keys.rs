//! Group keys: assigns consecutive indices to the distinct rows of some columns.
//!
//! Strings are slow to hash and compare. Within a batch, rows with identical string views are equal, which covers short
//! strings and the entries of a Parquet dictionary. Only the first of such rows is looked up in the table.

use std::sync::Arc;

use arrow::array::{Array, ArrayRef, AsArray, UInt32Array};
use arrow::buffer::ScalarBuffer;
use arrow::compute::{cast, take_arrays};
use arrow::datatypes::{DataType, Fields, Schema};
use datafusion::common::Result;
use datafusion::logical_expr::EmitTo;
use datafusion::physical_plan::aggregates::group_values::{GroupValues, new_group_values};
use datafusion::physical_plan::aggregates::order::GroupOrdering;

use super::integer_keys::IntegerKeys;
use crate::column_words::{fits_word, mix_word, to_words};

/// The number of batches that are looked up directly after one with few repeated rows.
const DIRECT_BATCHES: usize = 32;

pub(crate) struct GroupKeys {
    fields: Fields,
    table: KeyTable,
}

enum KeyTable {
    /// No columns, so that all rows form one group.
    Global,
    Integers(IntegerKeys),
    General {
        values: Box<dyn GroupValues>,
        direct_batches: usize,
    },
}

impl GroupKeys {
    pub(crate) fn try_new(fields: Fields) -> Result<Self> {
        let table = match IntegerKeys::try_new(&fields) {
            Some(keys) => KeyTable::Integers(keys),
            None if fields.is_empty() => KeyTable::Global,
            None => {
                let values = new_group_values(Arc::new(Schema::new(fields.clone())), &GroupOrdering::None)?;
                KeyTable::General { values, direct_batches: 0 }
            }
        };
        Ok(Self { fields, table })
    }

    /// Returns the group index of each row. A string column may be given as views.
    pub(crate) fn intern(&mut self, columns: &[ArrayRef], row_count: usize) -> Result<Vec<usize>> {
        let mut groups = Vec::new();
        match &mut self.table {
            KeyTable::Global => groups.resize(row_count, 0),
            KeyTable::Integers(keys) => groups = keys.intern(&cast_columns(columns, &self.fields)?),
            KeyTable::General { values, direct_batches } => {
                if *direct_batches == 0
                    && let Some(words) = split_into_words(columns)?
                {
                    let (first_rows, codes) = find_repeated_rows(&words, row_count);
                    *direct_batches = if first_rows.len() > row_count / 4 { DIRECT_BATCHES } else { 0 };
                    let distinct = take_arrays(columns, &UInt32Array::from(first_rows), None)?;
                    values.intern(&cast_columns(&distinct, &self.fields)?, &mut groups)?;
                    return Ok(codes.into_iter().map(|code| groups[code as usize]).collect());
                }
                *direct_batches = direct_batches.saturating_sub(1);
                values.intern(&cast_columns(columns, &self.fields)?, &mut groups)?;
            }
        }
        Ok(groups)
    }

    pub(crate) fn group_count(&self) -> usize {
        match &self.table {
            KeyTable::Global => 1,
            KeyTable::Integers(keys) => keys.group_count,
            KeyTable::General { values, .. } => values.len(),
        }
    }

    pub(crate) fn memory_bytes(&self) -> usize {
        match &self.table {
            KeyTable::Global => 0,
            KeyTable::Integers(keys) => keys.memory_bytes(),
            KeyTable::General { values, .. } => values.size(),
        }
    }

    /// Returns the key of each group. There must be at least one.
    pub(super) fn into_columns(self) -> Result<Vec<ArrayRef>> {
        match self.table {
            KeyTable::Global => Ok(Vec::new()),
            KeyTable::Integers(keys) => keys.to_columns(&self.fields),
            KeyTable::General { mut values, .. } => cast_columns(&values.emit(EmitTo::All)?, &self.fields),
        }
    }
}

/// Gives columns their planned types.
pub(super) fn cast_columns(columns: &[ArrayRef], fields: &Fields) -> Result<Vec<ArrayRef>> {
    columns.iter().zip(fields.iter()).map(|(column, field)| Ok(cast(column, field.data_type())?)).collect()
}

/// Returns columns of words such that rows with equal words are equal, or `None` if a type has no such words.
fn split_into_words(columns: &[ArrayRef]) -> Result<Option<Vec<ScalarBuffer<u64>>>> {
    let has_words = |data_type: &DataType| fits_word(data_type) || matches!(data_type, DataType::Utf8 | DataType::Utf8View);
    if !columns.iter().all(|column| has_words(column.data_type())) {
        return Ok(None);
    }
    let mut words: Vec<ScalarBuffer<u64>> = Vec::new();
    for column in columns {
        if fits_word(column.data_type()) {
            words.push(to_words(column));
        } else {
            let strings = cast(column, &DataType::Utf8View)?;
            let views = strings.as_string_view().views();
            words.push(views.iter().map(|view| *view as u64).collect());
            // Strings of up to four bytes end in the lower half of their views.
            if views.iter().any(|view| *view >> 64 != 0) {
                words.push(views.iter().map(|view| (*view >> 64) as u64).collect());
            }
        }
        if let Some(nulls) = column.nulls().filter(|nulls| nulls.null_count() > 0) {
            words.push(nulls.iter().map(u64::from).collect());
        }
    }
    Ok(Some(words))
}

/// Returns a list of rows, and for every row the position of an equal one in that list. The list can have a few duplicates.
fn find_repeated_rows(words: &[ScalarBuffer<u64>], row_count: usize) -> (Vec<u32>, Vec<u32>) {
    let mut hashes = vec![0_u64; row_count];
    for column in words {
        hashes.iter_mut().zip(column.iter()).for_each(|(hash, word)| *hash = mix_word(*hash, *word));
    }
    let mut slots = vec![u32::MAX; 2 * row_count.next_power_of_two()];
    let shift = 64 - slots.len().trailing_zeros();
    let mut first_rows = Vec::new();
    let mut codes = vec![0_u32; row_count];
    for (row, (code, hash)) in codes.iter_mut().zip(hashes).enumerate() {
        let slot = &mut slots[(hash >> shift) as usize];
        if *slot == u32::MAX {
            *slot = first_rows.len() as u32;
            first_rows.push(row as u32);
        }
        *code = *slot;
    }

    // A row that differs from the first one in its slot stands for itself.
    for column in words {
        for (row, (code, word)) in codes.iter_mut().zip(column.iter()).enumerate() {
            if *word != column[first_rows[*code as usize] as usize] {
                *code = first_rows.len() as u32;
                first_rows.push(row as u32);
            }
        }
    }
    (first_rows, codes)
}
