//! Mutation testing of the invariants. Each mutation is a deliberate bug that violates one guarantee, and the
//! simulation must detect it. This proves that the invariants can fail.

/// A deliberate bug in the system under test.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Mutation {
    /// A block whose shards are already covered is accepted again.
    TakesTwice,
    /// The shards of a lost worker are not reassigned.
    ForgetsTheLost,
    /// Blocks with a stale fencing token are accepted.
    HonoursStaleTokens,
    /// Log entries are acknowledged before they are synced.
    AnswersBeforeSync,
    /// Partials are merged in arrival order instead of along the reduction tree.
    MergesAsTheyCome,
    /// Draining workers are given new leases.
    LeasesToLeavers,
    /// Draining workers are released while they have unfinished shards.
    LetsGoTooEarly,
    /// Commands are sent to lost workers.
    SpeaksToTheLost,
    /// A repeated submission with the same idempotency key creates a second job.
    IgnoresKeys,
    /// Shards are needlessly assigned to two workers.
    OrdersTwice,
    /// A job fails because of another job's shard.
    BlamesTheInnocent,
    /// A new leader does not increase the term.
    KeepsItsTerm,
    /// Every shard is sent as a separate assignment.
    Scatters,
    /// Clients are notified of a job's end before it is in the log.
    TellsTooEarly,
    /// A model is published again after a restart.
    PublishesTwice,
}

impl Mutation {
    /// All mutations.
    pub const ALL: [Mutation; 15] = [
        Mutation::TakesTwice,
        Mutation::ForgetsTheLost,
        Mutation::HonoursStaleTokens,
        Mutation::AnswersBeforeSync,
        Mutation::MergesAsTheyCome,
        Mutation::LeasesToLeavers,
        Mutation::LetsGoTooEarly,
        Mutation::SpeaksToTheLost,
        Mutation::IgnoresKeys,
        Mutation::OrdersTwice,
        Mutation::BlamesTheInnocent,
        Mutation::KeepsItsTerm,
        Mutation::Scatters,
        Mutation::TellsTooEarly,
        Mutation::PublishesTwice,
    ];

    /// Returns the value of `--mutation` that selects this mutation.
    pub fn name(self) -> &'static str {
        match self {
            Mutation::TakesTwice => "takes-twice",
            Mutation::ForgetsTheLost => "forgets-the-lost",
            Mutation::HonoursStaleTokens => "honours-stale-tokens",
            Mutation::AnswersBeforeSync => "answers-before-sync",
            Mutation::MergesAsTheyCome => "merges-as-they-come",
            Mutation::LeasesToLeavers => "leases-to-leavers",
            Mutation::LetsGoTooEarly => "lets-go-too-early",
            Mutation::SpeaksToTheLost => "speaks-to-the-lost",
            Mutation::IgnoresKeys => "ignores-keys",
            Mutation::OrdersTwice => "orders-twice",
            Mutation::BlamesTheInnocent => "blames-the-innocent",
            Mutation::KeepsItsTerm => "keeps-its-term",
            Mutation::Scatters => "scatters",
            Mutation::TellsTooEarly => "tells-too-early",
            Mutation::PublishesTwice => "publishes-twice",
        }
    }

    /// Looks up a mutation by its command-line name.
    pub fn named(name: &str) -> Option<Mutation> {
        Self::ALL.into_iter().find(|mutation| mutation.name() == name)
    }

    /// Returns the invariants that may detect this mutation. The seed determines which one detects it first.
    pub fn caught_by(self) -> &'static [&'static str] {
        match self {
            Mutation::TakesTwice => &["exact steps", "stale tokens"],
            Mutation::ForgetsTheLost => &["no orphaned shards", "progress"],
            Mutation::HonoursStaleTokens => &["stale tokens", "exact steps"],
            Mutation::AnswersBeforeSync => &["acknowledged", "ended once", "monotonicity", "one job per key"],
            Mutation::MergesAsTheyCome => &["reproducibility"],
            Mutation::LeasesToLeavers => &["drains", "lost workers", "single assignment"],
            Mutation::LetsGoTooEarly => &["drains", "lost workers"],
            Mutation::SpeaksToTheLost => &["lost workers"],
            Mutation::IgnoresKeys => &["one job per key", "acknowledged"],
            Mutation::OrdersTwice => &["single assignment", "drains", "lost workers"],
            Mutation::BlamesTheInnocent => &["outcomes", "no orphaned shards"],
            Mutation::KeepsItsTerm => &["monotonicity"],
            Mutation::Scatters => &["bounded blocks"],
            Mutation::TellsTooEarly => &["ended once"],
            Mutation::PublishesTwice => &["published once"],
        }
    }
}
