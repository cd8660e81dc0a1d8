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
use ballista_scheduler::scheduler_server::event::SubmitPlan;
use datafusion::physical_plan::{ExecutionPlan, SendableRecordBatchStream};
use datafusion::prelude::SessionContext;
use futures::{StreamExt, TryStreamExt};
use tokio::sync::{broadcast, watch};

use super::config;
use super::relay::Relays;
use super::scheduler::Query;
use super::task_memory::MemoryMode;
use super::{Queries, blocks, failure};
use crate::tuning::Tuning;
use sheaf_dataflow::error::DataError;
use sheaf_dataflow::query::JOB_PATH;
use sheaf_dataflow::query::asked::Asked;
use sheaf_dataflow::query::{QueryProgress, QueryRequest, QueryRows, Rows, RunQueries};

/// Maximum number of attempts for one query.
const STARTS: usize = 10;
/// Maximum size in bytes of a result that is fetched eagerly instead of streamed.
const SMALL_BYTES: u64 = 4 << 20;
/// Number of partitions of a small result that are fetched concurrently.
///
/// For a large result, only one more partition is open behind the one being read, because each takes half of the
/// connection's flow-control window.
const AHEAD: usize = 4;

#[async_trait]
impl RunQueries for Queries {
    async fn run(&self, request: QueryRequest, progress: watch::Sender<QueryProgress>) -> Result<QueryRows, DataError> {
        let mut mode = MemoryMode::HashJoins;
        for _ in 0..STARTS {
            match self.attempt(&request, mode, &progress).await {
                Ok(Some(rows)) => return Ok(rows),
                Ok(None) => {}
                Err(error) => mode = self.retry_mode(mode, error).await?,
            }
        }
        Err(DataError::internal("query", format!("workers were lost during each of {STARTS} attempts")))
    }

    async fn explain(&self, request: QueryRequest) -> Result<String, DataError> {
        let (context, asked, _) = self.plan(&request, MemoryMode::HashJoins, &mut |_| {}).await?;
        asked.explain(&context.state()).await
    }
}

impl Queries {
    /// Plans the query, increasing the number of shuffle partitions until it suits the estimated data size.
    async fn plan(
        &self,
        request: &QueryRequest,
        mode: MemoryMode,
        report: &mut (impl FnMut(QueryProgress) + Send),
    ) -> Result<(SessionContext, Asked, Arc<dyn ExecutionPlan>), DataError> {
        let members = self.workers(report).await;
        let mut tuning = Tuning::new(&members, mode, request.partitions, None);
        loop {
            let state = config::state(&self.stores, config::of(&tuning), request.now_ns);
            let context = SessionContext::new_with_state(state);
            let asked = Asked::plan(&context, &self.stores, request, JOB_PATH).await?;
            let physical = asked.physical(&context.state()).await?;
            let wanted = blocks::partitions(&physical, &tuning, &members).map_err(|e| sheaf_dataflow::query::failure(&e))?;
            if request.partitions.is_some() || wanted <= tuning.partitions {
                return Ok((context, asked, physical));
            }
            tuning.partitions = wanted;
        }
    }

    /// Runs the query once. Returns `None` if shuffle data was lost with a worker.
    async fn attempt(
        &self,
        request: &QueryRequest,
        mode: MemoryMode,
        progress: &watch::Sender<QueryProgress>,
    ) -> Result<Option<QueryRows>, DataError> {
        let mut report = |now: QueryProgress| _ = progress.send_replace(now);
        let mut losses = self.scheduler.losses();
        let (context, asked, physical) = self.plan(request, mode, &mut report).await?;
        let (schema, warnings) = (Arc::new(asked.logical.schema().as_arrow().clone()), asked.warnings(request));
        let mut query = self.scheduler.ask(context, &SubmitPlan::Physical(physical), &self.sight).await?;
        let Some(locations) = finish(&mut query, &mut losses, &mut report).await? else { return Ok(None) };
        let batches = self.read(locations).await?;
        let wanted = Arc::clone(&schema);
        let rows: Rows = Box::pin(batches.map(move |batch| {
            // Keep the query, and thus its data on the workers, alive while the result is being read.
            let _held = &query;
            RecordBatch::try_new(Arc::clone(&wanted), batch?.columns().to_vec())
                .map_err(|e| DataError::internal("query result", e))
        }));
        Ok(Some(QueryRows { schema, rows, warnings }))
    }

    /// Returns the rows of a result in order.
    ///
    /// A small result is fetched eagerly. A large one is streamed at the client's pace. It gets its own connections,
    /// because unread data fills a connection's flow-control window when the client pauses.
    async fn read(&self, locations: Vec<PartitionLocation>) -> Result<Rows, DataError> {
        let bytes = locations.iter().map(|l| l.partition_stats.num_bytes().unwrap_or(u64::MAX)).fold(0, u64::saturating_add);
        let small = bytes <= SMALL_BYTES;
        let relays = if small { self.relays.clone() } else { self.relays.apart() };
        let parts = futures::stream::iter(in_order(locations)).map(move |location| {
            let relays = relays.clone();
            async move { fetch(relays, location).await }
        });
        let rows: Rows = Box::pin(parts.buffered(if small { AHEAD } else { 1 }).try_flatten());
        match small {
            true => Ok(Box::pin(futures::stream::iter(rows.try_collect::<Vec<_>>().await?).map(Ok))),
            false => Ok(rows),
        }
    }
}

/// Waits for a query to end. Returns `None` if a worker that holds its shuffle data is lost first.
///
/// Tasks that were still running on a lost worker are retried without restarting the query.
async fn finish(
    query: &mut Query,
    losses: &mut broadcast::Receiver<String>,
    report: &mut (impl FnMut(QueryProgress) + Send),
) -> Result<Option<Vec<PartitionLocation>>, DataError> {
    loop {
        let lost = tokio::select! {
            done = query.wait(&mut *report) => return done.map(Some),
            lost = losses.recv() => lost,
        };
        match lost {
            Ok(worker) if !query.has_rows_of(&worker).await => {}
            // An error means that notifications were missed, so assume that data was lost.
            Ok(_) | Err(_) => return Ok(None),
        }
    }
}

/// Sorts result locations by partition, then by the task that wrote them.
fn in_order(mut locations: Vec<PartitionLocation>) -> Vec<PartitionLocation> {
    locations.sort_by_key(|location| (location.partition_id.partition_id, location.map_partition_id));
    locations
}

async fn fetch(relays: Relays, location: PartitionLocation) -> Result<Rows, DataError> {
    let lost = |e: String| DataError::input("query", format!("part of the query result was lost with its worker; run the query again ({e})"));
    let executor = &location.executor_meta;
    let client = relays.acquire(&executor.host, executor.port, &GrpcClientConfig::default(), None).await;
    let mut client = client.map_err(|e| lost(e.to_string()))?;
    let layout = if location.is_sort_shuffle { ShuffleLayout::Sort } else { ShuffleLayout::Passthrough };
    let rows: Result<SendableRecordBatchStream, _> =
        client.fetch_partition(&executor.id, &location.partition_id, location.file_id, layout, false).await;
    Ok(Box::pin(rows.map_err(|e| lost(e.to_string()))?.map(move |batch| {
        // Keep the connection open until all rows have been read.
        let _held = &relays;
        batch.map_err(|e| failure(&e.to_string()))
    })))
}
