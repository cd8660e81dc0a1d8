//! Table statistics that are collected when the files are opened: row counts, null counts and Parquet footers.

use std::sync::Arc;

use crate::parquet_file::FooterSummary;
use crate::text::Scan;

/// What was seen of a table's files when they were opened. Footers are looked into only by those who ask: a job over
/// thousands of files and columns need not pay for what it does not use.
#[derive(Debug, Clone)]
pub enum Facts {
    /// The summary of the footers of all files.
    Parquet(Arc<FooterSummary>),
    /// Files of which nothing is known by column: their format does not tell, or their columns differ.
    Rows {
        /// Rows of all files.
        rows: u64,
    },
    /// A pass over all delimited files.
    Text {
        /// Rows of all files.
        rows: u64,
        /// Nulls of each column.
        nulls: Vec<u64>,
        /// True where files may be read from any line on.
        splittable: bool,
    },
}

impl Facts {
    /// From a pass over all delimited files of a table.
    pub(crate) fn of_text(scan: &Scan) -> Self {
        let rows = scan.rows.iter().fold(0u64, |rows, more| rows.saturating_add(*more));
        // Nobody knows where a line of a packed file begins.
        let packed = scan.files.iter().any(|file| file.packing.is_some());
        Self::Text { rows, nulls: scan.nulls.clone(), splittable: !scan.multiline && !packed }
    }

    /// Nulls of each column, where all files tell.
    pub fn nulls(&self, columns: usize) -> Vec<Option<u64>> {
        match self {
            Self::Parquet(footers) => (0..columns).map(|i| footers.columns.get(i)?.nulls).collect(),
            Self::Rows { .. } => vec![None; columns],
            Self::Text { nulls, .. } => (0..columns).map(|i| nulls.get(i).copied()).collect(),
        }
    }
}
