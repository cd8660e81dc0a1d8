//! Ad-hoc query execution: plans a query, runs it on the workers, and streams the result from them on demand.

use std::sync::Arc;

use arrow::array::RecordBatch;
use async_trait::async_trait;
use ballista_core::serde::scheduler::PartitionLocation;
use datafusion::common::DataFusionError;
use datafusion::physical_plan::ExecutionPlan;
use datafusion::prelude::SessionContext;
use futures::{StreamExt, TryStreamExt};
use sheaf_data_shards::query::planned_query::AdhocQueryPlan;
use sheaf_data_shards::query::{JOB_PATH, QueryProgress, QueryRequest, QueryRows, QueryRunner, RowStream};
use sheaf_data_storage::error::DataError;
use tokio::sync::watch;

use crate::scheduler::QueryKind;
use crate::shuffle::fetch::count_block_bytes;
use crate::shuffle::partition_count;
use crate::task_memory::MemoryMode;
use crate::tuning::QueryTuning;
use crate::{DistributedQueryRunner, config};

/// Maximum size in bytes of a result that is fetched eagerly instead of streamed.
const SMALL_RESULT_BYTES: usize = 4 << 20;

#[async_trait]
impl QueryRunner for DistributedQueryRunner {
    async fn run(&self, request: QueryRequest, progress: watch::Sender<QueryProgress>) -> Result<QueryRows, DataError> {
        let mut mode = self.initial_mode;
        loop {
            match self.run_attempt(&request, mode, &progress).await {
                Ok(rows) => return Ok(rows),
                Err(error) => mode = self.retry_mode(mode, error).await?,
            }
        }
    }

    async fn explain(&self, request: QueryRequest) -> Result<String, DataError> {
        let (context, query_plan, _) = self.plan_adhoc(&request, self.initial_mode, &mut |_| {}).await?;
        query_plan.explain(&context.state()).await
    }
}

impl DistributedQueryRunner {
    /// Plans the query, increasing the number of shuffle partitions until it suits the estimated data size.
    async fn plan_adhoc(
        &self,
        request: &QueryRequest,
        mode: MemoryMode,
        report: &mut (impl FnMut(QueryProgress) + Send),
    ) -> Result<(SessionContext, AdhocQueryPlan, Arc<dyn ExecutionPlan>), DataError> {
        let workers = self.wait_for_workers(report).await;
        let mut tuning = QueryTuning::new(&workers, mode, request.partitions, self.replication.adhoc_dir.clone());
        loop {
            let context = self.create_session(config::query_config(&tuning), request.now_ns);
            let query_plan = AdhocQueryPlan::plan(&context, &self.execution, request, JOB_PATH).await?;
            let physical = query_plan.create_physical_plan(&context.state()).await?;
            let required_partitions = partition_count::partitions(&physical, &tuning, &workers)
                .map_err(|e| sheaf_data_shards::query::to_data_error(&e))?;
            if request.partitions.is_some() || required_partitions <= tuning.partitions {
                return Ok((context, query_plan, physical));
            }
            tuning.partitions = required_partitions;
        }
    }

    /// Runs the query in one memory mode.
    async fn run_attempt(
        &self,
        request: &QueryRequest,
        mode: MemoryMode,
        progress: &watch::Sender<QueryProgress>,
    ) -> Result<QueryRows, DataError> {
        let mut report = |current: QueryProgress| _ = progress.send_replace(current);
        let (context, query_plan, physical) = self.plan_adhoc(request, mode, &mut report).await?;
        let (schema, warnings) = (Arc::new(query_plan.logical.schema().as_arrow().clone()), query_plan.warnings(request));
        let mut query = self.scheduler.submit(QueryKind::Adhoc, context, physical, &self.tracker, self.replication.delay).await?;
        let locations = query.wait(&mut report).await?;
        let batches = self.read_result(locations).await?;
        let result_schema = Arc::clone(&schema);
        let rows: RowStream = Box::pin(batches.map(move |batch| {
            // Keep the query, and thus its data on the workers, alive while the result is being read.
            let _query_guard = &query;
            RecordBatch::try_new(Arc::clone(&result_schema), batch?.columns().to_vec())
                .map_err(|e| DataError::internal("query result", e))
        }));
        Ok(QueryRows { schema, rows, warnings })
    }

    /// Returns the rows of a result in order.
    ///
    /// A small result is fetched eagerly. A large one is streamed at the client's pace.
    pub(super) async fn read_result(&self, mut locations: Vec<PartitionLocation>) -> Result<RowStream, DataError> {
        let is_small = locations.iter().map(count_block_bytes).fold(0, usize::saturating_add) <= SMALL_RESULT_BYTES;
        locations.sort_by_key(|location| (location.partition_id.partition_id, location.map_partition_id));
        let rows: RowStream = Box::pin(self.fetcher.read_blocks(locations, SMALL_RESULT_BYTES).map_err(lost_result_error));
        match is_small {
            true => Ok(Box::pin(futures::stream::iter(rows.try_collect::<Vec<_>>().await?).map(Ok))),
            false => Ok(rows),
        }
    }
}

fn lost_result_error(cause: DataFusionError) -> DataError {
    DataError::input("query", format!("part of the query result was lost with its worker; run the query again ({cause})"))
}
