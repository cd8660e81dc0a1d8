//! Opens tables for a query: lists and pins their files, applies partition pruning, and reads their schemas.

mod pruning;

use sheaf_job::{Format, JobError, Table};

use crate::delta::LogStatistics;
use crate::error::DataError;
use crate::source::{QueryTable, Surveyed};
use crate::stores::Stores;
use crate::table::listing::pin;
use crate::table::partitions::Partitions;
use crate::table::{OpenTable, find, lake, partitions};
use crate::types::ColumnSpec;
use crate::{formats, types};
use pruning::Sieve;
pub use pruning::{Question, open_for};

/// Finds, pins and opens all files of a table.
pub async fn open(stores: &Stores, table: &Table) -> Result<OpenTable, DataError> {
    Ok(open_some(stores, table, None).await?.0)
}

/// Opens the files of a table that `pruner` does not exclude. Returns the table and the number of files that were
/// skipped.
async fn open_some(stores: &Stores, table: &Table, sieve: Option<&Sieve<'_>>) -> Result<(OpenTable, usize), DataError> {
    let at = format!("tables.{}", table.name);
    table.rules.known(&at)?;
    let listed = find(stores, table, &at).await?;
    if listed.format == Format::Delta {
        let mut log = lake::read_log(stores, &listed.root, table, &at).await?;
        if let Some(sieve) = sieve {
            let partitions = lake::partition_values(&log.partitions, &log.files);
            let passed = sieve.passed_with(stores, &partitions, Some(&LogStatistics::parse(&log))).await;
            if let Some(passed) = passed {
                log.files = pruning::only(log.files, &passed);
            }
        }
        // Skipped files cannot change a Delta table's schema, so the caller need not know of them.
        return Ok((lake::open(stores, &listed.root, &listed.objects, log).await?, 0));
    }
    let paths: Vec<&str> = listed.files.iter().map(|(_, path)| path.as_str()).collect();
    let (in_paths, mut warnings) = partitions::columns(&paths, table, &at)?;
    let (format, of_files) = (formats::of(listed.format), partitions::of_files(table, &in_paths));
    let mut some = None;
    // Try the files that remain after partition pruning, and use them only if they determine the schema on their own.
    if let Some(sieve) = sieve {
        let all = Partitions::of(paths.iter().copied(), in_paths.clone());
        if let Some(passed) = sieve.passed(stores, &all).await {
            let files = pin(stores, pruning::only(listed.files.clone(), &passed), &listed.objects).await?;
            let left_out = paths.len() - files.len();
            let open = format.open(stores, files, &of_files, &at).await.ok();
            some = open.filter(|open| pruning::stands_alone(open, table, &in_paths)).map(|open| (open, left_out));
        }
    }
    let (mut open, left_out) = match some {
        Some(some) => some,
        None => {
            let files = pin(stores, listed.files, &listed.objects).await?;
            (format.open(stores, files, &of_files, &at).await?, 0)
        }
    };
    // A column that is both in the files and in the paths is read from the files.
    for ColumnSpec { name, kind } in &in_paths {
        let Some(held) = open.column(name) else { continue };
        if table.schema.contains_key(name) && types::parse(&held.kind) != types::parse(kind) {
            let error = JobError::at(format!("{at}.schema.{name}"), format!("column `{name}` has type {} in the files, which differs from the declared type", held.kind));
            return Err(error.hint("use CAST in `prepare` to change a column's type").into());
        }
        warnings.remove(name);
        if !format.compares_with_folders() {
            let told = format!("column `{name}` is both in the files and a partition directory; the values in the files are used");
            warnings.insert(name.clone(), format!("{told}; to use the partition values, remove the column from the files"));
        }
    }
    open.warnings.extend(warnings.into_values().chain(listed.left_out).map(|warning| format!("{at}: {warning}")));
    Ok((open.with_partitions(&in_paths), left_out))
}

/// Opens a table whose files were pinned earlier.
pub async fn pinned(stores: &Stores, table: &QueryTable) -> Result<OpenTable, DataError> {
    if let Some(surveyed) = table.surveyed {
        return Ok(known(table, surveyed));
    }
    let at = format!("tables.{}", table.name);
    Ok(formats::of(table.format()).reopen(stores, table, &at).await?.with_partitions(&table.columns))
}

/// Restores a table from the stored results of an earlier pass over its files, without any I/O.
fn known(table: &QueryTable, surveyed: Surveyed) -> OpenTable {
    let held = table.columns.len().saturating_sub(surveyed.in_paths as usize);
    let (source, facts) = formats::of(table.format()).known(table, surveyed);
    let mut open = OpenTable {
        format: table.format(),
        source,
        files: table.files.clone(),
        columns: table.columns[..held].to_vec(),
        units: Vec::new(),
        partitions: Partitions::default(),
        is_stated: false,
        is_uneven: false,
        facts,
        warnings: Vec::new(),
    };
    let Some(stated) = &table.stated else { return open.with_partitions(&table.columns) };
    let column = |(at, column): (usize, &ColumnSpec)| {
        (column.clone(), stated.values.iter().map(|values| values.get(at).cloned().flatten()).collect())
    };
    (open.is_stated, open.is_uneven) = (true, true);
    open.partitions = Partitions::stated(stated.columns.iter().enumerate().map(column).collect());
    open.columns.extend(stated.columns.iter().cloned());
    open
}
