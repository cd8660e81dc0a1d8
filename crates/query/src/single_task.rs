//! Single-task execution of a job's small query.
//!
//! One task computes all rows and writes them as a single bucket (the unit that the shard writer commits), so there is
//! no shuffle and nothing to replicate.

use std::sync::Arc;

use sheaf_dataset::Dataset;
use sheaf_dataset::plan::{DatasetPlan, SingleTaskPlan};
use sheaf_dataset::query::{QueryProgress, to_data_error};
use sheaf_dataset::sink::RowOrdering;
use sheaf_storage::error::DataError;

use super::DistributedQueryRunner;
use super::bucket::{BucketExec, BucketSpec};
use super::commit_markers::CommitMarkerStore;
use super::prepare::dataset_bucket_bits;
use super::shard_writer::{ShardWriterOptions, ShardsExec};
use super::task_memory::{MemoryMode, task_bytes};
use crate::tuning::QueryTuning;

/// Minimum ratio of the task's memory to the number of bytes that the query reads.
const MIN_MEMORY_RATIO: usize = 8;

impl DistributedQueryRunner {
    /// Runs the query as a single task and returns the dataset written under `output_dir`.
    ///
    /// Returns `None` if the task has too little memory; the caller then runs the distributed plan. Output goes to a
    /// separate subdirectory because an earlier distributed attempt may have left buckets in `output_dir`.
    pub(super) async fn run_single_task(
        &self,
        (dataset_plan, single_task): (&DatasetPlan, &SingleTaskPlan),
        output_dir: &str,
        report: &mut (impl FnMut(QueryProgress) + Send),
    ) -> Result<Option<Dataset>, DataError> {
        let (input, task_bytes) = (&dataset_plan.dataset, task_bytes(&self.wait_for_workers(report).await));
        if single_task.bytes > task_bytes / MIN_MEMORY_RATIO {
            return Ok(None);
        }
        // The subdirectory is named `whole` because its one bucket holds the whole result.
        let (output_dir, ordering) = (format!("{}/whole", output_dir.trim_end_matches('/')), RowOrdering::for_dataset(input));
        let bucketed = BucketExec::try_new(
            Arc::clone(&single_task.plan),
            BucketSpec { ordering: ordering.clone(), bits: 0, committed: Vec::new() },
        );
        let options = ShardWriterOptions {
            output_dir: output_dir.clone(),
            ordering,
            shard_rows: input.shard_rows,
            single_task_bucket_bits: Some(dataset_bucket_bits(input)),
        };
        let plan = Arc::new(ShardsExec::new(Arc::new(bucketed.map_err(|e| to_data_error(&e))?), options));
        let session = self
            .session(dataset_plan, &QueryTuning { partitions: 1, task_bytes, mode: MemoryMode::HashJoins, replica_dir: None });
        // Hold back the final progress report until the row count has been read from the commit marker.
        let report_unfinished = |progress: QueryProgress| {
            if progress.stages_done == 0 {
                report(progress);
            }
        };
        match self.scheduler.submit("prepare", session, plan, &self.tracker).await?.wait(report_unfinished).await {
            Err(DataError::Memory { message, .. }) => {
                tracing::info!(
                    reason = message,
                    "the query needs more memory than one task has; running the distributed plan instead"
                );
                return Ok(None);
            }
            result => result?,
        };
        let dataset = self
            .dataset_from_markers(
                input,
                &output_dir,
                &CommitMarkerStore::new(&self.execution.stores, &output_dir).read_all().await?,
            )
            .await?;
        self.tracker.lock().record_single_task_rows(dataset.rows());
        report(QueryProgress { stages: 1, stages_done: 1, tasks: 1, tasks_done: 1 });
        Ok(Some(dataset))
    }
}
