//! Reads and writes named JSON files in the store (a local directory or an object store prefix).

use std::path::Path;

use bytes::Bytes;
use serde::Serialize;
use serde::de::DeserializeOwned;
use sheaf_errors::{ExecutionError, record_format};

use crate::error::DataError;
use crate::record_checksum;
use crate::stores::{ObjectEntry, StoreRegistry, is_remote};

/// Reads and writes the files under one store location. It is cheap to clone.
#[derive(Clone)]
pub struct JsonStore {
    /// The object store clients.
    pub stores: StoreRegistry,
    /// The base location of the store.
    pub base: String,
}

impl JsonStore {
    /// Returns the full location of the file `name`.
    pub fn location(&self, name: &str) -> String {
        join(&self.base, name)
    }

    /// Reads and parses a JSON file. Returns `None` if it does not exist, and fails if it has a newer format.
    pub async fn read<T: DeserializeOwned>(&self, name: &str) -> Result<Option<T>, ExecutionError> {
        let Some(bytes) = self.read_bytes(name).await? else { return Ok(None) };
        record_format::decode(&self.location(name), &bytes).map(Some)
    }

    /// Reads the raw bytes of a file. Returns `None` if it does not exist.
    pub async fn read_bytes(&self, name: &str) -> Result<Option<Bytes>, ExecutionError> {
        let location = self.location(name);
        match self.stores.get(&location).await {
            Err(DataError::NotFound { .. }) => Ok(None),
            result => Ok(Some(result?)),
        }
    }

    /// Writes a JSON file atomically, replacing any existing file.
    pub async fn write<T: Serialize>(&self, name: &str, value: &T) -> Result<(), ExecutionError> {
        self.write_bytes(name, to_bytes(value)?).await
    }

    /// Writes raw bytes atomically, replacing any existing file.
    pub async fn write_bytes(&self, name: &str, bytes: Bytes) -> Result<(), ExecutionError> {
        let location = self.location(name);
        Ok(self.stores.put_atomic(&location, bytes).await?)
    }

    /// Writes a JSON file unless it exists, and returns whether it was written.
    pub async fn create<T: Serialize>(&self, name: &str, value: &T) -> Result<bool, ExecutionError> {
        self.create_bytes(name, to_bytes(value)?).await
    }

    /// Writes raw bytes unless the file exists, and returns whether they were written.
    pub async fn create_bytes(&self, name: &str, bytes: Bytes) -> Result<bool, ExecutionError> {
        let location = self.location(name);
        Ok(self.stores.put_if_absent(&location, bytes).await?)
    }

    /// Removes a file if it exists.
    pub async fn remove(&self, name: &str) -> Result<(), ExecutionError> {
        let location = self.location(name);
        Ok(self.stores.delete(&location).await?)
    }

    /// Removes the empty directories at and below `directory`. Object stores have no directories.
    pub async fn remove_empty_directories(&self, directory: &str) -> Result<(), ExecutionError> {
        fn prune(directory: &Path) {
            let entries = std::fs::read_dir(directory).into_iter().flatten().flatten();
            entries.filter(|entry| entry.file_type().is_ok_and(|kind| kind.is_dir())).for_each(|entry| prune(&entry.path()));
            // This fails, as intended, if the directory is not empty.
            let _ = std::fs::remove_dir(directory);
        }
        if !is_remote(&self.base) {
            let location = self.location(directory);
            self.stores.check_write_fence(&location).await?;
            prune(&self.stores.resolve_local_path(&location)?);
        }
        Ok(())
    }

    /// Lists the files under a directory.
    pub async fn list(&self, directory: &str) -> Result<Vec<ObjectEntry>, ExecutionError> {
        let location = self.location(directory);
        Ok(self.stores.list_entries(&location).await?)
    }

    /// Returns the numbers of the files named like `PREFIX000001.json` in a directory, in ascending order.
    pub async fn list_numbers(&self, directory: &str, prefix: &str) -> Result<Vec<u32>, ExecutionError> {
        let parse_number = |file: &ObjectEntry| file.name.strip_prefix(prefix)?.strip_suffix(".json")?.parse().ok();
        let mut numbers: Vec<u32> = self.list(directory).await?.iter().filter_map(parse_number).collect();
        numbers.sort_unstable();
        Ok(numbers)
    }
}

/// Serializes a value as indented JSON, with its format version, and with its checksum if it has a key for one.
fn to_bytes<T: Serialize>(value: &T) -> Result<Bytes, ExecutionError> {
    let mut file = record_format::encode_pretty(value)?.into_bytes();
    record_checksum::fill_in(&mut file);
    Ok(file.into())
}

/// Joins a base location and a relative path.
pub fn join(base: &str, relative: &str) -> String {
    format!("{}/{relative}", base.trim_end_matches('/'))
}
