//! Metrics with dynamic label values, such as the names of models, columns and triggers.
//!
//! The values are names that operators have chosen. They never come from a request, which keeps the number of series
//! bounded.

use prometheus_client::encoding::{EncodeMetric, MetricEncoder};
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::{MetricType, TypedMetric};
use prometheus_client::registry::Metric;

use super::{DurationHistogram, MetricsRegistry};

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

#[cfg(test)]
mod tests {
    #![expect(clippy::unwrap_used, reason = "tests")]
    use super::super::GaugeMetric;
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
