//! Document lookup for workers, which fetch the stage specifications of all namespaces by hash alone.
//!
//! Workers are trusted, and request only hashes that a job's driver has sent them. Clients have no such lookup.

use std::sync::PoisonError;

use sheaf_cluster_scheduler::id::JobId;
use sheaf_data_storage::documents::DocumentStore;

use crate::context::{CoordinatorContext, NamespaceScopes};

/// Makes the documents of a running job available to workers until it is dropped.
pub struct SharedDocuments {
    scopes: NamespaceScopes,
    job: JobId,
}

/// Lets workers fetch the documents of a job's context. Those of the shared store are always available.
pub fn share_documents(context: &CoordinatorContext, job: &JobId) -> SharedDocuments {
    if context.namespace().is_some() {
        let mut running = context.scopes.running_documents.lock().unwrap_or_else(PoisonError::into_inner);
        running.insert(job.clone(), context.documents.clone());
    }
    SharedDocuments { scopes: context.scopes.clone(), job: job.clone() }
}

impl Drop for SharedDocuments {
    fn drop(&mut self) {
        self.scopes.running_documents.lock().unwrap_or_else(PoisonError::into_inner).remove(&self.job);
    }
}

/// Returns the document store from which to serve a worker's request: that of a running job if it has the document,
/// otherwise the shared one.
pub async fn find_worker_documents(context: &CoordinatorContext, hash: &str) -> DocumentStore {
    let running: Vec<DocumentStore> =
        context.scopes.running_documents.lock().unwrap_or_else(PoisonError::into_inner).values().cloned().collect();
    select_store(&context.unscoped().documents, &running, hash).await.clone()
}

async fn select_store<'a>(shared: &'a DocumentStore, running: &'a [DocumentStore], hash: &str) -> &'a DocumentStore {
    // Most documents are small and have just been written, so a cache tells where they are without any request.
    if let Some(documents) = running.iter().chain([shared]).find(|documents| documents.is_cached(hash)) {
        return documents;
    }
    let mut failed = None;
    for documents in running {
        match documents.contains(hash).await {
            Ok(true) => return documents,
            Ok(false) => {}
            Err(_) => failed = Some(documents),
        }
    }
    // If no store is known to have the document, read from one that failed, so that the worker receives its error.
    match failed {
        Some(documents) if shared.contains(hash).await == Ok(false) => documents,
        _ => shared,
    }
}

#[cfg(test)]
#[expect(clippy::unwrap_used, reason = "tests")]
mod tests {
    use sheaf_data_storage::stores::{StoreOptions, StoreRegistry};

    use super::*;

    #[tokio::test]
    async fn a_document_is_found_in_the_store_of_any_running_job() {
        let directory = tempfile::tempdir().unwrap();
        let options = StoreOptions { local_roots: vec![directory.path().to_owned()], ..StoreOptions::default() };
        let stores = StoreRegistry::new(options).unwrap();
        let open = |name: &str| DocumentStore::new(stores.clone(), format!("{}/{name}", directory.path().display()));
        let (shared, running) = (open("shared"), [open("a"), open("b")]);
        for name in ["shared", "a", "b"] {
            let hash = open(name).put(&name).await.unwrap();
            // The first iteration fills the cache that the second one uses.
            for _ in 0..2 {
                assert_eq!(select_store(&shared, &running, &hash).await.get::<String>(&hash).await.unwrap(), name);
            }
        }
        let hash = open("idle").put(&"idle").await.unwrap();
        assert!(select_store(&shared, &running, &hash).await.get_bytes(&hash).await.is_err());
    }
}
