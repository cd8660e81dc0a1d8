//! Column statistics that are summed over the footers of Parquet files.

use parquet::file::metadata::ParquetMetaData;
use serde::{Deserialize, Serialize};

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
    pub(super) is_retyped: bool,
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
                && !has_misleading_statistics(file.metadata(), index),
        });
        Self { row_groups: file.row_group_rows().collect(), specs, columns: columns.collect(), is_retyped: file.is_retyped() }
    }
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

/// Returns whether a row group has bounds in the deprecated format, whose order is undefined, or has no null count, which
/// DataFusion treats as zero.
fn has_misleading_statistics(footer: &ParquetMetaData, column: usize) -> bool {
    let leaves = find_leaves(footer, column);
    let mut chunks = footer.row_groups().iter().flat_map(|group| &group.columns()[leaves.clone()]);
    chunks.any(|chunk| chunk.statistics().is_some_and(|s| s.is_min_max_deprecated() || s.null_count_opt().is_none()))
}
