//! The invariants of the simulation, one per file.
//!
//! Each invariant receives every observation of a run, in order, and reports the first that violates it. Expected
//! behavior comes from an independent reference model, never from the scheduler's own state.

mod acknowledged;
mod bounded_blocks;
mod drains;
mod ended_once;
mod exact_steps;
mod ledger;
mod lost_workers;
mod nothing_forgotten;
mod one_job_per_key;
mod one_order;
mod outcomes;
mod progress;
mod published_once;
mod rising;
mod same_bits;
mod stale_tokens;

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use sheaf_cluster::{Command, Durable, Engine, Entry, Event, JobId, JobState, Millis, Reply, Stage, Term};

use super::clients::{JobSpec, Poison};
use super::problem::Work;
pub(super) use ledger::Ledger;

/// Something that happened during a run.
pub(super) enum Fact<'a> {
    /// A coordinator process has recovered its log.
    Recovered { durable: &'a Durable },
    /// A coordinator has become the leader, with a new scheduler.
    Leads { term: Term },
    /// The scheduler receives an event.
    Event { event: &'a Event, now: Millis },
    /// The scheduler has issued a command in response to `event`.
    Command { event: &'a Event, command: &'a Command },
    /// All commands for an event have been executed.
    Settled { engine: &'a Engine },
    /// A log entry was applied.
    Applied { entry: &'a Entry, reply: &'a Reply, durable: &'a Durable },
    /// A client was notified that its job was accepted.
    Acknowledged { job: &'a JobId, key: Option<&'a str> },
    /// A client was sent the state of its job.
    Told { job: &'a JobId, state: &'a JobState },
    /// A client was notified that its job does not exist.
    NotFound { job: Option<&'a JobId> },
    /// A stage's aggregator has produced the input of a step.
    Message { stage: &'a Stage, work: Work, step: u64, message: &'a [u8] },
    /// The aggregator has merged a block.
    Merged { stage: &'a Stage, step: u64, range: Range<u32> },
    /// The aggregator has taken the total of a step.
    Totalled { stage: &'a Stage, step: u64, shards: u32 },
    /// The aggregator has produced the result of its stage.
    Product { stage: &'a Stage, work: Work, product: &'a str },
    /// A model version was published.
    Published { versions: &'a [String] },
    /// The run has ended. `unfinished` describes the jobs and submissions that are still pending.
    Over { unfinished: &'a [String] },
}

/// A property that must hold throughout a run.
pub(super) trait Invariant {
    /// Returns the name of the invariant in reports.
    fn name(&self) -> &'static str;
    /// Checks one observation. `reference` does not include this observation yet.
    fn see(&mut self, fact: &Fact<'_>, book: &Book) -> Result<(), String>;
}

fn all() -> Vec<Box<dyn Invariant>> {
    vec![
        Box::new(acknowledged::Acknowledged::default()),
        Box::new(bounded_blocks::BoundedBlocks::default()),
        Box::new(drains::Drains),
        Box::new(ended_once::EndedOnce::default()),
        Box::new(exact_steps::ExactSteps::default()),
        Box::new(lost_workers::LostWorkers),
        Box::new(nothing_forgotten::NothingForgotten::default()),
        Box::new(one_job_per_key::OneJobPerKey::default()),
        Box::new(one_order::OneOrder),
        Box::new(outcomes::Outcomes::default()),
        Box::new(progress::Progress),
        Box::new(published_once::PublishedOnce),
        Box::new(rising::Rising::default()),
        Box::new(same_bits::SameBits),
        Box::new(stale_tokens::StaleTokens),
    ]
}

/// The facts about a run that are tracked independently of the system under test.
#[derive(Debug, Default)]
pub(super) struct Book {
    specs: BTreeMap<JobId, JobSpec>,
    cancelled: BTreeSet<JobId>,
    failures: BTreeMap<(Stage, u32), u32>,
    pub ledger: Ledger,
}

impl Book {
    pub fn ordered(&mut self, job: &JobId, spec: JobSpec) {
        self.specs.insert(job.clone(), spec);
    }

    pub fn spec(&self, job: &JobId) -> Option<&JobSpec> {
        self.specs.get(job)
    }

    pub fn poison(&self, job: &JobId) -> Option<Poison> {
        self.specs.get(job)?.poison
    }

    pub fn cancelled(&mut self, job: &JobId) {
        self.cancelled.insert(job.clone());
    }

    pub fn was_cancelled(&self, job: &JobId) -> bool {
        self.cancelled.contains(job)
    }

    /// Records that a shard failed on a worker because of poison or a full disk.
    pub fn shard_failed(&mut self, stage: &Stage, shard: u32) {
        *self.failures.entry((stage.clone(), shard)).or_default() += 1;
    }
}

/// A violation of an invariant.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Breach {
    pub invariant: &'static str,
    pub what: String,
}

/// Passes observations to all invariants and keeps the first violation.
pub(super) struct Watch {
    pub book: Book,
    invariants: Vec<Box<dyn Invariant>>,
    pub breach: Option<Breach>,
}

impl Default for Watch {
    fn default() -> Self {
        Self { book: Book::default(), invariants: all(), breach: None }
    }
}

impl Watch {
    pub fn see(&mut self, fact: &Fact<'_>) {
        if self.breach.is_some() {
            return;
        }
        for invariant in &mut self.invariants {
            if let Err(what) = invariant.see(fact, &self.book) {
                self.breach = Some(Breach { invariant: invariant.name(), what });
                return;
            }
        }
        self.book.ledger.take(fact);
    }
}
