//! The size of rows for batching, which depends only on their values and not on the buffers that hold them.

use arrow::array::{Array, ArrayRef, AsArray, RecordBatch};
use arrow::datatypes::DataType;
use serde::{Deserialize, Serialize};
use sheaf_data_formats::columns::batches::BATCH_ROWS;

/// A number of rows, and their size in bytes.
#[derive(Debug, Clone, Copy, Default, Serialize, Deserialize)]
pub(crate) struct RowsSize {
    pub(crate) rows: usize,
    pub(crate) bytes: usize,
}

impl RowsSize {
    /// The size at which a call is full, unless its function has a batch size.
    pub(crate) const FULL_CALL: Self = Self { rows: BATCH_ROWS, bytes: 8 << 20 };

    pub(super) fn add_row(&mut self, bytes: usize) {
        self.rows += 1;
        self.bytes += bytes;
    }

    /// Returns whether either number has reached that of `limit`.
    pub(super) fn reaches(self, limit: Self) -> bool {
        self.rows >= limit.rows || self.bytes >= limit.bytes
    }
}

/// Returns the approximate size of each row in bytes.
pub(super) fn measure_rows(rows: &RecordBatch) -> Vec<usize> {
    let mut sizes = vec![8 * rows.num_columns(); rows.num_rows()];
    for column in rows.columns() {
        add_lengths(column, &mut sizes);
    }
    sizes
}

/// Adds the size of each string, binary value or list of a column, also within structs.
fn add_lengths(column: &ArrayRef, sizes: &mut [usize]) {
    let lengths: Vec<usize> = match column.data_type() {
        DataType::Utf8 => column.as_string::<i32>().offsets().lengths().collect(),
        DataType::Binary => column.as_binary::<i32>().offsets().lengths().collect(),
        DataType::List(_) => column.as_list::<i32>().offsets().lengths().map(|items| 8 * items).collect(),
        DataType::Struct(_) => {
            let mut lengths = vec![0; column.len()];
            column.as_struct().columns().iter().for_each(|field| add_lengths(field, &mut lengths));
            lengths
        }
        _ => return,
    };
    for (row, length) in lengths.into_iter().enumerate().filter(|(row, _)| column.is_valid(*row)) {
        sizes[row] += length;
    }
}
