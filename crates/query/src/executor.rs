//! The Ballista executor embedded in a worker.
//!
//! It polls the scheduler for tasks over the worker's own channel, runs them within the worker's memory budget, and
//! serves their shuffle output to other workers.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use arrow_flight::flight_service_server::FlightServiceServer;
use ballista_core::BALLISTA_PROTOCOL_VERSION;
use ballista_core::registry::BallistaFunctionRegistry;
use ballista_core::serde::protobuf::ExecutorRegistration;
use ballista_core::serde::protobuf::scheduler_grpc_client::SchedulerGrpcClient;
use ballista_core::serde::scheduler::{ExecutorOperatingSystemSpecification, ExecutorSpecification};
use ballista_core::serde::{BallistaCodec, BallistaLogicalExtensionCodec};
use ballista_executor::execution_loop;
use ballista_executor::executor::Executor;
use ballista_executor::health::ExecutorHealth;
use ballista_executor::metrics::LoggingMetricsCollector;
use ballista_executor::runtime_cache::DefaultSessionRuntimeCache;
use datafusion::execution::disk_manager::{DiskManagerBuilder, DiskManagerMode};
use datafusion::execution::runtime_env::{RuntimeEnv, RuntimeEnvBuilder};
use datafusion::prelude::SessionConfig;
use datafusion_proto::protobuf::LogicalPlanNode;
use sheaf_dataflow::session::create_session;
use tokio::runtime::Handle;
use tokio::sync::Notify;
use tonic::body::Body;
use tonic::codegen::{Body as HttpBody, Bytes, StdError};
use tonic::service::Routes;

use super::codec::Codec;
use super::config::{self, MAX_MESSAGE_BYTES};
use super::deep_plans::StageMessage;
use super::depot::Depot;
use super::leftovers;
use super::neighbours::Neighbours;
use super::relay::{Flight, Peers, Relays};
use super::serving::{Counter, Serving};
use super::stage::{Engine, Running};
use super::task_memory::{QueryMemory, TaskMemory};
use sheaf_dataflow::error::DataError;
use sheaf_dataflow::stores::Stores;

/// Number of sessions whose runtime (Parquet footers and store clients) is cached between tasks.
const SESSIONS: usize = 16;

/// The configuration of a [`QueryExecutor`].
pub struct ExecutorOptions {
    /// The host at which other workers reach this one.
    pub host: String,
    /// The port at which other workers reach this one.
    pub port: u16,
    /// The number of tasks that run at once; see [`crate::QueryWorker::task_slots`].
    pub task_slots: usize,
    /// The directory for shuffle data and spill files, which the executor owns.
    pub folder: PathBuf,
    /// Stores that queries read and write.
    pub stores: Stores,
    /// The Tokio runtime that drives connections to other workers.
    pub runtime: Handle,
}

/// Runs query tasks on a worker. Cheap to clone.
#[derive(Clone)]
pub struct QueryExecutor {
    inner: Arc<Inner>,
}

struct Inner {
    options: ExecutorOptions,
    work: String,
    registry: Arc<BallistaFunctionRegistry>,
    base: Arc<RuntimeEnv>,
    memory: Arc<TaskMemory>,
    relays: Relays,
    depot: Depot,
    neighbours: Neighbours,
    running: Running,
    wake: Arc<Notify>,
    readers: Counter,
}

impl QueryExecutor {
    /// Creates the executor and its directories. No task runs until [`QueryExecutor::run_session`] is called.
    pub fn new(options: ExecutorOptions, peers: Arc<dyn Peers>, memory: Arc<dyn QueryMemory>) -> Result<Self, DataError> {
        let spill = |action| move |source| DataError::Spill { action, source };
        let (work, copies, spilled) =
            (options.folder.join("exchange"), options.folder.join("copies"), options.folder.join("spill"));
        for folder in [&work, &copies, &spilled] {
            std::fs::create_dir_all(folder).map_err(spill("create a directory"))?;
        }
        let session = create_session(&options.stores, 0).state();
        // DataFusion would stop spilling at 100 GB, however large the disk is.
        let disk = DiskManagerBuilder::default().with_max_temp_directory_size(u64::MAX);
        let base = RuntimeEnvBuilder::new()
            .with_object_store_registry(Arc::clone(&session.runtime_env().object_store_registry))
            .with_disk_manager_builder(disk.with_mode(DiskManagerMode::Directories(vec![spilled])))
            .build_arc()
            .map_err(|e| DataError::internal("query engine", e))?;
        let depot = Depot::new(options.stores.clone(), copies);
        let relays = Relays::new(peers, depot.clone(), options.runtime.clone()).map_err(spill("create a directory for sockets"))?;
        let memory = Arc::new(TaskMemory::new(memory, options.task_slots));
        let registry = Arc::new(BallistaFunctionRegistry::from(&session));
        let work = work.canonicalize().map_err(spill("resolve a directory"))?;
        let neighbours = Neighbours::new(&work, &std::env::temp_dir());
        let work = work.display().to_string();
        let (running, wake, readers) = (Running::default(), Arc::new(Notify::new()), Counter::default());
        let inner = Inner { options, work, registry, base, memory, relays, depot, neighbours, running, wake, readers };
        Ok(Self { inner: Arc::new(inner) })
    }

    /// Returns the Arrow Flight routes on which the worker serves shuffle data.
    pub fn routes(&self) -> Routes {
        let inner = &self.inner;
        let serving = Serving::new(inner.work.clone(), inner.depot.clone(), inner.readers.clone());
        let service = FlightServiceServer::new(Flight(serving))
            .max_decoding_message_size(MAX_MESSAGE_BYTES)
            .max_encoding_message_size(MAX_MESSAGE_BYTES);
        Routes::new(service)
    }

    /// Polls the scheduler over `channel` and runs tasks until the future is dropped. If polling fails, returns the
    /// reason.
    ///
    /// `id` must be different for each session.
    pub async fn stay<C>(&self, id: &str, channel: C) -> String
    where
        C: tonic::client::GrpcService<Body> + Clone + Send + Sync + 'static,
        C::Error: Into<StdError>,
        C::ResponseBody: HttpBody<Data = Bytes> + Send + 'static,
        <C::ResponseBody as HttpBody>::Error: Into<StdError> + Send,
    {
        self.inner.readers.open();
        // Discard the tasks and shuffle data of earlier sessions, since a coordinator that was killed could not clean
        // them up.
        self.inner.running.cancel_all();
        clear(Path::new(&self.inner.work)).await;
        let _notice = self.inner.neighbours.notice(id);
        let scheduler = SchedulerGrpcClient::new(channel)
            .max_decoding_message_size(MAX_MESSAGE_BYTES)
            .max_encoding_message_size(MAX_MESSAGE_BYTES);
        let codec: BallistaCodec<LogicalPlanNode, StageMessage> =
            BallistaCodec::new(Arc::new(BallistaLogicalExtensionCodec::default()), Arc::new(Codec::default()));
        let wake = Some(Arc::clone(&self.inner.wake));
        let ended =
            execution_loop::poll_loop(scheduler, Arc::new(self.executor(id)), codec, wake, None, ExecutorHealth::new()).await;
        ended.err().map_or_else(|| "the poll loop ended".to_owned(), |error| error.to_string())
    }

    /// Wakes the poll loop because tasks may be available.
    pub fn wake(&self) {
        self.inner.wake.notify_one();
    }

    /// Redirects readers of replicated shuffle data to the object store, and waits until no reader is left. Call it
    /// after the last task has finished.
    pub async fn settle(&self) {
        self.inner.readers.settle().await;
    }

    /// Cancels the tasks of a query.
    pub fn cancel(&self, query: &str) {
        self.inner.running.cancel(query);
    }

    /// Removes the local shuffle data and state of a finished query.
    pub async fn forget(&self, query: &str) {
        self.inner.running.cancel(query);
        self.inner.depot.forget(query).await;
        let folder = PathBuf::from(&self.inner.work).join(query);
        if let Err(error) = leftovers::remove(&folder).await {
            tracing::warn!(%error, folder = %folder.display(), "failed to remove the shuffle data of a finished query");
        }
        self.inner.running.forget(query);
    }

    fn executor(&self, id: &str) -> Executor {
        let inner = &self.inner;
        let metadata = ExecutorRegistration {
            id: id.to_owned(),
            host: Some(inner.options.host.clone()),
            port: u32::from(inner.options.port),
            // Sheaf cancels tasks with its own signals, so Ballista's executor gRPC service is not used.
            grpc_port: 0,
            specification: Some(ExecutorSpecification::default().with_vcores(inner.options.task_slots as u32).into()),
            os_info: Some(ExecutorOperatingSystemSpecification::default().into()),
            ballista_protocol_version: BALLISTA_PROTOCOL_VERSION,
        };
        let stores = Arc::new(inner.options.stores.clone());
        let config = move || -> SessionConfig { config::base().with_extension(Arc::clone(&stores)) };
        let base = Arc::clone(&inner.base);
        let runtime = move |_: &SessionConfig| Ok(Arc::clone(&base));
        let neighbours = inner.neighbours.clone();
        let (wake, memory) = (Arc::clone(&inner.wake), Arc::clone(&inner.memory));
        let engine = Engine::new(inner.relays.clone(), inner.running.clone(), wake, inner.depot.clone(), neighbours, memory);
        let cache = DefaultSessionRuntimeCache::new(Arc::new(runtime.clone()), Arc::clone(&inner.memory).policy(), SESSIONS);
        Executor::new(
            metadata,
            &inner.work,
            Arc::new(runtime),
            Arc::new(config),
            Arc::clone(&inner.registry),
            Arc::new(LoggingMetricsCollector::default()),
            inner.options.task_slots,
            Arc::new(engine),
        )
        .with_session_runtime_cache(Some(Arc::new(cache)))
    }
}

/// Removes the contents of a directory, logging any failure.
async fn clear(folder: &Path) {
    let removed = async {
        let mut entries = tokio::fs::read_dir(folder).await?;
        while let Some(entry) = entries.next_entry().await? {
            match entry.file_type().await?.is_dir() {
                true => leftovers::remove(&entry.path()).await?,
                false => tokio::fs::remove_file(entry.path()).await?,
            }
        }
        Ok::<_, std::io::Error>(())
    };
    if let Err(error) = removed.await {
        tracing::warn!(%error, folder = %folder.display(), "failed to remove the shuffle data of earlier queries");
    }
}
