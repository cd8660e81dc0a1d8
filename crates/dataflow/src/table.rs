//! Tables of a job: which files a path means, in which order, and what columns they have. Every file that a query may need
//! is pinned, and opened by its format.

mod columns;
mod files;
mod lake;
mod listing;
mod partitions;
mod pruning;

use arrow::datatypes::{DataType, SchemaRef};
use sheaf_job::{Format, JobError, Table};

use crate::dataset::{QueryTable, Source, Stated, Surveyed, Unit};
use crate::error::DataError;
use crate::formats;
use crate::pin::PinnedFile;
use crate::scan::Facts;
use crate::stores::Stores;
use crate::types::{self, ColumnSpec};

pub(crate) use columns::{Merged, common, merged};
use files::find;
pub(crate) use files::is_allowed;
use listing::pin;
pub(crate) use partitions::{Partitions, folders};
use pruning::Sieve;
pub(crate) use pruning::{Question, open_for};

/// Files that are opened at the same time.
pub(crate) const PARALLEL: usize = 16;

/// A table with all its files pinned.
#[derive(Debug, Clone)]
pub(crate) struct OpenTable {
    /// What the files are to their owner.
    pub(crate) format: Format,
    /// How they are read.
    pub(crate) source: Source,
    pub(crate) files: Vec<PinnedFile>,
    pub(crate) columns: Vec<ColumnSpec>,
    pub(crate) units: Vec<Unit>,
    /// The last columns, where they stand in paths and not in files.
    pub(crate) partitions: Partitions,
    /// Whether these are said elsewhere.
    pub(crate) is_stated: bool,
    /// Whether files differ in their other columns.
    pub(crate) is_uneven: bool,
    /// What a query engine may know of the files before it reads them.
    pub(crate) facts: Facts,
    /// What deserves attention.
    pub(crate) warnings: Vec<String>,
}

impl OpenTable {
    /// With those of some columns that stand in paths alone: what files hold themselves is theirs.
    fn with_partitions(mut self, columns: &[ColumnSpec]) -> Self {
        let columns = columns.iter().filter(|column| self.column(&column.name).is_none()).cloned().collect();
        self.partitions = Partitions::of(self.files.iter().map(|file| file.path.as_str()), columns);
        self.columns.extend(self.partitions.columns.iter().cloned());
        self
    }

    fn column(&self, name: &str) -> Option<&ColumnSpec> {
        self.columns.iter().find(|column| column.name == name)
    }

    /// Whether only the query engine can give its rows: our readers take files with the columns of the table.
    pub(crate) fn needs_engine(&self) -> bool {
        self.is_uneven || !self.partitions.is_empty() || self.source != Source::Parquet
    }

    /// Rows of all files.
    pub(crate) fn rows(&self) -> u64 {
        match self.facts {
            Facts::Rows { rows } | Facts::Text { rows, .. } => rows,
            Facts::Parquet(_) => self.units.iter().fold(0, |rows, unit| u64::saturating_add(rows, unit.source_rows)),
        }
    }

    /// What a pass over all files found, if there was one.
    pub(crate) fn surveyed(&self) -> Option<Surveyed> {
        let (rows, splittable) = match (&self.source, &self.facts) {
            (Source::Rows(_), Facts::Rows { rows }) => (*rows, false),
            (Source::Parquet, Facts::Rows { rows }) if self.is_stated => (*rows, true),
            (_, Facts::Text { rows, splittable, .. }) => (*rows, *splittable),
            _ => return None,
        };
        Some(Surveyed { rows, in_paths: self.partitions.columns.len() as u32, splittable })
    }

    /// The columns that neither files nor paths hold, if there are such.
    pub(crate) fn stated(&self) -> Option<Stated> {
        self.is_stated.then(|| Stated { columns: self.partitions.columns.clone(), values: self.partitions.texts() })
    }
}

/// Finds, pins and opens all files of a table.
pub(crate) async fn open(stores: &Stores, table: &Table) -> Result<OpenTable, DataError> {
    Ok(open_some(stores, table, None).await?.0)
}

/// Opens the files of a table that pass a sieve; beside it, how many were left out.
async fn open_some(stores: &Stores, table: &Table, sieve: Option<&Sieve<'_>>) -> Result<(OpenTable, usize), DataError> {
    let at = format!("tables.{}", table.name);
    table.rules.known(&at)?;
    let listed = find(stores, table, &at).await?;
    if listed.format == Format::Delta {
        // Skipped files cannot change a Delta table's schema, so the caller need not know of them.
        return Ok((lake::open(stores, &listed.root, &listed.objects, table, sieve, &at).await?, 0));
    }
    let paths: Vec<&str> = listed.files.iter().map(|(_, path)| path.as_str()).collect();
    let (in_paths, mut warnings) = partitions::columns(&paths, table, &at)?;
    let (format, of_files) = (formats::of(listed.format), partitions::of_files(table, &in_paths));
    let mut some = None;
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
    for ColumnSpec { name, kind } in &in_paths {
        let Some(held) = open.column(name) else { continue };
        if table.schema.contains_key(name) && types::parse(&held.kind) != types::parse(kind) {
            let error = JobError::at(format!("{at}.schema.{name}"), format!("column `{name}` is {} in the files", held.kind));
            return Err(error.hint("CAST in prepare").into());
        }
        warnings.remove(name);
        if !format.compares_with_folders() {
            let told = format!("column `{name}` stands in files and in the names of folders: what stands in the files counts");
            warnings.insert(name.clone(), format!("{told}; to have the folders', leave it out of the files"));
        }
    }
    open.warnings.extend(warnings.into_values().chain(listed.left_out).map(|warning| format!("{at}: {warning}")));
    Ok((open.with_partitions(&in_paths), left_out))
}

/// Opens the files of a table that was pinned before.
pub(crate) async fn pinned(stores: &Stores, table: &QueryTable) -> Result<OpenTable, DataError> {
    if let Some(surveyed) = table.surveyed {
        return Ok(known(table, surveyed));
    }
    let at = format!("tables.{}", table.name);
    Ok(formats::of(table.format()).reopen(stores, table, &at).await?.with_partitions(&table.columns))
}

/// A table over whose files a pass was made before.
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

/// Schema for planning; the names of opaque columns and their types beside it.
pub(crate) fn planning_schema(columns: &[ColumnSpec]) -> SchemaRef {
    types::schema(columns)
}

/// An error if a query reads a column whose type is not supported.
pub(crate) fn check_readable(columns: &[ColumnSpec], read: &[usize], path: &str) -> Result<(), JobError> {
    for column in read.iter().filter_map(|i| columns.get(*i)) {
        if types::parse(&column.kind).is_none_or(|t| t == DataType::Null) {
            let message = format!("column `{}` has the type {}, which is not supported", column.name, column.kind);
            return Err(JobError::at(path, message).hint(format!("leave it out: SELECT * EXCLUDE ({}) FROM …", column.name)));
        }
    }
    Ok(())
}
