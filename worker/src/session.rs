//! Worker session: one control stream to the leading coordinator, from the `Hello` message until either side ends it or
//! another coordinator becomes the leader.

mod admission;
pub mod dispatcher;
pub mod queries;
pub mod reconnect;
mod schema_tasks;

use std::hash::{BuildHasher as _, Hasher as _, RandomState};
use std::sync::{Arc, LazyLock};
use std::time::Duration;

use futures::FutureExt;
use sheaf_cluster_runtime::compatibility::{BuildVersions, qualify_kernel_hash};
use sheaf_cluster_runtime::connect::{ConnectError, ConnectionTarget, LeaderConnection, LeaderLocator, connect_worker_data};
use sheaf_cluster_runtime::shutdown::{ShutdownRequest, ShutdownSignal};
use sheaf_errors::DiagnosticCode;
use sheaf_proto::v1::join_cluster_request::Report;
use sheaf_proto::v1::join_cluster_response::Command;
use sheaf_proto::v1::worker_service_client::WorkerServiceClient;
use sheaf_proto::{MAX_MESSAGE_BYTES, v1};
use tokio::sync::mpsc;
use tokio::time::Instant;
use tokio_stream::wrappers::ReceiverStream;
use tokio_util::task::AbortOnDropHandle;
use tonic::{Code, Status, Streaming};
use tracing::{info, warn};

use self::admission::{TermFence, check_coordinator_versions, is_term_confirmed};
use crate::cache::ShardCache;
use crate::control_client::{CoordinatorClient, wrap_report};
use crate::error::WorkerError;
use crate::metrics::WorkerMetrics;
use crate::options::WorkerOptions;
use crate::resources::WorkerResources;
use dispatcher::CommandDispatcher;
use queries::WorkerQueryService;

/// A random ID by which the coordinator recognizes this process across sessions.
static INSTANCE_ID: LazyLock<u64> = LazyLock::new(|| RandomState::new().build_hasher().finish());

/// The time for which one session looks for the leader of a group, before the failure is logged and the next one begins.
const LEADER_SEARCH_TIMEOUT: Duration = Duration::from_secs(10);

/// The knowledge about the coordinators that a worker keeps between sessions.
#[derive(Debug)]
pub(crate) struct KnownCoordinators {
    pub(crate) locator: LeaderLocator,
    fence: TermFence,
}

impl KnownCoordinators {
    /// Starts with the configured addresses.
    pub(crate) fn new(target: &ConnectionTarget) -> Result<Self, ConnectError> {
        Ok(Self { locator: LeaderLocator::for_worker(target)?, fence: TermFence::default() })
    }
}

/// The way in which a session ended.
#[derive(Debug)]
pub(crate) enum SessionOutcome {
    /// The worker finished draining, or the drain timeout expired.
    Drained,
    /// An immediate shutdown was requested.
    Stopped,
    /// The connection failed, or the coordinator declared the worker lost. The worker may reconnect.
    Disconnected {
        /// The cause.
        reason: String,
        /// Whether the coordinator had accepted the worker in this session.
        joined: bool,
    },
    /// The coordinator rejected the worker, or connecting failed with an error that a retry cannot fix.
    Rejected(WorkerError),
}

impl SessionOutcome {
    /// Returns the reason that the readiness endpoint reports.
    pub(crate) fn not_ready_reason(&self) -> String {
        let reason = match self {
            SessionOutcome::Drained => "the worker has left the cluster",
            SessionOutcome::Stopped => "the worker is stopping",
            SessionOutcome::Disconnected { .. } => "the worker has lost its coordinator and is reconnecting",
            SessionOutcome::Rejected(WorkerError::Incompatible(mismatch)) => return mismatch.to_string(),
            SessionOutcome::Rejected(_) => "the coordinator rejected the worker",
        };
        reason.to_owned()
    }
}

/// Joins the leader and executes its commands until the session ends.
pub(crate) async fn run_session(
    options: &WorkerOptions,
    resources: &WorkerResources,
    queries: &WorkerQueryService,
    coordinators: &mut KnownCoordinators,
    shutdown: &mut ShutdownSignal,
) -> SessionOutcome {
    let joined = tokio::select! {
        joined = find_leader_and_join(options, resources, queries, coordinators) => joined,
        // No work is in progress before the worker has joined, so a shutdown request ends the session immediately.
        _ = shutdown.wait_for(ShutdownRequest::Graceful) => return SessionOutcome::Drained,
    };
    let (leader, SessionStreams { client, data_client, reports, commands, is_term_confirmed }) = match joined {
        Ok(joined) => joined,
        Err(outcome) => return outcome,
    };
    let session = WorkerSession {
        options,
        resources,
        queries,
        fence: &mut coordinators.fence,
        leader,
        is_term_confirmed,
        client,
        data_client,
        reports,
        commands,
        dispatcher: None,
        heartbeat: None,
        query_executor: None,
        schema_inference: None,
        python_output: None,
        query_drain: None,
    };
    session.run(shutdown).await
}

/// The control and data clients, and both directions of the control stream.
struct SessionStreams {
    client: CoordinatorClient,
    data_client: CoordinatorClient,
    reports: mpsc::Sender<v1::JoinClusterRequest>,
    commands: Streaming<v1::JoinClusterResponse>,
    /// Whether a quorum confirmed the coordinator's term after it received `Hello`.
    is_term_confirmed: bool,
}

/// Opens the control connection to the leader and joins it, unless it is replaced in the meantime.
async fn find_leader_and_join(
    options: &WorkerOptions,
    resources: &WorkerResources,
    queries: &WorkerQueryService,
    coordinators: &KnownCoordinators,
) -> Result<(LeaderConnection, SessionStreams), SessionOutcome> {
    let timeout = options.reconnect_timeout.map_or(LEADER_SEARCH_TIMEOUT, |timeout| timeout.min(LEADER_SEARCH_TIMEOUT));
    let leader = coordinators.locator.connect(timeout).await.map_err(classify_connect_error)?;
    let hello = hello(options, resources, &queries.address, coordinators.fence.term());
    let streams = tokio::select! {
        streams = join(options, resources, &coordinators.locator, &leader, hello) => streams?,
        status = leader.wait_until_replaced() => return Err(classify_join_error(&status)),
    };
    Ok((leader, streams))
}

/// Opens the data connection, sends `Hello`, and opens the control stream.
async fn join(
    options: &WorkerOptions,
    resources: &WorkerResources,
    locator: &LeaderLocator,
    leader: &LeaderConnection,
    hello: v1::Hello,
) -> Result<SessionStreams, SessionOutcome> {
    let disconnected = |reason: String| SessionOutcome::Disconnected { reason, joined: false };
    // A connection is driven by the runtime that opens it, so open the data connection on the network runtime.
    let target = ConnectionTarget { address: leader.address.clone(), credentials: options.join.credentials.clone() };
    let data_channel =
        AbortOnDropHandle::new(resources.network_runtime.spawn(async move { connect_worker_data(&target).await })).await;
    let data_channel = data_channel.map_err(|error| disconnected(format!("open the data connection: {error}")))?;
    let [client, data_client] = [leader.channel.clone(), data_channel.map_err(classify_connect_error)?].map(|channel| {
        WorkerServiceClient::new(channel)
            .max_decoding_message_size(MAX_MESSAGE_BYTES)
            .max_encoding_message_size(MAX_MESSAGE_BYTES)
    });
    let (reports, outgoing) = mpsc::channel(64);
    reports.send(wrap_report(Report::Hello(hello))).await.map_err(|_| disconnected("the control stream is closed".to_owned()))?;
    let mut request = tonic::Request::new(ReceiverStream::new(outgoing));
    BuildVersions::current().write_to(request.metadata_mut());
    let response = client.clone().join_cluster(request).await.map_err(|status| {
        locator.record_failure(&leader.address, &status);
        classify_join_error(&status)
    })?;
    check_coordinator_versions(response.metadata())
        .map_err(|mismatch| SessionOutcome::Rejected(WorkerError::Incompatible(mismatch)))?;
    let is_term_confirmed = is_term_confirmed(response.metadata());
    Ok(SessionStreams { client, data_client, reports, commands: response.into_inner(), is_term_confirmed })
}

fn classify_connect_error(error: ConnectError) -> SessionOutcome {
    match error.is_retryable() {
        true => SessionOutcome::Disconnected { reason: error.to_string(), joined: false },
        false => SessionOutcome::Rejected(WorkerError::Connect(error)),
    }
}

/// Classifies an error that the coordinator returned in response to `Hello`.
fn classify_join_error(status: &Status) -> SessionOutcome {
    let reason = format!("the coordinator ended the control stream: {}", status.message());
    match (status.code(), check_coordinator_versions(status.metadata())) {
        (Code::FailedPrecondition, Err(mismatch)) => SessionOutcome::Rejected(WorkerError::Incompatible(mismatch)),
        (Code::FailedPrecondition | Code::InvalidArgument, _) => SessionOutcome::Rejected(WorkerError::Rejected(reason)),
        (Code::Unauthenticated | Code::PermissionDenied, _) => SessionOutcome::Rejected(WorkerError::Denied(reason)),
        _ => SessionOutcome::Disconnected { reason, joined: false },
    }
}

/// Builds the first message of a session. `kernels` is the result of the numeric self-test, and `level` names the SIMD
/// instruction set.
fn hello(options: &WorkerOptions, resources: &WorkerResources, peer_address: &str, last_term: u64) -> v1::Hello {
    let level = resources.instruction_set;
    v1::Hello {
        build: env!("CARGO_PKG_VERSION").to_owned(),
        kernels: qualify_kernel_hash(&sheaf_learn_core::kernels::self_test_at(level)),
        threads: options.threads as u32,
        memory_bytes: options.memory_bytes,
        pid: std::process::id(),
        level: level.name().to_owned(),
        name: options.name.clone(),
        instance: *INSTANCE_ID,
        peer_address: peer_address.to_owned(),
        last_term,
        python: resources.python.support.clone(),
        pool: options.pool.clone(),
    }
}

/// A running session. Dropping it cancels all of its commands.
struct WorkerSession<'a> {
    options: &'a WorkerOptions,
    resources: &'a WorkerResources,
    queries: &'a WorkerQueryService,
    fence: &'a mut TermFence,
    /// The control connection.
    leader: LeaderConnection,
    is_term_confirmed: bool,
    client: CoordinatorClient,
    /// A second connection, for partials and broadcasts.
    data_client: CoordinatorClient,
    reports: mpsc::Sender<v1::JoinClusterRequest>,
    commands: Streaming<v1::JoinClusterResponse>,
    /// Present once the coordinator's `Welcome` has arrived.
    dispatcher: Option<CommandDispatcher>,
    heartbeat: Option<AbortOnDropHandle<()>>,
    /// The task that runs the query executor.
    query_executor: Option<AbortOnDropHandle<()>>,
    /// The task that runs schema inference tasks.
    schema_inference: Option<AbortOnDropHandle<()>>,
    /// The task that forwards the output of Python code.
    python_output: Option<AbortOnDropHandle<()>>,
    /// The task that drains the query executor, once draining has begun.
    query_drain: Option<AbortOnDropHandle<()>>,
}

impl WorkerSession<'_> {
    /// Handles commands and shutdown requests until the session ends.
    async fn run(mut self, shutdown: &mut ShutdownSignal) -> SessionOutcome {
        let mut last_request = ShutdownRequest::NotRequested;
        let mut deadline = None;
        // Set once the coordinator has released the worker from all jobs. Queries may still need it.
        let mut is_released = false;
        loop {
            let next_request = if last_request == ShutdownRequest::NotRequested {
                ShutdownRequest::Graceful
            } else {
                ShutdownRequest::Immediate
            };
            tokio::select! {
                command = self.commands.message(), if !is_released => match self.handle_command(command) {
                    Some(SessionOutcome::Drained) => {
                        is_released = true;
                        self.start_query_drain();
                        deadline.get_or_insert_with(|| Instant::now() + self.options.drain_timeout);
                    }
                    Some(outcome) => return outcome,
                    None => {}
                },
                status = self.leader.wait_until_replaced() => return match is_released {
                    true => SessionOutcome::Drained,
                    false => self.disconnected(status.message()),
                },
                () = wait_for_task(&mut self.query_drain), if is_released => return SessionOutcome::Drained,
                request = shutdown.wait_for(next_request) => {
                    last_request = request;
                    if request == ShutdownRequest::Immediate {
                        return SessionOutcome::Stopped;
                    }
                    info!(timeout_s = self.options.drain_timeout.as_secs(), "draining: accepting no new leases and finishing work in progress");
                    deadline = Some(Instant::now() + self.options.drain_timeout);
                    self.resources.metrics.readiness().set_not_ready("the worker is draining");
                    self.start_query_drain();
                    if !is_released && self.reports.send(wrap_report(Report::Leaving(v1::Leaving {}))).await.is_err() {
                        return SessionOutcome::Drained;
                    }
                }
                () = wait_for_deadline(deadline) => {
                    // The coordinator notices the end of the stream and leases the remaining shards to other workers.
                    warn!(code = %DiagnosticCode::ShutdownTimedOut, "drain timeout expired; the coordinator will reassign unfinished shards");
                    return SessionOutcome::Drained;
                }
            }
        }
    }

    /// Starts draining the query executor, unless that has already begun.
    fn start_query_drain(&mut self) {
        if self.query_drain.is_none() {
            let drain = self.queries.clone().drain(self.client.clone());
            self.query_drain = Some(AbortOnDropHandle::new(tokio::spawn(drain.boxed())));
        }
    }

    /// Handles one item of the control stream. Returns an outcome if it ends the session.
    fn handle_command(&mut self, command: Result<Option<v1::JoinClusterResponse>, Status>) -> Option<SessionOutcome> {
        let joined = self.dispatcher.is_some();
        let command = match command.map(|response| response.and_then(|r| r.command)) {
            Ok(Some(command)) => command,
            Ok(None) => return Some(self.disconnected("the coordinator closed the control stream")),
            Err(status) if !joined => return Some(classify_join_error(&status)),
            Err(status) => return Some(self.disconnected(format!("the control stream failed: {}", status.message()))),
        };
        match command {
            Command::Welcome(welcome) if !joined => {
                if let Err(reason) = self.fence.admit(welcome.term, self.is_term_confirmed) {
                    return Some(self.disconnected(reason));
                }
                self.handle_welcome(&welcome);
                None
            }
            Command::Leave(leave) if leave.rejoin => Some(self.disconnected(leave.reason)),
            Command::Leave(leave) => {
                info!(reason = leave.reason, "leaving");
                Some(SessionOutcome::Drained)
            }
            other => match &mut self.dispatcher {
                Some(dispatcher) => dispatcher.dispatch(other).err().map(|error| self.disconnected(format!("{error:#}"))),
                None => Some(self.disconnected("the coordinator sent a command before its welcome")),
            },
        }
    }

    /// Starts the session's background tasks after the coordinator has accepted the worker.
    fn handle_welcome(&mut self, welcome: &v1::Welcome) {
        info!(worker = welcome.worker, coordinator = self.leader.address, term = welcome.term, "joined");
        self.resources.metrics.record_join();
        let interval = Duration::from_millis(welcome.heartbeat_ms.max(10));
        let heartbeats =
            send_heartbeats(self.reports.clone(), self.resources.cache.clone(), self.resources.metrics.clone(), interval);
        self.heartbeat = Some(AbortOnDropHandle::new(tokio::spawn(heartbeats.boxed())));
        self.resources.python.share_rate_limits(self.client.clone());
        let output = Arc::clone(&self.resources.python).forward_output(self.reports.clone());
        self.python_output = Some(AbortOnDropHandle::new(tokio::spawn(output.boxed())));
        let executor =
            self.queries.clone().run_executor(*INSTANCE_ID, welcome.worker, self.client.clone(), self.leader.channel.clone());
        self.query_executor = Some(AbortOnDropHandle::new(tokio::spawn(executor.boxed())));
        let inference =
            schema_tasks::serve(welcome.worker, self.options.name.clone(), self.data_client.clone(), self.resources.clone());
        // These tasks name no pool, so they must not keep the machines of another one busy.
        if self.options.pool.is_empty() {
            self.schema_inference = Some(AbortOnDropHandle::new(self.resources.network_runtime.spawn(inference.boxed())));
        }
        let credentials = self.options.join.credentials.clone();
        self.dispatcher = Some(CommandDispatcher::new(
            welcome.worker,
            self.data_client.clone(),
            self.reports.clone(),
            self.resources.clone(),
            credentials,
        ));
    }

    fn disconnected(&self, reason: impl Into<String>) -> SessionOutcome {
        SessionOutcome::Disconnected { reason: reason.into(), joined: self.dispatcher.is_some() }
    }
}

/// Waits for a task, or forever if there is none. A panic counts as completion.
async fn wait_for_task(task: &mut Option<AbortOnDropHandle<()>>) {
    match task {
        Some(task) => drop(task.await),
        None => std::future::pending().await,
    }
}

async fn wait_for_deadline(deadline: Option<Instant>) {
    match deadline {
        Some(deadline) => tokio::time::sleep_until(deadline).await,
        None => std::future::pending().await,
    }
}

async fn send_heartbeats(
    reports: mpsc::Sender<v1::JoinClusterRequest>,
    cache: ShardCache,
    metrics: WorkerMetrics,
    interval: Duration,
) {
    let mut ticks = tokio::time::interval(interval);
    loop {
        ticks.tick().await;
        if reports.send(wrap_report(Report::Heartbeat(metrics.build_heartbeat(&cache)))).await.is_err() {
            return;
        }
    }
}
