//! Prometheus metrics of a worker, and its admin endpoints.
//!
//! In the help texts, a *partial* is the partial result of some shards in one step, and a *block* is a partial that
//! covers an aligned subtree of the reduction tree.
//!
//! Metric names and labels are kept for compatibility: `answers` counts finished `Compute` commands, and the label
//! `again` tells whether a failed shard may be retried.

use std::sync::Arc;

use sheaf_cluster_runtime::admin::{AdminEndpoints, ReadinessState};
use sheaf_cluster_runtime::memory::MemoryBudget;
use sheaf_cluster_runtime::metrics::{
    CounterMetric, FixedLabelFamily, GaugeMetric, MetricsRegistry, ProcessUsage, SecondsCounter,
};
use sheaf_proto::v1;

use crate::cache::ShardCache;
use crate::compute_result::ComputeResult;

/// The metrics of a worker. Clones share the state.
#[derive(Clone)]
pub struct WorkerMetrics {
    inner: Arc<MetricHandles>,
}

struct MetricHandles {
    registry: MetricsRegistry,
    readiness: ReadinessState,
    connected: GaugeMetric,
    joins: CounterMetric,
    cache_bytes: GaugeMetric,
    spilled_bytes: GaugeMetric,
    peer_bytes: CounterMetric,
    loop_messages: CounterMetric,
    state_written_bytes: CounterMetric,
    state_read_bytes: CounterMetric,
    state_discards: CounterMetric,
    budget_bytes: GaugeMetric,
    budget_used_bytes: GaugeMetric,
    rows: CounterMetric,
    read_bytes: CounterMetric,
    read_time: SecondsCounter,
    compute_time: SecondsCounter,
    merge_time: SecondsCounter,
    computed_commands: CounterMetric,
    pushed_blocks: CounterMetric,
    pushes: CounterMetric,
    pushed_bytes: CounterMetric,
    failures: FixedLabelFamily<CounterMetric>,
}

impl Default for WorkerMetrics {
    fn default() -> Self {
        Self::new()
    }
}

impl WorkerMetrics {
    /// Creates zeroed metrics. The worker is not ready until it has joined a cluster.
    pub fn new() -> Self {
        let mut registry = MetricsRegistry::new("worker");
        let inner = MetricHandles {
            readiness: ReadinessState::new_not_ready("the worker has not joined a cluster yet"),
            connected: registry.gauge("connected", "1 while the worker is a member of a cluster"),
            joins: registry.counter("joins", "Times that the worker joined; each after the first is a reconnection"),
            cache_bytes: registry.gauge("cache_bytes", "Encoded shards in memory"),
            spilled_bytes: registry.gauge("spilled_bytes", "Encoded shards and per-shard state in the spill directory"),
            peer_bytes: registry.counter("peer_bytes_sent", "Bytes of partials and relayed broadcasts sent to other workers"),
            loop_messages: registry.counter("loop_messages_sent", "Messages sent to other workers in step loops"),
            state_written_bytes: registry
                .counter("state_spill_written_bytes", "Bytes of per-shard state written to the spill directory"),
            state_read_bytes: registry
                .counter("state_spill_read_bytes", "Bytes of per-shard state read from the spill directory"),
            state_discards: registry
                .counter("state_discards", "Times that the state of a shard was dropped and must be recomputed"),
            budget_bytes: registry.gauge("memory_budget_bytes", "The budget that --memory sets"),
            budget_used_bytes: registry.gauge("memory_budget_used_bytes", "Bytes of the memory budget that are reserved"),
            rows: registry.counter("rows", "Rows processed, summed over all steps"),
            read_bytes: registry.counter("read_bytes", "Bytes of input read"),
            read_time: registry.seconds_counter("read_seconds", "Time spent reading and encoding"),
            compute_time: registry.seconds_counter("compute_seconds", "Time spent computing partials"),
            merge_time: registry.seconds_counter("merge_seconds", "Time spent merging partials"),
            computed_commands: registry.counter("answers", "Shard assignments that were computed"),
            pushed_blocks: registry.counter("blocks_pushed", "Blocks of partials that were sent"),
            pushes: registry.counter("pushes", "Messages with blocks that were sent"),
            pushed_bytes: registry.counter("pushed_bytes", "Bytes of blocks that were sent"),
            failures: registry.counter_family(
                "worker_shard_failures",
                "Shards that could not be computed",
                "again",
                &["yes", "no"],
            ),
            registry,
        };
        Self { inner: Arc::new(inner) }
    }

    /// Returns the readiness state.
    pub fn readiness(&self) -> &ReadinessState {
        &self.inner.readiness
    }

    /// Records that the worker joined a cluster, and marks it as ready.
    pub fn record_join(&self) {
        self.inner.joins.inc();
        self.inner.connected.set(1);
        self.inner.readiness.set_ready();
    }

    /// Records that the session ended, and marks the worker as not ready.
    pub fn record_disconnect(&self, reason: &str) {
        self.inner.connected.set(0);
        self.inner.readiness.set_not_ready(reason);
    }

    /// Records the row count and timings of a finished `Compute` command.
    pub fn record_result(&self, result: &ComputeResult) {
        self.inner.computed_commands.inc();
        self.record_work(result);
    }

    /// Records the rows, bytes and times of a part of a `Compute` command.
    pub(crate) fn record_work(&self, result: &ComputeResult) {
        self.inner.rows.inc_by(result.rows);
        self.inner.read_bytes.inc_by(result.bytes_read);
        self.inner.read_time.add_ns(result.read_ns);
        self.inner.compute_time.add_ns(result.compute_ns);
        self.inner.merge_time.add_ns(result.merge_ns);
    }

    /// Records a message with partials that was sent to the coordinator.
    pub fn record_push(&self, blocks: usize, bytes: usize) {
        self.inner.pushes.inc();
        self.inner.pushed_blocks.inc_by(blocks as u64);
        self.inner.pushed_bytes.inc_by(bytes as u64);
    }

    /// Returns the resource usage that the worker reports to the coordinator.
    pub(crate) fn build_heartbeat(&self, cache: &ShardCache) -> v1::Heartbeat {
        let ((cache_bytes, spilled_bytes), usage) = (cache.sizes(), ProcessUsage::for_current_process());
        v1::Heartbeat {
            cache_bytes,
            spilled_bytes,
            cpu_ms: usage.map(|usage| (usage.cpu_seconds * 1000.0) as u64),
            resident_bytes: usage.map(|usage| usage.resident_bytes),
            bytes_sent: self.inner.pushed_bytes.get() + self.inner.peer_bytes.get(),
        }
    }

    /// Counts bytes that another worker has fetched.
    pub(crate) fn record_peer_bytes(&self, bytes: usize) {
        self.inner.peer_bytes.inc_by(bytes as u64);
    }

    /// Counts the share of a loop's member that sends no state as one block, as the coordinator does.
    pub(crate) fn record_loop_block(&self) {
        self.inner.pushed_blocks.inc();
    }

    /// Counts a message to another member of a step loop.
    pub(crate) fn record_loop_message(&self) {
        self.inner.loop_messages.inc();
    }

    /// Counts bytes of per-shard state that were written to disk.
    pub(crate) fn record_state_write(&self, bytes: u64) {
        self.inner.state_written_bytes.inc_by(bytes);
    }

    /// Counts bytes of per-shard state that were read from disk.
    pub(crate) fn record_state_read(&self, bytes: u64) {
        self.inner.state_read_bytes.inc_by(bytes);
    }

    /// Counts a shard whose state could be kept neither in memory nor on disk.
    pub(crate) fn record_state_discard(&self) {
        self.inner.state_discards.inc();
    }

    /// Returns the bytes of state that were written and read, and the number of discards.
    #[cfg(test)]
    pub(crate) fn state_counts(&self) -> [u64; 3] {
        [&self.inner.state_written_bytes, &self.inner.state_read_bytes, &self.inner.state_discards].map(CounterMetric::get)
    }

    /// Counts a shard that could not be computed.
    pub fn record_shard_failure(&self, retry: bool) {
        self.inner.failures.with_label(if retry { "yes" } else { "no" }).inc();
    }
}

/// The admin endpoints of a worker.
pub struct WorkerAdminPages {
    /// The worker's metrics.
    pub metrics: WorkerMetrics,
    /// The cache whose size is reported.
    pub cache: ShardCache,
    /// The memory budget whose usage is reported.
    pub budget: MemoryBudget,
}

#[tonic::async_trait]
impl AdminEndpoints for WorkerAdminPages {
    async fn metrics(&self) -> Result<String, String> {
        let (cached, spilled) = self.cache.sizes();
        let inner = &self.metrics.inner;
        let gauges = [
            (&inner.cache_bytes, cached),
            (&inner.spilled_bytes, spilled),
            (&inner.budget_bytes, self.budget.limit()),
            (&inner.budget_used_bytes, self.budget.used()),
        ];
        for (gauge, bytes) in gauges {
            gauge.set(i64::try_from(bytes).unwrap_or(i64::MAX));
        }
        inner.registry.encode_text()
    }

    async fn check_liveness(&self) -> Result<(), String> {
        // This runs on the control runtime, so any response shows that the runtime is alive.
        Ok(())
    }

    async fn check_readiness(&self) -> Result<(), String> {
        self.metrics.readiness().check()
    }
}

#[cfg(test)]
#[expect(clippy::unwrap_used, reason = "tests")]
mod tests {
    use super::*;

    #[tokio::test]
    async fn events_update_metrics_and_readiness() {
        let (metrics, spill_dir) = (WorkerMetrics::new(), tempfile::tempdir().unwrap());
        let budget = MemoryBudget::new(1 << 20);
        let cache = ShardCache::new(budget.clone(), spill_dir.path());
        let pages = WorkerAdminPages { metrics: metrics.clone(), cache, budget };
        assert_eq!(pages.check_readiness().await.unwrap_err(), "the worker has not joined a cluster yet");
        metrics.record_join();
        metrics.record_result(&ComputeResult { rows: 7, read_ns: 500_000_000, bytes_read: 9, ..ComputeResult::default() });
        metrics.record_push(2, 100);
        metrics.record_shard_failure(true);
        assert_eq!(pages.check_readiness().await, Ok(()));
        metrics.record_disconnect("the worker is draining");
        assert_eq!(pages.check_readiness().await.unwrap_err(), "the worker is draining");
        let text = pages.metrics().await.unwrap();
        for line in [
            "sheaf_rows_total 7",
            "sheaf_read_seconds_total 0.5",
            "sheaf_read_bytes_total 9",
            "sheaf_blocks_pushed_total 2",
            "sheaf_pushed_bytes_total 100",
            "sheaf_worker_shard_failures_total{again=\"yes\"} 1",
            "sheaf_memory_budget_bytes 1048576",
            "sheaf_joins_total 1",
            "sheaf_connected 0",
        ] {
            assert!(text.lines().any(|actual| actual == line), "`{line}` is not in\n{text}");
        }
    }
}
