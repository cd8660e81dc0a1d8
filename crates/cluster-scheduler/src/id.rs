//! Identifier and time newtypes. All of them are ordered, printable and serializable.

use std::fmt;

use serde::{Deserialize, Serialize};

/// The ID of a job, which is a ULID.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct JobId(pub String);

impl From<&str> for JobId {
    fn from(text: &str) -> Self {
        Self(text.to_owned())
    }
}

impl fmt::Display for JobId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

/// Identifies a stage of a job. A stage runs one distributed algorithm over the shards of a dataset, or a set of
/// one-off tasks.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct StageId {
    /// The job that the stage belongs to.
    pub job: JobId,
    /// The stage's sequence number within the job, assigned by the driver.
    pub number: u32,
}

impl fmt::Display for StageId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}", self.job, self.number)
    }
}

macro_rules! number {
    ($(#[$doc:meta])* $name:ident) => {
        $(#[$doc])*
        #[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
        pub struct $name(pub u64);

        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                write!(f, "{}", self.0)
            }
        }
    };
}

number!(
    /// The ID that the coordinator assigns to a worker process when it joins. A restarted process gets a new ID.
    WorkerId
);
number!(
    /// The leader term, which each [`LeaderStarted`](crate::ClusterLogEntry::LeaderStarted) entry increments.
    Term
);
number!(
    /// A counter that the leader increments whenever it issues a new fencing token.
    Generation
);
number!(
    /// The number of a step within a stage, starting at 0. A step is one round of broadcast, partial results and
    /// update.
    Step
);
number!(
    /// A timestamp or duration in milliseconds on the leader's clock.
    ///
    /// This crate never reads a clock: times are passed in through log entries and events.
    Millis
);

impl Step {
    /// Returns the next step.
    pub fn next(self) -> Self {
        Self(self.0.saturating_add(1))
    }
}

impl Millis {
    /// Returns this time plus `duration`, saturating on overflow.
    pub fn plus(self, duration: Millis) -> Self {
        Self(self.0.saturating_add(duration.0))
    }

    /// Returns the time elapsed since `earlier`, or zero if `earlier` is later.
    pub fn since(self, earlier: Millis) -> Millis {
        Self(self.0.saturating_sub(earlier.0))
    }
}

/// The fencing token carried by every command and report. Tokens are totally ordered by term, then by generation.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct FencingToken {
    /// The term of the leader that issued the token.
    pub term: Term,
    /// The sequence number of the token within that term.
    pub generation: Generation,
}

impl fmt::Display for FencingToken {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{}", self.term, self.generation)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tokens_order_by_term_first() {
        let token = |term, generation| FencingToken { term: Term(term), generation: Generation(generation) };
        assert!(token(1, 9) < token(2, 0));
        assert!(token(2, 0) < token(2, 1));
        assert_eq!(token(2, 1).to_string(), "2.1");
    }

    #[test]
    fn times_saturate() {
        assert_eq!(Millis(u64::MAX).plus(Millis(1)), Millis(u64::MAX));
        assert_eq!(Millis(3).since(Millis(5)), Millis(0));
        assert_eq!(StageId { job: "a".into(), number: 2 }.to_string(), "a/2");
    }
}
