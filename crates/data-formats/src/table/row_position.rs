//! Row positions: a column that identifies each row of a table, and ascends in the order of its files.
//!
//! A table is divided into *splits* that depend only on its files. As in Spark's `monotonically_increasing_id`, a position
//! has the number of the split in its upper bits and the number of the row within the split in the lower ones, so no
//! reader needs the row counts of other splits. The column is declared as the last partition column, because no file has it.

use datafusion::common::ScalarValue;
use sheaf_errors::JobError;
use sheaf_table_spec::TableFormat;

use super::OpenTable;
use crate::types::{ColumnSpec, ROW_POSITION};

/// The size of the splits of a CSV or ORC file that can be read from any offset. Any other file is one split.
pub const SPLIT_BYTES: u64 = 16 << 20;
/// The number of bits for the row within its split.
const ROW_BITS: u32 = 33;

/// Returns the position of the first row of a split.
pub fn first_position(split: usize) -> i64 {
    (split as i64) << ROW_BITS
}

/// Returns the index of the row position among the columns of a table.
pub fn find_column(columns: &[ColumnSpec]) -> Option<usize> {
    columns.last().filter(|column| column.kind == ROW_POSITION).map(|_| columns.len() - 1)
}

/// Adds the column `name` to a table whose files are all open. `path` is the option's path in the job file.
pub fn add_column(table: &mut OpenTable, name: &str, path: &str) -> Result<(), JobError> {
    if table.format == TableFormat::Files {
        return Err(JobError::at(path, "a table of files has no row positions").hint("use its column `path` instead"));
    }
    if table.column(name).is_some() {
        return Err(JobError::at(path, format!("the table already has a column `{name}`")).hint("choose another name"));
    }
    table.add_file_column(ColumnSpec::new(name.to_owned(), ROW_POSITION.to_owned()), |_| ScalarValue::Int64(None));
    Ok(())
}
