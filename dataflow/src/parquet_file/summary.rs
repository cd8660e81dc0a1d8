//! Summarizes the footers of a Parquet table as they are read, so that planning does not hold one footer per file.
//!
//! Row counts, null counts, columns and the conditions for pruning are exact. The optimizer's other statistics are
//! estimates, so they come from an evenly spaced sample of the footers. The sample of a small table has all of them.

use std::sync::Arc;

use futures::{StreamExt, TryStreamExt};
use parquet::file::metadata::ParquetMetaData;

use super::{ParquetFile, find_leaves};
use crate::dataset::Unit;
use crate::error::DataError;
use crate::pin::PinnedFile;
use crate::stores::Stores;
use crate::stores::metadata_cache::ContentKey;
use crate::table::PARALLEL;
use crate::types::{self, ColumnSpec};

/// The memory limit of the sample: about 500 footers of 30 columns and one row group.
const SAMPLE_BYTES: usize = 16 << 20;

/// The approximate memory of a [`ColumnSpec`] and its strings.
const COLUMN_SPEC_BYTES: usize = 128;

/// The exact facts about one column, over all files.
#[derive(Debug, Clone, Copy)]
pub(crate) struct ColumnSummary {
    /// The number of nulls, if every row group records it.
    pub(crate) nulls: Option<u64>,
    /// Whether the statistics of every row group are safe to prune by.
    pub(crate) has_reliable_statistics: bool,
}

/// The summary of a table's footers.
#[derive(Debug, Default)]
pub(crate) struct FooterSummary {
    /// A load unit for each row group.
    pub(crate) units: Vec<Unit>,
    /// The columns of each file. Consecutive files with equal columns share one list.
    pub(crate) file_columns: Vec<Arc<[ColumnSpec]>>,
    /// Facts by column position. They are only meaningful if all files have the same columns.
    pub(crate) columns: Vec<ColumnSummary>,
    /// Whether [`ParquetFile::is_retyped`] holds for any file.
    pub(crate) is_retyped: bool,
    /// The sampled files in table order, always including the first and the last.
    sample: Vec<ParquetFile>,
}

impl FooterSummary {
    /// Returns the summary from the cache, or reads the footers. A job plans its tables when it is submitted and again
    /// when it starts.
    pub(crate) async fn read_cached(stores: &Stores, files: &[PinnedFile]) -> Result<Arc<Self>, DataError> {
        let key = ContentKey::of_files(files);
        if let Some(summary) = key.and_then(|key| stores.summary_cache().get(key)) {
            return Ok(summary);
        }
        let summary = Arc::new(Self::read(stores, files, |_, _| Ok(())).await?);
        if let Some(key) = key {
            stores.summary_cache().insert(key, Arc::clone(&summary), summary.estimate_bytes());
        }
        Ok(summary)
    }

    /// Reads the footers of all files, and calls `visit` with each of them in order.
    pub(crate) async fn read(
        stores: &Stores,
        files: &[PinnedFile],
        mut visit: impl FnMut(&PinnedFile, &ParquetFile) -> Result<(), DataError> + Send,
    ) -> Result<Self, DataError> {
        let opens = futures::stream::iter((0..files.len()).map(|index| ParquetFile::open(stores, &files[index])));
        let mut opened = opens.buffered(PARALLEL);
        let (mut summary, mut stride, mut sample_bytes) = (Self::default(), 1, 0);
        while let Some(file) = opened.try_next().await? {
            let index = summary.file_columns.len();
            visit(&files[index], &file)?;
            summary.add(&file);
            if index + 1 == files.len() {
                summary.sample.push(file);
            } else if index.is_multiple_of(stride) {
                sample_bytes += file.metadata().memory_size();
                summary.sample.push(file);
                // Halving the sample keeps it evenly spaced.
                while sample_bytes > SAMPLE_BYTES && summary.sample.len() > 1 {
                    summary.sample = std::mem::take(&mut summary.sample).into_iter().step_by(2).collect();
                    (stride, sample_bytes) = (stride * 2, summary.sample_bytes());
                }
            }
        }
        Ok(summary)
    }

    /// Returns the first file.
    pub(crate) fn first(&self) -> Option<&ParquetFile> {
        self.sample.first()
    }

    /// Returns the sampled files.
    pub(crate) fn iter(&self) -> std::slice::Iter<'_, ParquetFile> {
        self.sample.iter()
    }

    /// Returns the number of rows in all files.
    pub(crate) fn rows(&self) -> u64 {
        self.units.iter().fold(0, |rows, unit| u64::saturating_add(rows, unit.source_rows))
    }

    fn add(&mut self, file: &ParquetFile) {
        let (index, mut first_row) = (self.file_columns.len() as u32, 0);
        for (group, rows) in (0..).zip(file.row_groups()) {
            self.units.push(Unit { file: index, group, first_row, source_rows: rows, rows });
            first_row += rows;
        }
        let specs: Vec<_> =
            file.names().into_iter().enumerate().map(|(at, name)| ColumnSpec { name, kind: file.kind(at) }).collect();
        if index == 0 {
            self.columns = vec![ColumnSummary { nulls: Some(0), has_reliable_statistics: true }; specs.len()];
        }
        for (at, (column, field)) in self.columns.iter_mut().zip(file.schema().fields().iter()).enumerate() {
            column.nulls = column.nulls.and_then(|nulls| nulls.checked_add(count_nulls(file.metadata(), at)?));
            column.has_reliable_statistics &=
                types::source_type(field.data_type()).is_some() && !has_misleading_statistics(file.metadata(), at);
        }
        let shared = self.file_columns.last().filter(|previous| previous[..] == specs[..]).cloned();
        self.file_columns.push(shared.unwrap_or_else(|| specs.into()));
        self.is_retyped |= file.is_retyped();
    }

    fn sample_bytes(&self) -> usize {
        self.sample.iter().map(|file| file.metadata().memory_size()).sum()
    }

    fn estimate_bytes(&self) -> usize {
        let specs: usize = self.file_columns.chunk_by(Arc::ptr_eq).map(|run| run[0].len()).sum();
        self.sample_bytes() + size_of_val(&self.units[..]) + size_of_val(&self.file_columns[..]) + specs * COLUMN_SPEC_BYTES
    }
}

/// Returns the nulls of a column in one file, if it is not nested and every row group records them.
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
