//! A question to rows: planned as a cluster's, run by the workers, and read from them as it is asked for. A question that
//! loses a worker before its answer is there starts over.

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

/// Starts of one question.
const STARTS: usize = 10;
/// Bytes of an answer that is read at once.
const SMALL_BYTES: u64 = 4 << 20;
/// Partitions of such an answer that are read at the same time. Of others one waits, open, behind the one that is read: each
/// takes half of a connection's window.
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
        Err(DataError::internal("query", format!("workers were lost in each of {STARTS} tries")))
    }

    async fn explain(&self, request: QueryRequest) -> Result<String, DataError> {
        let (context, asked, _) = self.plan(&request, MemoryMode::HashJoins, &mut |_| {}).await?;
        asked.explain(&context.state()).await
    }
}

impl Queries {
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

    /// One try; nothing if rows were lost with their worker.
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
            // The query and what it holds on workers lives as long as its rows are read.
            let _held = &query;
            RecordBatch::try_new(Arc::clone(&wanted), batch?.columns().to_vec())
                .map_err(|e| DataError::internal("rows of an answer", e))
        }));
        Ok(Some(QueryRows { schema, rows, warnings }))
    }

    /// The rows of an answer in their order. A small one is read at once. A large one comes as fast as its asker reads, who may
    /// take a break: what lies unread fills the window of a connection, so it has connections of its own.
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

/// Waits for the end of a query; nothing if rows of it were lost before. What a lost worker was only running is run again.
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
            // Nobody knows who else was lost.
            Ok(_) | Err(_) => return Ok(None),
        }
    }
}

/// By partition, and by task where several wrote one.
fn in_order(mut locations: Vec<PartitionLocation>) -> Vec<PartitionLocation> {
    locations.sort_by_key(|location| (location.partition_id.partition_id, location.map_partition_id));
    locations
}

async fn fetch(relays: Relays, location: PartitionLocation) -> Result<Rows, DataError> {
    let lost = |e: String| DataError::input("query", format!("rows of the answer were lost with their worker; ask again ({e})"));
    let executor = &location.executor_meta;
    let client = relays.acquire(&executor.host, executor.port, &GrpcClientConfig::default(), None).await;
    let mut client = client.map_err(|e| lost(e.to_string()))?;
    let layout = if location.is_sort_shuffle { ShuffleLayout::Sort } else { ShuffleLayout::Passthrough };
    let rows: Result<SendableRecordBatchStream, _> =
        client.fetch_partition(&executor.id, &location.partition_id, location.file_id, layout, false).await;
    Ok(Box::pin(rows.map_err(|e| lost(e.to_string()))?.map(move |batch| {
        // The connection lasts until its rows are read.
        let _held = &relays;
        batch.map_err(|e| failure(&e.to_string()))
    })))
}
