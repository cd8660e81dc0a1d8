//! Upload of query results to an object store. The result is written to a temporary file and uploaded when complete.

use std::path::{Path, PathBuf};

use sheaf_data_storage::scratch::ScratchDir;
use sheaf_data_storage::stores::{StoreRegistry, is_remote};
use sheaf_errors::ExecutionError;

use super::setup;
use crate::error::CommandError;

/// A query result that is staged in a temporary file until it is uploaded.
pub struct PendingUpload {
    stores: StoreRegistry,
    /// The URL of the destination object.
    location: String,
    temp_dir: ScratchDir,
}

impl PendingUpload {
    /// Checks the destination of `--to`. Returns `None` if it is a local path.
    pub fn prepare(destination: &Path) -> Result<Option<Self>, CommandError> {
        let Some(location) = destination.to_str().filter(|location| is_remote(location)) else { return Ok(None) };
        let stores = setup::open_stores(setup::store_options_for_roots(&[destination.to_owned()])?)?;
        stores.check_writable(location).map_err(ExecutionError::from)?;
        let (_, path) = stores.resolve(location).map_err(ExecutionError::from)?;
        if location.ends_with('/') || path.as_ref().is_empty() {
            return Err(CommandError::usage(format!("--to {location}: expected a file, got a directory")));
        }
        let temp_dir = setup::create_scratch_dir("sheaf-result-")?;
        Ok(Some(Self { stores, location: location.to_owned(), temp_dir }))
    }

    /// Returns the local file to write the result to.
    pub fn local_file(&self) -> PathBuf {
        self.temp_dir.path().join("result")
    }

    /// Uploads the local file, replacing an existing object.
    pub async fn upload(self) -> Result<(), CommandError> {
        Ok(self.stores.put_file(&self.location, &self.local_file()).await.map_err(ExecutionError::from)?)
    }
}
