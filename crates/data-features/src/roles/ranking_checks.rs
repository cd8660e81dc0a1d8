//! Checks of the ranking groups (queries) of a job: the type of the query ID column, and the data split of each group.

use arrow::array::ArrayRef;
use arrow::datatypes::{DataType, SchemaRef};
use sheaf_data_shards::ranking_groups::{QUERY_COLUMN_PATH, format_query_id};
use sheaf_errors::JobError;
use sheaf_job_spec::Job;
use sheaf_learn_core::shard::DataSplit;

use crate::features::FitError;
use crate::features::column_types::type_name;

/// Checks that the job's query ID column, if any, exists and has a string or integer type.
pub(crate) fn check_column(job: &Job, schema: &SchemaRef) -> Result<(), JobError> {
    let Some(query) = &job.columns.query else { return Ok(()) };
    let Ok(field) = schema.field_with_name(query) else {
        let names: Vec<_> = schema.fields().iter().map(|f| f.name().as_str()).collect();
        let error = JobError::at(QUERY_COLUMN_PATH, format!("column `{query}` is not in the prepared rows"));
        return Err(error.hint(format!("prepared columns: {}", names.join(", "))));
    };
    match field.data_type() {
        DataType::Utf8 => Ok(()),
        integer if integer.is_integer() => Ok(()),
        other => {
            let message = format!("column `{query}` is {}; a query ID must be a string or an integer", type_name(other));
            Err(JobError::at(QUERY_COLUMN_PATH, message).hint("cast it in `prepare`"))
        }
    }
}

/// Numbers the groups of a shard from 0, and returns the number of each row's group. Rows of a group must be
/// contiguous.
pub(crate) fn group_numbers(ids: &[u128]) -> Vec<u32> {
    let groups = (0..).zip(ids.chunk_by(|a, b| a == b));
    groups.flat_map(|(number, rows)| std::iter::repeat_n(number, rows.len())).collect()
}

/// Returns an error if a group has rows in more than one split.
pub(crate) fn check_groups_not_split(
    name: &str,
    column: &ArrayRef,
    group_numbers: &[u32],
    splits: &[DataSplit],
) -> Result<(), FitError> {
    // Rows of a group are contiguous, so it is enough to compare adjacent rows.
    let split_change = group_numbers.windows(2).zip(splits.windows(2)).position(|(n, s)| n[0] == n[1] && s[0] != s[1]);
    let Some(row) = split_change else { return Ok(()) };
    let (query, first_split, second_split) = (format_query_id(column, row), splits[row].name(), splits[row + 1].name());
    Err(FitError::Data(format!(
        "query `{query}` of `{name}` has rows in {first_split} and in {second_split}, but all rows of a query must be in the same \
         split; derive the split column from the query ID alone, or split by: random"
    )))
}

#[cfg(test)]
mod tests {
    #![expect(clippy::unwrap_used, reason = "tests")]
    use std::sync::Arc;

    use arrow::array::StringArray;

    use super::*;

    #[test]
    fn queries_are_numbered_in_order() {
        let ids = [7, 7, 7, 1, 1, 9, 9, 9, 9, 9, 9, 4];
        assert_eq!(group_numbers(&ids), [0, 0, 0, 1, 1, 2, 2, 2, 2, 2, 2, 3]);
    }

    #[test]
    fn group_in_two_splits_is_rejected() {
        use DataSplit::{Test, Train};
        let column: ArrayRef = Arc::new(StringArray::from(vec!["a", "a", "b", "b"]));
        assert!(check_groups_not_split("q", &column, &[0, 0, 1, 1], &[Train, Train, Test, Test]).is_ok());
        let error = check_groups_not_split("q", &column, &[0, 0, 1, 1], &[Train, Train, Train, Test]).unwrap_err().to_string();
        assert!(error.starts_with("query `b` of `q` has rows in train and in test"), "{error}");
    }
}
