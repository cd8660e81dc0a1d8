//! Named JSON files in a store, with retries for transient errors.

use bytes::Bytes;
use serde::Serialize;
use serde::de::DeserializeOwned;
use sheaf_dataflow::error::DataError;
use sheaf_dataflow::stores::{Dated, Stores};

use crate::fault::Fault;
use crate::retry;

/// Reads and writes the files under one store location. It is cheap to clone.
#[derive(Clone)]
pub struct Shelf {
    /// The object store clients.
    pub stores: Stores,
    /// The base location of the store.
    pub base: String,
}

impl Shelf {
    /// Returns the full location of the file `name`.
    pub fn location(&self, name: &str) -> String {
        join(&self.base, name)
    }

    /// Reads and parses a JSON file. Returns `None` if it does not exist.
    pub async fn read<T: DeserializeOwned>(&self, name: &str) -> Result<Option<T>, Fault> {
        let Some(bytes) = self.bytes(name).await? else { return Ok(None) };
        serde_json::from_slice(&bytes).map(Some).map_err(|e| Fault::internal(format!("failed to parse {}: {e}", self.location(name))))
    }

    /// Reads the raw bytes of a file. Returns `None` if it does not exist.
    pub async fn bytes(&self, name: &str) -> Result<Option<Bytes>, Fault> {
        let location = self.location(name);
        match retry::store(|| self.stores.get(&location)).await {
            Err(DataError::NotFound { .. }) => Ok(None),
            read => Ok(Some(read?)),
        }
    }

    /// Writes a JSON file atomically, replacing any existing file.
    pub async fn write<T: Serialize>(&self, name: &str, value: &T) -> Result<(), Fault> {
        self.write_bytes(name, to_bytes(value)?).await
    }

    /// Writes raw bytes atomically, replacing any existing file.
    pub async fn write_bytes(&self, name: &str, bytes: Bytes) -> Result<(), Fault> {
        let location = self.location(name);
        Ok(retry::store(|| self.stores.put_atomic(&location, bytes.clone())).await?)
    }

    /// Writes a JSON file unless it exists, and returns whether it was written.
    pub async fn create<T: Serialize>(&self, name: &str, value: &T) -> Result<bool, Fault> {
        let (location, bytes) = (self.location(name), to_bytes(value)?);
        Ok(retry::store(|| self.stores.put_if_absent(&location, bytes.clone())).await?)
    }

    /// Removes a file if it exists.
    pub async fn remove(&self, name: &str) -> Result<(), Fault> {
        let location = self.location(name);
        Ok(retry::store(|| self.stores.delete(&location)).await?)
    }

    /// Lists the files under a directory.
    pub async fn list(&self, folder: &str) -> Result<Vec<Dated>, Fault> {
        let location = self.location(folder);
        Ok(retry::store(|| self.stores.list_dated(&location)).await?)
    }

    /// Returns the numbers of the files named like `PREFIX000001.json` in a directory, in ascending order.
    pub async fn numbered(&self, folder: &str, prefix: &str) -> Result<Vec<u32>, Fault> {
        let number = |file: &Dated| file.name.strip_prefix(prefix)?.strip_suffix(".json")?.parse().ok();
        let mut numbers: Vec<u32> = self.list(folder).await?.iter().filter_map(number).collect();
        numbers.sort_unstable();
        Ok(numbers)
    }
}

fn to_bytes<T: Serialize>(value: &T) -> Result<Bytes, Fault> {
    serde_json::to_vec_pretty(value).map(Bytes::from).map_err(|e| Fault::internal(format!("failed to serialize a record: {e}")))
}

/// Joins a base location and a relative path.
pub fn join(base: &str, relative: &str) -> String {
    format!("{}/{relative}", base.trim_end_matches('/'))
}
