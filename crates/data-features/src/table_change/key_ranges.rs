//! Dynamic file pruning: a `MERGE` skips the files whose statistics exclude all keys of its source, and ignores them when
//! other writers add or remove them.
//!
//! Workers sort the keys into a bounded number of ranges, so a small source also skips the files between its keys. Only
//! the bounds of the ranges reach the coordinator.

use arrow::array::RecordBatch;
use arrow::datatypes::{DataType, Fields};
use sheaf_data_formats::lake::key_ranges::KeyRanges;
use sheaf_data_formats::types;

use super::assignments::find_field;
use super::queries::{GeneratedQuery, ResolvedChange};

const KEYS_VIEW: &str = "statement__keys";
const MAX_RANGES: usize = 4096;
/// The size of a source's files above which it is not sorted, and has one range.
const MAX_SORTED_BYTES: u64 = 64 << 20;

/// A column of the target that must equal one of the source.
pub(super) struct JoinKey {
    column: String,
    /// The SQL of the source's column.
    source: String,
    /// A type that holds the values of both.
    data_type: DataType,
}

/// Returns the keys by which a statement can skip files.
pub(super) fn find_keys(change: &ResolvedChange, source_columns: &Fields) -> Vec<JoinKey> {
    let ResolvedChange { statement, dialect, old_columns, .. } = change;
    let Some(source) = statement.source.as_ref().filter(|_| statement.target_only.is_empty()) else { return Vec::new() };
    let resolve = |[left, right]: [&str; 2]| {
        let left = find_field(old_columns, left)?;
        let right = find_field(source_columns, right)?;
        let data_type = match (left.data_type(), types::source_type(right.data_type())?) {
            (left, right) if left.is_integer() && right.is_integer() => DataType::Decimal128(20, 0),
            (left @ (DataType::Utf8 | DataType::Date32 | DataType::Timestamp(..) | DataType::Decimal128(..)), right)
                if *left == right =>
            {
                right
            }
            _ => return None,
        };
        Some(JoinKey {
            column: left.name().clone(),
            source: format!("{}.{}", source.alias, dialect.quote(right.name())),
            data_type,
        })
    };
    statement.list_join_keys().into_iter().filter_map(resolve).collect()
}

/// Returns the query with a row for each range, which has the minimum and the maximum of each key.
pub(super) fn select_ranges(change: &ResolvedChange, keys: &[JoinKey], source_bytes: u64) -> Option<GeneratedQuery> {
    let relation = &change.statement.source.as_ref()?.relation;
    let names: Vec<String> = (0..keys.len()).map(|index| format!("key_{index}")).collect();
    let items: Vec<String> = keys.iter().zip(&names).map(|(key, name)| format!("{} AS {name}", key.source)).collect();
    let view = change.create_view(KEYS_VIEW, format!("SELECT {} FROM {relation}", items.join(", ")));

    let bounds: Vec<String> = names.iter().map(|name| format!("min({name}) AS min_{name}, max({name}) AS max_{name}")).collect();
    let tiles = format!("SELECT *, ntile({MAX_RANGES}) OVER (ORDER BY {}) AS tile FROM {KEYS_VIEW}", names.join(", "));
    let from = if source_bytes > MAX_SORTED_BYTES { KEYS_VIEW.to_owned() } else { format!("({tiles}) AS tiles GROUP BY tile") };
    Some(GeneratedQuery { tables: vec![view], sql: format!("SELECT {} FROM {from}", bounds.join(", ")) })
}

/// Reads the result of [`select_ranges`].
pub(super) fn read_ranges(keys: &[JoinKey], ranges: &RecordBatch) -> Vec<KeyRanges> {
    let bounds = keys.iter().zip(ranges.columns().chunks(2));
    bounds.filter_map(|(key, bounds)| KeyRanges::new(&key.column, &key.data_type, &bounds[0], &bounds[1])).collect()
}
