//! Commits output as a new version of a Delta table.
//!
//! The files become visible in a single commit, and the rows that they replace stay in the table's history. A failed
//! run removes its files. The files of a killed run are not part of the table, and `VACUUM` removes them.

use std::collections::HashSet;

use arrow::datatypes::SchemaRef;
use sheaf_dataflow::delta::DeltaLayout;
use sheaf_dataflow::delta::write::{self, Added, Addition};
use sheaf_dataflow::stores::Stores;

use super::objects::remove_folders;
use super::{StagedFile, Target, not_replaced, refused};
use crate::fault::{Fault, Kind};
use crate::retry;

/// A table version that is being written.
#[derive(Debug)]
pub struct Version {
    stores: Stores,
    place: String,
    target: Target,
    /// The layout of the files, once the schema of the rows is known.
    layout: Option<Box<DeltaLayout>>,
}

/// The prefix of the name of a run's directory.
const RUN: &str = "run-";

fn addition(target: &Target) -> Addition {
    Addition { run: target.token.clone(), writer: target.writer.clone(), mode: target.mode }
}

/// Checks that an existing table may be written, or that the directory of a new table holds only the files of killed
/// runs.
pub(super) async fn check(stores: &Stores, target: &Target) -> Result<(), Fault> {
    let place = stores.canonical(&target.to).map_err(refused)?;
    if write::is_table(stores, &place).await? {
        return Ok(write::check(stores, &place, addition(target)).await?);
    }
    let there = stores.list(&place).await?;
    let mut names = there.iter().filter_map(|file| file.strip_prefix(&place)).map(|name| name.trim_start_matches('/'));
    match names.all(|name| name.starts_with(RUN) && name.contains('/')) {
        true => Ok(()),
        false => Err(not_replaced(&place, "it contains files but is not a Delta table")),
    }
}

pub(super) async fn check_columns(stores: &Stores, target: &Target, columns: SchemaRef, is_complete: bool) -> Result<(), Fault> {
    let place = stores.canonical(&target.to).map_err(refused)?;
    match is_complete {
        true => Ok(write::layout(stores, &place, columns).await.map(drop)?),
        false => Ok(write::check_columns(stores, &place, columns).await?),
    }
}

pub(super) async fn written(stores: &Stores, target: &Target) -> Result<Option<(String, u64)>, Fault> {
    let place = stores.canonical(&target.to).map_err(refused)?;
    Ok(write::rows_of(stores, &place, &target.token).await?.map(|rows| (place, rows)))
}

impl Version {
    pub(super) async fn open(stores: &Stores, target: &Target) -> Result<Self, Fault> {
        check(stores, target).await?;
        let place = stores.canonical(&target.to).map_err(refused)?;
        Ok(Self { stores: stores.clone(), place, target: target.clone(), layout: None })
    }

    /// Returns the layout of the files, or rejects rows that do not fit the table.
    pub(super) async fn plan_layout(&mut self, rows: SchemaRef) -> Result<DeltaLayout, Fault> {
        let layout = write::layout(&self.stores, &self.place, rows).await?;
        self.layout = Some(Box::new(layout.clone()));
        Ok(layout)
    }

    /// Returns the name of the run's directory inside the table.
    fn folder(&self) -> String {
        format!("{RUN}{}", self.target.token)
    }

    pub(super) fn staging(&self) -> String {
        format!("{}/{}", self.place, self.folder())
    }

    /// Returns the log entries of the files, after checking with one listing that they exist in the run's directory.
    async fn locate(&self, files: Vec<StagedFile>) -> Result<Vec<Added>, Fault> {
        let (folder, staging) = (self.folder(), self.staging());
        let listed = retry::store(|| self.stores.list(&staging)).await?;
        let names: HashSet<&str> = listed.iter().filter_map(|location| location.rsplit('/').next()).collect();
        let convert = |StagedFile { name, rows, delta }| {
            if !names.contains(name.as_str()) {
                let remedy = "the table must be on storage that the coordinator and all workers share";
                return Err(Fault::new(Kind::Data, format!("{staging}/{name} not found, though a worker wrote it; {remedy}")));
            }
            let description = delta.ok_or_else(|| Fault::internal(format!("{name} was not written for a Delta table")))?;
            Ok(Added { path: format!("{folder}/{name}"), rows, description })
        };
        files.into_iter().map(convert).collect()
    }

    pub(super) async fn commit(mut self, files: Vec<StagedFile>) -> Result<String, Fault> {
        let files = match self.locate(files).await {
            Ok(files) => files,
            Err(fault) => {
                self.discard().await;
                return Err(fault);
            }
        };
        let layout =
            self.layout.take().ok_or_else(|| Fault::internal("the files of a Delta table were written without a layout"))?;
        match write::add(&self.stores, &self.place, addition(&self.target), *layout, files).await {
            Ok(()) => Ok(self.place),
            Err(error) => {
                // After any other error the commit may have succeeded, and then the table needs the files.
                if error.is_job() {
                    self.discard().await;
                }
                Err(error.into())
            }
        }
    }

    /// Removes the run's files, unless they are or may be part of the table: a coordinator that has lost its leadership can
    /// get here after its successor has committed the same run.
    pub(super) async fn discard(self) {
        let staging = self.staging();
        match write::rows_of(&self.stores, &self.place, &self.target.token).await {
            Ok(None) => {}
            Ok(Some(_)) => return,
            Err(error) => {
                tracing::warn!(folder = staging, %error, "the files of a failed run are kept, because the Delta log cannot be read");
                return;
            }
        }
        if let Err(error) = self.stores.delete_folder(&staging).await {
            tracing::warn!(folder = staging, %error, "failed to remove the files of an uncommitted Delta version");
        }
        remove_folders(&self.stores, &staging);
    }
}
