//! The state of a simulated client. Its events are handled in [`super::clients`].

use sheaf_cluster_scheduler::{JobId, Millis};

use super::event_queue::{ClientAction, EventOwner};
use super::job::{JobSpec, JobSubmission, PoisonKind, PoisonShard};
use super::problem::problems;
use super::rng::SeededRng;
use super::time::{MS, SECOND};

/// A client and its job.
#[derive(Debug)]
pub(super) struct SimClient {
    pub submission: JobSubmission,
    /// The number of copies in which the first submission is sent.
    pub copies: u64,
    pub cancels_after: Option<u64>,
    /// The delay between the end of training and a cancellation, which then races with the publication of the model.
    pub cancels_after_training: Option<u64>,
    pub cancelled: bool,
    pub job: Option<JobId>,
    pub ended: bool,
    /// Whether the client has stopped retrying.
    pub gave_up: bool,
    /// The coordinator that the client takes for the leader.
    pub leader: Option<EventOwner>,
    /// The number and action of the request that is awaiting a response.
    pub pending: Option<(u64, ClientAction)>,
    pub next_request: u64,
}

impl SimClient {
    pub fn new(number: usize, rng: &mut SeededRng, poison: u64, deadlines: u64) -> Self {
        let problem = rng.below(problems().len() as u64) as usize;
        let shards = problems()[problem].shards.len() as u64;
        let kind = if rng.chance(500) { PoisonKind::Kills } else { PoisonKind::Unreadable };
        let poison = rng.chance(poison).then(|| PoisonShard { shard: rng.below(shards) as u32, kind });
        let key = (!rng.chance(100)).then(|| format!("key{number}"));
        let submission = JobSubmission {
            spec: JobSpec { problem, writes: rng.chance(300), poison },
            key,
            namespace: format!("n{}", rng.below(3)),
            priority: rng.below(3) as i32 - 1,
            deadline_ms: rng.chance(deadlines).then(|| rng.between(2_000, 60_000)),
            accepted: Millis(0),
        };
        Self {
            copies: if rng.chance(300) { rng.between(2, 5) } else { 1 },
            cancels_after: rng.chance(120).then(|| rng.below(15 * SECOND)),
            cancels_after_training: rng.chance(150).then(|| rng.below(100 * MS)),
            cancelled: false,
            submission,
            job: None,
            ended: false,
            gave_up: false,
            leader: None,
            pending: None,
            next_request: 1,
        }
    }

    /// Returns whether the client has nothing left to do.
    pub fn is_done(&self) -> bool {
        self.ended || self.gave_up
    }
}
