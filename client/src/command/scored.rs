//! Input data for scoring.
//!
//! Replaces the tables of a model's job with new data, and applies the model's `prepare` SQL in this process. Used by
//! `sheaf predict`, `sheaf monitor` and `sheaf models compare`.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use sheaf_dataflow::dataset::{Counted, Dataset};
use sheaf_dataflow::plan::{Needs, Planned};
use sheaf_dataflow::reader::Reader;
use sheaf_dataflow::sink::materialise;
use sheaf_dataflow::stores::{Stores, is_remote};
use sheaf_job::{Job, Param, Table};
use sheaf_records::exit::Exit;
use sheaf_records::order::scoring;
use sheaf_records::registry::Record;

use super::setup;
use crate::failure::Failure;

/// The command-line flags that specify the data to score.
pub struct Given<'a> {
    /// `--table`: replacements for the model's input tables.
    pub table: &'a [(String, String)],
    /// `--input`: data that is already prepared.
    pub input: Option<&'a str>,
    /// `--set`: overrides for job parameters.
    pub set: &'a [(String, String)],
}

impl Given<'_> {
    /// Returns the model's job with its tables replaced and without checks, splits or training, and the locations that
    /// it may read.
    pub fn job(&self, record: &Record) -> Result<(Job, Vec<PathBuf>), Failure> {
        let mut job = scoring(&record.remembered_job());
        // `$now` is the time of scoring, not the time of training.
        job.params.remove("now");
        let mut roots =
            vec![std::env::current_dir().map_err(|e| Failure::new(Exit::Failed, format!("failed to determine the current directory: {e}")))?];
        if let Some(input) = self.input {
            let path = setup::absolute(input)?;
            roots.extend(root_of(&path));
            job.prepare = None;
            job.tables = vec![Table { rules: record.rules(), ..Table::at("prepared", path) }];
        }
        roots.extend(replace_tables(&mut job, self.table)?);
        if self.input.is_none() && self.table.is_empty() {
            return Err(Failure::usage(format!(
                "no data to score: specify --table NAME=PATH (the model's tables are {}), or --input PATH for data that is already prepared",
                job.tables.iter().map(|t| t.name.as_str()).collect::<Vec<_>>().join(", ")
            )));
        }
        for (name, value) in self.set {
            let Some(param) = job.params.get_mut(name) else {
                let known: Vec<&str> = record.job.params.keys().map(String::as_str).collect();
                return Err(Failure::usage(format!("the model has no parameter `{name}`; available parameters: {}", known.join(", "))));
            };
            *param = retyped(param, value).map_err(|e| Failure::usage(format!("--set {name}: {e}")))?;
        }
        Ok((job, roots))
    }
}

/// Replaces the paths of a job's tables, and returns the locations that must be allowed to read them.
pub fn replace_tables(job: &mut Job, tables: &[(String, String)]) -> Result<Vec<PathBuf>, Failure> {
    let mut roots = Vec::new();
    for (name, path) in setup::absolute_tables(tables)? {
        roots.extend(root_of(&path));
        let known: Vec<String> = job.tables.iter().map(|t| t.name.clone()).collect();
        let table = job.tables.iter_mut().find(|t| t.name == name);
        let table = table
            .ok_or_else(|| Failure::usage(format!("the model has no table `{name}`; its tables are {}", known.join(", "))))?;
        *table = table.replaced_by(&Table::at(name, path));
    }
    Ok(roots)
}

/// Parses `text` as a value of the same type as `old`.
fn retyped(old: &Param, text: &str) -> Result<Param, String> {
    let not = |what: &str| format!("expected {what}, got `{text}`");
    Ok(match old {
        Param::Bool(_) => Param::Bool(text.parse().map_err(|_| not("true or false"))?),
        Param::Int(_) => Param::Int(text.parse().map_err(|_| not("an integer"))?),
        Param::Float(_) => Param::Float(text.parse().map_err(|_| not("a number"))?),
        Param::Date(_) => Param::Date(text.to_owned()),
        Param::Timestamp(_) => Param::Timestamp(text.to_owned()),
        Param::Text(_) => Param::Text(text.to_owned()),
    })
}

/// Returns the directory or object store prefix to allow for a path. A path that the user gave on the command line is
/// allowed implicitly.
pub fn root_of(path: &str) -> Option<PathBuf> {
    let fixed = path.split(['*', '?', '[']).next().unwrap_or(path);
    if is_remote(path) {
        let whole = if fixed.len() == path.len() { fixed } else { fixed.rsplit_once('/').map_or(fixed, |(folder, _)| folder) };
        return Some(PathBuf::from(whole));
    }
    let path = Path::new(fixed.strip_prefix("file://").unwrap_or(fixed));
    if path.is_dir() { Some(path.to_owned()) } else { path.parent().map(Path::to_owned) }
}

/// Returns the dataset, or an error if it has no rows.
fn some(dataset: Dataset) -> Result<Dataset, Failure> {
    dataset.check_rows()?;
    Ok(dataset)
}

/// Builds the prepared dataset of a plan in this process. Rows are materialized in `scratch` if necessary.
pub async fn prepared(planned: &Planned, stores: &Stores, scratch: &Path) -> Result<Dataset, Failure> {
    let dataset = planned.dataset.clone();
    let write = async |dataset: Dataset| -> Result<Dataset, Failure> {
        some(materialise(&dataset, stores, &scratch.to_string_lossy()).await?)
    };
    match planned.needs {
        Needs::Nothing => Ok(dataset),
        Needs::Materialise => write(dataset).await,
        Needs::Query => some(planned.materialise_here(stores, &scratch.to_string_lossy()).await?),
        Needs::Count => {
            let reader = Reader::open(Arc::new(dataset.clone()), stores.clone(), None).await?;
            let mut counts = Vec::new();
            for unit in 0..dataset.units() {
                counts.push(reader.count(unit).await?);
            }
            match dataset.with_counts(counts) {
                Counted::Ready(dataset) => Ok(dataset),
                Counted::Materialise(dataset) => write(dataset).await,
            }
        }
    }
}
