//! Drain invariant: a draining worker gets no new leases, and is released only when it has no unfinished shards.

use sheaf_cluster::Command;

use super::{Book, Fact, Invariant};

pub(super) struct Drains;

impl Invariant for Drains {
    fn name(&self) -> &'static str {
        "drains"
    }

    fn see(&mut self, fact: &Fact<'_>, book: &Book) -> Result<(), String> {
        let Fact::Command { command, .. } = fact else { return Ok(()) };
        let ledger = &book.ledger;
        match command {
            Command::OpenStage { worker, .. } | Command::Compute { worker, .. } if ledger.draining.contains(worker) => {
                Err(format!("worker {worker} is draining but was sent {command:?}"))
            }
            Command::DrainDone { worker } if !ledger.draining.contains(worker) => {
                Err(format!("worker {worker} was released although it was not draining"))
            }
            Command::DrainDone { worker } if ledger.owed(*worker) > 0 => {
                Err(format!("worker {worker} was released with {} unfinished shards", ledger.owed(*worker)))
            }
            _ => Ok(()),
        }
    }
}
