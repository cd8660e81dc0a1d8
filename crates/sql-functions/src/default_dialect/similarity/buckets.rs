//! LSH amplification (banding): combines the hashes of a row into one bucket per hash table.
//!
//! Two rows share a table's bucket if all hashes of that table agree. The table's index is part of the bucket, so a join
//! needs no other key. Users store buckets, so their values must not change between releases.

use std::sync::Arc;

use arrow::array::{Array, ArrayRef, AsArray, Int64Builder, ListBuilder};
use arrow::datatypes::{DataType, Int64Type};
use datafusion::common::{Result, exec_err};
use sheaf_data_formats::columns::batches::cast_strict;
use sheaf_numeric::hash::ValueHasher;

/// Maximum number of hash tables, which bounds the size of the result.
const MAX_TABLES: i64 = 256;
/// Maximum number of hashes in one table.
const MAX_HASHES_PER_TABLE: i64 = 32;

/// Returns a list of buckets for each row. `settings` holds the arguments `tables [, hashes_per_table [, seed]]` of the
/// SQL function named `function`.
///
/// `hash_row(row, seed, hashes)` overwrites `hashes` and returns true, or returns false if the row's result is null.
pub(super) fn build_buckets(
    function: &str,
    settings: &[ArrayRef],
    mut hash_row: impl FnMut(usize, u64, &mut [u64]) -> Result<bool>,
) -> Result<ArrayRef> {
    let settings = settings.iter().map(|setting| cast_strict(setting, &DataType::Int64)).collect::<Result<Vec<_>>>()?;
    let (mut builder, mut hasher, mut hashes) = (ListBuilder::new(Int64Builder::new()), ValueHasher::new(), Vec::<u64>::new());
    for row in 0..settings[0].len() {
        if settings.iter().any(|setting| setting.is_null(row)) {
            builder.append_null();
            continue;
        }
        let setting = |index: usize| settings.get(index).map(|values| values.as_primitive::<Int64Type>().value(row));
        let tables = check_count(function, "tables", setting(0).unwrap_or(1), MAX_TABLES)?;
        let hashes_per_table = check_count(function, "hashes_per_table", setting(1).unwrap_or(1), MAX_HASHES_PER_TABLE)?;
        hashes.resize(tables * hashes_per_table, 0);
        if !hash_row(row, setting(2).unwrap_or(0) as u64, hashes.as_mut_slice())? {
            builder.append_null();
            continue;
        }
        for (table, table_hashes) in hashes.chunks_exact(hashes_per_table).enumerate() {
            hasher.i64(table as i64);
            table_hashes.iter().for_each(|hash| hasher.i64(*hash as i64));
            builder.values().append_value(hasher.finish() as i64);
        }
        builder.append(true);
    }
    Ok(Arc::new(builder.finish()))
}

fn check_count(function: &str, argument: &str, count: i64, max: i64) -> Result<usize> {
    if !(1..=max).contains(&count) {
        return exec_err!("{function}: `{argument}` must be between 1 and {max}, got {count}");
    }
    Ok(count as usize)
}
