//! Row labels: the values that identify a row in the errors of Python steps, such as the path of a corrupt image.

use arrow::array::RecordBatch;
use arrow::util::display::array_value_to_string;
use sheaf_table_spec::ColumnRoles;

/// The column with the file name in a table of files.
const PATH_COLUMN: &str = "path";

/// Returns the key columns, and the path if it is an ignored column.
pub(crate) fn find_label_columns(roles: &ColumnRoles) -> Vec<String> {
    roles.key.iter().chain(roles.ignore.iter().filter(|name| *name == PATH_COLUMN)).cloned().collect()
}

/// Formats the label columns and the path of a row. Returns `None` if the batch has none of them.
pub(super) fn describe_row(batch: &RecordBatch, label_columns: &[String], row: usize) -> Option<String> {
    let names = label_columns.iter().map(String::as_str).filter(|name| *name != PATH_COLUMN).chain([PATH_COLUMN]);
    let describe = |name: &str| Some(format!("{name} `{:.200}`", array_value_to_string(batch.column_by_name(name)?, row).ok()?));
    let labels: Vec<String> = names.filter_map(describe).collect();
    (!labels.is_empty()).then(|| labels.join(", "))
}
