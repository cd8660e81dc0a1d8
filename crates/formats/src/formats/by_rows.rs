//! Adapts a [`RowFormat`], which only decodes a file sequentially, to the [`FileFormat`] trait.

use async_trait::async_trait;
use sheaf_job::{Format, JobError, Table};

use super::survey::survey;
use super::{FileFormat, RowFormat, with_bytes};
use crate::error::DataError;
use crate::pin::PinnedFile;
use crate::source::{QueryTable, Source, Surveyed, Unit};
use crate::stores::Stores;
use crate::table::{Facts, OpenTable, Partitions};
use crate::text::wanted;

/// A format and the decoder for its files.
pub(super) struct ByRows(pub(super) Format, pub(super) &'static dyn RowFormat);

#[async_trait]
impl FileFormat for ByRows {
    async fn open(&self, stores: &Stores, files: Vec<PinnedFile>, table: &Table, at: &str) -> Result<OpenTable, DataError> {
        open_rows(stores, files, table, (self.0, self.1), at).await
    }

    fn known(&self, _: &QueryTable, surveyed: Surveyed) -> (Source, Facts) {
        (Source::Rows(self.0), Facts::Rows { rows: surveyed.rows })
    }

    fn by_rows(&self) -> Option<&'static dyn RowFormat> {
        Some(self.1)
    }
}

/// Infers the schema and counts the rows of a table whose files are decoded sequentially.
async fn open_rows(
    stores: &Stores,
    files: Vec<PinnedFile>,
    table: &Table,
    (format, by_rows): (Format, &'static dyn RowFormat),
    at: &str,
) -> Result<OpenTable, DataError> {
    let wanted = wanted(table, at)?;
    let found = survey((format, by_rows), stores, with_bytes(files), &wanted).await?;
    if found.columns.is_empty() {
        return Err(JobError::at(at, format!("all files at {} are empty", table.path)).into());
    }
    for name in wanted.declared.keys() {
        if found.columns.iter().all(|column| column.name != *name) {
            let names: Vec<&str> = found.columns.iter().map(|column| column.name.as_str()).collect();
            let error = JobError::at(format!("{at}.schema.{name}"), format!("column `{name}` not found in the files"));
            return Err(error.hint(format!("columns: {}", names.join(", "))).into());
        }
    }
    let unit = |(i, rows): (usize, &u64)| Unit { file: i as u32, group: 0, first_row: 0, source_rows: *rows, rows: *rows };
    let open = OpenTable {
        format,
        source: Source::Rows(format),
        files: found.files,
        columns: found.columns,
        units: found.rows.iter().enumerate().map(unit).collect(),
        partitions: Partitions::default(),
        is_stated: false,
        is_uneven: false,
        facts: Facts::Rows { rows: found.rows.iter().sum() },
        warnings: found.warnings.into_iter().map(|warning| format!("{at}: {warning}")).collect(),
    };
    Ok(open)
}
