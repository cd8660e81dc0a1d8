//! Parquet: footers say columns and rows, and a row group is what is read as one.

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
        let error = JobError::at(format!("{at}.schema"), "a Parquet table has the types of its files");
        return Err(error.hint("CAST in prepare").into());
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
        // The engine's own reader would take the file's types.
        source = Source::Rows(Format::Arrow);
        files
            .iter_mut()
            .for_each(|file| file.packing = Some(Packing { rewritten: Some(Rewritten::default()), ..Packing::default() }));
    }
    Ok(OpenTable { format, source, files, columns, units, partitions, is_stated: false, is_uneven, facts, warnings })
}

/// What is to be said of columns whose names stand twice.
fn twins(file: &ParquetFile) -> Vec<String> {
    let given = file.schema().fields().iter().zip(file.names()).enumerate().filter(|(_, (field, name))| field.name() != name);
    let told = given.map(|(at, (field, name))| {
        format!("column `{}` stands twice: the one in place {} is `{name}` here", field.name(), at + 1)
    });
    told.collect()
}
