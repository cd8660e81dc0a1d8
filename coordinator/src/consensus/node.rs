//! Raft node: [`ConsensusLog`] is a running member of the group and the only entry point to the log.

use std::collections::BTreeMap;
use std::future::Future;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use openraft::error::{CheckIsLeaderError, ClientWriteError, Fatal, RaftError};
use openraft::metrics::WaitError;
use openraft::{BasicNode, Config, LogIdOptionExt, Raft, RaftMetrics, SnapshotPolicy};
use tokio::sync::watch;
use tokio::task::spawn_blocking;
use tokio::time::Instant;

use crate::consensus::log::LogStore;
use crate::consensus::network::RaftPeerFactory;
use crate::consensus::state_machine::{EntryBatch, StateMachine, Types};
use crate::consensus::store::{RaftDatabase, StoreError};
use crate::consensus::{ConsensusError, ConsensusOptions, MAX_BATCH_BYTES, MAX_ENTRY_BYTES, RaftMember, ReplicatedMachine};

type Result<T> = std::result::Result<T, ConsensusError>;
type Metrics = RaftMetrics<u64, BasicNode>;

/// The minimum election timeout of the member with rank 0.
///
/// openraft samples its election timeout once per process. Giving each member a separate range prevents endless split
/// votes.
const ELECTION_BASE_MS: u64 = 500;
/// The increase of the election timeout per rank.
const ELECTION_RANK_MS: u64 = 150;
/// The width of each member's range of election timeouts.
const ELECTION_SPREAD_MS: u64 = 100;
const HEARTBEAT_MS: u64 = 100;
/// The number of entries retained in the log before a snapshot, so that a briefly disconnected member can catch up
/// without a snapshot transfer.
const RETAINED_SNAPSHOT_ENTRIES: u64 = 1000;
const ELECTION_WAIT_SECONDS: u64 = 10;
const SNAPSHOT_WAIT_SECONDS: u64 = 60;

/// A member of the Raft group. Clones are handles to the same member.
///
/// It runs on the Tokio runtime that called [`Self::open`], so heavy work on that runtime delays heartbeats. Stop it
/// with [`Self::shutdown`]. If the handles are only dropped, it keeps running, and its directory stays locked, until
/// the runtime ends.
pub struct ConsensusLog<M: ReplicatedMachine> {
    node_id: u64,
    raft: Raft<Types>,
    state: StateMachine<M>,
    store: Arc<RaftDatabase>,
    options: Arc<ConsensusOptions>,
    /// Set by `shutdown`, so that the resulting stop is not reported as a failure.
    closing: Arc<AtomicBool>,
    /// Holds the reason once the Raft core has stopped unexpectedly.
    fatal_error: watch::Receiver<Option<String>>,
}

impl<M: ReplicatedMachine> Clone for ConsensusLog<M> {
    fn clone(&self) -> Self {
        Self {
            node_id: self.node_id,
            raft: self.raft.clone(),
            state: self.state.clone(),
            store: Arc::clone(&self.store),
            options: Arc::clone(&self.options),
            closing: Arc::clone(&self.closing),
            fatal_error: self.fatal_error.clone(),
        }
    }
}

impl<M: ReplicatedMachine> std::fmt::Debug for ConsensusLog<M> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Consensus").field("node_id", &self.node_id).field("term", &self.term()).finish_non_exhaustive()
    }
}

impl<M: ReplicatedMachine> ConsensusLog<M> {
    /// Creates or recovers the member in `options.dir`. The first start forms a one-member group.
    ///
    /// A sole member returns once it is the leader in a new term and has applied the entire log. A member of a larger
    /// group returns once a leader is known. The election times out after 10 s.
    pub async fn open(options: ConsensusOptions) -> Result<Self> {
        let config = Arc::new(build_raft_config(&options)?);
        let (store, mut log, state) = recover::<M>(&options).await?;
        log.step_down().await.map_err(|error| stopped_error(&error))?;
        let raft = Raft::new(options.node_id, config, RaftPeerFactory, log, state.clone())
            .await
            .map_err(|error| stopped_error(&error))?;
        let closing = Arc::new(AtomicBool::new(false));
        let (fatal_sender, fatal) = watch::channel(None);
        tokio::spawn(watch_core(raft.metrics(), Arc::clone(&closing), fatal_sender));
        let node = Self { node_id: options.node_id, raft, state, store, options: Arc::new(options), closing, fatal_error: fatal };
        if let Err(error) = node.become_ready().await {
            // Release the directory before returning the error. A second failure is only logged, so that it does not
            // hide the first.
            if let Err(shutdown_error) = node.shutdown().await {
                tracing::warn!(error = %shutdown_error, "the log could not be closed after it failed to open");
            }
            return Err(error);
        }
        Ok(node)
    }

    /// Appends an entry and returns the result of applying it.
    ///
    /// On success, the entry has been synced to disk on a majority of members. After [`ConsensusError::Stopped`] the
    /// entry may still be in the log, so an entry that can be retried needs an idempotency key.
    pub async fn propose(&self, entry: M::Entry) -> Result<M::Reply> {
        let mut replies = self.propose_all(vec![entry]).await?;
        Ok(replies.pop().expect("a batch has one reply for each of its entries"))
    }

    /// Appends a batch as a single log entry, which needs one sync and is applied atomically and in order.
    ///
    /// Returns the replies in the same order. An empty batch writes nothing.
    pub async fn propose_all(&self, entries: Vec<M::Entry>) -> Result<Vec<M::Reply>> {
        if entries.is_empty() {
            return Ok(Vec::new());
        }
        let batch = encode_batch::<M>(&entries)?;
        let response = self.raft.client_write(batch).await.map_err(|error| match error {
            RaftError::APIError(ClientWriteError::ForwardToLeader(redirect)) => {
                ConsensusError::NotLeader { leader: redirect.leader_id }
            }
            RaftError::APIError(error @ ClientWriteError::ChangeMembershipError(_)) => stopped_error(&error),
            RaftError::Fatal(fatal) => stopped_error(&fatal),
        })?;
        let replies = response.data.0.iter().map(|bytes| postcard::from_bytes(bytes));
        replies.collect::<std::result::Result<_, _>>().map_err(|source| ConsensusError::Codec { subject: "reply", source })
    }

    /// Performs a linearizable read, which sees every write acknowledged before the call. Only the leader can read.
    ///
    /// `f` runs under a lock that blocks applying entries, so it should only copy out what it needs.
    pub async fn read<T>(&self, f: impl FnOnce(&M) -> T + Send) -> Result<T> {
        self.raft.ensure_linearizable().await.map_err(|error| match error {
            RaftError::APIError(CheckIsLeaderError::ForwardToLeader(redirect)) => {
                ConsensusError::NotLeader { leader: redirect.leader_id }
            }
            RaftError::APIError(CheckIsLeaderError::QuorumNotEnough(_)) => ConsensusError::NotLeader { leader: None },
            RaftError::Fatal(fatal) => stopped_error(&fatal),
        })?;
        Ok(f(&self.state.read()?.machine))
    }

    /// Returns the current Raft term, which is the first half of a fencing token.
    ///
    /// The term increases at every [`Self::open`] and with every new leader, and never decreases.
    pub fn term(&self) -> u64 {
        self.raft.metrics().borrow().current_term
    }

    /// Returns the index of the last log entry, or 0 if the log is empty.
    pub fn last_index(&self) -> u64 {
        self.raft.metrics().borrow().last_log_index.unwrap_or(0)
    }

    /// Checks that entries can be proposed here: the log is running and this member believes that it is the leader.
    pub fn health(&self) -> std::result::Result<(), String> {
        if let Some(reason) = self.fatal_error.borrow().as_ref() {
            return Err(format!("the durable log has stopped: {reason}"));
        }
        if self.closing.load(Ordering::Acquire) {
            return Err("the durable log is being closed".into());
        }
        match self.leader() {
            Some(leader) if leader == self.node_id => Ok(()),
            Some(leader) => Err(format!("node {leader} is the leader")),
            None => Err("no leader is known".into()),
        }
    }

    /// Registers a callback that receives the duration of each log write. Only the first registration takes effect.
    pub fn observe_writes(&self, observer: impl Fn(Duration) + Send + Sync + 'static) {
        self.store.observe_writes(Box::new(observer));
    }

    /// Stops waiting for writes to reach the disk. Use this only for a log that will never be reopened.
    pub fn disable_sync(&self) {
        self.store.disable_sync();
    }

    /// Returns the leader as known to this member.
    ///
    /// A partitioned leader still reports itself, so base decisions on [`Self::propose`] or [`Self::read`] instead.
    pub fn leader(&self) -> Option<u64> {
        self.raft.metrics().borrow().current_leader
    }

    /// Returns the members of the latest membership in the log, sorted by id.
    pub fn members(&self) -> Vec<RaftMember> {
        let metrics = self.raft.metrics();
        let metrics = metrics.borrow();
        let voters: Vec<u64> = metrics.membership_config.voter_ids().collect();
        let nodes: BTreeMap<_, _> = metrics.membership_config.nodes().collect();
        let member =
            |(&&id, node): (&&u64, &&BasicNode)| RaftMember { id, address: node.addr.clone(), voter: voters.contains(&id) };
        nodes.iter().map(member).collect()
    }

    /// Takes a snapshot of all applied entries, compacts the log, and returns once the snapshot is on disk.
    ///
    /// This also happens automatically every `snapshot_after` entries.
    pub async fn snapshot(&self) -> Result<()> {
        let target = self.raft.metrics().borrow().last_applied;
        let is_done = |m: &Metrics| m.running_state.is_err() || m.snapshot.index() >= target.index();
        let deadline = Instant::now() + Duration::from_secs(SNAPSHOT_WAIT_SECONDS);
        while !is_done(&self.raft.metrics().borrow()) {
            // A snapshot in progress ignores the trigger and may be too old, so keep triggering.
            self.raft.trigger().snapshot().await.map_err(|error| stopped_error(&error))?;
            let wait_result = self.raft.wait(Some(Duration::from_millis(250))).metrics(is_done, "snapshot").await;
            if wait_result.is_err() && Instant::now() > deadline {
                return Err(ConsensusError::Timeout { subject: "a snapshot of the log", seconds: SNAPSHOT_WAIT_SECONDS });
            }
        }
        self.check_running()
    }

    /// Returns a future that resolves with the reason if the log stops unexpectedly, for example on a full disk.
    ///
    /// It never resolves after [`Self::shutdown`]. When it resolves, the process should stop serving and exit with code
    /// 70 so that its supervisor restarts it.
    pub fn wait_for_failure(&self) -> impl Future<Output = String> + Send + use<M> {
        let mut fatal = self.fatal_error.clone();
        async move {
            match fatal.wait_for(Option::is_some).await.ok().and_then(|reason| reason.clone()) {
                Some(reason) => reason,
                None => std::future::pending().await,
            }
        }
    }

    /// Stops the member and unlocks its directory. Other handles then return [`ConsensusError::Stopped`].
    ///
    /// Acknowledged entries are durable without this call, so killing the process is also safe.
    pub async fn shutdown(self) -> Result<()> {
        self.closing.store(true, Ordering::Release);
        self.raft.shutdown().await.map_err(|error| stopped_error(&error))?;
        let store = Arc::clone(&self.store);
        let result = spawn_blocking(move || store.close()).await;
        result
            .unwrap_or_else(|error| Err(StoreError::Writer(error.to_string())))
            .map_err(|error| error.into_consensus_error(&self.options.dir))
    }

    /// Forms the group at the first start, and waits until a leader is known.
    async fn become_ready(&self) -> Result<()> {
        let voters = self.raft.with_raft_state(|state| state.membership_state.effective().voter_ids().collect::<Vec<u64>>());
        let voters = voters.await.map_err(|error| stopped_error(&error))?;
        let is_sole_member = voters.is_empty() || voters == [self.node_id];
        // A sole member triggers one election below. Disable automatic elections, because on a slow disk a second
        // election would supersede the first.
        self.raft.runtime_config().elect(!is_sole_member);
        if voters.is_empty() {
            let group = BTreeMap::from([(self.node_id, BasicNode::default())]);
            self.raft.initialize(group).await.map_err(|error| stopped_error(&error))?;
        } else if is_sole_member {
            self.raft.trigger().elect().await.map_err(|error| stopped_error(&error))?;
        }
        let has_leader =
            |m: &Metrics| m.running_state.is_err() || m.current_leader.is_some_and(|id| !is_sole_member || id == self.node_id);
        match self.raft.wait(Some(Duration::from_secs(ELECTION_WAIT_SECONDS))).metrics(has_leader, "leader").await {
            Ok(_) | Err(WaitError::ShuttingDown) => self.check_running()?,
            Err(WaitError::Timeout(..)) => {
                return Err(ConsensusError::Timeout { subject: "an election", seconds: ELECTION_WAIT_SECONDS });
            }
        }
        self.raft.runtime_config().elect(true);
        // A linearizable read waits until the whole log has been applied.
        if is_sole_member { self.read(|_| ()).await } else { Ok(()) }
    }

    fn check_running(&self) -> Result<()> {
        self.raft.metrics().borrow().running_state.as_ref().map_or_else(|fatal| Err(stopped_error(fatal)), |()| Ok(()))
    }
}

/// Opens the state directory on a blocking thread. A panic, which corrupt redb B-trees can cause, is reported as
/// corruption.
async fn recover<M: ReplicatedMachine>(options: &ConsensusOptions) -> Result<(Arc<RaftDatabase>, LogStore, StateMachine<M>)> {
    let (dir, node_id) = (options.dir.clone(), options.node_id);
    let result = spawn_blocking(move || {
        let store = Arc::new(RaftDatabase::open(&dir, node_id)?);
        Ok((Arc::clone(&store), LogStore::open(Arc::clone(&store))?, StateMachine::open(store)?))
    });
    let result = result.await.unwrap_or_else(|panic| Err(StoreError::Corrupt(format!("it cannot be read: {panic}"))));
    result.map_err(|error| error.into_consensus_error(&options.dir))
}

fn build_raft_config(options: &ConsensusOptions) -> Result<Config> {
    if options.snapshot_after == 0 {
        return Err(ConsensusError::Options { option: "snapshot_after", reason: "must be at least 1 log entry".into() });
    }
    let election_timeout_min = ELECTION_BASE_MS + ELECTION_RANK_MS * u64::from(options.rank);
    let config = Config {
        cluster_name: "sheaf".into(),
        heartbeat_interval: HEARTBEAT_MS,
        election_timeout_min,
        election_timeout_max: election_timeout_min + ELECTION_SPREAD_MS,
        // Elections are enabled once the membership is known.
        enable_elect: false,
        snapshot_policy: SnapshotPolicy::LogsSinceLast(options.snapshot_after),
        max_in_snapshot_log_to_keep: RETAINED_SNAPSHOT_ENTRIES.min(options.snapshot_after),
        ..Config::default()
    };
    config.validate().map_err(|error| ConsensusError::Options { option: "rank", reason: error.to_string() })
}

/// Encodes a batch and checks the size limits.
///
/// Each entry is also decoded as a check, because an undecodable entry would stop the log now and at every later start.
fn encode_batch<M: ReplicatedMachine>(entries: &[M::Entry]) -> Result<EntryBatch> {
    let codec_error = |source| ConsensusError::Codec { subject: "entry", source };
    let mut batch = Vec::with_capacity(entries.len());
    let mut total = 0;
    for entry in entries {
        let bytes = postcard::to_stdvec(entry).map_err(codec_error)?;
        check_size("entry", bytes.len(), MAX_ENTRY_BYTES)?;
        postcard::from_bytes::<M::Entry>(&bytes).map_err(codec_error)?;
        total += bytes.len();
        batch.push(bytes);
    }
    check_size("batch", total, MAX_BATCH_BYTES)?;
    Ok(EntryBatch(batch))
}

fn check_size(subject: &'static str, bytes: usize, limit: usize) -> Result<()> {
    if bytes > limit { Err(ConsensusError::TooLarge { subject, bytes, limit }) } else { Ok(()) }
}

/// Waits for the Raft core to stop and publishes the reason, unless the stop was requested.
async fn watch_core(
    mut metrics: watch::Receiver<Metrics>,
    closing: Arc<AtomicBool>,
    fatal_sender: watch::Sender<Option<String>>,
) {
    let reason = match metrics.wait_for(|m| m.running_state.is_err()).await.as_deref() {
        Ok(Metrics { running_state: Err(Fatal::Stopped), .. }) | Err(_) if closing.load(Ordering::Acquire) => return,
        Ok(Metrics { running_state: Err(fatal), .. }) => fatal.to_string(),
        Ok(_) | Err(_) => "the Raft core stopped".to_string(),
    };
    fatal_sender.send_replace(Some(reason));
}

fn stopped_error(error: &impl ToString) -> ConsensusError {
    ConsensusError::Stopped { reason: error.to_string() }
}
