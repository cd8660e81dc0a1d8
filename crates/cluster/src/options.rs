//! Configuration of the control engine: timeouts, retry limits and speculative execution.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::id::Millis;

/// What can be set.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct Options {
    /// A worker that is silent for longer is lost.
    pub heartbeat_timeout: Millis,
    /// Tries of a shard before the job is failed; 0 counts as 1.
    pub max_attempts: u32,
    /// Jobs that run at the same time.
    pub max_running_jobs: usize,
    /// Views whose placement is remembered for later stages.
    pub remembered_views: usize,
    /// Weights of namespaces: a namespace of weight 2 may run twice as many jobs as one of weight 1, which
    /// is the weight of those not listed.
    pub weights: BTreeMap<String, u32>,
    /// Most jobs of a namespace that run at the same time; those not listed have no limit of their own.
    pub namespace_limits: BTreeMap<String, usize>,
    /// Whether late workers get help and slow ones less to do. Without it everybody keeps a full share, and
    /// what a worker owes is asked of nobody else until it is lost.
    pub speculate: bool,
    /// A worker that owes shards for longer than this many percent of what the step took the others is
    /// late: who has nothing to do computes its shards too.
    pub speculate_percent: u32,
    /// No worker is late before this.
    pub speculate_floor: Millis,
    /// Steps are put together until they took this long before workers are compared.
    pub pace_window: Millis,
    /// A slow worker that was not measured for this long is given more to do again; where steps are short it
    /// gets its first chances sooner, from an eighth of this time on.
    pub pace_recovery: Millis,
}

impl Default for Options {
    fn default() -> Self {
        Self {
            heartbeat_timeout: Millis(10_000),
            max_attempts: 3,
            max_running_jobs: 4,
            remembered_views: 128,
            weights: BTreeMap::new(),
            namespace_limits: BTreeMap::new(),
            speculate: true,
            speculate_percent: 200,
            speculate_floor: Millis(250),
            pace_window: Millis(500),
            pace_recovery: Millis(10_000),
        }
    }
}
