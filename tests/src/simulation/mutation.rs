//! Mutation testing of the invariants. Each mutation is a deliberate bug that violates one guarantee, and the
//! simulation must detect it. This proves that the invariants can fail.

/// A deliberate bug in the system under test.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum SimMutation {
    /// A block whose shards are already covered is accepted again.
    AcceptDuplicateBlocks,
    /// The shards of a lost worker are not reassigned.
    SkipReassignment,
    /// Blocks with a stale fencing token are accepted.
    AcceptStaleTokens,
    /// A submission is acknowledged before its log entry is synced.
    AcknowledgeBeforeSync,
    /// Partials are merged in arrival order instead of along the reduction tree.
    MergeInArrivalOrder,
    /// Draining workers are given new leases.
    LeaseToDrainingWorkers,
    /// Draining workers are released while they have unfinished shards.
    FinishDrainEarly,
    /// Commands are sent to lost workers.
    CommandLostWorkers,
    /// A repeated submission with the same idempotency key creates a second job.
    IgnoreIdempotencyKeys,
    /// Shards are needlessly assigned to two workers.
    AssignTwice,
    /// A job fails because of another job's shard.
    FailWrongJob,
    /// A new leader does not increase the term.
    ReuseTerm,
    /// Every shard is sent as a separate assignment.
    FragmentAssignments,
    /// Clients are notified of a job's end before it is in the log.
    NotifyBeforeCommit,
    /// A new leader ignores the job's claim on a model version, and publishes the model again.
    PublishTwice,
    /// A leader commits entries that no other member has.
    CommitWithoutQuorum,
    /// A leader answers reads without asking a quorum whether it still leads.
    ReadWithoutQuorum,
    /// A leader writes to the store without checking its lease.
    SkipLeaseCheck,
    /// All leaders use the same names for checkpoints and job logs.
    OmitEpochFromNames,
    /// A job's files are deleted before its end is committed.
    CleanUpBeforeEnd,
    /// A model is published without a commit decision in the log.
    PublishWithoutDecision,
    /// A worker accepts a leader of an earlier term than one that it has served.
    ServeOlderTerms,
}

impl SimMutation {
    /// All mutations.
    pub const ALL: [SimMutation; 22] = [
        SimMutation::AcceptDuplicateBlocks,
        SimMutation::SkipReassignment,
        SimMutation::AcceptStaleTokens,
        SimMutation::AcknowledgeBeforeSync,
        SimMutation::MergeInArrivalOrder,
        SimMutation::LeaseToDrainingWorkers,
        SimMutation::FinishDrainEarly,
        SimMutation::CommandLostWorkers,
        SimMutation::IgnoreIdempotencyKeys,
        SimMutation::AssignTwice,
        SimMutation::FailWrongJob,
        SimMutation::ReuseTerm,
        SimMutation::FragmentAssignments,
        SimMutation::NotifyBeforeCommit,
        SimMutation::PublishTwice,
        SimMutation::CommitWithoutQuorum,
        SimMutation::ReadWithoutQuorum,
        SimMutation::SkipLeaseCheck,
        SimMutation::OmitEpochFromNames,
        SimMutation::CleanUpBeforeEnd,
        SimMutation::PublishWithoutDecision,
        SimMutation::ServeOlderTerms,
    ];

    /// Returns the value of `--mutation` that selects this mutation.
    pub fn name(self) -> &'static str {
        match self {
            SimMutation::AcceptDuplicateBlocks => "takes-twice",
            SimMutation::SkipReassignment => "forgets-the-lost",
            SimMutation::AcceptStaleTokens => "honours-stale-tokens",
            SimMutation::AcknowledgeBeforeSync => "answers-before-sync",
            SimMutation::MergeInArrivalOrder => "merges-as-they-come",
            SimMutation::LeaseToDrainingWorkers => "leases-to-leavers",
            SimMutation::FinishDrainEarly => "lets-go-too-early",
            SimMutation::CommandLostWorkers => "speaks-to-the-lost",
            SimMutation::IgnoreIdempotencyKeys => "ignores-keys",
            SimMutation::AssignTwice => "orders-twice",
            SimMutation::FailWrongJob => "blames-the-innocent",
            SimMutation::ReuseTerm => "keeps-its-term",
            SimMutation::FragmentAssignments => "scatters",
            SimMutation::NotifyBeforeCommit => "tells-too-early",
            SimMutation::PublishTwice => "publishes-twice",
            SimMutation::CommitWithoutQuorum => "commit-without-quorum",
            SimMutation::ReadWithoutQuorum => "read-without-quorum",
            SimMutation::SkipLeaseCheck => "no-lease-check",
            SimMutation::OmitEpochFromNames => "no-epoch-in-names",
            SimMutation::CleanUpBeforeEnd => "cleanup-before-end",
            SimMutation::PublishWithoutDecision => "no-commit-decision",
            SimMutation::ServeOlderTerms => "no-worker-term-check",
        }
    }

    /// Looks up a mutation by its command-line name.
    pub fn from_name(name: &str) -> Option<SimMutation> {
        Self::ALL.into_iter().find(|mutation| mutation.name() == name)
    }

    /// Returns the invariants that are meant to detect this mutation. With some seeds, another one detects it first.
    pub fn caught_by(self) -> &'static [&'static str] {
        match self {
            SimMutation::AcceptDuplicateBlocks => &["exact steps", "stale tokens"],
            SimMutation::SkipReassignment => &["no orphaned shards", "progress"],
            SimMutation::AcceptStaleTokens => &["stale tokens", "exact steps"],
            SimMutation::AcknowledgeBeforeSync => &["acknowledged"],
            SimMutation::MergeInArrivalOrder => &["reproducibility"],
            SimMutation::LeaseToDrainingWorkers => &["drains", "lost workers", "single assignment"],
            SimMutation::FinishDrainEarly => &["drains", "lost workers"],
            SimMutation::CommandLostWorkers => &["lost workers"],
            SimMutation::IgnoreIdempotencyKeys => &["one job per key", "acknowledged"],
            SimMutation::AssignTwice => &["single assignment", "drains", "lost workers"],
            SimMutation::FailWrongJob => &["outcomes", "no orphaned shards"],
            SimMutation::ReuseTerm => &["monotonicity"],
            SimMutation::FragmentAssignments => &["bounded blocks"],
            SimMutation::NotifyBeforeCommit => &["ended once"],
            SimMutation::PublishTwice => &["published once"],
            SimMutation::CommitWithoutQuorum => &["one log"],
            SimMutation::ReadWithoutQuorum => &["fresh reads"],
            SimMutation::SkipLeaseCheck => &["fenced writes"],
            SimMutation::OmitEpochFromNames => &["intact files"],
            SimMutation::CleanUpBeforeEnd => &["intact files"],
            SimMutation::PublishWithoutDecision => &["published if succeeded"],
            SimMutation::ServeOlderTerms => &["worker terms"],
        }
    }
}
