//! Prometheus metrics for the background tasks.

use sheaf_alerts::gauges::ModelMonitorGauges;
use sheaf_runtime::metrics::{CounterMetric, DynamicLabelFamily, MetricsRegistry};

/// The metrics of triggers, alerts and monitored models.
pub struct BackgroundTaskMetrics {
    pub(crate) firings: DynamicLabelFamily<CounterMetric, 2>,
    pub(crate) alerts: DynamicLabelFamily<CounterMetric, 1>,
    pub(crate) monitoring: ModelMonitorGauges,
}

impl BackgroundTaskMetrics {
    /// Registers the metrics.
    pub fn new(registry: &mut MetricsRegistry) -> Self {
        Self {
            firings: registry.dynamic_family("trigger_firings", "Number of trigger firings", ["trigger", "outcome"]),
            alerts: registry.dynamic_family("alerts", "Number of alert deliveries attempted to the webhook", ["outcome"]),
            monitoring: ModelMonitorGauges::new(registry),
        }
    }
}
