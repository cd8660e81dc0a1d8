//! Row labels: the values that identify a row in the errors of Python code, such as the path of a corrupt image.

use arrow::array::RecordBatch;
use arrow::util::display::array_value_to_string;
use sheaf_data_shards::Dataset;
use sheaf_table_spec::ColumnRoles;

/// The column with the file name in a table of files.
const PATH_COLUMN: &str = "path";

/// Returns the key columns, and the path if it is an ignored column.
pub(crate) fn find_label_columns(roles: &ColumnRoles) -> Vec<String> {
    roles.key.iter().chain(roles.ignore.iter().filter(|name| *name == PATH_COLUMN)).cloned().collect()
}

/// Returns the columns that identify a row of a dataset, if the job's roles are not known.
pub fn list_label_columns(dataset: &Dataset) -> Vec<String> {
    let names = dataset.columns.iter().map(|column| &column.name);
    names.filter(|name| *name == PATH_COLUMN || dataset.key.contains(name)).cloned().collect()
}

/// Formats the label columns and the path of a row. Returns `None` if the batch has none of them.
pub fn describe_row(batch: &RecordBatch, label_columns: &[String], row: usize) -> Option<String> {
    let names = label_columns.iter().map(String::as_str).filter(|name| *name != PATH_COLUMN).chain([PATH_COLUMN]);
    let describe = |name: &str| Some(format!("{name} `{:.200}`", array_value_to_string(batch.column_by_name(name)?, row).ok()?));
    let labels: Vec<String> = names.filter_map(describe).collect();
    (!labels.is_empty()).then(|| labels.join(", "))
}
