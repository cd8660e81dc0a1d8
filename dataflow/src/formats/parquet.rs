//! Parquet: footers say columns and rows, and a row group is what is read as one.

use async_trait::async_trait;
use datafusion::catalog::Session;
use datafusion::logical_expr::Expr;
use futures::{StreamExt, TryStreamExt};
use sheaf_job::{Format, JobError, Table};

use super::FileFormat;
use crate::dataset::{QueryTable, Source, Surveyed, Unit};
use crate::delta::Rewritten;
use crate::error::DataError;
use crate::parquet_file::ParquetFile;
use crate::pin::PinnedFile;
use crate::scan::{Facts, Pinned, Scanned};
use crate::stores::Stores;
use crate::table::{Merged, OpenTable, PARALLEL, Partitions, merged};
use crate::text::Packing;
use crate::types::ColumnSpec;

pub(super) struct Parquet;

#[async_trait]
impl FileFormat for Parquet {
    async fn open(&self, stores: &Stores, files: Vec<PinnedFile>, table: &Table, at: &str) -> Result<OpenTable, DataError> {
        open_parquet(stores, files, table, at).await
    }

    fn known(&self, _: &QueryTable, surveyed: Surveyed) -> (Source, Facts) {
        (Source::Parquet, Facts::Rows { rows: surveyed.rows })
    }

    fn scan(&self, table: &Pinned, state: &dyn Session, columns: Vec<usize>, filters: &[Expr], limit: Option<usize>) -> Scanned {
        table.scan_parquet(state, columns, filters, limit)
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
    let opens =
        futures::stream::iter(files.clone().into_iter().map(|file| async move { ParquetFile::open(stores, &file).await }));
    let opened: Vec<_> = opens.buffered(PARALLEL).try_collect().await?;
    let (mut found, mut units) = (Vec::with_capacity(files.len()), Vec::new());
    for (i, (file, parquet)) in files.iter().zip(&opened).enumerate() {
        found.push((file, specs(parquet)));
        let mut first_row = 0;
        for (group, rows) in parquet.row_groups().enumerate() {
            units.push(Unit { file: i as u32, group: group as u32, first_row, source_rows: rows, rows });
            first_row += rows;
        }
    }
    let Merged { columns, is_uneven, warnings } = merged(&found)?;
    let twins = opened.first().map(twins).unwrap_or_default();
    let warnings = twins.into_iter().chain(warnings).map(|warning| format!("{at}: {warning}")).collect();
    let is_retyped = opened.iter().any(ParquetFile::is_retyped);
    let mut facts =
        if is_uneven { Facts::Rows { rows: units.iter().map(|unit| unit.rows).sum() } } else { Facts::Parquet(opened) };
    let (mut source, partitions, format) = (Source::Parquet, Partitions::default(), Format::Parquet);
    if is_retyped {
        // The engine's own reader would take the file's types.
        source = Source::Rows(Format::Arrow);
        files
            .iter_mut()
            .for_each(|file| file.packing = Some(Packing { rewritten: Some(Rewritten::default()), ..Packing::default() }));
        facts = Facts::Rows { rows: units.iter().map(|unit| unit.rows).sum() };
    }
    Ok(OpenTable { format, source, files, columns, units, partitions, is_stated: false, is_uneven, facts, warnings })
}

fn specs(file: &ParquetFile) -> Vec<ColumnSpec> {
    file.names().into_iter().enumerate().map(|(at, name)| ColumnSpec { name, kind: file.kind(at) }).collect()
}

/// What is to be said of columns whose names stand twice.
fn twins(file: &ParquetFile) -> Vec<String> {
    let given = file.schema().fields().iter().zip(file.names()).enumerate().filter(|(_, (field, name))| field.name() != name);
    let told = given.map(|(at, (field, name))| {
        format!("column `{}` stands twice: the one in place {} is `{name}` here", field.name(), at + 1)
    });
    told.collect()
}
