//! Coordinator server: startup, wiring of the gRPC services, and shutdown.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context as _;
use sheaf_cluster::durable::{Entry, JobState};
use sheaf_cluster::id::Millis;
use sheaf_cluster::{Engine, Event, Options as EngineOptions};
use sheaf_dataflow::stores::{StoreOptions, Stores};
use sheaf_proto::MAX_MESSAGE_BYTES;
use sheaf_proto::v1::job_service_server::JobServiceServer;
use sheaf_proto::v1::node_service_server::NodeServiceServer;
use sheaf_proto::v1::query_service_server::QueryServiceServer;
use sheaf_proto::v1::trigger_service_server::TriggerServiceServer;
use sheaf_proto::v1::worker_service_server::WorkerServiceServer;
use sheaf_query::Queries;
use sheaf_records::documents::Documents;
use sheaf_records::registry::Registry;
use sheaf_runtime::admin::{Admin, check_address};
use sheaf_runtime::auth::{Door, GuardLayer, Role};
use sheaf_runtime::connect::{self, ClusterPeers, Trust, check_listen};
use sheaf_runtime::listen::{Connection, accept};
use sheaf_runtime::pki::Enrolling;
use sheaf_runtime::tls::ServerTls;
use tokio::net::TcpListener;
use tokio::sync::{mpsc, oneshot, watch};
use tokio::task::{AbortHandle, JoinHandle};
use tokio_stream::wrappers::ReceiverStream;
use tokio_util::sync::CancellationToken;
use tonic_health::pb::health_server::{Health as HealthService, HealthServer};
use tracing::{debug, error};

use crate::admin::CoordinatorPages;
use crate::board::Board;
use crate::consensus::executor::RaftExecutor;
use crate::consensus::{Consensus, ConsensusOptions};
use crate::context::{Context, now};
use crate::duty::{self, DutyOptions, Triggers};
use crate::event_loop::{EventLoop, Input, ReduceScatterMode, channel};
use crate::feed::Feeds;
use crate::health::Health;
use crate::machine::Jobs as Machine;
use crate::merge_pool::MergePool;
use crate::metrics::Metrics;
use crate::service::nodes::Nodes;
use crate::service::pieces::Pieces;
use crate::service::schema_pool::SchemaPool;
use crate::service::triggers::TriggerDesk;
use crate::{driver, joblog, service};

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
    /// The location of the store, which holds the model registry, documents and job directories.
    pub store: String,
    /// Object stores that jobs may read; must cover `store`.
    pub stores: StoreOptions,
    /// The authentication between the coordinator and its clients.
    pub trust: Trust,
    /// The settings for issuing node certificates, which requires TLS. `None` disables enrollment.
    pub enrolling: Option<Enrolling>,
    /// The time without a heartbeat after which a worker is considered lost.
    pub worker_timeout: Duration,
    /// The maximum number of concurrently running jobs.
    pub running_jobs: usize,
    /// Enables speculative execution: rerun a slow worker's shards on idle workers, and assign it fewer shards.
    pub speculation: bool,
    /// When workers exchange partials among themselves.
    pub reduce_scatter: ReduceScatterMode,
    /// The relative fair-share weights of namespaces. The default weight is 1.
    pub namespace_weights: BTreeMap<String, u32>,
    /// The maximum number of concurrently running jobs per namespace. Unlisted namespaces have no limit of their own.
    pub namespace_limits: BTreeMap<String, usize>,
    /// The loopback address of the admin port, which serves metrics and readiness. `None` disables it.
    pub admin: Option<SocketAddr>,
    /// The time between checkpoints. A coordinator failure loses at most this much work, or one step if that takes
    /// longer.
    pub checkpoint_every: Duration,
    /// The options for triggers, alerts and garbage collection.
    pub duty: DutyOptions,
}

/// The grace period for streams and calls to finish during shutdown.
const GRACE: Duration = Duration::from_secs(2);

/// A running coordinator.
pub struct Coordinator {
    /// The address that the coordinator listens on.
    pub address: SocketAddr,
    /// The address of the admin port, if it is enabled.
    pub admin: Option<SocketAddr>,
    health: Health,
    _admin: Option<Admin>,
    context: Context,
    schema_pool: Arc<SchemaPool>,
    stop: oneshot::Sender<()>,
    failure: watch::Receiver<Option<String>>,
    server: JoinHandle<()>,
    tasks: [AbortHandle; 2],
    _raft: RaftExecutor,
}

impl Coordinator {
    /// Recovers the Raft log, becomes the leader and starts listening.
    pub async fn start(options: CoordinatorOptions) -> anyhow::Result<Self> {
        check_listen(options.listen, &options.trust)?;
        options.admin.map(check_address).transpose()?;
        let (door, tls) = match &options.trust {
            Trust::Secret(_) if options.enrolling.is_some() => {
                anyhow::bail!("--pki requires TLS; also pass --tls-cert, --tls-key and --tls-ca");
            }
            Trust::Secret(secret) => (Door::secret(secret), None),
            Trust::Tls(files) => (Door::Certificate, Some(ServerTls::open(files.clone(), Role::Coordinator)?)),
        };
        let stores = Stores::new(options.stores.clone())?;
        stores.check_conditions(&options.store).await?;
        let log = ConsensusOptions { dir: options.state.clone(), node_id: 1, rank: 0, snapshot_after: 1000 };
        let raft = RaftExecutor::start().context("start the thread of the durable log")?;
        let log: Consensus<Machine> = raft.run(Consensus::open(log)).await?.context("open the durable log")?;
        if options.state_is_scratch {
            log.make_scratch();
        }
        let (events, inbox) = channel();
        let feeds = Feeds::default();
        let metrics = Metrics::new();
        let written = metrics.clone();
        log.observe_writes(move |took| written.log_written(took));
        let schema_pool = Arc::new(SchemaPool::new(metrics.schemas()));
        let stores = stores.with_schema_workers(schema_pool.clone());
        let documents = Documents::new(stores.clone(), &options.store);
        let registry = Registry::new(stores.clone(), &options.store);
        let base = options.store.clone();
        let (checkpoint_every, closing) = (options.checkpoint_every, CancellationToken::new());
        let connector = ClusterPeers::of_coordinator(options.trust.clone());
        let peers = Arc::new(move |address: String| {
            let connector = connector.clone();
            async move { connector.open_channel(&address).await.map(sheaf_query::peer) }
        });
        let queries = Queries::start(stores.clone(), peers).await?;
        let context = Context {
            log,
            documents,
            registry,
            stores,
            queries,
            board: Board::new(metrics.queries()),
            plans: Default::default(),
            base,
            events,
            merging: MergePool::start().context("start the threads that merge partials")?,
            feeds: feeds.clone(),
            metrics,
            checkpoint_every,
            is_durable: !options.state_is_scratch,
            closing,
        };
        let nodes = Nodes::new(context.clone(), options.enrolling.as_ref())?;
        let listener = TcpListener::bind(options.listen).await.with_context(|| format!("listen on {}", options.listen))?;
        let address = listener.local_addr()?;
        // Propose directly rather than through the context, which would hang on a stopped log. Startup must report the
        // error.
        context.log.propose(Entry::LeaderStarted { now: now() }).await.context("write to the durable log")?;
        let triggers = Arc::new(Triggers::new(context.clone(), options.duty.clone()));
        let running = lead(&context, &options, Arc::clone(&triggers), feeds, inbox).await?;
        let tasks = running.each_ref().map(JoinHandle::abort_handle);
        let (stop, stopped) = oneshot::channel();
        let (health, health_service) = Health::start().await;
        let pages = CoordinatorPages { context: context.clone(), readiness: health.readiness() };
        let admin = match options.admin {
            Some(listen) => Some(Admin::start(listen, Arc::new(pages)).await?),
            None => None,
        };
        health.serving().await;
        let states = (health.clone(), health_service);
        let (fail, failure) = watch::channel(None);
        let services = (nodes, TriggerDesk(triggers), Arc::clone(&schema_pool));
        let serving = serve(context.clone(), services, door, accept(listener, tls), states, stopped, running);
        let server = tokio::spawn(async move {
            if let Err(reason) = serving.await {
                error!(reason, "the coordinator has failed");
                fail.send_replace(Some(reason));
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

    /// Returns a function that reports the number of accepted blocks, which shows whether work is progressing.
    pub fn progress(&self) -> impl Fn() -> u64 + Send + Sync + use<> {
        let metrics = self.context.metrics.clone();
        move || metrics.accepted_blocks()
    }

    /// Stops the server and closes the log.
    ///
    /// New requests are rejected, and the streams of watchers and workers end. Unfinished jobs remain in the log and
    /// resume at the next start.
    pub async fn stop(self) -> anyhow::Result<()> {
        self.health.not_serving("it is stopping").await;
        // The server may already have stopped and logged the reason.
        let _ = self.stop.send(());
        for task in &self.tasks {
            task.abort();
        }
        self.server.await?;
        joblog::flush(&self.context).await;
        self.context.log.shutdown().await?;
        Ok(())
    }
}

/// Starts the event loop, the drivers and the background tasks, and requeues the unfinished jobs in the log.
async fn lead(
    context: &Context,
    options: &CoordinatorOptions,
    triggers: Arc<Triggers>,
    feeds: Feeds,
    inbox: mpsc::UnboundedReceiver<Input>,
) -> anyhow::Result<[JoinHandle<()>; 2]> {
    let (term, jobs) = context.log.read(|jobs| (jobs.0.term, jobs.0.jobs.clone())).await?;
    let timeout = Millis(options.worker_timeout.as_millis() as u64);
    let engine = Engine::new(
        EngineOptions {
            heartbeat_timeout: timeout,
            max_running_jobs: options.running_jobs,
            speculate: options.speculation,
            weights: options.namespace_weights.clone(),
            namespace_limits: options.namespace_limits.clone(),
            ..EngineOptions::default()
        },
        term,
    );
    let (orders, inbox_of_drivers) = mpsc::unbounded_channel();
    context.events.send(Input::Drivers(orders));
    let ended = jobs.iter().filter(|(_, record)| record.has_ended()).map(|(job, _)| job.clone()).collect();
    let mut waiting: Vec<_> = jobs.into_iter().filter(|(_, record)| !record.has_ended()).collect();
    let open: Vec<_> = waiting.iter().map(|(job, _)| job.clone()).collect();
    joblog::restore(context, &open).await;
    waiting.sort_by_key(|(_, record)| (!matches!(record.state, JobState::Running), record.submitted));
    for (job, record) in waiting {
        let (namespace, priority, deadline, submitted) = (record.namespace, record.priority, record.deadline, record.submitted);
        context.events.send(Input::Event(Event::JobQueued { job: job.clone(), namespace, priority, deadline, submitted }));
        if record.cancel_requested {
            context.events.send(Input::Event(Event::CancelRequested { job }));
        }
    }
    let heartbeat = options.worker_timeout / 10;
    let event_loop =
        tokio::spawn(EventLoop::new(engine, feeds, heartbeat, options.reduce_scatter, context.metrics.clone()).run(inbox));
    let (context, supervised) = (context.clone(), driver::supervise(context.clone(), inbox_of_drivers));
    let duty = options.duty.clone();
    let drivers = tokio::spawn(async move {
        tokio::select! {
            () = supervised => {}
            never = Box::pin(duty::run(&context, &duty, &triggers)) => match never {},
            () = joblog::keep(context.clone()) => {}
            () = async { driver::sweep(context.clone(), ended).await; std::future::pending().await } => {}
        }
    });
    Ok([event_loop, drivers])
}

/// Serves requests until it is stopped, or returns the reason why the coordinator failed.
async fn serve(
    context: Context,
    (nodes, triggers, schema_pool): (Nodes, TriggerDesk, Arc<SchemaPool>),
    door: Door,
    connections: ReceiverStream<Result<Connection, Infallible>>,
    (health, health_service): (Health, HealthServer<impl HealthService>),
    stopped: oneshot::Receiver<()>,
    [mut event_loop, mut drivers]: [JoinHandle<()>; 2],
) -> Result<(), String> {
    let kernels = sheaf_learn::kernels::self_test();
    let (fatal, closing) = (context.log.fatal(), context.closing.clone());
    let workers = service::workers::Workers { context: context.clone(), kernels, pieces: Pieces::default(), schema_pool };
    let workers = WorkerServiceServer::new(workers)
        .max_decoding_message_size(MAX_MESSAGE_BYTES)
        .max_encoding_message_size(MAX_MESSAGE_BYTES);
    let tasks = context.queries.routes();
    let queries = QueryServiceServer::new(service::queries::Queries::new(context.clone()))
        .max_decoding_message_size(MAX_MESSAGE_BYTES)
        .max_encoding_message_size(MAX_MESSAGE_BYTES);
    let jobs = JobServiceServer::new(service::jobs::Jobs::new(context))
        .max_decoding_message_size(MAX_MESSAGE_BYTES)
        .max_encoding_message_size(MAX_MESSAGE_BYTES);
    // Unauthenticated clients can call this service, and tokens and signing requests are small.
    let nodes = NodeServiceServer::new(nodes).max_decoding_message_size(MAX_NODE_MESSAGE_BYTES);
    let server = connect::server()
        .layer(GuardLayer::new(door))
        .add_routes(tasks)
        .add_service(workers)
        .add_service(jobs)
        .add_service(queries)
        .add_service(TriggerServiceServer::new(triggers))
        .add_service(nodes)
        .add_service(health_service)
        .serve_with_incoming_shutdown(connections, closing.clone().cancelled_owned());
    let mut server = std::pin::pin!(server);
    let why = tokio::select! {
        // Check the stop signal first, so that the effects of a requested shutdown are not reported as failures.
        biased;
        // Both a message and a dropped sender mean stop.
        _ = stopped => Ok("it is stopping"),
        reason = fatal => Err(format!("the durable log stopped: {reason}")),
        _ = &mut event_loop => Err("the event loop ended".to_owned()),
        _ = &mut drivers => Err("the drivers' supervisor ended".to_owned()),
        ended = &mut server => {
            return Err(ended.map_or_else(|e| sheaf_records::fault::chain(&e), |()| "the server ended".to_owned()));
        }
    };
    health.not_serving(why.as_deref().unwrap_or_else(String::as_str)).await;
    closing.cancel();
    // Stop the drivers and the event loop first. Otherwise they would mistake the process's exit for store errors.
    for task in [drivers, event_loop] {
        task.abort();
        if !task.is_finished() {
            // The expected result is a cancellation error.
            let _ = task.await;
        }
    }
    match tokio::time::timeout(GRACE, server).await {
        Ok(Err(error)) => error!(%error, "the server ended"),
        Ok(Ok(())) => {}
        Err(_) => debug!("aborted calls that did not finish within the grace period"),
    }
    why.map(drop)
}
