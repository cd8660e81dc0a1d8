//! A worker's part of the query engine: it polls the scheduler for tasks over the worker's own channel, runs them within
//! the worker's memory, and serves what it wrote to other workers.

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

/// Sessions whose footers and clients are kept between tasks.
const SESSIONS: usize = 16;

/// How a worker takes part in queries.
pub struct ExecutorOptions {
    /// Where other workers reach this one.
    pub host: String,
    /// The same.
    pub port: u16,
    /// The number of tasks that run at once; see [`crate::Member::task_slots`].
    pub task_slots: usize,
    /// Folder for exchanged rows and what tasks spill; it belongs to the executor.
    pub folder: PathBuf,
    /// Stores that queries read and write.
    pub stores: Stores,
    /// Where connections live.
    pub runtime: Handle,
}

/// A worker's part of the query engine; cheap to clone.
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
    /// Makes the folders; nothing runs before [`QueryExecutor::stay`].
    pub fn new(options: ExecutorOptions, peers: Arc<dyn Peers>, memory: Arc<dyn QueryMemory>) -> Result<Self, DataError> {
        let spill = |action| move |source| DataError::Spill { action, source };
        let (work, copies, spilled) =
            (options.folder.join("exchange"), options.folder.join("copies"), options.folder.join("spill"));
        for folder in [&work, &copies, &spilled] {
            std::fs::create_dir_all(folder).map_err(spill("create a folder"))?;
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
        let relays = Relays::new(peers, depot.clone(), options.runtime.clone()).map_err(spill("create a folder for sockets"))?;
        let memory = Arc::new(TaskMemory::new(memory, options.task_slots));
        let registry = Arc::new(BallistaFunctionRegistry::from(&session));
        let work = work.canonicalize().map_err(spill("find a folder"))?;
        let neighbours = Neighbours::new(&work, &std::env::temp_dir());
        let work = work.display().to_string();
        let (running, wake, readers) = (Running::default(), Arc::new(Notify::new()), Counter::default());
        let inner = Inner { options, work, registry, base, memory, relays, depot, neighbours, running, wake, readers };
        Ok(Self { inner: Arc::new(inner) })
    }

    /// What the worker serves on its port.
    pub fn routes(&self) -> Routes {
        let inner = &self.inner;
        let serving = Serving::new(inner.work.clone(), inner.depot.clone(), inner.readers.clone());
        let service = FlightServiceServer::new(Flight(serving))
            .max_decoding_message_size(MAX_MESSAGE_BYTES)
            .max_encoding_message_size(MAX_MESSAGE_BYTES);
        Routes::new(service)
    }

    /// Takes tasks from the scheduler behind a channel until the future is dropped; resolves only with what broke.
    /// `id` must be new for each stay.
    pub async fn stay<C>(&self, id: &str, channel: C) -> String
    where
        C: tonic::client::GrpcService<Body> + Clone + Send + Sync + 'static,
        C::Error: Into<StdError>,
        C::ResponseBody: HttpBody<Data = Bytes> + Send + 'static,
        <C::ResponseBody as HttpBody>::Error: Into<StdError> + Send,
    {
        self.inner.readers.open();
        // Tasks of an earlier stay are nobody's any more, nor are their rows: a coordinator that was killed has told nobody.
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

    /// Says that there may be tasks.
    pub fn wake(&self) {
        self.inner.wake.notify_one();
    }

    /// Waits until nobody reads rows from here, once no task runs here any more. Who can is turned to the copies.
    pub async fn settle(&self) {
        self.inner.readers.settle().await;
    }

    /// Stops the tasks of a query.
    pub fn cancel(&self, query: &str) {
        self.inner.running.cancel(query);
    }

    /// Removes what is left here of a query that has ended.
    pub async fn forget(&self, query: &str) {
        self.inner.running.cancel(query);
        self.inner.depot.forget(query).await;
        let folder = PathBuf::from(&self.inner.work).join(query);
        if let Err(error) = leftovers::remove(&folder).await {
            tracing::warn!(%error, folder = %folder.display(), "rows of an ended query could not be removed");
        }
        self.inner.running.forget(query);
    }

    fn executor(&self, id: &str) -> Executor {
        let inner = &self.inner;
        let metadata = ExecutorRegistration {
            id: id.to_owned(),
            host: Some(inner.options.host.clone()),
            port: u32::from(inner.options.port),
            // Tasks are cancelled by signals of ours: nobody calls a worker by the engine's own service.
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

/// Removes what lies in a folder.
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
        tracing::warn!(%error, folder = %folder.display(), "rows of earlier queries could not be removed");
    }
}
