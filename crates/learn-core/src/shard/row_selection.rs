//! Row selection for encoded shards, like Arrow's `take` kernel: builds a shard from some rows of another, in any order
//! and with repetitions.

use super::{DataSplit, EncodedColumn, EncodedShard, SharedSlice};

fn take_values<T: Copy>(values: &SharedSlice<T>, rows: &[usize]) -> SharedSlice<T> {
    let values = &**values;
    rows.iter().map(|row| values[*row]).collect()
}

/// Copies the given rows of a column in CSR format, and returns their offsets and entries.
fn take_sparse<T: Copy>(offsets: &[u32], entries: &[T], rows: &[usize]) -> (SharedSlice<u32>, SharedSlice<T>) {
    let (mut new_offsets, mut new_entries) = (vec![0], Vec::new());
    for row in rows {
        new_entries.extend_from_slice(&entries[offsets[*row] as usize..offsets[row + 1] as usize]);
        new_offsets.push(new_entries.len() as u32);
    }
    (new_offsets.into(), new_entries.into())
}

impl EncodedColumn {
    /// Returns a copy of the given rows.
    #[must_use]
    pub fn take_rows(&self, rows: &[usize]) -> Self {
        match self {
            EncodedColumn::F32(values) => EncodedColumn::F32(rows.iter().map(|row| values.value(*row)).collect()),
            EncodedColumn::F64(values) => EncodedColumn::F64(take_values(values, rows)),
            EncodedColumn::Code(codes) => EncodedColumn::Code(take_values(codes, rows)),
            EncodedColumn::Bytes { codes, values } => {
                EncodedColumn::Bytes { codes: take_values(codes, rows), values: values.clone() }
            }
            EncodedColumn::Sparse { offsets, entries } => {
                let (offsets, entries) = take_sparse(offsets, entries, rows);
                EncodedColumn::Sparse { offsets, entries }
            }
            EncodedColumn::Packed { offsets, entries } => {
                let (offsets, entries) = take_sparse(offsets, entries, rows);
                EncodedColumn::Packed { offsets, entries }
            }
        }
    }
}

/// Returns the split boundaries of a shard whose rows all belong to one data split.
fn single_split_bounds(rows: usize, split: DataSplit) -> [usize; 4] {
    std::array::from_fn(|index| if index > split as usize { rows } else { 0 })
}

impl EncodedShard {
    /// Returns a copy of the given rows, all assigned to `split`.
    #[must_use]
    pub fn take_rows(&self, rows: &[usize], split: DataSplit) -> Self {
        Self {
            index: self.index,
            rows: rows.len(),
            bounds: single_split_bounds(rows.len(), split),
            columns: self.columns.iter().map(|column| column.take_rows(rows)).collect(),
            target: self.target.as_ref().map(|values| take_values(values, rows)),
            weight: self.weight.as_ref().map(|values| take_values(values, rows)),
            offset: self.offset.as_ref().map(|values| take_values(values, rows)),
            query: self.query.as_ref().map(|values| take_values(values, rows)),
            row_ids: self.row_ids.as_ref().map(|values| take_values(values, rows)),
        }
    }

    /// Returns the rows of one data split without copying.
    #[must_use]
    pub fn slice_split(&self, split: DataSplit) -> Self {
        let rows = self.range(split);
        Self {
            index: self.index,
            rows: rows.len(),
            bounds: single_split_bounds(rows.len(), split),
            columns: self.columns.iter().map(|column| column.slice(rows.clone())).collect(),
            target: self.target.as_ref().map(|values| values.slice(rows.clone())),
            weight: self.weight.as_ref().map(|values| values.slice(rows.clone())),
            offset: self.offset.as_ref().map(|values| values.slice(rows.clone())),
            query: self.query.as_ref().map(|values| values.slice(rows.clone())),
            row_ids: self.row_ids.as_ref().map(|values| values.slice(rows.clone())),
        }
    }

    /// Returns the same rows with different feature columns.
    #[must_use]
    pub fn with_columns(&self, columns: Vec<EncodedColumn>) -> Self {
        Self { columns, ..self.clone() }
    }
}
