//! Column statistics that are summed over the footers of Parquet files.

use arrow::datatypes::{DataType, TimeUnit};
use parquet::basic::Type as PhysicalType;
use parquet::file::metadata::{ColumnChunkMetaData, ParquetMetaData};
use parquet::file::statistics::Statistics;
use serde::{Deserialize, Serialize};
use sheaf_data_storage::stores::is_remote;

use crate::columns::batches::DAY_NS;
use crate::columns::type_widening::{MAX_EXACT_INTEGER, ValueRange};
use crate::parquet_file::file_bounds::{ColumnBounds, MAX_BOUNDED_COLUMNS};
use crate::parquet_file::{ParquetFile, find_leaves};
use crate::types::{self, ColumnSpec};

/// The exact statistics of one column, over all files.
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
pub struct ColumnSummary {
    /// The number of nulls, if every row group records it.
    pub nulls: Option<u64>,
    /// Whether the statistics of every row group are safe to prune by.
    pub has_reliable_statistics: bool,
}

/// The exact statistics of one file.
#[derive(Serialize, Deserialize)]
pub(crate) struct FooterStats {
    /// The number of rows in each row group.
    pub(super) row_groups: Vec<u64>,
    /// The fields of each [`ColumnSpec`]. Postcard cannot encode that struct, because it skips fields.
    pub(super) specs: Vec<(String, String, Option<String>, Option<u8>)>,
    pub(super) columns: Vec<ColumnSummary>,
    pub(super) ranges: Vec<ValueRange>,
    pub(super) is_retyped: bool,
    /// The bounds of the leading columns, if the file is remote.
    pub(super) bounds: Vec<Option<ColumnBounds>>,
}

impl FooterStats {
    pub(super) fn from_file(file: &ParquetFile) -> Self {
        let specs = file
            .unique_column_names()
            .into_iter()
            .enumerate()
            .map(|(index, name)| {
                let spec =
                    ColumnSpec::from_file(name, file.column_type_name(index), file.declared_schema.field(index).data_type());
                (spec.name, spec.kind, spec.opaque_kind, spec.element_bits)
            })
            .collect();
        let columns = file.schema().fields().iter().enumerate().map(|(index, field)| ColumnSummary {
            nulls: count_nulls(file.metadata(), index),
            has_reliable_statistics: types::source_type(field.data_type()).is_some()
                && !list_chunks(file.metadata(), index).any(has_misleading_statistics),
        });
        let columns: Vec<ColumnSummary> = columns.collect();
        let has_bounds = is_remote(&file.object.file().location) && !file.is_retyped() && file.object.file().decoding.is_none();
        let bounded = columns.iter().enumerate().take(if has_bounds { MAX_BOUNDED_COLUMNS } else { 0 });
        let bounds =
            bounded.map(|(index, column)| ColumnBounds::find(file, index).filter(|_| column.has_reliable_statistics)).collect();
        let ranges = (0..file.schema().fields().len()).map(|index| find_range(file, index)).collect();
        Self { row_groups: file.row_group_rows().collect(), specs, ranges, columns, bounds, is_retyped: file.is_retyped() }
    }
}

/// Returns whether the bounds of a column in one file allow widening it to floats or to nanoseconds.
fn find_range(file: &ParquetFile, column: usize) -> ValueRange {
    let max_nanos = i64::MAX.unsigned_abs();
    let limit = match file.schema().field(column).data_type() {
        DataType::Date32 => max_nanos / DAY_NS.unsigned_abs(),
        DataType::Timestamp(TimeUnit::Second, _) => max_nanos / 1_000_000_000,
        DataType::Timestamp(TimeUnit::Millisecond, _) => max_nanos / 1_000_000,
        DataType::Timestamp(TimeUnit::Microsecond, _) => max_nanos / 1_000,
        DataType::Timestamp(TimeUnit::Nanosecond, _) => return ValueRange::Fits,
        _ => MAX_EXACT_INTEGER,
    };
    let chunk_range = |chunk: &ColumnChunkMetaData| {
        // Unsigned integers are stored with the same bits in a signed type.
        let magnitude = |bound: &i64| match chunk.column_descr().sort_order().is_signed() {
            true => bound.unsigned_abs(),
            false => bound.cast_unsigned(),
        };
        let largest = match chunk.statistics() {
            Some(statistics) if statistics.null_count_opt() == Some(chunk.num_values().unsigned_abs()) => Some(0),
            Some(Statistics::Int64(bounds)) => bounds.min_opt().into_iter().chain(bounds.max_opt()).map(magnitude).max(),
            Some(Statistics::Int32(bounds)) => {
                bounds.min_opt().into_iter().chain(bounds.max_opt()).map(|bound| u64::from(bound.unsigned_abs())).max()
            }
            _ => None,
        };
        match largest {
            Some(largest) if largest > limit => ValueRange::Exceeds,
            None if chunk.column_type() == PhysicalType::INT64 && chunk.num_values() > 0 => ValueRange::Unknown,
            _ => ValueRange::Fits,
        }
    };
    list_chunks(file.metadata(), column).map(chunk_range).max().unwrap_or(ValueRange::Fits)
}

/// Returns the null count of a column in one file, if the column is not nested and every row group records it.
fn count_nulls(footer: &ParquetMetaData, column: usize) -> Option<u64> {
    let mut leaves = find_leaves(footer, column);
    let (leaf, None) = (leaves.next()?, leaves.next()) else { return None };
    footer
        .row_groups()
        .iter()
        .try_fold(0u64, |nulls, group| nulls.checked_add(group.column(leaf).statistics()?.null_count_opt()?))
}

/// Returns whether a chunk has bounds whose order is undefined, as in the deprecated format, or has no null count, which
/// DataFusion treats as zero.
pub fn has_misleading_statistics(chunk: &ColumnChunkMetaData) -> bool {
    chunk.statistics().is_some_and(|statistics| {
        // A chunk without bounds, such as one of nulls, is reported as deprecated too.
        let has_bounds = statistics.min_bytes_opt().is_some() || statistics.max_bytes_opt().is_some();
        let is_unordered = statistics.is_min_max_deprecated() || chunk.column_type() == PhysicalType::INT96;
        (has_bounds && is_unordered) || statistics.null_count_opt().is_none()
    })
}

/// Estimates the size of a chunk in Arrow's format. Without size statistics, a string of a dictionary counts only once.
pub fn estimate_decoded_bytes(chunk: &ColumnChunkMetaData) -> f64 {
    let value_bytes = if matches!(chunk.column_type(), PhysicalType::INT64 | PhysicalType::DOUBLE) { 8.0 } else { 4.0 };
    let bytes = chunk.num_values() as f64 * value_bytes + chunk.unencoded_byte_array_data_bytes().unwrap_or(0) as f64;
    bytes.max(chunk.uncompressed_size() as f64)
}

fn list_chunks(footer: &ParquetMetaData, column: usize) -> impl Iterator<Item = &ColumnChunkMetaData> {
    let leaves = find_leaves(footer, column);
    footer.row_groups().iter().flat_map(move |group| &group.columns()[leaves.clone()])
}
