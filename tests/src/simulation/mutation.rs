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
    /// Log entries are acknowledged before they are synced.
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
    /// A model is published again after a restart.
    PublishTwice,
}

impl SimMutation {
    /// All mutations.
    pub const ALL: [SimMutation; 15] = [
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
        }
    }

    /// Looks up a mutation by its command-line name.
    pub fn from_name(name: &str) -> Option<SimMutation> {
        Self::ALL.into_iter().find(|mutation| mutation.name() == name)
    }

    /// Returns the invariants that may detect this mutation. The seed determines which one detects it first.
    pub fn caught_by(self) -> &'static [&'static str] {
        match self {
            SimMutation::AcceptDuplicateBlocks => &["exact steps", "stale tokens"],
            SimMutation::SkipReassignment => &["no orphaned shards", "progress"],
            SimMutation::AcceptStaleTokens => &["stale tokens", "exact steps"],
            SimMutation::AcknowledgeBeforeSync => &["acknowledged", "ended once", "monotonicity", "one job per key"],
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
        }
    }
}
