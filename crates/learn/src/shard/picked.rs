//! Row selection (take): builds a shard from some rows of another, in any order and with repetitions.

use super::{Column, EncodedShard, Segment, Shared};

fn of<T: Copy>(values: &Shared<T>, rows: &[usize]) -> Shared<T> {
    let values = &**values;
    rows.iter().map(|row| values[*row]).collect()
}

fn sparse<T: Copy>(offsets: &[u32], entries: &[T], rows: &[usize]) -> (Shared<u32>, Shared<T>) {
    let (mut ends, mut own) = (vec![0], Vec::new());
    for row in rows {
        own.extend_from_slice(&entries[offsets[*row] as usize..offsets[row + 1] as usize]);
        ends.push(own.len() as u32);
    }
    (ends.into(), own.into())
}

impl Column {
    /// Returns a copy of the given rows.
    #[must_use]
    pub fn picked(&self, rows: &[usize]) -> Self {
        match self {
            Column::F32(values) => Column::F32(of(values, rows)),
            Column::F64(values) => Column::F64(of(values, rows)),
            Column::Code(codes) => Column::Code(of(codes, rows)),
            Column::Bytes { codes, values } => Column::Bytes { codes: of(codes, rows), values: values.clone() },
            Column::Sparse { offsets, entries } => {
                let (offsets, entries) = sparse(offsets, entries, rows);
                Column::Sparse { offsets, entries }
            }
            Column::Packed { offsets, entries } => {
                let (offsets, entries) = sparse(offsets, entries, rows);
                Column::Packed { offsets, entries }
            }
        }
    }
}

/// Returns the split boundaries of a shard whose rows all belong to one data split.
fn bounds(rows: usize, segment: Segment) -> [usize; 4] {
    std::array::from_fn(|at| if at > segment as usize { rows } else { 0 })
}

impl EncodedShard {
    /// Returns a copy of the given rows, all assigned to the split `segment`.
    #[must_use]
    pub fn picked(&self, rows: &[usize], segment: Segment) -> Self {
        Self {
            index: self.index,
            rows: rows.len(),
            bounds: bounds(rows.len(), segment),
            columns: self.columns.iter().map(|column| column.picked(rows)).collect(),
            target: self.target.as_ref().map(|values| of(values, rows)),
            weight: self.weight.as_ref().map(|values| of(values, rows)),
            offset: self.offset.as_ref().map(|values| of(values, rows)),
            query: self.query.as_ref().map(|values| of(values, rows)),
            row_ids: self.row_ids.as_ref().map(|values| of(values, rows)),
        }
    }

    /// Returns the rows of one data split without copying.
    #[must_use]
    pub fn segment(&self, segment: Segment) -> Self {
        let rows = self.range(segment);
        Self {
            index: self.index,
            rows: rows.len(),
            bounds: bounds(rows.len(), segment),
            columns: self.columns.iter().map(|column| column.part(rows.clone())).collect(),
            target: self.target.as_ref().map(|values| values.part(rows.clone())),
            weight: self.weight.as_ref().map(|values| values.part(rows.clone())),
            offset: self.offset.as_ref().map(|values| values.part(rows.clone())),
            query: self.query.as_ref().map(|values| values.part(rows.clone())),
            row_ids: self.row_ids.as_ref().map(|values| values.part(rows.clone())),
        }
    }

    /// Returns the same rows with different feature columns.
    #[must_use]
    pub fn with_columns(&self, columns: Vec<Column>) -> Self {
        Self { columns, ..self.clone() }
    }
}
