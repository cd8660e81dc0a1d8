//! What columns the files of a table have together, and how many rows: one pass over all of them.

use std::collections::{HashMap, HashSet};

use arrow::datatypes::DataType;
use futures::TryStreamExt;
use sheaf_job::Format;

use super::row_pass::{ColumnValues, RowPass, TypeEvidence};
use super::{RowFormat, options};
use crate::error::DataError;
use crate::kept::{self, Kept};
use crate::pin::PinnedFile;
use crate::read_transform::Packing;
use crate::schema_tasks::TaskRunner;
use crate::stores::Stores;
use crate::text::{MAX_COLUMNS, Wanted};
use crate::types::{self, ColumnSpec};

/// Name of the type of a column of lists of numbers.
const VECTORS: &str = "list(float64)";

/// What a pass over all files found.
pub(crate) struct Survey {
    /// The files, each with how it is packed.
    pub(crate) files: Vec<PinnedFile>,
    pub(crate) columns: Vec<ColumnSpec>,
    /// Rows of each file.
    pub(crate) rows: Vec<u64>,
    /// What deserves attention.
    pub(crate) warnings: Vec<String>,
}

/// The merged summaries of all files, before the job's declarations are applied.
#[derive(Default)]
struct TableSummary {
    /// The columns, each with the number of files that have it. A declared column has exactly one type.
    columns: Vec<(ColumnValues, usize)>,
    /// The names of the JSON fields that hold an object in some record.
    objects: HashSet<String>,
    /// The detected packing of each file.
    packings: Vec<Option<Packing>>,
    /// The rows of each file.
    rows: Vec<u64>,
    warnings: Vec<String>,
}

/// The summaries of the tables that this process opened last.
static SUMMARIES: Kept<TableSummary> = Kept::new();

/// Reads all files once.
pub(crate) async fn survey(
    (format, reader): (Format, &'static dyn RowFormat),
    stores: &Stores,
    mut files: Vec<PinnedFile>,
    wanted: &Wanted,
) -> Result<Survey, DataError> {
    let key = kept::key(&files, &format);
    let table = match SUMMARIES.get(key.as_deref()) {
        Some(table) => table,
        None => SUMMARIES.put(key, summarize(format, reader.is_text(), stores, &files).await?),
    };
    if reader.is_text() {
        files.iter_mut().zip(&table.packings).for_each(|(file, packing)| file.packing.clone_from(packing));
    }
    // `"user": null` stands for a missing object where other records have `"user": {"age": 3}`. It makes `user_age` null and
    // is not a column of its own, unless the job names it or the model that is being scored had it.
    let is_column =
        |column: &ColumnValues| column.has_values || !table.objects.contains(&column.name) || wanted.mentions(&column.name);
    let columns: Vec<&(ColumnValues, usize)> = table.columns.iter().filter(|(column, _)| is_column(column)).collect();
    let (mut warnings, count) = (table.warnings.clone(), files.len());
    for (column, present) in columns.iter().filter(|(column, _)| matches!(column.evidence, TypeEvidence::Declared(_))) {
        // Types that a job declares are for values whose type the files leave open.
        if wanted.declared(&column.name) {
            let message =
                format!("column `{}` has the type of its files: leave it out of `schema`, and CAST it in `prepare`", column.name);
            return Err(DataError::input(files.first().map_or("", |file| &file.location), message));
        }
        if *present < count && !reader.omits_zeros() {
            warnings.push(format!("column `{}` is not in {} of {count} files: it is null there", column.name, count - present));
        }
    }
    let columns = columns.into_iter().map(|(column, _)| choose_type(column, wanted, &mut warnings)).collect();
    Ok(Survey { files, columns, rows: table.rows.clone(), warnings })
}

async fn summarize(format: Format, is_text: bool, stores: &Stores, files: &[PinnedFile]) -> Result<TableSummary, DataError> {
    let mut summaries = TaskRunner::for_contents(stores, files).await.read_files(RowPass(format), files);
    let (mut table, mut positions) = (TableSummary::default(), HashMap::<String, usize>::new());
    while let Some(summary) = summaries.try_next().await? {
        let file = &files[table.rows.len()];
        for column in summary.columns {
            let position = *positions.entry(column.name.clone()).or_insert(table.columns.len());
            match table.columns.get_mut(position) {
                Some((known, _)) => known.merge(column),
                None => table.columns.push((column, 0)),
            }
            let (column, present) = &mut table.columns[position];
            *present += 1;
            if let TypeEvidence::Declared(kinds) = &mut column.evidence {
                while kinds.len() > 1 {
                    let next = kinds.remove(1);
                    kinds[0] = joined(&kinds[0], &next, &column.name, file)?;
                }
            }
        }
        if let Some(error) = summary.error {
            return Err(error.into());
        }
        if is_text && table.columns.len() > MAX_COLUMNS {
            let message =
                format!("with this file the table has {} columns, at most {MAX_COLUMNS} are allowed", table.columns.len());
            return Err(DataError::input(&file.location, format!("{message}; leave out the fields that are not needed")));
        }
        table.objects.extend(summary.objects);
        table.packings.push(summary.packing.to_packing());
        table.rows.push(summary.rows);
        if let (1, Some(field)) = (summary.rows, summary.nested_field) {
            table.warnings.push(format!("the file holds one record, and its field `{field}` a list of records; if that is the table, write it alone: jq '.{field}' {}", file.path));
        }
    }
    Ok(table)
}

fn joined(known: &str, kind: &str, column: &str, file: &PinnedFile) -> Result<String, DataError> {
    crate::table::common(known, kind).ok_or_else(|| {
        let message =
            format!("column `{column}` is {kind}, but {known} in another file; make a table of each, and CAST it in `prepare`");
        DataError::input(&file.location, message)
    })
}

/// Decides the type of a column, and adds a warning if it was probably meant as a number.
fn choose_type(column: &ColumnValues, wanted: &Wanted, warnings: &mut Vec<String>) -> ColumnSpec {
    let (name, declared) = (&column.name, wanted.declared(&column.name));
    let kind = match &column.evidence {
        TypeEvidence::Declared(kinds) => kinds.first().cloned().unwrap_or_default(),
        TypeEvidence::Inferred(values) if values.are_vectors() && !declared => VECTORS.to_owned(),
        TypeEvidence::Inferred(values) => {
            let found = wanted.data_type(name, &values.guess, &options());
            let is_time = matches!(found, DataType::Date32 | DataType::Timestamp(_, _));
            // `"12345"` is what the writer calls a text, while a date has no other way to be written.
            let kind = if !values.has_bare && !is_time && !declared { DataType::Utf8 } else { found };
            if kind == DataType::Utf8 && !declared && values.has_bare {
                warnings.extend(values.guess.odd().map(|(percent, shown)| {
                    let remedy = format!("NULLIF(\"{name}\", '{shown}') in the query makes it null");
                    format!("column `{name}` is text, though {percent} % of its values are numbers: `{shown}` is none; {remedy}")
                }));
            }
            types::name(&kind)
        }
    };
    ColumnSpec { name: name.clone(), kind }
}
