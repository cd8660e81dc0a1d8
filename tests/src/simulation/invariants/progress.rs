//! Liveness invariant: within a time limit after the chaos period, every job ends and its client learns the outcome.

use super::{Book, Fact, Invariant};

pub(super) struct Progress;

impl Invariant for Progress {
    fn name(&self) -> &'static str {
        "progress"
    }

    fn see(&mut self, fact: &Fact<'_>, _: &Book) -> Result<(), String> {
        match fact {
            Fact::Over { unfinished } if !unfinished.is_empty() => {
                Err(format!("still unfinished at the end of the recovery period: {}", unfinished.join("; ")))
            }
            _ => Ok(()),
        }
    }
}
