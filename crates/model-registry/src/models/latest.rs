//! The target of `NAME@latest`, which is the highest version unless an existing version has been published again since.
//!
//! Each such republication is a numbered file, written with put-if-absent, so a delayed write cannot undo a later one.
//! It applies only while the version in its name is the highest. Older releases read a single file that holds only the
//! version number, so that file is written too.

use serde::{Deserialize, Serialize};
use sheaf_errors::ExecutionError;

use super::ModelRegistry;
use crate::versioned::{VersionedRecord, read_versioned};

/// The record of a job that published an existing version again.
#[derive(Serialize, Deserialize)]
struct Republication {
    version: u32,
    job: String,
}

impl ModelRegistry {
    /// Makes `version` the latest one for as long as `highest` is the highest. A job that repeats its own most recent
    /// call changes nothing.
    pub(super) async fn set_latest(&self, name: &str, highest: u32, version: u32, job: &str) -> Result<(), ExecutionError> {
        // Retry if a concurrent writer takes the next file number first.
        loop {
            let (number, last) = self.read_last_republication(name, highest).await?;
            if last.is_some_and(|last| last.job == job && last.version == version) {
                return Ok(());
            }
            self.store.write(&plain_file(name, highest), &version).await?;
            let record = VersionedRecord::new(Republication { version, job: job.to_owned() });
            if self.store.create(&republication_file(name, highest, number + 1), &record).await? {
                return Ok(());
            }
        }
    }

    /// Returns the latest version of a model whose highest version is `highest`.
    pub(super) async fn latest_version(&self, name: &str, highest: u32) -> Result<u32, ExecutionError> {
        // The plain file is written first, so without it there is no republication to list.
        if self.store.read_bytes(&plain_file(name, highest)).await?.is_none() {
            return Ok(highest);
        }
        match self.read_last_republication(name, highest).await? {
            (_, Some(last)) => Ok(last.version),
            (_, None) => Ok(self.store.read(&plain_file(name, highest)).await?.unwrap_or(highest)),
        }
    }

    /// Returns the number of the newest republication, or 0 if there is none, and its record.
    async fn read_last_republication(&self, name: &str, highest: u32) -> Result<(u32, Option<Republication>), ExecutionError> {
        match self.store.list_numbers(&format!("models/{name}"), &format!("latest-{highest:06}-")).await?.pop() {
            Some(number) => Ok((number, read_versioned(&self.store, &republication_file(name, highest, number)).await?)),
            None => Ok((0, None)),
        }
    }
}

fn plain_file(name: &str, highest: u32) -> String {
    format!("models/{name}/latest-{highest:06}.json")
}

fn republication_file(name: &str, highest: u32, number: u32) -> String {
    format!("models/{name}/latest-{highest:06}-{number:06}.json")
}
