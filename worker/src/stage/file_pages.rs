//! Fetches and caches the paged file lists of large tables, so that the stages of a job fetch each page once.
//!
//! A long file list is not embedded in the stage specification. It is split into *pages*, and an *index* lists them.
//! Both are fetched by content hash, so a worker loads only the pages that it needs.

use std::collections::VecDeque;
use std::sync::{Arc, Mutex, PoisonError};

use bytes::Bytes;
use futures::future::BoxFuture;
use sheaf_data_features::stage_spec::StageSpecification;
use sheaf_data_shards::Dataset;
use sheaf_data_shards::paged_file_list::{PageIndex, PageSource, StageDataset};
use sheaf_data_storage::error::DataError;
use sheaf_errors::ExecutionError;
use tonic::Status;

use crate::control_client::CoordinatorClient;
use crate::error::retryable;
use crate::exchange::{WorkerExchange, fetch};

/// The size limit of the cached pages and indexes. It holds the entries of about 150,000 files.
const CACHE_BYTES: usize = 32 << 20;

/// The pages and indexes that this worker has fetched.
#[derive(Debug)]
pub(crate) struct PageCache {
    client: CoordinatorClient,
    piece_bytes: usize,
    /// Documents with their hashes, least recently used first.
    documents: Mutex<VecDeque<(String, Bytes)>>,
}

/// The paged file list of a stage's dataset, if it has one.
pub(crate) struct StagePages(Option<(PageIndex, Arc<PageCache>)>);

impl StagePages {
    /// Attaches the file list to the stage's dataset.
    pub(crate) fn attach(self, dataset: Dataset) -> Result<StageDataset, ExecutionError> {
        Ok(match self.0 {
            Some((index, cache)) => StageDataset::from_pages(dataset, index, cache)?,
            None => Arc::new(dataset).into(),
        })
    }
}

impl PageCache {
    pub(crate) fn new(client: CoordinatorClient, piece_bytes: usize) -> Self {
        Self { client, piece_bytes, documents: Mutex::default() }
    }

    /// Unwraps a paged stage specification and fetches its index. Every worker needs the index, so it comes as a
    /// broadcast.
    pub(crate) async fn resolve(
        self: Arc<Self>,
        spec: StageSpecification,
        exchange: &WorkerExchange,
    ) -> Result<(StageSpecification, StagePages), ExecutionError> {
        let StageSpecification::Paged { spec, index } = spec else { return Ok((spec, StagePages(None))) };
        let bytes = self.get_or_fetch(&index, exchange.fetch_broadcast(&index, self.piece_bytes)).await;
        let bytes = bytes.map_err(|status| retryable(&format!("fetch the index of the file list: {}", status.message())))?;
        let index = serde_json::from_slice(&bytes)
            .map_err(|e| ExecutionError::internal(format!("read the index of the file list: {e}")))?;
        Ok((*spec, StagePages(Some((index, self)))))
    }

    async fn get_or_fetch(&self, hash: &str, fetch: impl Future<Output = Result<Bytes, Status>>) -> Result<Bytes, Status> {
        if let Some(bytes) = self.get(hash) {
            return Ok(bytes);
        }
        let bytes = fetch.await?;
        self.insert(hash, bytes.clone());
        Ok(bytes)
    }

    fn get(&self, hash: &str) -> Option<Bytes> {
        let mut documents = self.documents.lock().unwrap_or_else(PoisonError::into_inner);
        let position = documents.iter().position(|(cached, _)| cached == hash)?;
        let (hash, bytes) = documents.remove(position)?;
        documents.push_back((hash, bytes.clone()));
        Some(bytes)
    }

    fn insert(&self, hash: &str, bytes: Bytes) {
        let mut documents = self.documents.lock().unwrap_or_else(PoisonError::into_inner);
        // Concurrent stages may have fetched the same document.
        documents.retain(|(cached, _)| cached != hash);
        documents.push_back((hash.to_owned(), bytes));
        let mut total: usize = documents.iter().map(|(_, bytes)| bytes.len()).sum();
        while total > CACHE_BYTES
            && let Some((_, evicted)) = documents.pop_front()
        {
            total -= evicted.len();
        }
    }
}

impl PageSource for PageCache {
    /// Only one or two workers need a given page, so it comes straight from the coordinator.
    fn fetch<'a>(&'a self, hash: &'a str) -> BoxFuture<'a, Result<Bytes, DataError>> {
        Box::pin(async move {
            let page = self.get_or_fetch(hash, fetch::document(&self.client, hash, self.piece_bytes)).await;
            page.map_err(|status| DataError::unavailable("fetch", &format!("page {hash} of the file list"), status.message()))
        })
    }
}
