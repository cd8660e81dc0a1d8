//! Metrics with dynamic label values, such as the names of models, columns and triggers.
//!
//! The values are names that operators have chosen. They never come from a request, which keeps the number of series
//! bounded.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::AtomicU64;
use std::sync::{Mutex, PoisonError};

use prometheus_client::encoding::{EncodeMetric, MetricEncoder};
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::metrics::{MetricType, TypedMetric};
use prometheus_client::registry::Metric;
use sheaf_records::observation::MonitoringObservation;

use super::{DurationHistogram, GaugeMetric, MetricsRegistry};

/// The maximum number of monitoring series exported for one observation of a model.
const MAX_SERIES_PER_MODEL: usize = 2000;

/// A metric family with `N` labels. A series is created when its label values are first used.
#[derive(Debug)]
pub struct DynamicLabelFamily<M, const N: usize> {
    family: Family<Vec<(&'static str, String)>, M>,
    labels: [&'static str; N],
}

impl<M: Default + Clone, const N: usize> DynamicLabelFamily<M, N> {
    /// Returns the metric for these label values.
    pub fn with_labels(&self, values: [&str; N]) -> M {
        self.family.get_or_create(&self.label_pairs(values)).clone()
    }

    /// Removes the series with these label values.
    pub fn remove(&self, values: [&str; N]) {
        self.family.remove(&self.label_pairs(values));
    }

    /// Removes all series.
    pub fn clear(&self) {
        self.family.clear();
    }

    fn label_pairs(&self, values: [&str; N]) -> Vec<(&'static str, String)> {
        // The encoder escapes quotes, backslashes and line breaks.
        self.labels.into_iter().zip(values.map(str::to_owned)).collect()
    }
}

impl TypedMetric for DurationHistogram {
    const TYPE: MetricType = MetricType::Histogram;
}

impl EncodeMetric for DurationHistogram {
    fn encode(&self, encoder: MetricEncoder<'_>) -> std::fmt::Result {
        self.0.encode(encoder)
    }

    fn metric_type(&self) -> MetricType {
        Self::TYPE
    }
}

impl MetricsRegistry {
    /// Registers a metric family with dynamic label values.
    pub fn dynamic_family<M: Default + Clone + Metric + TypedMetric, const N: usize>(
        &mut self,
        name: &str,
        help: &str,
        labels: [&'static str; N],
    ) -> DynamicLabelFamily<M, N> {
        DynamicLabelFamily { family: self.register(name, help, Family::default()), labels }
    }
}

/// The model version whose metrics are exported, and the (column, metric name) pair of each series.
type ExportedSeries = (String, BTreeSet<(String, String)>);

/// The latest monitoring results of models in production, exported as gauges.
#[derive(Debug)]
pub struct ModelMonitorGauges {
    values: DynamicLabelFamily<Gauge<f64, AtomicU64>, 3>,
    violations: DynamicLabelFamily<GaugeMetric, 1>,
    timestamp: DynamicLabelFamily<GaugeMetric, 1>,
    /// The series that are currently exported, by model name.
    exported: Mutex<BTreeMap<String, ExportedSeries>>,
}

impl ModelMonitorGauges {
    /// Registers the gauges, without any series.
    pub fn new(registry: &mut MetricsRegistry) -> Self {
        Self {
            values: registry.dynamic_family(
                "monitor_value",
                "The latest value of a monitoring metric",
                ["model", "column", "metric"],
            ),
            violations: registry.dynamic_family(
                "monitor_limits_broken",
                "The number of thresholds that were violated at their last evaluation",
                ["model"],
            ),
            timestamp: registry.dynamic_family("monitor_timestamp_seconds", "Time of the latest observation", ["model"]),
            exported: Mutex::default(),
        }
    }

    /// Removes all series.
    pub fn clear(&self) {
        self.exported.lock().unwrap_or_else(PoisonError::into_inner).clear();
        self.values.clear();
        self.violations.clear();
        self.timestamp.clear();
    }

    /// Exports an observation. Earlier series that it lacks are retained, unless the model version changed or there are
    /// too many.
    pub fn export(&self, model: &str, observation: &MonitoringObservation) {
        let mut exported_by_model = self.exported.lock().unwrap_or_else(PoisonError::into_inner);
        let (version, exported) = exported_by_model.entry(model.to_owned()).or_default();
        // Remove the earlier series if the model version changed or there are too many.
        if std::mem::replace(version, observation.model.clone()) != observation.model || exported.len() > MAX_SERIES_PER_MODEL {
            for (column, name) in std::mem::take(exported) {
                self.values.remove([model, &column, &name]);
            }
        }
        // `figures` holds the observation's metrics by column, and `standing` holds its active violations.
        let metrics = observation.figures.iter().flat_map(|(column, metrics)| metrics.iter().map(move |metric| (column, metric)));
        for (column, (name, value)) in metrics.take(MAX_SERIES_PER_MODEL) {
            self.values.with_labels([model, column, name]).set(*value);
            exported.insert((column.clone(), name.clone()));
        }
        self.violations.with_labels([model]).set(observation.standing.len() as i64);
        self.timestamp
            .with_labels([model])
            .set(chrono::DateTime::parse_from_rfc3339(&observation.at).map_or(0, |time| time.timestamp()));
    }
}

#[cfg(test)]
mod tests {
    #![expect(clippy::unwrap_used, reason = "tests")]
    use super::*;

    /// The expected lines follow the escaping rules of the OpenMetrics specification.
    #[test]
    fn label_values_are_escaped_and_stay_distinct() {
        let mut registry = MetricsRegistry::new("test");
        let sizes: DynamicLabelFamily<GaugeMetric, 1> = registry.dynamic_family("size", "A test metric", ["slice"]);
        for (value, label) in (1..).zip(["12\"", "12_", "12\\", "12\n"]) {
            sizes.with_labels([label]).set(value);
        }
        let text = registry.encode_text().unwrap();
        for sample in [r#"{slice="12\""} 1"#, r#"{slice="12_"} 2"#, r#"{slice="12\\"} 3"#, r#"{slice="12\n"} 4"#] {
            assert!(text.lines().any(|line| line.strip_prefix("sheaf_size") == Some(sample)), "{sample}\n{text}");
        }
    }
}
