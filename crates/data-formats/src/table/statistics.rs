//! Table statistics that are collected when the files are opened: row counts, null counts and Parquet footers.

use std::sync::Arc;

use crate::parquet_file::FooterSummary;
use crate::text::InferredCsvTable;

/// The metadata that was collected when a table's files were opened. DataFusion statistics are derived from it on
/// demand, because that is expensive for thousands of files and columns.
#[derive(Debug, Clone)]
pub enum TableFileStats {
    /// The summary of the footers of all files.
    Parquet(Arc<FooterSummary>),
    /// There are no column statistics, because the format has none or the files have different columns.
    Rows {
        /// The total number of rows.
        rows: u64,
    },
    /// The result of a pass over all CSV files.
    Text {
        /// The total number of rows.
        rows: u64,
        /// The number of nulls in each column.
        nulls: Vec<u64>,
        /// Whether a reader can start at any line of a file.
        splittable: bool,
        /// Whether more files could change what a value such as `1.250` means.
        is_ambiguous: bool,
    },
}

impl TableFileStats {
    /// Returns the statistics from a pass over all CSV files of a table.
    pub(crate) fn from_csv(scan: &InferredCsvTable) -> Self {
        let rows = scan.units.iter().fold(0u64, |rows, unit| rows.saturating_add(unit.source_rows));
        // A file that is decompressed, transcoded or rewritten cannot be read from a byte offset.
        let is_decoded = scan.files.iter().any(|file| file.decoding.is_some());
        Self::Text {
            rows,
            nulls: scan.nulls.clone(),
            splittable: !scan.multiline && !is_decoded,
            is_ambiguous: scan.is_ambiguous,
        }
    }

    /// Returns the number of nulls in each column, where it is known for all files.
    pub fn null_counts(&self, columns: usize) -> Vec<Option<u64>> {
        match self {
            Self::Parquet(footers) => (0..columns).map(|i| footers.columns.get(i)?.nulls).collect(),
            Self::Rows { .. } => vec![None; columns],
            Self::Text { nulls, .. } => (0..columns).map(|i| nulls.get(i).copied()).collect(),
        }
    }
}
