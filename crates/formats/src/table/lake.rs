//! A Delta table as a table of Parquet files. The log provides the list of files, the schema and the partition values.

use std::sync::Arc;

use sheaf_job::{Format, JobError, Table};

use super::listing::{ListedObjects, pin};
use super::partitions::Partitions;
use super::{Facts, OpenTable};
use crate::delta::{self, ColumnMapper};
use crate::error::DataError;
use crate::parquet_file::{FooterSummary, ParquetFile};
use crate::pin::PinnedFile;
use crate::read_transform::Packing;
use crate::source::Source;
use crate::stores::Stores;
use crate::types::ColumnSpec;

/// Reads the log of the latest version of the table in a folder.
pub async fn read_log(stores: &Stores, folder: &str, table: &Table, at: &str) -> Result<delta::Log, DataError> {
    if !table.schema.is_empty() {
        let error = JobError::at(format!("{at}.schema"), "`schema` cannot be set for a Delta table, because its log defines the column types");
        return Err(error.hint("use CAST in `prepare` to change a column's type").into());
    }
    delta::log(stores, folder).await
}

/// Opens the files that remain in `log` after pruning.
///
/// The log has no ETags, so the files are pinned from `listed`, the listing of the folder.
pub async fn open(stores: &Stores, folder: &str, listed: &ListedObjects, log: delta::Log) -> Result<OpenTable, DataError> {
    let place = |file: &delta::File| {
        let location = delta::location(&file.url)?;
        let below = location.strip_prefix(folder.trim_end_matches('/')).unwrap_or(&location);
        Ok((location.clone(), below.trim_start_matches('/').to_owned()))
    };
    let places = log.files.iter().map(place).collect::<Result<_, DataError>>()?;
    let mut files = pin(stores, places, listed).await?;
    let (source, footers) = read_footers(stores, &log, &mut files).await?;
    let (units, partitions) = (footers.units.clone(), partition_values(&log.partitions, &log.files));
    let mut columns: Vec<ColumnSpec> = log.columns.into_iter().map(|column| column.spec).collect();

    // If every file has exactly the table's columns, the files can be read without DataFusion.
    let is_plain = source == Source::Parquet
        && partitions.is_empty()
        && !files.is_empty()
        && footers.file_columns.iter().all(|found| found[..] == columns[..]);
    let deleted: u64 = log.files.iter().filter_map(|file| file.deleted.as_ref()).map(|deleted| deleted.rows).sum();
    let rows = units.iter().map(|unit| unit.rows).sum::<u64>().saturating_sub(deleted);
    columns.extend(partitions.columns.iter().cloned());
    Ok(OpenTable {
        format: Format::Delta,
        source,
        files,
        columns,
        units,
        partitions,
        is_stated: !is_plain,
        is_uneven: !is_plain,
        facts: if is_plain { Facts::Parquet(Arc::new(footers)) } else { Facts::Rows { rows } },
        warnings: Vec::new(),
    })
}

/// Reads the footers and decides how the files are read. If any has deleted rows or mapped columns, all are read as
/// rewritten Arrow streams.
async fn read_footers(stores: &Stores, log: &delta::Log, files: &mut [PinnedFile]) -> Result<(Source, FooterSummary), DataError> {
    let (mapper, mut mappings) = (ColumnMapper::new(log), Vec::with_capacity(files.len()));
    let map = |file: &PinnedFile, footer: &ParquetFile| -> Result<(), DataError> {
        mappings.push(mapper.map(footer).map_err(|why| DataError::input(&file.location, why))?);
        Ok(())
    };
    let footers = FooterSummary::read(stores, files, map).await?;
    if mappings.iter().all(|mapping| mapping.is_identity())
        && log.files.iter().all(|file| file.deleted.is_none())
        && !footers.is_retyped
    {
        return Ok((Source::Parquet, footers));
    }
    for ((file, logged), mapping) in files.iter_mut().zip(&log.files).zip(mappings) {
        file.packing = Some(Packing { rewritten: Some(delta::describe_file(&log.url, logged, mapping)), ..Packing::default() });
    }
    Ok((Source::Rows(Format::Arrow), footers))
}

/// Returns the partition values of each file, as the log records them.
pub fn partition_values(columns: &[delta::Column], files: &[delta::File]) -> Partitions {
    let value = |column: &delta::Column| {
        let texts = files.iter().map(|file| file.values.get(&column.stored).cloned().flatten());
        (column.spec.clone(), texts.collect::<Vec<_>>())
    };
    Partitions::stated(columns.iter().map(value).collect())
}
