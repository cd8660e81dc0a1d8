//! A Delta table as a table of Parquet files. The log provides the list of files, the schema and the partition values.

use futures::{StreamExt, TryStreamExt};
use sheaf_job::{Format, JobError, Table};

use super::partitions::Partitions;
use super::pruning::{Sieve, only};
use super::{OpenTable, PARALLEL, pin};
use crate::dataset::{Source, Unit};
use crate::delta::{self, ColumnMapper, LogStatistics, Rewritten};
use crate::error::DataError;
use crate::parquet_file::ParquetFile;
use crate::pin::PinnedFile;
use crate::scan::Facts;
use crate::stores::Stores;
use crate::text::Packing;
use crate::types::ColumnSpec;

/// Opens the latest version of the table in a folder, without the files that the query's predicates exclude.
pub(super) async fn open(
    stores: &Stores,
    folder: &str,
    table: &Table,
    sieve: Option<&Sieve<'_>>,
    at: &str,
) -> Result<OpenTable, DataError> {
    if !table.schema.is_empty() {
        let error = JobError::at(format!("{at}.schema"), "a Delta table has the types of its log");
        return Err(error.hint("CAST in prepare").into());
    }
    let mut log = delta::log(stores, folder).await?;
    if let Some(sieve) = sieve {
        let partitions = partition_values(&log.partitions, &log.files);
        let passed = sieve.passed_with(stores, &partitions, Some(&LogStatistics::parse(&log))).await;
        if let Some(passed) = passed {
            log.files = only(log.files, &passed);
        }
    }
    let place = |file: &delta::File| {
        let location = delta::location(&file.url)?;
        let below = location.strip_prefix(folder.trim_end_matches('/')).unwrap_or(&location);
        Ok((location.clone(), below.trim_start_matches('/').to_owned()))
    };
    let mut files = pin(stores, log.files.iter().map(place).collect::<Result<_, DataError>>()?).await?;
    let opens =
        futures::stream::iter(files.clone().into_iter().map(|file| async move { ParquetFile::open(stores, &file).await }));
    let footers: Vec<ParquetFile> = opens.buffered(PARALLEL).try_collect().await?;
    let source = choose_source(&log, &mut files, &footers)?;
    let (units, partitions) = (row_groups(&footers), partition_values(&log.partitions, &log.files));
    let mut columns: Vec<ColumnSpec> = log.columns.into_iter().map(|column| column.spec).collect();

    // If every file has exactly the table's columns, the files can be read without the query engine.
    let is_plain = source == Source::Parquet
        && partitions.is_empty()
        && !footers.is_empty()
        && footers.iter().all(|footer| has_columns(footer, &columns));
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
        facts: if is_plain { Facts::Parquet(footers) } else { Facts::Rows { rows } },
        warnings: Vec::new(),
    })
}

/// Decides how the files are read. If any has deleted rows or mapped columns, all are read as rewritten Arrow streams.
fn choose_source(log: &delta::Log, files: &mut [PinnedFile], footers: &[ParquetFile]) -> Result<Source, DataError> {
    let mapper = ColumnMapper::new(log);
    let map =
        |(file, footer): (&PinnedFile, &ParquetFile)| mapper.map(footer).map_err(|why| DataError::input(&file.location, why));
    let mappings = files.iter().zip(footers).map(map).collect::<Result<Vec<_>, _>>()?;
    if mappings.iter().all(|mapping| mapping.is_identity())
        && log.files.iter().all(|file| file.deleted.is_none())
        && !footers.iter().any(ParquetFile::is_retyped)
    {
        return Ok(Source::Parquet);
    }
    for ((file, logged), mapping) in files.iter_mut().zip(&log.files).zip(mappings) {
        file.packing = Some(Packing { rewritten: Some(Rewritten::of(&log.url, logged, mapping)), ..Packing::default() });
    }
    Ok(Source::Rows(Format::Arrow))
}

fn has_columns(footer: &ParquetFile, columns: &[ColumnSpec]) -> bool {
    let found = footer.names().into_iter().enumerate().map(|(at, name)| ColumnSpec { name, kind: footer.kind(at) });
    found.eq(columns.iter().cloned())
}

/// Returns a load unit for each row group.
fn row_groups(footers: &[ParquetFile]) -> Vec<Unit> {
    let mut units = Vec::new();
    for (file, footer) in (0..).zip(footers) {
        let mut first_row = 0;
        for (group, rows) in (0..).zip(footer.row_groups()) {
            units.push(Unit { file, group, first_row, source_rows: rows, rows });
            first_row += rows;
        }
    }
    units
}

/// Returns the partition values of each file, as the log records them.
fn partition_values(columns: &[delta::Column], files: &[delta::File]) -> Partitions {
    let value = |column: &delta::Column| {
        let texts = files.iter().map(|file| file.values.get(&column.stored).cloned().flatten());
        (column.spec.clone(), texts.collect::<Vec<_>>())
    };
    Partitions::stated(columns.iter().map(value).collect())
}
