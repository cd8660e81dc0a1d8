//! Simulated jobs: their specifications, poison shards and expected results.

use sheaf_cluster_scheduler::Millis;

use super::problem::SimStageSpec;
use super::rng::{FNV_OFFSET_BASIS, fnv};

/// The effect of a poison shard.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum PoisonKind {
    /// It crashes the worker that computes it.
    Kills,
    /// It cannot be read.
    Unreadable,
}

/// A shard that cannot be computed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct PoisonShard {
    pub shard: u32,
    pub kind: PoisonKind,
}

impl PoisonShard {
    /// Returns whether the poison affects a stage. It is in the data, so it affects every stage that reads shards.
    pub fn affects(self, work: SimStageSpec) -> bool {
        work.cache_key().is_some()
    }
}

/// The definition of a simulated job.
#[derive(Debug, Clone)]
pub(super) struct JobSpec {
    /// The index of the training problem.
    pub problem: usize,
    /// Whether the prepare phase is a single task on one worker.
    pub writes: bool,
    pub poison: Option<PoisonShard>,
}

/// A job submission.
#[derive(Debug, Clone)]
pub(super) struct JobSubmission {
    pub spec: JobSpec,
    pub key: Option<String>,
    pub namespace: String,
    pub priority: i32,
    pub deadline_ms: Option<u64>,
    /// The time at which the coordinator received the submission.
    pub accepted: Millis,
}

/// Returns the result of a fault-free job on this problem.
pub(super) fn expected_result(problem: usize) -> String {
    let problem = super::problem::problem(problem);
    hash_results(&[problem.profile.result.clone(), problem.train.result.clone()])
}

pub(super) fn hash_results(results: &[String]) -> String {
    format!("{:016x}", results.iter().fold(FNV_OFFSET_BASIS, |hash, product| fnv(hash, product.as_bytes())))
}
