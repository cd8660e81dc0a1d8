//! Makes stage specifications available to workers, with paging of large file lists.
//!
//! A stage specification tells the workers what to compute, and includes the list of input files. The file list of a
//! large table is encoded once per job, in pages that all of its stages share. Workers fetch all these documents from the
//! coordinator by their hashes. They are only held in its memory, because another leader plans the stages again.

use std::sync::{Arc, Mutex, PoisonError};

use sheaf_data_shards::Dataset;
use sheaf_data_shards::paged_file_list::PageIndex;
use sheaf_data_storage::documents::{DocumentStore, HeldDocument};
use sheaf_errors::ExecutionError;

use super::StageSpecification;

/// Encodes the stage specifications of one job. It keeps the dataset of the latest stage, which the next one usually reads too.
#[derive(Default)]
pub struct StageSpecWriter(Mutex<Option<Arc<PagedDataset>>>);

/// The documents of a stage, which workers can fetch until this is dropped.
pub struct HeldStageSpec {
    /// The specification.
    pub spec: HeldDocument,
    _dataset: Option<Arc<PagedDataset>>,
}

/// A dataset whose file list has been encoded as pages.
struct PagedDataset {
    dataset: Dataset,
    fingerprint: String,
    /// The dataset's [`PageIndex`].
    index: HeldDocument,
    _pages: Vec<HeldDocument>,
}

impl StageSpecWriter {
    /// Encodes the documents that workers fetch for a stage.
    pub fn hold(&self, documents: &DocumentStore, spec: &StageSpecification) -> Result<HeldStageSpec, ExecutionError> {
        let hold_whole = |spec: &StageSpecification| Ok(HeldStageSpec { spec: documents.hold(spec)?, _dataset: None });
        // A specification can contain a large model, so it is copied only if it must be changed.
        let Some(index) = spec.dataset().and_then(PageIndex::plan) else { return hold_whole(spec) };
        let mut spec = spec.clone();
        let Some(dataset) = spec.dataset_mut() else { return hold_whole(&spec) };
        let mut latest = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let paged = match latest.take().filter(|latest| latest.dataset == *dataset) {
            Some(paged) => paged,
            None => Arc::new(PagedDataset::new(documents, dataset, index)?),
        };
        *latest = Some(Arc::clone(&paged));
        drop(latest);
        // Remove the file list from the specification. Store the fingerprint instead, because a worker cannot compute
        // it without the files.
        (dataset.files, dataset.units, dataset.origin) = (Vec::new(), Vec::new(), Some(paged.fingerprint.clone()));
        let spec = documents.hold(&StageSpecification::Paged { spec: Box::new(spec), index: paged.index.hash.clone() })?;
        Ok(HeldStageSpec { spec, _dataset: Some(paged) })
    }
}

impl PagedDataset {
    fn new(documents: &DocumentStore, dataset: &Dataset, mut index: PageIndex) -> Result<Self, ExecutionError> {
        let pages = dataset.files.chunks(index.files_per_page).map(|page| documents.hold(page)).collect::<Result<Vec<_>, _>>()?;
        index.pages = pages.iter().map(|page| page.hash.clone()).collect();
        Ok(Self { dataset: dataset.clone(), fingerprint: dataset.fingerprint(), index: documents.hold(&index)?, _pages: pages })
    }
}

impl StageSpecification {
    fn dataset(&self) -> Option<&Dataset> {
        match self {
            StageSpecification::Count { dataset }
            | StageSpecification::HashRows { dataset }
            | StageSpecification::Materialize { dataset, .. }
            | StageSpecification::WriteBlocks { dataset, .. }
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
            | StageSpecification::WriteBlocks { dataset, .. }
            | StageSpecification::Algorithm { dataset, .. }
            | StageSpecification::Write { dataset, .. } => Some(dataset),
            _ => None,
        }
    }
}
