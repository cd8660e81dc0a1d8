//! Parquet tables. The schema and the row counts come from the file footers, and each row group is one load unit.

use async_trait::async_trait;
use sheaf_job::{Format, JobError, Table};

use super::FileFormat;
use crate::error::DataError;
use crate::parquet_file::{FooterSummary, ParquetFile};
use crate::pin::PinnedFile;
use crate::read_transform::{Packing, Rewritten};
use crate::source::{QueryTable, Source, Surveyed};
use crate::stores::Stores;
use crate::table::{Facts, Merged, OpenTable, Partitions, merged};

/// The Parquet format.
pub(super) struct Parquet;

#[async_trait]
impl FileFormat for Parquet {
    async fn open(&self, stores: &Stores, files: Vec<PinnedFile>, table: &Table, at: &str) -> Result<OpenTable, DataError> {
        open_parquet(stores, files, table, at).await
    }

    fn known(&self, _: &QueryTable, surveyed: Surveyed) -> (Source, Facts) {
        (Source::Parquet, Facts::Rows { rows: surveyed.rows })
    }

    fn skips_rows(&self) -> bool {
        true
    }
}

async fn open_parquet(stores: &Stores, mut files: Vec<PinnedFile>, table: &Table, at: &str) -> Result<OpenTable, DataError> {
    if !table.schema.is_empty() {
        let error = JobError::at(format!("{at}.schema"), "`schema` cannot be set for a Parquet table, because its files define the column types");
        return Err(error.hint("use CAST in `prepare` to change a column's type").into());
    }
    let footers = FooterSummary::read_cached(stores, &files).await?;
    let found: Vec<_> = files.iter().zip(&footers.file_columns).map(|(file, columns)| (file, &columns[..])).collect();
    let Merged { columns, is_uneven, warnings } = merged(&found)?;
    let twins = footers.first().map(twins).unwrap_or_default();
    let warnings = twins.into_iter().chain(warnings).map(|warning| format!("{at}: {warning}")).collect();
    let (units, rows, is_retyped) = (footers.units.clone(), footers.rows(), footers.is_retyped);
    let facts = if is_uneven || is_retyped { Facts::Rows { rows } } else { Facts::Parquet(footers) };
    let (mut source, partitions, format) = (Source::Parquet, Partitions::default(), Format::Parquet);
    if is_retyped {
        // DataFusion's Parquet reader would use the file's own names and types, so the files are converted to Arrow
        // streams instead.
        source = Source::Rows(Format::Arrow);
        files
            .iter_mut()
            .for_each(|file| file.packing = Some(Packing { rewritten: Some(Rewritten::default()), ..Packing::default() }));
    }
    Ok(OpenTable { format, source, files, columns, units, partitions, is_stated: false, is_uneven, facts, warnings })
}

/// Returns a warning for each column that was renamed because its name is a duplicate.
fn twins(file: &ParquetFile) -> Vec<String> {
    let given = file.schema().fields().iter().zip(file.names()).enumerate().filter(|(_, (field, name))| field.name() != name);
    let told = given.map(|(at, (field, name))| {
        format!("duplicate column name `{}`: the column at position {} was renamed to `{name}`", field.name(), at + 1)
    });
    told.collect()
}
