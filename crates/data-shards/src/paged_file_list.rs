//! Paged file lists, which keep the stage specification (the task description that is sent to every worker) small. For
//! a table with many files, it contains a [`PageIndex`] instead of the list of files.
//!
//! The index has the row counts of all row groups, run-length encoded, because they determine the shard boundaries. The
//! [`PinnedFile`] entries (path and version) take about 200 bytes each. They are stored in pages, and a worker fetches
//! a page when it first opens one of its files.

use std::fmt::Debug;
use std::sync::Arc;

use bytes::Bytes;
use futures::future::BoxFuture;
use futures::{StreamExt, TryStreamExt};
use serde::{Deserialize, Serialize};
use sheaf_data_formats::source::LoadUnit;
use sheaf_data_storage::error::DataError;
use sheaf_data_storage::pin::{MAX_CONCURRENT_OPENS, PinnedFile};
use tokio::sync::OnceCell;

use crate::Dataset;

/// A dataset with at most this many files and row groups together stays inline in its stage specification. Inline
/// entries are sent to every worker in every stage, and more of them cost more than the requests for an index and a page.
const MAX_INLINE_ENTRIES: usize = 32;
/// The minimum number of files in a page, except in the last one.
const MIN_PAGE_FILES: usize = 128;
/// The maximum number of pages. It bounds the number of objects in the store, but still gives each of a hundred workers
/// several pages.
const MAX_PAGES: usize = 512;

/// The row groups of a dataset, and the pages of its files.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct PageIndex {
    /// The number of files in each page but the last.
    #[serde(rename = "page_files")]
    pub files_per_page: usize,
    /// The content hash of each page. A page is a JSON array of pinned files.
    pub pages: Vec<String>,
    /// For each file, the rows of its row groups before the filter, as runs of (rows, row groups).
    source_rows: Vec<Vec<(u64, usize)>>,
    /// For each row group, the rows that the filter keeps. It is absent if no row is dropped.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[serde(rename = "kept_rows")]
    filtered_rows: Option<Vec<u64>>,
    /// For delimited text, the position in its file at which each load unit ends.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    text_ends: Vec<u64>,
}

impl PageIndex {
    /// Returns the index of a dataset, with `pages` still empty, or `None` if the dataset stays inline in its stage
    /// specification.
    pub fn plan(dataset: &Dataset) -> Option<Self> {
        if dataset.files.len() + dataset.units.len() <= MAX_INLINE_ENTRIES {
            return None;
        }
        let mut source_rows: Vec<Vec<(u64, usize)>> = vec![Vec::new(); dataset.files.len()];
        for unit in &dataset.units {
            let runs = source_rows.get_mut(unit.file as usize)?;
            match runs.last_mut() {
                Some((rows, count)) if *rows == unit.source_rows => *count += 1,
                _ => runs.push((unit.source_rows, 1)),
            }
        }
        let is_filtered = dataset.units.iter().any(|unit| unit.rows != unit.source_rows);
        let filtered_rows = is_filtered.then(|| dataset.units.iter().map(|unit| unit.rows).collect());
        let files_per_page = dataset.files.len().div_ceil(MAX_PAGES).max(MIN_PAGE_FILES);
        let text_ends = dataset.units.iter().filter_map(|unit| unit.text).map(|[_, end]| end).collect();
        let index = Self { files_per_page, pages: Vec::new(), source_rows, filtered_rows, text_ends };
        // The index can only describe units that are all the row groups of their files, in order.
        (index.expand_units() == dataset.units).then_some(index)
    }

    /// Rebuilds the load units (one per row group) from the row counts.
    fn expand_units(&self) -> Vec<LoadUnit> {
        let mut units = Vec::new();
        for (file, runs) in (0..).zip(&self.source_rows) {
            let (mut first_row, mut text_start) = (0, 0);
            for (group, source_rows) in (0..).zip(runs.iter().flat_map(|&(rows, count)| std::iter::repeat_n(rows, count))) {
                let rows = self.filtered_rows.as_ref().and_then(|counts| counts.get(units.len()).copied()).unwrap_or(source_rows);
                let text = self.text_ends.get(units.len()).map(|end| [std::mem::replace(&mut text_start, *end), *end]);
                units.push(LoadUnit { file, group, first_row, source_rows, rows, text });
                first_row += source_rows;
            }
        }
        units
    }
}

/// A store from which the pages of a file list are fetched.
pub trait PageSource: Debug + Send + Sync {
    /// Returns the page with this content hash.
    fn fetch<'a>(&'a self, hash: &'a str) -> BoxFuture<'a, Result<Bytes, DataError>>;
}

/// The pinned files of a dataset, loaded page by page.
#[derive(Debug)]
struct PagedFiles {
    source: Arc<dyn PageSource>,
    files_per_page: usize,
    /// The content hash of each page, and its files once they have been fetched.
    pages: Vec<(String, OnceCell<Vec<PinnedFile>>)>,
}

impl PagedFiles {
    async fn load_page(&self, page: usize) -> Result<&[PinnedFile], DataError> {
        let (hash, files) = self.pages.get(page).ok_or_else(|| invalid_file_list(format!("page {page} does not exist")))?;
        let load =
            || async { serde_json::from_slice::<Vec<PinnedFile>>(&self.source.fetch(hash).await?).map_err(invalid_file_list) };
        files.get_or_try_init(load).await.map(Vec::as_slice)
    }
}

/// A dataset as a stage reads it, with its files either inline or in pages. It is cheap to clone.
#[derive(Debug, Clone)]
pub struct StageDataset {
    dataset: Arc<Dataset>,
    paged: Option<Arc<PagedFiles>>,
}

impl From<Arc<Dataset>> for StageDataset {
    fn from(dataset: Arc<Dataset>) -> Self {
        Self { dataset, paged: None }
    }
}

impl StageDataset {
    /// Combines a dataset whose `files` and `units` are empty with its page index. No page is fetched yet.
    pub fn from_pages(mut dataset: Dataset, index: PageIndex, source: Arc<dyn PageSource>) -> Result<Self, DataError> {
        dataset.validate()?;
        dataset.units = index.expand_units();
        if index.files_per_page == 0 || dataset.units.iter().any(|unit| unit.rows > unit.source_rows) {
            return Err(invalid_file_list("the page index is inconsistent"));
        }
        let pages = index.pages.into_iter().map(|hash| (hash, OnceCell::new())).collect();
        let paged = PagedFiles { source, files_per_page: index.files_per_page, pages };
        Ok(Self { dataset: Arc::new(dataset), paged: Some(Arc::new(paged)) })
    }

    /// Returns the dataset. Its `files` are empty if they are in pages.
    pub fn without_paged_files(&self) -> &Arc<Dataset> {
        &self.dataset
    }

    /// Returns the dataset with all of its files.
    pub async fn load_with_all_files(&self) -> Result<Dataset, DataError> {
        let mut dataset = Dataset::clone(&self.dataset);
        if let Some(paged) = &self.paged {
            let loads: Vec<_> = (0..paged.pages.len()).map(|page| paged.load_page(page)).collect();
            let mut pages = futures::stream::iter(loads).buffered(MAX_CONCURRENT_OPENS).boxed();
            while let Some(page) = pages.try_next().await? {
                dataset.files.extend_from_slice(page);
            }
        }
        Ok(dataset)
    }

    /// Validates the dataset before it is read. A paged dataset was already validated by [`Self::from_pages`].
    pub fn validate(&self) -> Result<(), DataError> {
        if self.paged.is_some() { Ok(()) } else { self.dataset.validate() }
    }

    /// Returns a file, after fetching its page if necessary.
    pub(crate) async fn load_file(&self, index: u32) -> Result<&PinnedFile, DataError> {
        if let Some(paged) = &self.paged {
            paged.load_page(index as usize / paged.files_per_page).await?;
        }
        self.find_loaded_file(index).ok_or_else(|| invalid_file_list(format!("file {index} does not exist")))
    }

    /// Returns a file, unless its page has not been fetched.
    pub(crate) fn find_loaded_file(&self, index: u32) -> Option<&PinnedFile> {
        let index = index as usize;
        let Some(paged) = &self.paged else { return self.dataset.files.get(index) };
        let (_, files) = paged.pages.get(index / paged.files_per_page)?;
        files.get()?.get(index % paged.files_per_page)
    }
}

fn invalid_file_list(message: impl ToString) -> DataError {
    DataError::internal("file list", message)
}
