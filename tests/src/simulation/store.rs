//! The simulated object store, which all coordinators share. It applies every write that reaches it, whoever sent it.

use std::collections::BTreeMap;

use sheaf_cluster_scheduler::JobId;

use super::rng::{FNV_OFFSET_BASIS, SeededRng, fnv};
use super::time::MS;

/// A change to the store.
#[derive(Debug, Clone)]
pub(super) enum StoreWrite {
    /// Writes a content-addressed document.
    PutDocument(String),
    /// Writes or overwrites a temporary file of a job: a checkpoint or its running log.
    PutFile { job: JobId, name: String, bytes: Vec<u8> },
    /// Deletes one temporary file of a job.
    DeleteFile { job: JobId, name: String },
    /// Deletes all temporary files of a job.
    DeleteAllFiles { job: JobId },
    /// Records the model version that a job is about to create.
    ClaimVersion { job: JobId, version: usize },
    /// Creates a model version with put-if-absent.
    CreateVersion { job: JobId, version: usize },
}

/// The documents, the jobs' temporary files and the model registry.
#[derive(Debug)]
pub(super) struct SimObjectStore {
    rng: SeededRng,
    /// The documents by content hash.
    pub documents: BTreeMap<String, String>,
    /// The temporary files by job and name.
    pub files: BTreeMap<JobId, BTreeMap<String, Vec<u8>>>,
    /// The model version that each job has claimed.
    pub claims: BTreeMap<JobId, usize>,
    /// The job that published each model version.
    pub versions: Vec<JobId>,
}

/// Returns the hash under which content is stored.
pub(super) fn hash_content(bytes: &[u8]) -> String {
    format!("{:016x}", fnv(FNV_OFFSET_BASIS, bytes))
}

impl SimObjectStore {
    pub fn new(rng: SeededRng) -> Self {
        Self { rng, documents: BTreeMap::new(), files: BTreeMap::new(), claims: BTreeMap::new(), versions: Vec::new() }
    }

    /// Applies a write atomically.
    pub fn apply(&mut self, write: StoreWrite) {
        match write {
            StoreWrite::PutDocument(document) => {
                self.documents.insert(hash_content(document.as_bytes()), document);
            }
            StoreWrite::PutFile { job, name, bytes } => {
                self.files.entry(job).or_default().insert(name, bytes);
            }
            StoreWrite::DeleteFile { job, name } => {
                if let Some(files) = self.files.get_mut(&job) {
                    files.remove(&name);
                }
            }
            StoreWrite::DeleteAllFiles { job } => {
                self.files.remove(&job);
            }
            StoreWrite::ClaimVersion { job, version } => {
                self.claims.insert(job, version);
            }
            StoreWrite::CreateVersion { job, version } => {
                if version == self.versions.len() {
                    self.versions.push(job);
                }
            }
        }
    }

    /// Returns a checkpoint, or `None` if it is missing or does not match the hash that its name starts with.
    pub fn read_checkpoint(&self, job: &JobId, name: &str) -> Option<Vec<u8>> {
        self.files.get(job)?.get(name).filter(|bytes| name.starts_with(&hash_content(bytes))).cloned()
    }

    /// Corrupts a file by flipping one bit.
    pub fn corrupt(&mut self, job: &JobId, name: &str) {
        if let Some(bytes) = self.files.get_mut(job).and_then(|files| files.get_mut(name)) {
            match bytes.first_mut() {
                Some(byte) => *byte ^= 1,
                None => bytes.push(0),
            }
        }
    }

    /// Returns the random duration of one operation, in microseconds.
    pub fn delay(&mut self) -> u64 {
        MS + self.rng.below(30 * MS)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn corrupted_checkpoints_are_detected() {
        let (mut store, job) = (SimObjectStore::new(SeededRng::new(1, "store")), JobId::from("a"));
        let name = format!("{}-7", hash_content(&[1, 2, 3]));
        store.apply(StoreWrite::PutFile { job: job.clone(), name: name.clone(), bytes: vec![1, 2, 3] });
        assert_eq!(store.read_checkpoint(&job, &name), Some(vec![1, 2, 3]));
        store.corrupt(&job, &name);
        assert_eq!(store.read_checkpoint(&job, &name), None);
    }

    #[test]
    fn an_existing_version_is_not_replaced() {
        let mut store = SimObjectStore::new(SeededRng::new(1, "store"));
        for (job, version) in [("a", 0), ("b", 0), ("b", 1), ("a", 0)] {
            store.apply(StoreWrite::CreateVersion { job: job.into(), version });
        }
        assert_eq!(store.versions, [JobId::from("a"), JobId::from("b")]);
    }
}
