//! Worker session: one control stream to the coordinator, from the `Hello` message until either side ends it.

mod schema_tasks;

use std::hash::{BuildHasher as _, Hasher as _, RandomState};
use std::sync::LazyLock;
use std::time::Duration;

use sheaf_learn::kernels::Level;
use sheaf_proto::MAX_MESSAGE_BYTES;
use sheaf_proto::v1::worker_service_client::WorkerServiceClient;
use sheaf_proto::v1::{self, join_cluster_request::Report, join_cluster_response::Command};
use sheaf_runtime::connect::{Channel, ConnectError, connect_worker, connect_worker_data};
use sheaf_runtime::shutdown::{Asked, Shutdown};
use tokio::sync::mpsc;
use tokio::time::Instant;
use tokio_stream::wrappers::ReceiverStream;
use tokio_util::task::AbortOnDropHandle;
use tonic::{Code, Status, Streaming};
use tracing::{info, warn};

use crate::agent::Agent;
use crate::cache::ShardCache;
use crate::control_client::{Client, report};
use crate::error::WorkerError;
use crate::options::WorkerOptions;
use crate::queries::Queries;
use crate::stage::Bench;

/// A random ID by which the coordinator recognizes this process across sessions.
static INSTANCE: LazyLock<u64> = LazyLock::new(|| RandomState::new().build_hasher().finish());

/// The way in which a session ended.
#[derive(Debug)]
pub(crate) enum Ending {
    /// The worker finished draining, or the drain timeout expired.
    Left,
    /// An immediate shutdown was requested.
    Stopped,
    /// The connection failed, or the coordinator declared the worker lost. The worker may reconnect.
    Broken {
        /// The cause.
        why: String,
        /// Whether the coordinator had accepted the worker in this session.
        joined: bool,
    },
    /// The coordinator rejected the worker, or connecting failed with an error that a retry cannot fix.
    Refused(WorkerError),
}

impl Ending {
    /// Returns the reason that the readiness endpoint reports.
    pub(crate) fn why(&self) -> &str {
        match self {
            Ending::Left => "it has left the cluster",
            Ending::Stopped => "it is stopping",
            Ending::Broken { .. } => "it has lost its coordinator and is reconnecting",
            Ending::Refused(_) => "the coordinator rejected it",
        }
    }
}

/// Joins the coordinator and executes its commands until either side ends the session.
pub(crate) async fn stay(options: &WorkerOptions, bench: &Bench, queries: &Queries, shutdown: &mut Shutdown) -> Ending {
    let mut stopped = shutdown.clone();
    tokio::select! {
        joined = join(options, bench, queries) => match joined {
            Ok(((client, data), channel, reports, commands)) => {
                let stay = Stay { options, bench, queries, client, data, channel, reports, commands, agent: None, beat: None, part: None, inference: None, leaving: None };
                stay.last(shutdown).await
            }
            Err(ending) => ending,
        },
        // No work is in progress before the worker has joined, so a shutdown request ends the session immediately.
        _ = stopped.asked(Asked::ToLeave), if shutdown.so_far() == Asked::No => Ending::Left,
    }
}

/// The control and data clients, the control channel, and both directions of the control stream.
type Joined = ((Client, Client), Channel, mpsc::Sender<v1::JoinClusterRequest>, Streaming<v1::JoinClusterResponse>);

async fn join(options: &WorkerOptions, bench: &Bench, queries: &Queries) -> Result<Joined, Ending> {
    let broken = |why: String| Ending::Broken { why, joined: false };
    let classify = |error: ConnectError| match error.retry() {
        true => broken(error.to_string()),
        false => Ending::Refused(WorkerError::Connect(error)),
    };
    let channel = connect_worker(&options.join).await.map_err(classify)?;
    // A connection is driven by the runtime that opens it, so open the data connection on the network runtime.
    let target = options.join.clone();
    let data = AbortOnDropHandle::new(bench.network.spawn(async move { connect_worker_data(&target).await })).await;
    let data = data.map_err(|error| broken(format!("open the data connection: {error}")))?.map_err(classify)?;
    let [client, data] = [channel.clone(), data].map(|channel| {
        WorkerServiceClient::new(channel)
            .max_decoding_message_size(MAX_MESSAGE_BYTES)
            .max_encoding_message_size(MAX_MESSAGE_BYTES)
    });
    let (reports, outgoing) = mpsc::channel(64);
    reports
        .send(report(Report::Hello(hello(options, bench.level, &queries.address))))
        .await
        .map_err(|_| broken("the control stream is closed".to_owned()))?;
    let commands = client.clone().join_cluster(ReceiverStream::new(outgoing)).await.map_err(|status| refused(&status))?;
    Ok(((client, data), channel, reports, commands.into_inner()))
}

/// Classifies an error that the coordinator returned in response to `Hello`.
fn refused(status: &Status) -> Ending {
    let why = format!("the coordinator ended the control stream: {}", status.message());
    match status.code() {
        Code::FailedPrecondition | Code::InvalidArgument => Ending::Refused(WorkerError::Refused(why)),
        Code::Unauthenticated | Code::PermissionDenied => Ending::Refused(WorkerError::Denied(why)),
        _ => Ending::Broken { why, joined: false },
    }
}

fn hello(options: &WorkerOptions, level: Level, peer_address: &str) -> v1::Hello {
    v1::Hello {
        build: env!("CARGO_PKG_VERSION").to_owned(),
        kernels: sheaf_learn::kernels::self_test_at(level),
        threads: options.threads as u32,
        memory_bytes: options.memory_bytes,
        pid: std::process::id(),
        level: level.name().to_owned(),
        name: options.name.clone(),
        instance: *INSTANCE,
        peer_address: peer_address.to_owned(),
    }
}

/// A running session. Dropping it cancels all of its commands.
struct Stay<'a> {
    options: &'a WorkerOptions,
    bench: &'a Bench,
    queries: &'a Queries,
    client: Client,
    /// A second connection, for partials and broadcasts.
    data: Client,
    channel: Channel,
    reports: mpsc::Sender<v1::JoinClusterRequest>,
    commands: Streaming<v1::JoinClusterResponse>,
    /// Present once the coordinator's `Welcome` has arrived.
    agent: Option<Agent>,
    beat: Option<AbortOnDropHandle<()>>,
    /// The task that runs the query executor.
    part: Option<AbortOnDropHandle<()>>,
    /// The task that runs schema inference tasks.
    inference: Option<AbortOnDropHandle<()>>,
    /// The task that drains the query executor, once draining has begun.
    leaving: Option<AbortOnDropHandle<()>>,
}

impl Stay<'_> {
    /// Handles commands and shutdown requests until the session ends.
    async fn last(mut self, shutdown: &mut Shutdown) -> Ending {
        let mut heard = Asked::No;
        let mut deadline = None;
        // Set once the coordinator has released the worker from all jobs. Queries may still need it.
        let mut let_go = false;
        loop {
            let next = if heard == Asked::No { Asked::ToLeave } else { Asked::ToStop };
            tokio::select! {
                command = self.commands.message(), if !let_go => match self.command(command) {
                    Some(Ending::Left) => {
                        let_go = true;
                        self.leave_queries();
                        deadline.get_or_insert_with(|| Instant::now() + self.options.drain_timeout);
                    }
                    Some(ending) => return ending,
                    None => {}
                },
                () = ended(&mut self.leaving), if let_go => return Ending::Left,
                asked = shutdown.asked(next) => {
                    heard = asked;
                    if asked == Asked::ToStop {
                        return Ending::Stopped;
                    }
                    info!(timeout_s = self.options.drain_timeout.as_secs(), "draining: accepting no new leases and finishing work in progress");
                    deadline = Some(Instant::now() + self.options.drain_timeout);
                    self.bench.metrics.readiness().not_ready("it is draining");
                    self.leave_queries();
                    if !let_go && self.reports.send(report(Report::Leaving(v1::Leaving {}))).await.is_err() {
                        return Ending::Left;
                    }
                }
                () = until(deadline) => {
                    // The coordinator notices the end of the stream and leases the remaining shards to other workers.
                    warn!("drain timeout expired; the coordinator will reassign unfinished shards");
                    return Ending::Left;
                }
            }
        }
    }

    /// Starts draining the query executor, unless that has already begun.
    fn leave_queries(&mut self) {
        if self.leaving.is_none() {
            let leaving = self.queries.clone().leave(self.client.clone());
            self.leaving = Some(AbortOnDropHandle::new(tokio::spawn(leaving)));
        }
    }

    /// Handles one item of the control stream. Returns an outcome if it ends the session.
    fn command(&mut self, command: Result<Option<v1::JoinClusterResponse>, Status>) -> Option<Ending> {
        let joined = self.agent.is_some();
        let command = match command.map(|response| response.and_then(|r| r.command)) {
            Ok(Some(command)) => command,
            Ok(None) => return Some(self.broken("the coordinator closed the control stream")),
            Err(status) if !joined => return Some(refused(&status)),
            Err(status) => return Some(self.broken(format!("the control stream failed: {}", status.message()))),
        };
        match command {
            Command::Welcome(welcome) if !joined => {
                self.welcome(&welcome);
                None
            }
            Command::Leave(leave) if leave.rejoin => Some(self.broken(leave.reason)),
            Command::Leave(leave) => {
                info!(reason = leave.reason, "leaving");
                Some(Ending::Left)
            }
            other => match &mut self.agent {
                Some(agent) => agent.obey(other).err().map(|error| self.broken(format!("{error:#}"))),
                None => Some(self.broken("the coordinator sent a command before its welcome")),
            },
        }
    }

    /// Starts the session's background tasks after the coordinator has accepted the worker.
    fn welcome(&mut self, welcome: &v1::Welcome) {
        info!(worker = welcome.worker, coordinator = self.options.join.address, "joined");
        self.bench.metrics.joined();
        let every = Duration::from_millis(welcome.heartbeat_ms.max(10));
        let beat = beat(self.reports.clone(), self.bench.cache.clone(), every);
        self.beat = Some(AbortOnDropHandle::new(tokio::spawn(beat)));
        let part = self.queries.clone().take_part(*INSTANCE, welcome.worker, self.client.clone(), self.channel.clone());
        self.part = Some(AbortOnDropHandle::new(tokio::spawn(part)));
        let inference = schema_tasks::serve(self.options.name.clone(), self.data.clone(), self.bench.clone());
        self.inference = Some(AbortOnDropHandle::new(self.bench.network.spawn(inference)));
        let trust = self.options.join.trust.clone();
        self.agent = Some(Agent::new(welcome.worker, self.data.clone(), self.reports.clone(), self.bench.clone(), trust));
    }

    fn broken(&self, why: impl Into<String>) -> Ending {
        Ending::Broken { why: why.into(), joined: self.agent.is_some() }
    }
}

/// Waits for a task, or forever if there is none. A panic counts as completion.
async fn ended(task: &mut Option<AbortOnDropHandle<()>>) {
    match task {
        Some(task) => drop(task.await),
        None => std::future::pending().await,
    }
}

async fn until(deadline: Option<Instant>) {
    match deadline {
        Some(deadline) => tokio::time::sleep_until(deadline).await,
        None => std::future::pending().await,
    }
}

async fn beat(reports: mpsc::Sender<v1::JoinClusterRequest>, cache: ShardCache, every: Duration) {
    let mut ticks = tokio::time::interval(every);
    loop {
        ticks.tick().await;
        let (cache_bytes, spilled_bytes) = cache.sizes();
        if reports.send(report(Report::Heartbeat(v1::Heartbeat { cache_bytes, spilled_bytes }))).await.is_err() {
            return;
        }
    }
}
