//! Ad-hoc query execution: plans a query, runs it on the workers, and streams the result from them on demand.
//!
//! Shuffle data is not replicated, so a query restarts if a worker that holds some of it is lost before the query
//! finishes.

use std::sync::Arc;

use arrow::array::RecordBatch;
use async_trait::async_trait;
use ballista_core::client_pool::BallistaClientPool;
use ballista_core::serde::scheduler::{PartitionLocation, ShuffleLayout};
use ballista_core::utils::GrpcClientConfig;
use datafusion::physical_plan::{ExecutionPlan, SendableRecordBatchStream};
use datafusion::prelude::SessionContext;
use futures::{StreamExt, TryStreamExt};
use sheaf_dataset::query::planned_query::AdhocQueryPlan;
use sheaf_dataset::query::{JOB_PATH, QueryProgress, QueryRequest, QueryRows, QueryRunner, RowStream};
use sheaf_storage::error::DataError;
use tokio::sync::{broadcast, watch};

use super::scheduler::RunningQuery;
use super::task_memory::MemoryMode;
use super::{DistributedQueryRunner, config, parse_task_error};
use crate::shuffle::fetch_proxy::FetchProxyPool;
use crate::shuffle::partition_count;
use crate::tuning::QueryTuning;

/// Maximum number of attempts for one query.
const MAX_ATTEMPTS: usize = 10;
/// Maximum size in bytes of a result that is fetched eagerly instead of streamed.
const SMALL_RESULT_BYTES: u64 = 4 << 20;
/// Number of partitions of a small result that are fetched concurrently.
///
/// For a large result, at most one partition is open besides the one being read, because each takes half of the
/// connection's flow-control window.
const CONCURRENT_FETCHES: usize = 4;

#[async_trait]
impl QueryRunner for DistributedQueryRunner {
    async fn run(&self, request: QueryRequest, progress: watch::Sender<QueryProgress>) -> Result<QueryRows, DataError> {
        let mut mode = self.initial_mode;
        for _ in 0..MAX_ATTEMPTS {
            match self.run_attempt(&request, mode, &progress).await {
                Ok(Some(rows)) => return Ok(rows),
                // Shuffle data was lost with a worker, so run the query again.
                Ok(None) => {}
                Err(error) => mode = self.retry_mode(mode, error).await?,
            }
        }
        Err(DataError::internal("query", format!("workers were lost during each of {MAX_ATTEMPTS} attempts")))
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
        let mut tuning = QueryTuning::new(&workers, mode, request.partitions, None);
        loop {
            let context = self.create_session(config::query_config(&tuning), request.now_ns);
            let query_plan = AdhocQueryPlan::plan(&context, &self.execution, request, JOB_PATH).await?;
            let physical = query_plan.create_physical_plan(&context.state()).await?;
            let required_partitions =
                partition_count::partitions(&physical, &tuning, &workers).map_err(|e| sheaf_dataset::query::to_data_error(&e))?;
            if request.partitions.is_some() || required_partitions <= tuning.partitions {
                return Ok((context, query_plan, physical));
            }
            tuning.partitions = required_partitions;
        }
    }

    /// Runs the query once. Returns `None` if shuffle data was lost with a worker.
    async fn run_attempt(
        &self,
        request: &QueryRequest,
        mode: MemoryMode,
        progress: &watch::Sender<QueryProgress>,
    ) -> Result<Option<QueryRows>, DataError> {
        self.tracker.lock().losses.check()?;
        let mut report = |current: QueryProgress| _ = progress.send_replace(current);
        let mut losses = self.scheduler.subscribe_losses();
        let (context, query_plan, physical) = self.plan_adhoc(request, mode, &mut report).await?;
        let (schema, warnings) = (Arc::new(query_plan.logical.schema().as_arrow().clone()), query_plan.warnings(request));
        let mut query = self.scheduler.submit_adhoc(context, physical, &self.tracker).await?;
        let Some(locations) = wait_unless_data_is_lost(&mut query, &mut losses, &mut report).await? else { return Ok(None) };
        let batches = self.read_result(locations).await?;
        let result_schema = Arc::clone(&schema);
        let rows: RowStream = Box::pin(batches.map(move |batch| {
            // Keep the query, and thus its data on the workers, alive while the result is being read.
            let _query_guard = &query;
            RecordBatch::try_new(Arc::clone(&result_schema), batch?.columns().to_vec())
                .map_err(|e| DataError::internal("query result", e))
        }));
        Ok(Some(QueryRows { schema, rows, warnings }))
    }

    /// Returns the rows of a result in order.
    ///
    /// A small result is fetched eagerly. A large one is streamed at the client's pace. It gets its own connections,
    /// because unread data fills a connection's flow-control window when the client pauses.
    async fn read_result(&self, locations: Vec<PartitionLocation>) -> Result<RowStream, DataError> {
        let bytes = locations.iter().map(|l| l.partition_stats.num_bytes().unwrap_or(u64::MAX)).fold(0, u64::saturating_add);
        let is_small = bytes <= SMALL_RESULT_BYTES;
        let proxies = if is_small { self.fetch_proxies.clone() } else { self.fetch_proxies.with_separate_connections() };
        let partitions = futures::stream::iter(sort_locations(locations)).map(move |location| {
            let proxies = proxies.clone();
            async move { fetch_result_partition(proxies, location).await }
        });
        let rows: RowStream = Box::pin(partitions.buffered(if is_small { CONCURRENT_FETCHES } else { 1 }).try_flatten());
        match is_small {
            true => Ok(Box::pin(futures::stream::iter(rows.try_collect::<Vec<_>>().await?).map(Ok))),
            false => Ok(rows),
        }
    }
}

/// Waits for a query to end. Returns `None` if a worker that holds its shuffle data is lost first.
///
/// Tasks that were still running on a lost worker are retried without restarting the query.
async fn wait_unless_data_is_lost(
    query: &mut RunningQuery,
    losses: &mut broadcast::Receiver<String>,
    report: &mut (impl FnMut(QueryProgress) + Send),
) -> Result<Option<Vec<PartitionLocation>>, DataError> {
    loop {
        let lost_worker = tokio::select! {
            done = query.wait(&mut *report) => return done.map(Some),
            lost_worker = losses.recv() => lost_worker,
        };
        match lost_worker {
            Ok(worker) if !query.has_data_on(&worker).await => {}
            // An error means that notifications were missed, so assume that data was lost.
            Ok(_) | Err(_) => return Ok(None),
        }
    }
}

/// Sorts result locations by partition, then by the task that wrote them.
fn sort_locations(mut locations: Vec<PartitionLocation>) -> Vec<PartitionLocation> {
    locations.sort_by_key(|location| (location.partition_id.partition_id, location.map_partition_id));
    locations
}

/// Fetches one partition of a query's result from the worker that holds it.
async fn fetch_result_partition(proxies: FetchProxyPool, location: PartitionLocation) -> Result<RowStream, DataError> {
    let lost_error = |e: String| {
        DataError::input("query", format!("part of the query result was lost with its worker; run the query again ({e})"))
    };
    let executor = &location.executor_meta;
    let client = proxies.acquire(&executor.host, executor.port, &GrpcClientConfig::default(), None).await;
    let mut client = client.map_err(|e| lost_error(e.to_string()))?;
    let layout = if location.is_sort_shuffle { ShuffleLayout::Sort } else { ShuffleLayout::Passthrough };
    // Passing `false` for `flight_transport` fetches raw blocks instead of Flight record batches.
    let rows: Result<SendableRecordBatchStream, _> =
        client.fetch_partition(&executor.id, &location.partition_id, location.file_id, layout, false).await;
    Ok(Box::pin(rows.map_err(|e| lost_error(e.to_string()))?.map(move |batch| {
        // Keep the connection open until all rows have been read.
        let _connection_guard = &proxies;
        batch.map_err(|e| parse_task_error(&e.to_string()))
    })))
}
