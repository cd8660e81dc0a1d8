//! A Delta table as a table of Parquet files: those that its log counts, with the columns and partition values that it says.

use std::collections::BTreeMap;

use sheaf_job::Table;

use super::partitions::Partitions;
use super::pruning::{Sieve, only};
use super::{OpenTable, pin};
use crate::dataset::Source;
use crate::delta::{self, Rewritten};
use crate::error::DataError;
use crate::formats;
use crate::scan::Facts;
use crate::stores::Stores;
use crate::text::Packing;
use crate::types::ColumnSpec;
use sheaf_job::Format;

/// Opens the last version of the table in a folder; beside it, how many files a sieve left out.
pub(super) async fn open(
    stores: &Stores,
    folder: &str,
    table: &Table,
    sieve: Option<&Sieve<'_>>,
    at: &str,
) -> Result<(OpenTable, usize), DataError> {
    let mut log = delta::log(stores, folder).await?;
    let all = log.files.len();
    if let Some(sieve) = sieve {
        let partitions = stated(&log.partitions, &log.files);
        if let Some(passed) = sieve.passed(stores, &partitions).await {
            log.files = only(log.files, &passed);
        }
    }
    let left_out = all - log.files.len();
    let place = |file: &delta::File| {
        let location = delta::location(&file.url)?;
        let below = location.strip_prefix(folder.trim_end_matches('/')).unwrap_or(&location);
        Ok((location.clone(), below.trim_start_matches('/').to_owned()))
    };
    let files = pin(stores, log.files.iter().map(place).collect::<Result<_, DataError>>()?).await?;
    // Footers say how many rows there are, and which of them count is known from the log.
    let plain = formats::of(Format::Delta).open(stores, files, table, at).await?;
    let deleted: u64 = log.files.iter().filter_map(|file| file.deleted.as_ref()).map(|(_, rows)| rows).sum();
    let names: BTreeMap<String, String> =
        log.columns.iter().filter(|c| c.stored != c.spec.name).map(|c| (c.stored.clone(), c.spec.name.clone())).collect();
    let columns: Vec<ColumnSpec> = log.columns.into_iter().map(|column| column.spec).collect();
    let format = Format::Delta;
    if deleted == 0 && log.partitions.is_empty() && !plain.is_uneven && plain.columns == columns {
        return Ok((OpenTable { format, ..plain }, left_out));
    }
    let rows = plain.units.iter().map(|unit| unit.rows).sum::<u64>().saturating_sub(deleted);
    let (mut source, mut files) = (plain.source.clone(), plain.files.clone());
    if deleted > 0 || !names.is_empty() {
        source = Source::Rows(Format::Arrow);
        for (file, logged) in files.iter_mut().zip(&log.files) {
            let vector = logged.deleted.as_ref().map(|(vector, _)| vector.as_str());
            file.packing = Some(Packing { rewritten: Some(Rewritten::of(&log.url, &names, vector)), ..Packing::default() });
        }
    }
    let partitions = stated(&log.partitions, &log.files);
    let mut open = OpenTable {
        format,
        source,
        files,
        columns,
        partitions,
        is_stated: true,
        is_uneven: true,
        facts: Facts::Rows { rows },
        ..plain
    };
    open.columns.extend(open.partitions.columns.iter().cloned());
    open.warnings.clear();
    Ok((open, left_out))
}

/// What the log says of each file.
fn stated(columns: &[delta::Column], files: &[delta::File]) -> Partitions {
    let value = |column: &delta::Column| {
        let texts = files.iter().map(|file| file.values.get(&column.stored).cloned().flatten());
        (column.spec.clone(), texts.collect::<Vec<_>>())
    };
    Partitions::stated(columns.iter().map(value).collect())
}
