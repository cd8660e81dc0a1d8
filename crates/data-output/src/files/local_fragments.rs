//! Local fragments: a task that has all rows of an output keeps its fragments on its own disk, and uploads only the files.

use serde::{Deserialize, Serialize};
use sheaf_data_storage::scratch::{ScratchDir, default_temp_dir};
use sheaf_data_storage::stores::{StoreOptions, StoreRegistry};
use sheaf_errors::ExecutionError;

use super::assembly::FileAssembler;
use super::destination::{FileDestination, disk_error};
use super::fragments::{EncodedOutput, FragmentIndex, FragmentTarget};
use super::layout::FileLayout;
use crate::staging::StagedFile;

/// The place in which tasks stage the files of an output.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct StagingLocation {
    /// The staging directory.
    pub output_dir: String,
    /// The start of the files' final locations, if their uploads stay pending until the commit.
    pub upload_prefix: Option<String>,
}

/// A temporary directory for the fragments of one task.
pub struct LocalFragments {
    /// A registry that allows only the directory.
    pub stores: StoreRegistry,
    /// The directory, and the layout of the files.
    pub target: FragmentTarget,
    _scratch: ScratchDir,
}

impl LocalFragments {
    /// Creates the directory.
    pub fn new(layout: &FileLayout) -> Result<Self, ExecutionError> {
        let scratch = ScratchDir::new(None, "sheaf-write-").map_err(|error| disk_error(&default_temp_dir(), error))?;
        let stores = StoreRegistry::new(StoreOptions { local_roots: vec![scratch.path().to_owned()], ..Default::default() })?;
        let directory = scratch.path().to_string_lossy().into_owned();
        let target = FragmentTarget { directory, layout: layout.clone(), is_on_own_disk: true };
        Ok(Self { stores, target, _scratch: scratch })
    }

    /// Assembles the fragments, and returns the staged files.
    pub async fn assemble(
        self,
        fragments: Vec<FragmentIndex>,
        destination: &FileDestination,
    ) -> Result<Vec<StagedFile>, ExecutionError> {
        let output = EncodedOutput { layout: self.target.layout.clone(), fragments };
        FileAssembler::new(&self.stores, &self.target.directory, &output).assemble_all(destination).await
    }
}
