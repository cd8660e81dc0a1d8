//! The query directory: lets the codec, which gets only a plan, find what the scheduler knows about its query.

use std::collections::{HashMap, HashSet};
use std::sync::{Arc, Mutex, PoisonError, Weak};

use ballista_core::execution_plans::SortShuffleWriterExec;
use ballista_core::serde::protobuf::TaskStatus;
use ballista_core::serde::protobuf::task_status::Status;
use ballista_scheduler::state::execution_graph::ExecutionGraphBox;
use datafusion::common::{Result, internal_datafusion_err};

use crate::shuffle::block_sizes::BlockSizes;

/// The state of one submitted query. It is an extension of the query's session configuration.
#[derive(Debug, Default)]
pub(crate) struct QueryState {
    pub(crate) sizes: Arc<BlockSizes>,
    checked_stages: Mutex<HashSet<usize>>,
}

impl QueryState {
    /// Runs a check of a stage, unless one has passed before.
    pub(crate) fn check_once(&self, stage: usize, check: impl FnOnce() -> Result<()>) -> Result<()> {
        let lock = || self.checked_stages.lock().unwrap_or_else(PoisonError::into_inner);
        if !lock().contains(&stage) {
            check()?;
            lock().insert(stage);
        }
        Ok(())
    }
}

/// Moves the sizes of a hash shuffle's blocks from a task's report into the state of its query.
pub(crate) fn record_block_sizes(graph: &ExecutionGraphBox, report: &mut TaskStatus) {
    let (stage, task) = (report.stage_id as usize, report.task_id as usize);
    if let Some(Status::Successful(success)) = &mut report.status
        && graph.stages().get(&stage).is_some_and(|stage| stage.plan().is::<SortShuffleWriterExec>())
        && let Some(state) = graph.session_config().get_extension::<QueryState>()
    {
        state.sizes.take_from(stage, task, &mut success.partitions);
    }
}

/// The queries by ID, for as long as their execution graphs exist. Cheap to clone.
#[derive(Debug, Clone, Default)]
pub(crate) struct QueryDirectory(Arc<Mutex<HashMap<String, Weak<QueryState>>>>);

impl QueryDirectory {
    pub(crate) fn add(&self, query_id: &str) -> Arc<QueryState> {
        let state = Arc::default();
        let mut queries = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        queries.retain(|_, query| query.strong_count() > 0);
        queries.insert(query_id.to_owned(), Arc::downgrade(&state));
        state
    }

    pub(crate) fn find(&self, query_id: &str) -> Result<Arc<QueryState>> {
        let query = self.0.lock().unwrap_or_else(PoisonError::into_inner).get(query_id).and_then(Weak::upgrade);
        query.ok_or_else(|| internal_datafusion_err!("query {query_id} is not known"))
    }
}
