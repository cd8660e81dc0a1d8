//! The leader of one term: its query engine, event loop, job drivers, background tasks and gRPC services.
//!
//! All of them run on a Tokio runtime of their own. Shutting it down ends every task of the term, including those that
//! Ballista spawns without a handle. The stage and merge threads end when those tasks drop their channels.

use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::time::Duration;

use anyhow::Context as _;
use sheaf_cluster_consensus::{ConsensusError, ConsensusLog};
use sheaf_cluster_runtime::connect::ClusterPeers;
use sheaf_cluster_scheduler::id::{Millis, Term};
use sheaf_cluster_scheduler::replicated_state::{ClusterLogEntry, JobState};
use sheaf_cluster_scheduler::{SchedulerStateMachine, SchedulingOptions};
use sheaf_data_storage::documents::DocumentStore;
use sheaf_data_storage::json_store::{JsonStore, join};
use sheaf_data_storage::stores::StoreRegistry;
use sheaf_errors::{DiagnosticCode, ExecutionError};
use sheaf_model_registry::models::ModelRegistry;
use sheaf_model_score::sql_models::open_model_source;
use sheaf_proto::MAX_MESSAGE_BYTES;
use sheaf_proto::v1::access_service_server::AccessServiceServer;
use sheaf_proto::v1::data_service_server::DataServiceServer;
use sheaf_proto::v1::job_service_server::JobServiceServer;
use sheaf_proto::v1::model_service_server::ModelServiceServer;
use sheaf_proto::v1::node_service_server::NodeServiceServer;
use sheaf_proto::v1::query_service_server::QueryServiceServer;
use sheaf_proto::v1::trigger_service_server::TriggerServiceServer;
use sheaf_proto::v1::worker_service_server::WorkerServiceServer;
use sheaf_sql_distributed::{DistributedQueryRunner, ReplicationOptions};
use sheaf_sql_planner::execution_context::ExecutionContext;
use tokio::runtime::{Handle, Runtime};
use tokio::sync::mpsc;
use tokio::task::JoinHandle;
use tonic::service::Routes;
use tracing::error;

use super::grpc::{GrpcEndpoint, RoleServer};
use super::{CoordinatorOptions, THREAD_STACK_BYTES};
use crate::access::audit_log;
use crate::background_tasks::{self, TriggerManager};
use crate::backups::stored_backups::BackupSchedule;
use crate::clock::now;
use crate::context::CoordinatorContext;
use crate::driver;
use crate::event_loop::{EventLoop, LoopInput, ReduceScatterMode, channel};
use crate::fleet::{FleetManager, LaunchTemplate};
use crate::job_events::JobFeeds;
use crate::jobs::{job_activity, job_log};
use crate::memory_guard::MemoryGuard;
use crate::monitoring::fleet_status::FleetHandle;
use crate::monitoring::metrics::CoordinatorMetrics;
use crate::monitoring::query_registry::QueryRegistry;
use crate::monitoring::store_health::StoreHealth;
use crate::replicated_state::ReplicatedJobs;
use crate::server::admin::TermHandles;
use crate::server::fencing::fence_stores;
use crate::service::access::AccessServiceImpl;
use crate::service::data::DataServiceImpl;
use crate::service::jobs::JobServiceImpl;
use crate::service::models::ModelServiceImpl;
use crate::service::nodes::NodeServiceImpl;
use crate::service::queries::QueryServiceImpl;
use crate::service::reassembly::PartialAssembler;
use crate::service::schema_pool::SchemaPool;
use crate::service::transfers::UploadSlots;
use crate::service::triggers::TriggerServiceImpl;
use crate::service::workers::WorkerServiceImpl;
use crate::stages::merge_pool::MergePool;

/// The maximum size of a request to the node service.
const MAX_NODE_MESSAGE_BYTES: usize = 16 << 10;

/// The maximum size of a request to the model and data services. An inspection request of this size fits into a message
/// to a worker, however many of its characters need escaping.
const MAX_DATA_REQUEST_BYTES: usize = MAX_MESSAGE_BYTES / 8;

/// The time for which the shutdown of a term's runtime waits for tasks that are in the middle of a computation.
const RUNTIME_SHUTDOWN_TIMEOUT: Duration = Duration::from_millis(500);

/// The longest time by which the last backup delays a shutdown.
const LAST_BACKUP_TIMEOUT: Duration = Duration::from_secs(5);

/// A running term.
pub(super) struct LeaderTerm {
    context: CoordinatorContext,
    schema_pool: Arc<SchemaPool>,
    backups: Option<BackupSchedule>,
    server: RoleServer,
    /// The event loop, and the task that runs the drivers and the background tasks.
    tasks: [JoinHandle<()>; 2],
    runtime: TermRuntime,
}

/// A term whose jobs have resumed, and which does not serve calls yet.
pub(super) struct PreparedTerm {
    services: LeaderServices,
    backups: Option<BackupSchedule>,
    tasks: [JoinHandle<()>; 2],
    runtime: TermRuntime,
}

impl PreparedTerm {
    /// Records the new leader in the log, and resumes the unfinished jobs.
    pub(super) async fn start(
        log: ConsensusLog<ReplicatedJobs>,
        stores: StoreRegistry,
        options: Arc<CoordinatorOptions>,
        metrics: CoordinatorMetrics,
        store_health: StoreHealth,
    ) -> anyhow::Result<Self> {
        let runtime = TermRuntime::start().context("start the threads of the leader")?;
        let backups = options.background.backups.clone();
        let (services, tasks) =
            runtime.handle.spawn(async move { start_leading(log, stores, &options, metrics, store_health).await }).await??;
        Ok(Self { services, backups, tasks, runtime })
    }

    /// Starts to accept connections.
    pub(super) fn serve(self, endpoint: &GrpcEndpoint) -> std::io::Result<LeaderTerm> {
        let Self { services, backups, tasks, runtime } = self;
        let (context, schema_pool) = (services.context.clone(), Arc::clone(&services.schema_pool));
        let server = endpoint.serve(&runtime.handle, Some(context.clone()), move || services.into_routes())?;
        Ok(LeaderTerm { context, schema_pool, backups, server, tasks, runtime })
    }
}

impl LeaderTerm {
    pub(super) fn handles(&self) -> TermHandles {
        let CoordinatorContext { events, query_registry, .. } = self.context.clone();
        let query_scheduler = self.context.queries.scheduler().clone();
        TermHandles { events, query_registry, query_scheduler, schema_pool: Arc::clone(&self.schema_pool) }
    }

    /// Waits until the member is no longer the leader. Fails if the log or a task that the leader needs has stopped.
    pub(super) async fn wait_for_end(&mut self) -> anyhow::Result<()> {
        let [event_loop, drivers] = &mut self.tasks;
        tokio::select! {
            biased;
            error = self.context.leadership.wait_for_end() => match error {
                ConsensusError::NotLeader { .. } => Ok(()),
                other => Err(other.into()),
            },
            _ = event_loop => anyhow::bail!("the event loop ended"),
            _ = drivers => anyhow::bail!("the drivers' supervisor ended"),
            reason = self.server.wait_for_failure() => Err(anyhow::Error::msg(reason)),
        }
    }

    /// Rejects new requests, ends the streams, and stops the drivers and the event loop.
    ///
    /// Returns the future that then waits for the calls in progress and ends all remaining tasks. With `flush_logs`, the
    /// jobs' log lines and a backup are stored first, which only works while the term lasts.
    pub(super) async fn close(self, flush_logs: bool) -> impl Future<Output = ()> + Send + use<> {
        let Self { context, backups, server, tasks: [event_loop, drivers], runtime, .. } = self;
        // Stop accepting first, so that a client whose stream ends reconnects to the next server.
        let draining = server.close();
        context.closing.cancel();
        for task in [drivers, event_loop] {
            task.abort();
            if !task.is_finished() {
                // The expected result is a cancellation error.
                let _ = task.await;
            }
        }
        // The context is dropped on the term's runtime, because its parts spawn tasks when they are dropped.
        let last_task = runtime.handle.spawn(async move {
            if flush_logs {
                job_log::flush(&context).await;
                if !context.is_durable {
                    Box::pin(crate::jobs::kept_training::remove_all_trainings(&context)).await;
                }
                let Some(schedule) = backups else { return };
                let saved = tokio::time::timeout(LAST_BACKUP_TIMEOUT, schedule.save(&context, &AtomicU64::new(0))).await;
                if let Err(error) = saved.map_err(ExecutionError::internal).flatten() {
                    error!(code = %DiagnosticCode::RecordNotSaved, %error, "could not write a backup before the shutdown");
                }
            }
        });
        if let Err(error) = last_task.await {
            error!(code = %DiagnosticCode::RecordNotSaved, %error, "the jobs' log lines could not be stored");
        }
        async move {
            draining.await;
            if let Err(error) = tokio::task::spawn_blocking(move || drop(runtime)).await {
                error!(code = %DiagnosticCode::ServerFailed, %error, "the leader's threads could not be stopped");
            }
        }
    }
}

/// The runtime of one term. Dropping it ends its tasks, and waits briefly for that.
struct TermRuntime {
    handle: Handle,
    runtime: Option<Runtime>,
}

impl TermRuntime {
    /// Starts as many threads as the current runtime has, and at least two.
    fn start() -> std::io::Result<Self> {
        let runtime = tokio::runtime::Builder::new_multi_thread()
            .worker_threads(Handle::current().metrics().num_workers().max(2))
            .thread_name("leader")
            .thread_stack_size(THREAD_STACK_BYTES)
            .enable_all()
            .build()?;
        Ok(Self { handle: runtime.handle().clone(), runtime: Some(runtime) })
    }
}

impl Drop for TermRuntime {
    fn drop(&mut self) {
        let Some(runtime) = self.runtime.take() else { return };
        // Tokio forbids waiting for a runtime in asynchronous code. Waiting matters, because the tasks remove their
        // temporary directories when they are dropped, and the process may be about to exit.
        if std::thread::spawn(move || runtime.shutdown_timeout(RUNTIME_SHUTDOWN_TIMEOUT)).join().is_err() {
            error!(code = %DiagnosticCode::ServerFailed, "the leader's runtime panicked while it was shutting down");
        }
    }
}

/// The state of the services that only the leader has.
struct LeaderServices {
    context: CoordinatorContext,
    nodes: NodeServiceImpl,
    triggers: Arc<TriggerManager>,
    schema_pool: Arc<SchemaPool>,
}

impl LeaderServices {
    fn into_routes(self) -> Routes {
        let Self { context, nodes, triggers, schema_pool } = self;
        let upload_slots = UploadSlots::default();
        let models = ModelServiceImpl { context: context.clone(), upload_slots: upload_slots.clone() };
        let data = DataServiceImpl { context: context.clone(), workers: Arc::clone(&schema_pool), upload_slots };
        // Workers must report the same self-test hash to join, which ensures bit-for-bit identical results.
        let kernel_hash = sheaf_learn_core::kernels::self_test();
        let workers = WorkerServiceImpl {
            context: context.clone(),
            kernel_hash,
            assembler: PartialAssembler::default(),
            schema_pool,
            rate_limiter: Default::default(),
        };
        let workers = WorkerServiceServer::new(workers)
            .max_decoding_message_size(MAX_MESSAGE_BYTES)
            .max_encoding_message_size(MAX_MESSAGE_BYTES);
        let query_task_routes = context.queries.routes();
        let queries = QueryServiceServer::new(QueryServiceImpl::new(context.clone()))
            .max_decoding_message_size(MAX_MESSAGE_BYTES)
            .max_encoding_message_size(MAX_MESSAGE_BYTES);
        let access = AccessServiceServer::new(AccessServiceImpl(context.clone()));
        let jobs = JobServiceServer::new(JobServiceImpl::new(context))
            .max_decoding_message_size(MAX_MESSAGE_BYTES)
            .max_encoding_message_size(MAX_MESSAGE_BYTES);
        // Unauthenticated clients can call this service, and tokens and signing requests are small.
        let nodes = NodeServiceServer::new(nodes).max_decoding_message_size(MAX_NODE_MESSAGE_BYTES);
        query_task_routes
            .add_service(workers)
            .add_service(jobs)
            .add_service(queries)
            .add_service(TriggerServiceServer::new(TriggerServiceImpl(triggers)))
            .add_service(ModelServiceServer::new(models).max_decoding_message_size(MAX_DATA_REQUEST_BYTES))
            .add_service(DataServiceServer::new(data).max_decoding_message_size(MAX_DATA_REQUEST_BYTES))
            .add_service(access)
            .add_service(nodes)
    }
}

/// Creates the state that the services and the job drivers share, and starts the term's tasks.
async fn start_leading(
    log: ConsensusLog<ReplicatedJobs>,
    stores: StoreRegistry,
    options: &CoordinatorOptions,
    metrics: CoordinatorMetrics,
    store_health: StoreHealth,
) -> anyhow::Result<(LeaderServices, [JoinHandle<()>; 2])> {
    if let Some(schedule) = &options.background.backups
        && log.read(|jobs| jobs.0.term.0 == 0).await?
    {
        schedule.check_unused(&JsonStore { stores: stores.clone(), base: options.store.clone() }).await?;
    }
    // Use the log directly rather than through the context, which would hang on a stopped log instead of reporting it.
    log.propose(ClusterLogEntry::LeaderStarted { now: now() }).await.context("write to the Raft log")?;
    let epoch = log.read(|jobs| jobs.0.term.0).await?;
    let pools =
        options.fleet.autoscale.iter().map(|autoscale| (autoscale.pool.clone(), autoscale.file.workers.clone())).collect();
    let (fleet, fleet_inbox) = FleetHandle::new(pools, options.fleet.has_price(), options.fleet.has_hard_budgets);
    let schema_pool = Arc::new(SchemaPool::new(metrics.schemas(), fleet.clone()));
    let stores = fence_stores(stores, log.leadership());
    let execution = ExecutionContext {
        schema_workers: Some(schema_pool.clone()),
        models: open_model_source(&stores, &options.store),
        ..ExecutionContext::new(stores.clone())
    };
    let connector = ClusterPeers::for_coordinator(options.credentials.clone());
    // The query engine uses this to connect to workers and read their shuffle data.
    let connect_to_peer = Arc::new(move |address: String| {
        let connector = connector.clone();
        async move { connector.open_channel(&address).await.map(sheaf_sql_distributed::shuffle_peer) }
    });
    let replication = ReplicationOptions {
        // Workers that cannot reach each other shuffle through the store.
        delay: if options.reduce_scatter == ReduceScatterMode::Never { Duration::ZERO } else { options.replicate_after },
        // An embedded cluster exits with its last query, and so could not remove that query's replicas.
        adhoc_dir: (!options.state_is_scratch).then(|| join(&options.store, "query-replicas")),
    };
    let queries = DistributedQueryRunner::start(execution.clone(), connect_to_peer, replication).await?;
    let queries = if options.low_memory_queries { queries.without_hash_joins() } else { queries };
    for (name, pool) in fleet.pools.iter() {
        queries.scheduler().expect_workers(name, pool.max as usize);
    }
    if !options.speculation {
        queries.disable_speculation();
    }
    let (events, inbox) = channel();
    let context = CoordinatorContext {
        leadership: log.leadership(),
        epoch,
        log,
        documents: DocumentStore::new(stores.clone(), &options.store),
        registry: ModelRegistry::new(stores, &options.store),
        execution,
        queries,
        query_registry: QueryRegistry::new(metrics.queries()),
        plans: Default::default(),
        store_root: options.store.clone(),
        events,
        merge_pool: MergePool::start().context("start the threads that merge partials")?,
        feeds: JobFeeds::default(),
        metrics,
        store_health,
        fleet,
        memory: MemoryGuard::start(options.memory_bytes).context("start the thread that limits the memory")?,
        namespace_weights: Arc::new(options.namespace_weights.clone()),
        checkpoint_interval: options.checkpoint_interval,
        is_durable: !options.state_is_scratch,
        cluster_id: options.fleet.autoscale.first().and_then(|autoscale| autoscale.file.id.clone()),
        ui_url: options.ui_url.clone(),
        closing: Default::default(),
        scopes: Default::default(),
    };
    let nodes = NodeServiceImpl::new(context.clone(), options.enrollment.as_ref())?;
    let triggers = Arc::new(TriggerManager::new(context.clone(), options.background.clone()));
    let open_template =
        |autoscale| LaunchTemplate::new(autoscale, options.listen, &options.credentials, options.enrollment.as_ref());
    let templates = options.fleet.autoscale.iter().cloned().map(open_template).collect::<anyhow::Result<Vec<_>>>()?;
    let fleet = FleetManager::load(context.clone(), fleet_inbox, options.fleet.worker_price, templates).await?;
    let tasks = resume_jobs(&context, options, Arc::clone(&triggers), fleet, inbox).await?;
    Ok((LeaderServices { context, nodes, triggers, schema_pool }, tasks))
}

/// Starts the event loop, the drivers and the background tasks, and requeues the unfinished jobs in the log.
async fn resume_jobs(
    context: &CoordinatorContext,
    options: &CoordinatorOptions,
    triggers: Arc<TriggerManager>,
    fleet: FleetManager,
    inbox: mpsc::UnboundedReceiver<LoopInput>,
) -> anyhow::Result<[JoinHandle<()>; 2]> {
    let jobs = context.log.read(|jobs| jobs.0.jobs.clone()).await?;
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
        Term(context.epoch),
    );
    let (driver_commands, driver_inbox) = mpsc::unbounded_channel();
    context.events.send(LoopInput::SetDriverChannel(driver_commands));
    let ended_jobs = jobs.iter().filter(|(_, record)| record.has_ended()).map(|(job, _)| job.clone()).collect();
    let mut unfinished_jobs: Vec<_> = jobs.into_iter().filter(|(_, record)| !record.has_ended()).collect();
    let unfinished_ids: Vec<_> = unfinished_jobs.iter().map(|(job, _)| job.clone()).collect();
    job_log::restore(context, &unfinished_ids).await;
    // The scheduler must know the quotas before it starts any job.
    crate::tenancy::apply_quotas(context).await?;
    // Requeue the jobs that were running first, and then the others, each in submission order.
    unfinished_jobs.sort_by_key(|(_, record)| (!matches!(record.state, JobState::Running), record.submitted));
    for (job, record) in unfinished_jobs {
        driver::queue_job(context, job, record);
    }
    // Workers send four heartbeats per timeout, so that a late one does not mark a worker as lost. More would only add
    // to the coordinator's load, since the stream does not drop messages.
    let heartbeat = options.worker_timeout / 4;
    let event_loop = EventLoop::new(
        scheduler,
        context.feeds.clone(),
        heartbeat,
        options.reduce_scatter,
        options.checkpoint_interval,
        context.metrics.clone(),
    );
    let event_loop = tokio::spawn(event_loop.run(inbox));
    let (context, supervisor) =
        (context.clone(), driver::supervise(context.clone(), driver_inbox, unfinished_ids.into_iter().collect()));
    let background = options.background.clone();
    // None of these futures completes during normal operation, so the end of this task is treated as a failure.
    let drivers = tokio::spawn(async move {
        tokio::select! {
            () = supervisor => {}
            never = Box::pin(background_tasks::run(&context, &background, &triggers)) => match never {},
            never = Box::pin(fleet.run()) => match never {},
            never = audit_log::archive_periodically(&context) => match never {},
            () = job_log::store_periodically(context.clone()) => {}
            () = job_activity::store_periodically(&context) => {}
            () = async { driver::clean_up_ended_jobs(context.clone(), ended_jobs).await; std::future::pending().await } => {}
        }
    });
    Ok([event_loop, drivers])
}
