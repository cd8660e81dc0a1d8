//! The blob store of algorithms and models ([`BlobStore`]), on top of the cluster's store.
//!
//! The parts of a model are content-addressed documents. They are memory-mapped for scoring, so a model need not fit in
//! memory. Intermediate results and the models of trials are kept in the job's directory, and are removed with it.

use std::fs::File;
use std::path::Path;
use std::sync::Arc;

use serde::{Deserialize, Serialize};
use sheaf_data_storage::checksum;
use sheaf_data_storage::documents::{DocumentStore, join};
use sheaf_data_storage::error::DataError;
use sheaf_data_storage::scratch::{ScratchDir, default_temp_dir};
use sheaf_data_storage::stores::{StoreRegistry, is_remote};
use sheaf_errors::{ExecutionError, LearnError, UserCodeError};
use sheaf_learn_core::blob::{BlobData, BlobStore, SharedBlobStore};
use sheaf_model_spec::user_code::UserCodeRunner;
use sheaf_numeric::canonical_json::hash_bytes;
use tokio::runtime::Handle;

/// The places where a stage reads and writes blobs.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct BlobLocations {
    /// The root of the store.
    pub store: String,
    /// The job's temporary directory.
    pub job_directory: String,
    /// The number of the stage.
    pub stage: u32,
    /// Whether the stage trains the job's final model, whose parts outlive the job.
    pub keeps_model: bool,
}

impl BlobLocations {
    /// Opens the blob store of a stage. Its I/O runs on `runtime`, which must be multi-threaded.
    pub fn open(&self, stores: &StoreRegistry, user_code: UserCodeRunner, runtime: Handle) -> SharedBlobStore {
        let documents = DocumentStore::new(stores.clone(), &self.store);
        Arc::new(StoredBlobs { documents, user_code, stage: Some(self.clone()), runtime })
    }
}

/// Opens a store that reads the parts of stored models, on the current runtime.
pub(crate) fn open_model_parts(documents: &DocumentStore, user_code: UserCodeRunner) -> SharedBlobStore {
    Arc::new(StoredBlobs { documents: documents.clone(), user_code, stage: None, runtime: Handle::current() })
}

struct StoredBlobs {
    documents: DocumentStore,
    user_code: UserCodeRunner,
    stage: Option<BlobLocations>,
    runtime: Handle,
}

impl StoredBlobs {
    /// Waits for I/O from synchronous code, which may itself run on a thread of the runtime.
    fn wait_for<T>(&self, operation: impl Future<Output = Result<T, ExecutionError>>) -> Result<T, LearnError> {
        tokio::task::block_in_place(|| self.runtime.block_on(operation)).map_err(|error| match error.own && error.retry {
            // Only the parts of a user's module are copied to the disk.
            true => LearnError::UserCode(UserCodeError::DiskFailed(error.message)),
            false => LearnError::Storage(error.message),
        })
    }

    fn locate_stage(&self) -> Result<String, ExecutionError> {
        let locations = self.stage.as_ref().ok_or_else(|| ExecutionError::internal("only a stage has intermediate results"))?;
        Ok(join(&locations.job_directory, &format!("stage-{}", locations.stage)))
    }

    fn locate_temporary(&self, name: &str) -> Result<String, ExecutionError> {
        Ok(join(&self.locate_stage()?, name))
    }

    fn open_trial_documents(&self) -> Option<DocumentStore> {
        let locations = self.stage.as_ref().filter(|locations| !locations.keeps_model)?;
        Some(DocumentStore::new(self.documents.stores().clone(), &locations.job_directory))
    }
}

impl BlobStore for StoredBlobs {
    fn user_code(&self) -> UserCodeRunner {
        self.user_code.clone()
    }

    fn write_temporary(&self, name: &str, bytes: Vec<u8>) -> Result<(), LearnError> {
        self.wait_for(async {
            let (location, sealed) = (self.locate_temporary(name)?, checksum::seal(name, bytes));
            Ok(self.documents.stores().put_atomic(&location, sealed).await?)
        })
    }

    fn read_temporary(&self, name: &str) -> Result<BlobData, LearnError> {
        self.wait_for(async {
            let location = self.locate_temporary(name)?;
            let sealed = self.documents.stores().get(&location).await?;
            let corrupt = || ExecutionError::internal(format!("{location} does not match its checksum; run the job again"));
            Ok(Box::new(checksum::unseal(name, &sealed).ok_or_else(corrupt)?) as BlobData)
        })
    }

    fn remove_temporaries(&self, is_expired: &dyn Fn(&str) -> bool) -> Result<(), LearnError> {
        let directory = self.name_stage()?;
        self.wait_for(async {
            let mut locations = self.documents.stores().list(&directory).await?;
            locations.retain(|location| location.rsplit_once('/').is_some_and(|(_, name)| is_expired(name)));
            Ok(self.documents.stores().delete_all(locations).await?)
        })
    }

    fn name_stage(&self) -> Result<String, LearnError> {
        self.locate_stage().map_err(|error| LearnError::Storage(error.message))
    }

    fn write_model_part(&self, bytes: Vec<u8>) -> Result<String, LearnError> {
        let (hash, trial_documents) = (hash_bytes(&bytes), self.open_trial_documents());
        self.wait_for(trial_documents.as_ref().unwrap_or(&self.documents).put_bytes(&hash, bytes.into()))?;
        Ok(hash)
    }

    fn read_model_part(&self, hash: &str) -> Result<BlobData, LearnError> {
        self.wait_for(async {
            match self.open_trial_documents() {
                Some(trial_documents) if trial_documents.contains(hash).await? => map_document(&trial_documents, hash).await,
                _ => map_document(&self.documents, hash).await,
            }
        })
    }
}

/// Maps a document into memory and verifies its hash. A remote one is downloaded to a temporary file first.
async fn map_document(documents: &DocumentStore, hash: &str) -> Result<BlobData, ExecutionError> {
    let (stores, location) = (documents.stores(), documents.location(hash)?);
    let read_error = |error: std::io::Error| ExecutionError::internal(format!("read the model's part {location}: {error}"));
    // SAFETY: documents are immutable. A writer replaces one by renaming another file, which leaves the mapping intact.
    let map = |path: &Path| File::open(path).and_then(|file| unsafe { memmap2::Mmap::map(&file) }).map_err(read_error);
    let mapped = if is_remote(&location) {
        // The mapping keeps the file's content after the directory is removed.
        let scratch = ScratchDir::new(None, "sheaf-model-part-");
        let scratch = scratch.map_err(|error| DataError::spill("create a directory", &default_temp_dir(), &error))?;
        let path = scratch.path().join(hash);
        stores.get_file(&location, &path).await?;
        map(&path)?
    } else {
        map(&stores.resolve_local_path(&location)?)?
    };
    if hash_bytes(&mapped) != hash {
        return Err(ExecutionError::internal(format!("document {hash} is corrupt: its content does not match its hash")));
    }
    Ok(Box::new(mapped))
}
