//! Single-task execution of a job's small query.
//!
//! One task computes all rows and writes them as a single bucket, so there is no shuffle and nothing to replicate.

use std::sync::Arc;

use ballista_scheduler::scheduler_server::event::SubmitPlan;
use sheaf_dataflow::dataset::Dataset;
use sheaf_dataflow::error::DataError;
use sheaf_dataflow::plan::{Lone, Planned};
use sheaf_dataflow::query::{QueryProgress, failure};
use sheaf_dataflow::sink::Placing;

use super::Queries;
use super::bucket::{BucketExec, Buckets};
use super::notes::Notes;
use super::prepare::bits;
use super::shards::{ShardsExec, Writing};
use super::task_memory::{MemoryMode, task_bytes};
use crate::tuning::Tuning;

/// Minimum ratio of the task's memory to the number of bytes that the query reads.
const ROOM: usize = 8;

impl Queries {
    /// Runs the query as a single task and returns the dataset written under `area`.
    ///
    /// Returns `None` if the task has too little memory; the caller then runs the distributed plan. Output goes to a
    /// separate subdirectory because an earlier distributed attempt may have left buckets in `area`.
    pub(super) async fn alone(
        &self,
        (planned, lone): (&Planned, &Lone),
        area: &str,
        report: &mut (impl FnMut(QueryProgress) + Send),
    ) -> Result<Option<Dataset>, DataError> {
        let (from, task_bytes) = (&planned.dataset, task_bytes(&self.workers(report).await));
        if lone.bytes > task_bytes / ROOM {
            return Ok(None);
        }
        let (area, by) = (format!("{}/whole", area.trim_end_matches('/')), Placing::of(from));
        let rows = BucketExec::try_new(Arc::clone(&lone.plan), Buckets { by: by.clone(), bits: 0, done: Vec::new() });
        let writing = Writing { area: area.clone(), by, shard_rows: from.shard_rows, whole: Some(bits(from)) };
        let plan = SubmitPlan::Physical(Arc::new(ShardsExec::new(Arc::new(rows.map_err(|e| failure(&e))?), writing)));
        let session = self.session(planned, &Tuning { partitions: 1, task_bytes, mode: MemoryMode::HashJoins, copies: None });
        // Hold back the final progress report until the row count has been read from the commit marker.
        let begun = |progress: QueryProgress| {
            if progress.stages_done == 0 {
                report(progress);
            }
        };
        match self.scheduler.submit("prepare", session, &plan, &self.sight).await?.wait(begun).await {
            Err(DataError::Memory { message, .. }) => {
                tracing::info!(why = message, "the query needs more memory than one task has; running the distributed plan instead");
                return Ok(None);
            }
            ended => ended?,
        };
        let dataset = self.dataset(from, &area, &Notes::new(&self.stores, &area).all().await?).await?;
        self.sight.lock().written_alone(dataset.rows());
        report(QueryProgress { stages: 1, stages_done: 1, tasks: 1, tasks_done: 1 });
        Ok(Some(dataset))
    }
}
