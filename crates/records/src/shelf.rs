//! JSON files by their names below a store. A store that fails for a while is asked again.

use bytes::Bytes;
use serde::Serialize;
use serde::de::DeserializeOwned;
use sheaf_dataflow::error::DataError;
use sheaf_dataflow::stores::{Dated, Stores};

use crate::fault::Fault;
use crate::retry;

/// The files of one store; cheap to clone.
#[derive(Clone)]
pub struct Shelf {
    /// The way to them.
    pub stores: Stores,
    /// Location of the store.
    pub base: String,
}

impl Shelf {
    /// Where a name lies.
    pub fn location(&self, name: &str) -> String {
        join(&self.base, name)
    }

    /// What a file holds; `None` where there is none.
    pub async fn read<T: DeserializeOwned>(&self, name: &str) -> Result<Option<T>, Fault> {
        let Some(bytes) = self.bytes(name).await? else { return Ok(None) };
        serde_json::from_slice(&bytes).map(Some).map_err(|e| Fault::internal(format!("read {}: {e}", self.location(name))))
    }

    /// The same as it is stored.
    pub async fn bytes(&self, name: &str) -> Result<Option<Bytes>, Fault> {
        let location = self.location(name);
        match retry::store(|| self.stores.get(&location)).await {
            Err(DataError::NotFound { .. }) => Ok(None),
            read => Ok(Some(read?)),
        }
    }

    /// Writes a file, replacing one that is there.
    pub async fn write<T: Serialize>(&self, name: &str, value: &T) -> Result<(), Fault> {
        self.write_bytes(name, to_bytes(value)?).await
    }

    /// The same of bytes.
    pub async fn write_bytes(&self, name: &str, bytes: Bytes) -> Result<(), Fault> {
        let location = self.location(name);
        Ok(retry::store(|| self.stores.put_atomic(&location, bytes.clone())).await?)
    }

    /// Writes a file unless one is there; says whether it wrote.
    pub async fn create<T: Serialize>(&self, name: &str, value: &T) -> Result<bool, Fault> {
        let (location, bytes) = (self.location(name), to_bytes(value)?);
        Ok(retry::store(|| self.stores.put_if_absent(&location, bytes.clone())).await?)
    }

    /// Removes a file, if it is there.
    pub async fn remove(&self, name: &str) -> Result<(), Fault> {
        let location = self.location(name);
        Ok(retry::store(|| self.stores.delete(&location)).await?)
    }

    /// The files below a folder.
    pub async fn list(&self, folder: &str) -> Result<Vec<Dated>, Fault> {
        let location = self.location(folder);
        Ok(retry::store(|| self.stores.list_dated(&location)).await?)
    }

    /// The numbers of the files `PREFIX000001.json` in a folder, ascending.
    pub async fn numbered(&self, folder: &str, prefix: &str) -> Result<Vec<u32>, Fault> {
        let number = |file: &Dated| file.name.strip_prefix(prefix)?.strip_suffix(".json")?.parse().ok();
        let mut numbers: Vec<u32> = self.list(folder).await?.iter().filter_map(number).collect();
        numbers.sort_unstable();
        Ok(numbers)
    }
}

fn to_bytes<T: Serialize>(value: &T) -> Result<Bytes, Fault> {
    serde_json::to_vec_pretty(value).map(Bytes::from).map_err(|e| Fault::internal(format!("write record: {e}")))
}

/// Joins a base location and a relative one.
pub fn join(base: &str, relative: &str) -> String {
    format!("{}/{relative}", base.trim_end_matches('/'))
}
