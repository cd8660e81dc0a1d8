//! CSV and other delimited text. One pass over all files infers the column types and counts the rows. Dialect detection
//! and parsing are in the `text` module.

use async_trait::async_trait;
use sheaf_job::{CsvOptions, Format, JobError, Table};

use super::{FileFormat, with_bytes};
use crate::error::DataError;
use crate::pin::PinnedFile;
use crate::source::{QueryTable, Source, Surveyed, Unit};
use crate::stores::Stores;
use crate::table::{Facts, OpenTable, Partitions};
use crate::text;
use crate::text::wanted;

/// The CSV format, with any delimiter.
pub(super) struct Delimited;

#[async_trait]
impl FileFormat for Delimited {
    async fn open(&self, stores: &Stores, files: Vec<PinnedFile>, table: &Table, at: &str) -> Result<OpenTable, DataError> {
        open_text(stores, files, table, at).await
    }

    async fn reopen(&self, stores: &Stores, table: &QueryTable, at: &str) -> Result<OpenTable, DataError> {
        let schema = table.columns.iter().map(|c| (c.name.clone(), c.kind.clone())).collect();
        let (like, options) = (Table { schema, ..Table::default() }, table.csv.clone().unwrap_or_default());
        read_text(stores, table.files.clone(), &like, &options, at).await
    }

    fn known(&self, table: &QueryTable, surveyed: Surveyed) -> (Source, Facts) {
        let facts = Facts::Text { rows: surveyed.rows, nulls: Vec::new(), splittable: surveyed.splittable };
        (Source::Csv(table.csv.clone().unwrap_or_default()), facts)
    }

    fn compares_with_folders(&self) -> bool {
        true
    }
}

/// Detects the CSV dialect, unless the table uses the version 0.1 rules, and then infers the schema.
async fn open_text(stores: &Stores, mut files: Vec<PinnedFile>, table: &Table, at: &str) -> Result<OpenTable, DataError> {
    if table.csv.delimiter.is_some_and(|delimiter| !delimiter.is_ascii() || matches!(delimiter, '"' | '\n' | '\r')) {
        return Err(JobError::at(format!("{at}.csv.delimiter"), "the delimiter must be a single ASCII character other than a double quote or a line break").into());
    }
    if !table.rules.finds_out() {
        return read_text(stores, files, table, &table.csv, at).await;
    }
    files = with_bytes(files);
    let options = text::found_out(stores, &mut files, &table.csv, at).await?;
    match read_text(stores, files.clone(), table, &options, at).await {
        Err(error) => Err(text::advised(stores, &files, &options, error).await),
        open => open,
    }
}

/// Infers the schema of files whose CSV dialect is already known.
async fn read_text(
    stores: &Stores,
    files: Vec<PinnedFile>,
    table: &Table,
    options: &CsvOptions,
    at: &str,
) -> Result<OpenTable, DataError> {
    let wanted = wanted(table, at)?;
    let scan = text::scan(stores, files, options, &wanted, at).await?;
    let unit = |(i, rows): (usize, &u64)| Unit { file: i as u32, group: 0, first_row: 0, source_rows: *rows, rows: *rows };
    let units = scan.rows.iter().enumerate().map(unit).collect();
    let facts = Facts::of_text(&scan);
    let warnings = scan.warnings.iter().map(|warning| format!("{at}: {warning}")).collect();
    let (source, partitions) = (Source::Csv(scan.options), Partitions::default());
    let open = OpenTable {
        format: Format::Csv,
        source,
        files: scan.files,
        columns: scan.columns,
        units,
        partitions,
        is_stated: false,
        is_uneven: false,
        facts,
        warnings,
    };
    Ok(open)
}
