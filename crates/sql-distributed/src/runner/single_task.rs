//! Single-task execution of a job's small query.
//!
//! One task computes and writes all rows, so there is no shuffle and nothing to replicate.

use std::sync::Arc;

use sheaf_data_shards::buckets::bucket::{BucketExec, BucketSpec};
use sheaf_data_shards::buckets::commit_markers::CommitMarkerStore;
use sheaf_data_shards::buckets::shard_writer::{ShardWriterOptions, ShardsExec};
use sheaf_data_shards::plan::{DatasetPlan, SingleTaskPlan};
use sheaf_data_shards::query::{QueryProgress, to_data_error};
use sheaf_data_storage::error::DataError;

use super::prepare::PreparedRows;
use crate::DistributedQueryRunner;
use crate::scheduler::QueryKind;
use crate::task_memory::{MemoryMode, task_bytes};
use crate::tuning::QueryTuning;

/// Minimum ratio of the task's memory to the number of bytes that the query reads.
const MIN_MEMORY_RATIO: usize = 8;

impl DistributedQueryRunner {
    /// Runs the query as a single task, with the buckets and the writer of the distributed plan.
    ///
    /// Returns `None` if the task has too little memory; the caller then runs the distributed plan.
    pub(crate) async fn run_single_task(
        &self,
        (dataset_plan, single_task): (&DatasetPlan, &SingleTaskPlan),
        mut buckets: BucketSpec,
        mut writer: ShardWriterOptions,
        report: &mut (impl FnMut(QueryProgress) + Send),
    ) -> Result<Option<PreparedRows>, DataError> {
        let (input, task_bytes) = (&dataset_plan.dataset, task_bytes(&self.wait_for_workers(report).await));
        if single_task.bytes > task_bytes / MIN_MEMORY_RATIO {
            return Ok(None);
        }
        // Shards become one bucket, in a directory of its own, because a distributed attempt may have committed others. The
        // buckets of an output affect its bytes, so they stay.
        if writer.output.is_none() {
            writer.output_dir = format!("{}/whole", writer.output_dir.trim_end_matches('/'));
            writer.single_task_bucket_bits = Some(std::mem::take(&mut buckets.bits));
        }
        // The rows are few, so writing them again costs less than looking for an earlier attempt.
        writer.repeats_commits = true;
        let bits = buckets.bits;
        let bucketed = BucketExec::try_new(Arc::clone(&single_task.plan), buckets).map_err(|e| to_data_error(&e))?;
        let plan = Arc::new(ShardsExec::new(Arc::new(bucketed), writer.clone()));
        let session = self
            .session(dataset_plan, &QueryTuning { partitions: 1, task_bytes, mode: MemoryMode::HashJoins, replica_dir: None });
        let submission = self.scheduler.submit(QueryKind::Job, session, plan, &self.tracker, self.replication.delay);
        match submission.await?.wait(report).await {
            Err(DataError::Memory { message, .. }) => {
                tracing::info!(
                    reason = message,
                    "the query needs more memory than one task has; running the distributed plan instead"
                );
                return Ok(None);
            }
            result => result?,
        };
        let markers = CommitMarkerStore::new(&self.execution.stores, &writer.output_dir).read_buckets(bits).await?;
        self.collect_buckets(input, &writer, &markers).await.map(Some)
    }
}
