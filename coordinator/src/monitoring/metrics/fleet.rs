//! Prometheus metrics for launches, spending and the jobs that wait for a store.

use sheaf_cluster_runtime::metrics::{
    CounterMetric, DynamicLabelFamily, FixedLabelFamily, FloatGauge, GaugeMetric, MetricsRegistry,
};

/// The values of the `state` label of launches.
pub(crate) const LAUNCH_STATES: &[&str] = &["starting", "running", "draining", "terminating"];

/// The metrics of the fleet task.
pub(crate) struct FleetMetrics {
    pub(crate) launches: FixedLabelFamily<GaugeMetric>,
    pub(crate) desired_workers: GaugeMetric,
    pub(crate) launch_failures: CounterMetric,
    pub(crate) provider_errors: FixedLabelFamily<CounterMetric>,
    pub(crate) spending: FloatGauge,
    pub(crate) spending_limit: FloatGauge,
    pub(crate) budgets: DynamicLabelFamily<FloatGauge, 1>,
    pub(crate) budget_spending: DynamicLabelFamily<FloatGauge, 1>,
    pub(crate) jobs_waiting_for_store: GaugeMetric,
}

impl FleetMetrics {
    pub(crate) fn new(registry: &mut MetricsRegistry) -> Self {
        let calls = &["launch", "list", "terminate", "diagnose"];
        Self {
            launches: registry.gauge_family("launches", "Launches that have not ended", "state", LAUNCH_STATES),
            desired_workers: registry.gauge("desired_workers", "Launched workers that the current work needs"),
            launch_failures: registry.counter("launch_failures", "Launches that were refused, did not join or crashed early"),
            provider_errors: registry.counter_family("provider_errors", "Failed calls to the provider", "call", calls),
            spending: registry.float_gauge("monthly_spending", "Cost of all workers in this month"),
            spending_limit: registry.float_gauge("monthly_spending_limit", "The cluster's spending limit, or 0"),
            // Prometheus setups use the label `namespace` for that of Kubernetes.
            budgets: registry.dynamic_family("budget", "Monthly budget of a namespace", ["tenant"]),
            budget_spending: registry.dynamic_family("budget_spent", "Cost of a namespace in this month", ["tenant"]),
            jobs_waiting_for_store: registry.gauge("jobs_waiting_for_store", "Running jobs with a store that does not answer"),
        }
    }

    /// Clears the gauges of a leader that has stepped down.
    pub(crate) fn clear(&self) {
        for state in LAUNCH_STATES {
            self.launches.with_label(state).set(0);
        }
        self.desired_workers.set(0);
        self.spending.set(0.0);
        self.spending_limit.set(0.0);
        self.budgets.clear();
        self.budget_spending.clear();
        self.jobs_waiting_for_store.set(0);
    }
}
