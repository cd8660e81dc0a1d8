//! Prometheus metrics for the background tasks.

use sheaf_cluster_runtime::metrics::{CounterMetric, DynamicLabelFamily, GaugeMetric, MetricsRegistry};
use sheaf_model_alerts::gauges::ModelMonitorGauges;

/// The metrics of triggers, alerts, backups and monitored models.
pub struct BackgroundTaskMetrics {
    pub(crate) firings: DynamicLabelFamily<CounterMetric, 2>,
    pub(crate) alerts: DynamicLabelFamily<CounterMetric, 1>,
    pub(crate) backup_failing: GaugeMetric,
    pub(crate) backup_timestamp: GaugeMetric,
    pub(crate) expiring_tokens: GaugeMetric,
    pub(crate) monitoring: ModelMonitorGauges,
}

impl BackgroundTaskMetrics {
    /// Registers the metrics.
    pub fn new(registry: &mut MetricsRegistry) -> Self {
        Self {
            firings: registry.dynamic_family("trigger_firings", "Number of trigger firings", ["trigger", "outcome"]),
            alerts: registry.dynamic_family("alerts", "Number of alert deliveries attempted to the webhook", ["outcome"]),
            backup_failing: registry.gauge("backup_failing", "1 if the last scheduled backup has failed"),
            backup_timestamp: registry.gauge("backup_timestamp_seconds", "Time at which the latest backup was last up to date"),
            expiring_tokens: registry.gauge("api_tokens_expiring", "Number of valid API tokens that expire soon"),
            monitoring: ModelMonitorGauges::new(registry),
        }
    }

    /// Clears the gauges of a leader that has stepped down.
    pub(crate) fn clear(&self) {
        self.backup_failing.set(0);
        self.backup_timestamp.set(0);
        self.expiring_tokens.set(0);
        self.monitoring.clear();
    }
}
