//! Coordinator server: startup, wiring of the gRPC services, and shutdown.
//!
//! [`Coordinator::start`] opens the Raft log and starts the event loop, which runs the scheduler, and the supervisor of
//! the job drivers, each of which takes one job through its phases.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context as _;
use sheaf_cluster::id::Millis;
use sheaf_cluster::replicated_state::{ClusterLogEntry, JobState};
use sheaf_cluster::{SchedulerEvent, SchedulerStateMachine, SchedulingOptions};
use sheaf_proto::MAX_MESSAGE_BYTES;
use sheaf_proto::v1::job_service_server::JobServiceServer;
use sheaf_proto::v1::node_service_server::NodeServiceServer;
use sheaf_proto::v1::query_service_server::QueryServiceServer;
use sheaf_proto::v1::trigger_service_server::TriggerServiceServer;
use sheaf_proto::v1::worker_service_server::WorkerServiceServer;
use sheaf_query::DistributedQueryRunner;
use sheaf_records::documents::DocumentStore;
use sheaf_records::registry::ModelRegistry;
use sheaf_runtime::admin::{AdminServer, check_address};
use sheaf_runtime::auth::{AuthLayer, AuthMethod, PeerRole};
use sheaf_runtime::connect::{self, ClusterCredentials, ClusterPeers, check_listen_address};
use sheaf_runtime::listen::{AcceptedConnection, accept};
use sheaf_runtime::pki::EnrollmentOptions;
use sheaf_runtime::tls::ServerTls;
use sheaf_storage::stores::{StoreOptions, StoreRegistry};
use tokio::net::TcpListener;
use tokio::sync::{mpsc, oneshot, watch};
use tokio::task::{AbortHandle, JoinHandle};
use tokio_stream::wrappers::ReceiverStream;
use tokio_util::sync::CancellationToken;
use tonic_health::pb::health_server::{Health as HealthService, HealthServer};
use tracing::{debug, error};

use crate::admin::CoordinatorPages;
use crate::background_tasks::{self, BackgroundTaskOptions, TriggerManager};
use crate::clock::now;
use crate::consensus::executor::RaftExecutor;
use crate::consensus::{ConsensusLog, ConsensusOptions};
use crate::context::CoordinatorContext;
use crate::event_loop::{EventLoop, LoopInput, ReduceScatterMode, channel};
use crate::health::CoordinatorHealth;
use crate::job_events::JobFeeds;
use crate::merge_pool::MergePool;
use crate::metrics::CoordinatorMetrics;
use crate::query_registry::QueryRegistry;
use crate::replicated_state::ReplicatedJobs;
use crate::service::nodes::NodeServiceImpl;
use crate::service::reassembly::PartialAssembler;
use crate::service::schema_pool::SchemaPool;
use crate::service::triggers::TriggerServiceImpl;
use crate::{driver, job_log, service};

/// The maximum size of a request to the node service.
const MAX_NODE_MESSAGE_BYTES: usize = 16 << 10;

/// The configuration of a coordinator.
#[derive(Debug, Clone)]
pub struct CoordinatorOptions {
    /// The address to listen on. Addresses other than loopback require TLS.
    pub listen: SocketAddr,
    /// The directory of the Raft log.
    pub state: PathBuf,
    /// Whether the state directory is discarded when the process exits, so that the log need not be synced.
    pub state_is_scratch: bool,
    /// The location of the store, which holds the model registry, content-addressed documents (such as job requests)
    /// and job directories.
    pub store: String,
    /// The object stores that jobs may read. They must include the location of `store`.
    pub stores: StoreOptions,
    /// The authentication between the coordinator and its clients.
    pub credentials: ClusterCredentials,
    /// The settings for issuing node certificates, which requires TLS. `None` disables enrollment.
    pub enrollment: Option<EnrollmentOptions>,
    /// The time without a heartbeat after which a worker is considered lost.
    pub worker_timeout: Duration,
    /// The maximum number of concurrently running jobs.
    pub max_running_jobs: usize,
    /// Enables speculative execution: rerun a slow worker's shards on idle workers, and assign it fewer shards.
    pub speculation: bool,
    /// Controls when workers merge their partial results among themselves instead of sending them to the coordinator.
    pub reduce_scatter: ReduceScatterMode,
    /// The relative fair-share weights of namespaces. The default weight is 1.
    pub namespace_weights: BTreeMap<String, u32>,
    /// The maximum number of concurrently running jobs per namespace. Unlisted namespaces have no limit of their own.
    pub namespace_limits: BTreeMap<String, usize>,
    /// The loopback address of the admin port, which serves metrics and readiness. `None` disables it.
    pub admin: Option<SocketAddr>,
    /// The time between checkpoints. A coordinator failure loses at most this much work, or one step if that takes
    /// longer.
    pub checkpoint_interval: Duration,
    /// The options for triggers, alerts and garbage collection.
    pub background: BackgroundTaskOptions,
}

/// The grace period for streams and calls to finish during shutdown.
const SHUTDOWN_GRACE: Duration = Duration::from_secs(2);

/// A running coordinator.
pub struct Coordinator {
    /// The address that the coordinator listens on.
    pub address: SocketAddr,
    /// The address of the admin port, if it is enabled.
    pub admin: Option<SocketAddr>,
    health: CoordinatorHealth,
    _admin: Option<AdminServer>,
    context: CoordinatorContext,
    schema_pool: Arc<SchemaPool>,
    /// Tells the server task to shut down.
    stop: oneshot::Sender<()>,
    /// Receives the reason if the coordinator fails.
    failure: watch::Receiver<Option<String>>,
    server: JoinHandle<()>,
    /// The event loop and the task that runs the drivers and the background tasks.
    tasks: [AbortHandle; 2],
    _raft: RaftExecutor,
}

impl Coordinator {
    /// Recovers the Raft log, becomes the leader and starts listening.
    pub async fn start(options: CoordinatorOptions) -> anyhow::Result<Self> {
        check_listen_address(options.listen, &options.credentials)?;
        options.admin.map(check_address).transpose()?;
        let (authentication, tls) = match &options.credentials {
            ClusterCredentials::Secret(_) if options.enrollment.is_some() => {
                anyhow::bail!("--pki requires TLS; also pass --tls-cert, --tls-key and --tls-ca");
            }
            ClusterCredentials::Secret(secret) => (AuthMethod::secret(secret), None),
            ClusterCredentials::Tls(files) => {
                (AuthMethod::Certificate, Some(ServerTls::open(files.clone(), PeerRole::Coordinator)?))
            }
        };
        let stores = StoreRegistry::new(options.stores.clone())?;
        stores.check_conditional_writes(&options.store).await?;
        // The coordinator is the only Raft node. It takes a snapshot after 1,000 log entries.
        let log = ConsensusOptions { dir: options.state.clone(), node_id: 1, rank: 0, snapshot_after: 1000 };
        let raft = RaftExecutor::start().context("start the thread of the Raft log")?;
        let log: ConsensusLog<ReplicatedJobs> = raft.run(ConsensusLog::open(log)).await?.context("open the Raft log")?;
        if options.state_is_scratch {
            log.disable_sync();
        }
        // Create the state that the services and the job drivers share.
        let (events, inbox) = channel();
        let feeds = JobFeeds::default();
        let metrics = CoordinatorMetrics::new();
        let log_metrics = metrics.clone();
        log.observe_writes(move |elapsed| log_metrics.log_written(elapsed));
        let schema_pool = Arc::new(SchemaPool::new(metrics.schemas()));
        let stores = stores.with_schema_workers(schema_pool.clone());
        let documents = DocumentStore::new(stores.clone(), &options.store);
        let registry = ModelRegistry::new(stores.clone(), &options.store);
        let store_root = options.store.clone();
        let (checkpoint_every, closing) = (options.checkpoint_interval, CancellationToken::new());
        let connector = ClusterPeers::for_coordinator(options.credentials.clone());
        // The query engine uses this to connect to workers and read their shuffle data.
        let connect_to_peer = Arc::new(move |address: String| {
            let connector = connector.clone();
            async move { connector.open_channel(&address).await.map(sheaf_query::shuffle_peer) }
        });
        let queries = DistributedQueryRunner::start(stores.clone(), connect_to_peer).await?;
        let context = CoordinatorContext {
            log,
            documents,
            registry,
            stores,
            queries,
            query_registry: QueryRegistry::new(metrics.queries()),
            plans: Default::default(),
            store_root,
            events,
            merge_pool: MergePool::start().context("start the threads that merge partials")?,
            feeds: feeds.clone(),
            metrics,
            checkpoint_interval: checkpoint_every,
            is_durable: !options.state_is_scratch,
            closing,
        };
        let nodes = NodeServiceImpl::new(context.clone(), options.enrollment.as_ref())?;
        let listener = TcpListener::bind(options.listen).await.with_context(|| format!("listen on {}", options.listen))?;
        let address = listener.local_addr()?;
        // Propose directly rather than through the context, which would hang on a stopped log. Startup must report the
        // error.
        context.log.propose(ClusterLogEntry::LeaderStarted { now: now() }).await.context("write to the Raft log")?;
        let triggers = Arc::new(TriggerManager::new(context.clone(), options.background.clone()));
        let leader_tasks = start_leading(&context, &options, Arc::clone(&triggers), feeds, inbox).await?;
        let tasks = leader_tasks.each_ref().map(JoinHandle::abort_handle);
        // Start the admin port and the gRPC server.
        let (stop, stop_signal) = oneshot::channel();
        let (health, health_service) = CoordinatorHealth::start().await;
        let pages = CoordinatorPages { context: context.clone(), readiness: health.readiness() };
        let admin = match options.admin {
            Some(listen) => Some(AdminServer::start(listen, Arc::new(pages)).await?),
            None => None,
        };
        health.set_serving().await;
        let health_parts = (health.clone(), health_service);
        let (failure_sender, failure) = watch::channel(None);
        let services = (nodes, TriggerServiceImpl(triggers), Arc::clone(&schema_pool));
        let serving =
            serve(context.clone(), services, authentication, accept(listener, tls), health_parts, stop_signal, leader_tasks);
        let server = tokio::spawn(async move {
            if let Err(reason) = serving.await {
                error!(reason, "the coordinator has failed");
                failure_sender.send_replace(Some(reason));
            }
        });
        let admin_address = admin.as_ref().map(|admin| admin.address);
        Ok(Self {
            address,
            admin: admin_address,
            health,
            _admin: admin,
            context,
            schema_pool,
            stop,
            failure,
            server,
            tasks,
            _raft: raft,
        })
    }

    /// Announces workers that are being started. Schema inference of large inputs waits briefly for them to connect.
    pub fn expect_workers(&self, count: usize) {
        self.schema_pool.expect_workers(count);
    }

    /// Returns a future that resolves with the reason if the coordinator fails, for example because the log's disk is
    /// full.
    ///
    /// The process should then exit with code 70, so that its supervisor restarts it.
    pub fn failed(&self) -> impl Future<Output = String> + Send + use<> {
        let mut failure = self.failure.clone();
        async move {
            match failure.wait_for(Option::is_some).await.ok().and_then(|reason| reason.clone()) {
                Some(reason) => reason,
                None => std::future::pending().await,
            }
        }
    }

    /// Returns a function that reports the number of partial results accepted from workers, which grows while jobs make
    /// progress.
    pub fn progress(&self) -> impl Fn() -> u64 + Send + Sync + use<> {
        let metrics = self.context.metrics.clone();
        move || metrics.accepted_blocks()
    }

    /// Stops the server and closes the log.
    ///
    /// New requests are rejected, and the streams of watchers and workers end. Unfinished jobs remain in the log and
    /// resume at the next start.
    pub async fn stop(self) -> anyhow::Result<()> {
        self.health.set_not_serving("the coordinator is stopping").await;
        // The server may already have stopped and logged the reason.
        let _ = self.stop.send(());
        for task in &self.tasks {
            task.abort();
        }
        self.server.await?;
        job_log::flush(&self.context).await;
        self.context.log.shutdown().await?;
        Ok(())
    }
}

/// Starts the event loop, the drivers and the background tasks, and requeues the unfinished jobs in the log.
async fn start_leading(
    context: &CoordinatorContext,
    options: &CoordinatorOptions,
    triggers: Arc<TriggerManager>,
    feeds: JobFeeds,
    inbox: mpsc::UnboundedReceiver<LoopInput>,
) -> anyhow::Result<[JoinHandle<()>; 2]> {
    let (term, jobs) = context.log.read(|jobs| (jobs.0.term, jobs.0.jobs.clone())).await?;
    let timeout = Millis(options.worker_timeout.as_millis() as u64);
    let scheduler = SchedulerStateMachine::new(
        SchedulingOptions {
            heartbeat_timeout: timeout,
            max_running_jobs: options.max_running_jobs,
            speculate: options.speculation,
            weights: options.namespace_weights.clone(),
            namespace_limits: options.namespace_limits.clone(),
            ..SchedulingOptions::default()
        },
        term,
    );
    let (driver_commands, driver_inbox) = mpsc::unbounded_channel();
    context.events.send(LoopInput::SetDriverChannel(driver_commands));
    let ended_jobs = jobs.iter().filter(|(_, record)| record.has_ended()).map(|(job, _)| job.clone()).collect();
    let mut unfinished_jobs: Vec<_> = jobs.into_iter().filter(|(_, record)| !record.has_ended()).collect();
    let unfinished_ids: Vec<_> = unfinished_jobs.iter().map(|(job, _)| job.clone()).collect();
    job_log::restore(context, &unfinished_ids).await;
    // Requeue the jobs that were running first, and then the others, each in submission order.
    unfinished_jobs.sort_by_key(|(_, record)| (!matches!(record.state, JobState::Running), record.submitted));
    for (job, record) in unfinished_jobs {
        let (namespace, priority, deadline, submitted) = (record.namespace, record.priority, record.deadline, record.submitted);
        context.events.send(LoopInput::Event(SchedulerEvent::JobQueued {
            job: job.clone(),
            namespace,
            priority,
            deadline,
            submitted,
        }));
        if record.cancel_requested {
            context.events.send(LoopInput::Event(SchedulerEvent::CancelRequested { job }));
        }
    }
    // Workers send ten heartbeats per timeout, so that a few late ones do not mark a worker as lost.
    let heartbeat = options.worker_timeout / 10;
    let event_loop =
        tokio::spawn(EventLoop::new(scheduler, feeds, heartbeat, options.reduce_scatter, context.metrics.clone()).run(inbox));
    let (context, supervisor) = (context.clone(), driver::supervise(context.clone(), driver_inbox));
    let background = options.background.clone();
    // None of these futures completes during normal operation, so the end of this task is treated as a failure.
    let drivers = tokio::spawn(async move {
        tokio::select! {
            () = supervisor => {}
            never = Box::pin(background_tasks::run(&context, &background, &triggers)) => match never {},
            () = job_log::store_periodically(context.clone()) => {}
            () = async { driver::clean_up_ended_jobs(context.clone(), ended_jobs).await; std::future::pending().await } => {}
        }
    });
    Ok([event_loop, drivers])
}

/// Serves requests until it is stopped, or returns the reason why the coordinator failed.
async fn serve(
    context: CoordinatorContext,
    (nodes, triggers, schema_pool): (NodeServiceImpl, TriggerServiceImpl, Arc<SchemaPool>),
    authentication: AuthMethod,
    connections: ReceiverStream<Result<AcceptedConnection, Infallible>>,
    (health, health_service): (CoordinatorHealth, HealthServer<impl HealthService>),
    stop_signal: oneshot::Receiver<()>,
    [mut event_loop, mut drivers]: [JoinHandle<()>; 2],
) -> Result<(), String> {
    // Workers must report the same self-test hash to join, which ensures bit-for-bit identical results.
    let kernel_hash = sheaf_learn::kernels::self_test();
    let (log_failure, closing) = (context.log.wait_for_failure(), context.closing.clone());
    let workers = service::workers::WorkerServiceImpl {
        context: context.clone(),
        kernel_hash,
        assembler: PartialAssembler::default(),
        schema_pool,
    };
    let workers = WorkerServiceServer::new(workers)
        .max_decoding_message_size(MAX_MESSAGE_BYTES)
        .max_encoding_message_size(MAX_MESSAGE_BYTES);
    let query_task_routes = context.queries.routes();
    let queries = QueryServiceServer::new(service::queries::QueryServiceImpl::new(context.clone()))
        .max_decoding_message_size(MAX_MESSAGE_BYTES)
        .max_encoding_message_size(MAX_MESSAGE_BYTES);
    let jobs = JobServiceServer::new(service::jobs::JobServiceImpl::new(context))
        .max_decoding_message_size(MAX_MESSAGE_BYTES)
        .max_encoding_message_size(MAX_MESSAGE_BYTES);
    // Unauthenticated clients can call this service, and tokens and signing requests are small.
    let nodes = NodeServiceServer::new(nodes).max_decoding_message_size(MAX_NODE_MESSAGE_BYTES);
    let server = connect::server_builder()
        .layer(AuthLayer::new(authentication))
        .add_routes(query_task_routes)
        .add_service(workers)
        .add_service(jobs)
        .add_service(queries)
        .add_service(TriggerServiceServer::new(triggers))
        .add_service(nodes)
        .add_service(health_service)
        .serve_with_incoming_shutdown(connections, closing.clone().cancelled_owned());
    let mut server = std::pin::pin!(server);
    let outcome = tokio::select! {
        // Check the stop signal first, so that the effects of a requested shutdown are not reported as failures.
        biased;
        // Both a message and a dropped sender mean stop.
        _ = stop_signal => Ok("the coordinator is stopping"),
        reason = log_failure => Err(format!("the Raft log stopped: {reason}")),
        _ = &mut event_loop => Err("the event loop ended".to_owned()),
        _ = &mut drivers => Err("the drivers' supervisor ended".to_owned()),
        server_result = &mut server => {
            return Err(server_result.map_or_else(|e| sheaf_records::error::format_error_chain(&e), |()| "the server ended".to_owned()));
        }
    };
    // Shut down. Both variants of `outcome` hold the reason that the health check reports.
    health.set_not_serving(outcome.as_deref().unwrap_or_else(String::as_str)).await;
    closing.cancel();
    // Stop the drivers and the event loop first. Otherwise they would mistake the process's exit for store errors.
    for task in [drivers, event_loop] {
        task.abort();
        if !task.is_finished() {
            // The expected result is a cancellation error.
            let _ = task.await;
        }
    }
    match tokio::time::timeout(SHUTDOWN_GRACE, server).await {
        Ok(Err(error)) => error!(%error, "the server ended"),
        Ok(Ok(())) => {}
        Err(_) => debug!("aborted calls that did not finish within the grace period"),
    }
    outcome.map(drop)
}
