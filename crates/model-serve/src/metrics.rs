//! Prometheus metrics of the model server. The `model` label is the reference that the server was started with.

use sheaf_cluster_runtime::metrics::{CounterMetric, DurationHistogram, DynamicLabelFamily, GaugeMetric, MetricsRegistry};
use sheaf_model_alerts::gauges::ModelMonitorGauges;

/// The metrics of one server process. [`ServeMetrics::new`] gives the name, description and labels of each.
pub struct ServeMetrics {
    pub requests: DynamicLabelFamily<CounterMetric, 2>,
    pub rows: DynamicLabelFamily<CounterMetric, 1>,
    pub request_duration: DynamicLabelFamily<DurationHistogram, 1>,
    pub model_version: DynamicLabelFamily<GaugeMetric, 1>,
    pub monitoring: ModelMonitorGauges,
    pub registry: MetricsRegistry,
}

impl ServeMetrics {
    pub fn new() -> Self {
        let mut registry = MetricsRegistry::new("serve");
        Self {
            requests: registry.dynamic_family("serve_requests", "Scoring requests, by response status code", ["model", "code"]),
            rows: registry.dynamic_family("serve_rows", "Rows scored", ["model"]),
            request_duration: registry.dynamic_family(
                "serve_request_seconds",
                "Time from receiving a request's headers to its response",
                ["model"],
            ),
            model_version: registry.dynamic_family("serve_model_version", "The model version currently served", ["model"]),
            monitoring: ModelMonitorGauges::new(&mut registry),
            registry,
        }
    }
}
