//! Prometheus metrics for schema inference on workers.

use sheaf_cluster_runtime::metrics::{CounterMetric, FixedLabelFamily, GaugeMetric, MetricsRegistry};

/// The metrics of schema inference; cheap to clone.
#[derive(Clone)]
pub(crate) struct SchemaMetrics {
    pub(crate) workers: GaugeMetric,
    pub(crate) bytes: CounterMetric,
    pub(crate) tasks: FixedLabelFamily<CounterMetric>,
}

impl SchemaMetrics {
    pub(crate) fn new(registry: &mut MetricsRegistry) -> Self {
        let outcomes = &["completed", "failed", "lost", "local"];
        Self {
            workers: registry.gauge("schema_inference_workers", "Workers that accept schema inference tasks"),
            bytes: registry.counter("schema_inference_bytes", "Bytes of input that workers read to infer schemas"),
            tasks: registry.counter_family("schema_inference_tasks", "Attempts at schema inference tasks", "outcome", outcomes),
        }
    }
}
