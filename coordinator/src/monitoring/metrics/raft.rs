//! Prometheus metrics of the Raft group, which every member exports.

use std::sync::atomic::Ordering;

use sheaf_cluster_consensus::RaftStatistics;
use sheaf_cluster_runtime::metrics::{CounterMetric, GaugeMetric, MetricsRegistry};

/// The metrics of this member's role in its group.
pub(super) struct RaftRoleMetrics {
    is_leader: GaugeMetric,
    has_leader: GaugeMetric,
    term: GaugeMetric,
    leader_changes: CounterMetric,
}

impl RaftRoleMetrics {
    /// Registers the metrics.
    pub(super) fn new(registry: &mut MetricsRegistry) -> Self {
        Self {
            is_leader: registry.gauge("raft_is_leader", "1 while this coordinator is the Raft leader"),
            has_leader: registry.gauge("raft_has_leader", "1 while this coordinator leads or hears from a Raft leader"),
            term: registry.gauge("raft_term", "Raft term of this coordinator"),
            leader_changes: registry.counter("raft_leader_changes", "Number of Raft leaders that this process has seen"),
        }
    }

    pub(super) fn set(&self, statistics: RaftStatistics) {
        self.is_leader.set(statistics.is_leader.into());
        self.has_leader.set(statistics.has_leader.into());
        self.term.set(statistics.term as i64);
        self.leader_changes.inner().fetch_max(statistics.leader_changes, Ordering::Relaxed);
    }
}
