//! Ranking groups (queries) for learning to rank.
//!
//! A group is identified by the hash of the query ID column. Its rows are contiguous in the materialized order and
//! never span shards.

use arrow::array::{Array, ArrayRef, RecordBatch};
use arrow::util::display::array_value_to_string;
use sheaf_data_formats::columns::rowid::RowValues;
use sheaf_data_storage::error::DataError;
use sheaf_numeric::hash::ValueHasher;

/// Maximum number of rows in a group, as in LightGBM. Gradients are computed over pairs of rows.
pub const MAX_GROUP_ROWS: usize = 10_000;

/// The job-file path at which errors about the query ID column are reported.
pub const QUERY_COLUMN_PATH: &str = "columns.query";

/// Returns the group ID of each row, which is the hash of its value in `column`.
pub fn group_ids(column: &ArrayRef) -> Result<Vec<u128>, DataError> {
    let (values, mut hasher) = (RowValues::new([column])?, ValueHasher::new());
    Ok((0..column.len()).map(|row| values.hash(&mut hasher, row)).collect())
}

/// Returns the group ID of each row of `batch`, from the column named `query`.
pub(crate) fn batch_group_ids(batch: &RecordBatch, query: &str) -> Result<Vec<u128>, DataError> {
    let column = batch.column_by_name(query);
    group_ids(column.ok_or_else(|| DataError::internal(QUERY_COLUMN_PATH, format!("prepared rows have no column `{query}`")))?)
}

/// Rejects rows with a null query ID, and groups with too many rows.
///
/// `query` is the name of the query ID column. The rows are sorted by their group `ids`, and all null query IDs share
/// one group. The first group continues from earlier batches, which held `earlier_rows` of its rows.
pub(crate) fn check_rows(batch: &RecordBatch, query: &str, ids: &[u128], earlier_rows: usize) -> Result<(), DataError> {
    let Some(column) = batch.column_by_name(query) else { return Ok(()) };
    let mut group_start = 0;
    for group_len in ids.chunk_by(|a, b| a == b).map(<[u128]>::len) {
        let rows = if group_start == 0 { group_len + earlier_rows } else { group_len };
        if column.is_null(group_start) {
            let message = format!("{rows} rows have no query ID: `{query}` is null; remove them in `prepare`");
            return Err(DataError::input(QUERY_COLUMN_PATH, message));
        }
        if rows > MAX_GROUP_ROWS {
            let name = format_query_id(column, group_start);
            let message = format!(
                "query `{name}` of `{query}` has {rows} rows, more than {MAX_GROUP_ROWS}; keep only its most relevant \
                     rows in `prepare`"
            );
            return Err(DataError::input(QUERY_COLUMN_PATH, message));
        }
        group_start += group_len;
    }
    Ok(())
}

/// Formats the query ID of a row, which is a string or an integer. Null gives the empty string.
pub fn format_query_id(column: &ArrayRef, row: usize) -> String {
    array_value_to_string(column, row).unwrap_or_else(|error| error.to_string())
}

#[cfg(test)]
mod tests {
    #![expect(clippy::unwrap_used, reason = "tests")]
    use std::sync::Arc;

    use arrow::array::Int64Array;

    use super::*;

    #[test]
    fn null_and_oversized_groups_are_rejected() {
        let batch = |values: Vec<Option<i64>>| {
            let column: ArrayRef = Arc::new(Int64Array::from(values));
            RecordBatch::try_from_iter_with_nullable([("q", column, true)]).unwrap()
        };
        let check =
            |batch: RecordBatch| check_rows(&batch, "q", &batch_group_ids(&batch, "q").unwrap(), 0).map_err(|e| e.to_string());
        assert_eq!(check(batch(vec![Some(1), Some(1), Some(2)])), Ok(()));
        let nulls = check(batch(vec![None, None, Some(2)])).unwrap_err();
        assert!(nulls.starts_with("columns.query: 2 rows have no query"), "{nulls}");
        let mut oversized = vec![Some(1)];
        oversized.extend(vec![Some(42); MAX_GROUP_ROWS + 1]);
        let oversized = check(batch(oversized)).unwrap_err();
        assert!(oversized.starts_with("columns.query: query `42` of `q` has 10001 rows, more than 10000"), "{oversized}");
    }
}
