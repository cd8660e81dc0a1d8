//! Result files that appear together: workers write them out of sight, then they are all put where they belong. What is there
//! already is replaced only if the same job wrote it, or stays beside them.

mod delta;
mod folder;
mod objects;

use arrow::datatypes::SchemaRef;
use serde::{Deserialize, Serialize};
use sheaf_dataflow::delta::write::is_table;
use sheaf_dataflow::delta::{DeltaLayout, FileDescription};
use sheaf_dataflow::error::DataError;
use sheaf_dataflow::stores::{Stores, is_remote};
use sheaf_job::{Format, JobError, Mode};

use crate::fault::{Fault, Kind};

/// Name of the file that tells about the others.
const MARKER: &str = "_sheaf.json";

/// Whether a file of a folder tells about others: the one of whoever replaced it, or those of runs that added to it.
fn is_marker(name: &str) -> bool {
    name.starts_with("_sheaf") && name.ends_with(".json") && !name.contains('/')
}

/// What stands in the marker file of a written folder.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Marker {
    /// The experiment that wrote it: only the same one may replace it.
    pub writer: String,
    /// The run of it that wrote it.
    #[serde(default)]
    pub token: String,
    /// Rows written.
    pub rows: u64,
    /// Files, in order.
    pub files: Vec<String>,
}

/// A file that was written into the staging folder of an [`Output`].
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct StagedFile {
    /// Its name in the folder.
    pub name: String,
    /// The number of rows.
    pub rows: u64,
    /// Its entry in the log, if it goes into a Delta table.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub delta: Option<FileDescription>,
}

/// Where results go, and whose they are.
#[derive(Debug, Clone)]
pub struct Target {
    /// Folder of this machine or in an object store.
    pub to: String,
    /// What becomes of rows that are there.
    pub mode: Mode,
    /// What a folder becomes that is not there yet; absent: one of Parquet files.
    pub format: Option<Format>,
    /// The experiment that writes.
    pub writer: String,
    /// The run of it.
    pub token: String,
}

/// Results that are being written.
#[derive(Debug)]
pub enum Output {
    /// A folder of this machine that is replaced by one move.
    Folder(folder::Folder),
    /// Files that are put into a folder or an object store one by one.
    Objects(objects::Objects),
    /// A version of a Delta table.
    Delta(delta::Version),
}

/// How files get where they belong.
enum Way {
    Folder,
    Objects,
    Delta,
}

impl Target {
    /// Object stores know no folder that one move replaces, and whoever appends does not replace.
    async fn way(&self, stores: &Stores) -> Result<Way, Fault> {
        stores.check_written(&self.to).map_err(refused)?;
        Ok(match (self.mode, is_remote(&self.to)) {
            _ if self.format == Some(Format::Delta) => Way::Delta,
            _ if is_table(stores, &stores.canonical(&self.to).map_err(refused)?).await? => Way::Delta,
            (Mode::Append, _) | (_, true) => Way::Objects,
            (_, false) => Way::Folder,
        })
    }

    /// Whether [`Target::open`] would refuse. Nothing is made.
    pub async fn check(&self, stores: &Stores) -> Result<(), Fault> {
        match self.way(stores).await? {
            Way::Folder => folder::check(stores, self),
            Way::Objects => objects::check(stores, self).await,
            Way::Delta => delta::check(stores, self).await,
        }
    }

    /// Returns whether the results go into a Delta table, existing or new.
    pub async fn is_delta_table(&self, stores: &Stores) -> Result<bool, Fault> {
        Ok(matches!(self.way(stores).await?, Way::Delta))
    }

    /// Rejects, at planning, columns that a Delta table cannot take. `is_complete` says that the rows have no other columns. A
    /// column of the null type stands for one whose type is not known yet.
    pub async fn check_columns(&self, stores: &Stores, columns: SchemaRef, is_complete: bool) -> Result<(), Fault> {
        match self.way(stores).await? {
            Way::Delta => delta::check_columns(stores, self, columns, is_complete).await,
            Way::Folder | Way::Objects => Ok(()),
        }
    }

    /// Prepares to write; refuses a place that may not be written, and to replace what someone else wrote.
    pub async fn open(&self, stores: &Stores) -> Result<Output, Fault> {
        Ok(match self.way(stores).await? {
            Way::Folder => Output::Folder(folder::Folder::open(stores, self)?),
            Way::Objects => Output::Objects(objects::Objects::open(stores, self).await?),
            Way::Delta => Output::Delta(delta::Version::open(stores, self).await?),
        })
    }

    /// Where this very run has written already, and how many rows, if it got so far before it broke off.
    pub async fn written(&self, stores: &Stores) -> Result<Option<(String, u64)>, Fault> {
        match self.way(stores).await? {
            Way::Folder => folder::written(stores, self),
            Way::Objects => objects::written(stores, self).await,
            Way::Delta => delta::written(stores, self).await,
        }
    }
}

impl Output {
    /// Returns the layout that the files must be written with if they go into a Delta table, or rejects the rows' schema.
    pub async fn plan_layout(&mut self, rows: SchemaRef) -> Result<Option<DeltaLayout>, Fault> {
        match self {
            Self::Delta(version) => version.plan_layout(rows).await.map(Some),
            Self::Folder(_) | Self::Objects(_) => Ok(None),
        }
    }

    /// Where workers write the files before they appear.
    pub fn staging(&self) -> String {
        match self {
            Self::Folder(folder) => folder.staging().to_string_lossy().into_owned(),
            Self::Objects(objects) => objects.staging(),
            Self::Delta(version) => version.staging(),
        }
    }

    /// Commits the files and returns their location.
    pub async fn commit(self, files: Vec<StagedFile>) -> Result<String, Fault> {
        let rows = files.iter().map(|file| file.rows).sum();
        let names = || files.iter().map(|file| file.name.clone()).collect();
        match self {
            Self::Folder(folder) => folder.commit(rows, names()).map(|path| path.to_string_lossy().into_owned()),
            Self::Objects(objects) => objects.commit(rows, names()).await,
            Self::Delta(version) => version.commit(files).await,
        }
    }

    /// Removes what was written so far, after a failure.
    pub async fn discard(self) {
        match self {
            // It goes with its value.
            Self::Folder(_) => {}
            Self::Objects(objects) => objects.discard().await,
            Self::Delta(version) => version.discard().await,
        }
    }
}

/// A place that may not be written, as an error of the job.
fn refused(error: DataError) -> Fault {
    match error {
        DataError::Denied { location, reason, remedy } => {
            let error = JobError::at("", format!("{location}: {reason}"));
            Fault::job(vec![JobError { hint: remedy, ..error }])
        }
        other => other.into(),
    }
}

/// Refuses to replace what `target` holds.
fn not_replaced(target: &str, why: &str) -> Fault {
    Fault::new(Kind::Job, format!("{target} is not replaced: {why}; name another folder"))
}

#[cfg(test)]
#[expect(clippy::unwrap_used, reason = "tests")]
mod tests;
