//! Diagnostic codes: stable names for the kinds of problem, so that programs need not match the wording of messages.
//!
//! Every warning and error in a process's log has one in its field `code`. Released names never change, and
//! `docs/reference/metrics.md` lists them.

use serde::{Deserialize, Serialize};

/// The kind of a problem. It is displayed and serialized in snake case, such as `worker_lost`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum DiagnosticCode {
    /// A worker died, fell silent or was disconnected.
    WorkerLost,
    /// A worker was not allowed to join.
    WorkerRejected,
    /// A worker cannot do the work of a job or query, which goes to others.
    WorkerExcluded,
    /// A worker has no connection to a leader.
    CoordinatorUnreachable,
    /// A shard or step was interrupted, and is computed again.
    ShardRetried,
    /// A shard failed with an error that a retry would repeat.
    ShardFailed,
    /// A shard may have crashed its workers, and runs in isolation.
    ShardSuspected,
    /// Workers cannot merge their partial results, so the coordinator does.
    ExchangeFailed,
    /// A file is read elsewhere to infer its schema.
    SchemaReadMoved,
    /// A query could not be cancelled, or its task could not be reassigned.
    QueryControlFailed,
    /// A coordinator cannot reach other members of its group.
    RaftMemberUnreachable,
    /// A coordinator cannot join its group or was removed, or a change of members failed.
    RaftMembership,
    /// The Raft log has lost writes or files, and is being repaired.
    RaftLogDamaged,
    /// The Raft log cannot be written or closed.
    RaftWriteFailed,
    /// The leader hands over to a member that reaches the store or the workers.
    LeaderResigned,
    /// The store does not answer, and requests are retried.
    StoreUnavailable,
    /// A stored record is missing or corrupt, and is skipped or computed again.
    RecordUnreadable,
    /// A checkpoint, log, timeline or observation could not be stored.
    RecordNotSaved,
    /// Files that are no longer needed remain.
    CleanupFailed,
    /// A job's state does not fit in a worker's memory.
    StateSpilled,
    /// The spill directory cannot be used.
    SpillFailed,
    /// An error keeps a trigger from advancing.
    TriggerBlocked,
    /// A webhook did not accept an alert.
    AlertNotDelivered,
    /// Machines cannot be listed, launched or stopped.
    ProviderFailed,
    /// The coordinators stop after `shutdown_after_idle`.
    IdleShutdown,
    /// Work is stopped because a spending limit or a hard budget is used up.
    SpendingLimitReached,
    /// A process stops before it has finished its work.
    ShutdownTimedOut,
    /// A call lacked valid credentials or permission.
    CallRejected,
    /// An incoming connection or its TLS handshake failed.
    ConnectionFailed,
    /// A certificate or token could not be issued, renewed or read.
    CredentialsUnavailable,
    /// A Python subprocess crashed, and is restarted.
    PythonCrashed,
    /// Logs or metrics lack some data.
    TelemetryIncomplete,
    /// A model server could not answer a request or reload its model.
    ServingFailed,
    /// A server stopped with an error, or did not shut down cleanly.
    ServerFailed,
    /// A query plan changed during serialization, which is a defect.
    PlanChanged,
    /// The process aborts because a test asked for it.
    InjectedCrash,
}

impl std::fmt::Display for DiagnosticCode {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        self.serialize(formatter)
    }
}
