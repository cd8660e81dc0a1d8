//! Stores stage specifications, with paging of large file lists.
//!
//! A stage specification tells the workers what to compute, and includes the list of input files. The file list of a
//! large table is stored once per job, in pages that all of its stages share. Pages are ordinary documents in the
//! content-addressed [`DocumentStore`]. Like stage specifications, they are retained while the job that wrote them
//! runs, and are garbage collected afterward.

use std::collections::HashSet;

use bytes::Bytes;
use futures::{StreamExt as _, TryStreamExt as _};
use serde::Serialize;
use sheaf_data_shards::Dataset;
use sheaf_data_shards::paged_file_list::PageIndex;
use sheaf_data_storage::documents::DocumentStore;
use sheaf_errors::ExecutionError;
use sheaf_numeric::canonical_json::hash_bytes;
use tokio::sync::Mutex;

use super::StageSpecification;

/// The number of pages that are written at once.
const CONCURRENT_PAGES: usize = 16;

/// Writes the stage specifications of one job.
#[derive(Default)]
pub struct StageSpecWriter(Mutex<WrittenPages>);

/// The state that lets a job skip the pages that it has already written.
#[derive(Default)]
struct WrittenPages {
    /// The pages and indexes that this job has written.
    hashes: HashSet<String>,
    /// The dataset of the latest stage, which the next one usually reads too.
    latest: Option<PagedDataset>,
}

/// A dataset whose file list has been written as pages.
struct PagedDataset {
    dataset: Dataset,
    fingerprint: String,
    /// The hash of the dataset's [`PageIndex`].
    index_hash: String,
}

impl StageSpecWriter {
    /// Stores the document that workers fetch for a stage, and returns its hash.
    pub async fn put(&self, documents: &DocumentStore, spec: &StageSpecification) -> Result<String, ExecutionError> {
        // A specification can contain a large model, so it is copied only if it must be changed.
        let Some(index) = spec.dataset().and_then(PageIndex::plan) else { return documents.put(spec).await };
        let mut spec = spec.clone();
        let Some(dataset) = spec.dataset_mut() else { return documents.put(&spec).await };
        let mut written_pages = self.0.lock().await;
        let paged = match written_pages.latest.take().filter(|latest| latest.dataset == *dataset) {
            Some(latest) => latest,
            None => written_pages.write(documents, dataset, index).await?,
        };
        // Remove the file list from the specification. Store the fingerprint instead, because a worker cannot compute
        // it without the files.
        (dataset.files, dataset.units, dataset.origin) = (Vec::new(), Vec::new(), Some(paged.fingerprint.clone()));
        let index = paged.index_hash.clone();
        written_pages.latest = Some(paged);
        drop(written_pages);
        documents.put(&StageSpecification::Paged { spec: Box::new(spec), index }).await
    }
}

impl WrittenPages {
    /// Writes those pages of a dataset that this job has not written, and then its index.
    async fn write(
        &mut self,
        documents: &DocumentStore,
        dataset: &Dataset,
        mut index: PageIndex,
    ) -> Result<PagedDataset, ExecutionError> {
        let pages = dataset.files.chunks(index.files_per_page).map(encode).collect::<Result<Vec<_>, _>>()?;
        index.pages = pages.iter().map(|(hash, _)| hash.clone()).collect();
        let (hash, bytes) = encode(&index)?;
        self.put_new(documents, pages).await?;
        self.put_new(documents, vec![(hash.clone(), bytes)]).await?;
        Ok(PagedDataset { dataset: dataset.clone(), fingerprint: dataset.fingerprint(), index_hash: hash })
    }

    /// Stores those of the `(hash, bytes)` documents that this job has not written yet.
    async fn put_new(&mut self, documents: &DocumentStore, encoded: Vec<(String, Bytes)>) -> Result<(), ExecutionError> {
        let mut puts = Vec::new();
        for (hash, bytes) in encoded.into_iter().filter(|(hash, _)| !self.hashes.contains(hash)) {
            puts.push(async move { documents.put_bytes(&hash, bytes).await.map(|()| hash) });
        }
        let mut puts = futures::stream::iter(puts).buffer_unordered(CONCURRENT_PAGES).boxed();
        while let Some(hash) = puts.try_next().await? {
            self.hashes.insert(hash);
        }
        Ok(())
    }
}

/// Returns the content hash and the bytes of a document.
fn encode<T: Serialize + ?Sized>(value: &T) -> Result<(String, Bytes), ExecutionError> {
    let bytes = Bytes::from(
        serde_json::to_vec(value).map_err(|e| ExecutionError::internal(format!("failed to serialize a file list: {e}")))?,
    );
    Ok((hash_bytes(&bytes), bytes))
}

impl StageSpecification {
    fn dataset(&self) -> Option<&Dataset> {
        match self {
            StageSpecification::Count { dataset }
            | StageSpecification::HashRows { dataset }
            | StageSpecification::Materialize { dataset, .. }
            | StageSpecification::Algorithm { dataset, .. }
            | StageSpecification::Write { dataset, .. } => Some(dataset),
            _ => None,
        }
    }

    fn dataset_mut(&mut self) -> Option<&mut Dataset> {
        match self {
            StageSpecification::Count { dataset }
            | StageSpecification::HashRows { dataset }
            | StageSpecification::Materialize { dataset, .. }
            | StageSpecification::Algorithm { dataset, .. }
            | StageSpecification::Write { dataset, .. } => Some(dataset),
            _ => None,
        }
    }
}
