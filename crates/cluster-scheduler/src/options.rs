//! Configuration of the scheduler state machine: timeouts, retry limits, fair sharing and speculative execution.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::id::Millis;

/// Scheduler configuration.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct SchedulingOptions {
    /// A worker that sends no message for longer than this is considered lost.
    pub heartbeat_timeout: Millis,
    /// Maximum number of attempts per shard before the job fails. 0 is treated as 1.
    pub max_attempts: u32,
    /// Maximum number of concurrently running jobs.
    pub max_running_jobs: usize,
    /// Maximum number of shard-to-worker placements that are cached, so that later stages over the same encoded data
    /// can reuse them.
    #[serde(rename = "remembered_views")]
    pub placement_cache_size: usize,
    /// Fair-share weights by namespace. A namespace of weight 2 may run twice as many jobs as one of the default
    /// weight 1.
    pub weights: BTreeMap<String, u32>,
    /// Maximum number of concurrently running jobs by namespace. Unlisted namespaces have no limit of their own.
    pub namespace_limits: BTreeMap<String, usize>,
    /// Enables speculative execution: idle workers also compute a straggler's shards, and slow workers get fewer shards
    /// in later steps. When disabled, every worker keeps its full share, and its shards are reassigned only if it is
    /// lost.
    pub speculate: bool,
    /// A worker is a straggler once its shards have been outstanding for this percentage of the time that the other
    /// workers needed for the step. That time is scaled up for a worker with more rows per thread.
    #[serde(rename = "speculate_percent")]
    pub straggler_threshold_percent: u32,
    /// Minimum time before a worker can be considered a straggler.
    #[serde(rename = "speculate_floor")]
    pub min_straggler_time: Millis,
    /// Minimum total duration of the consecutive steps over which workers' throughput is compared.
    #[serde(rename = "pace_window")]
    pub throughput_window: Millis,
    /// A slow worker that has not been measured for this long gets a larger share again. If steps are short, the first
    /// increases come sooner, starting at an eighth of this time.
    #[serde(rename = "pace_recovery")]
    pub max_probe_interval: Millis,
}

impl Default for SchedulingOptions {
    fn default() -> Self {
        Self {
            heartbeat_timeout: Millis(10_000),
            max_attempts: 3,
            max_running_jobs: 4,
            placement_cache_size: 128,
            weights: BTreeMap::new(),
            namespace_limits: BTreeMap::new(),
            speculate: true,
            straggler_threshold_percent: 200,
            min_straggler_time: Millis(250),
            throughput_window: Millis(500),
            max_probe_interval: Millis(10_000),
        }
    }
}
