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
use sheaf_records::observation::Observation;

use super::{Exposition, Level, Spans};

/// The maximum number of monitoring series exported for one observation of a model.
const MOST_FIGURES: usize = 2000;

/// A metric family with `N` labels. A series is created when its label values are first used.
#[derive(Debug)]
pub struct Named<M, const N: usize> {
    family: Family<Vec<(&'static str, String)>, M>,
    labels: [&'static str; N],
}

impl<M: Default + Clone, const N: usize> Named<M, N> {
    /// Returns the metric for these label values.
    pub fn of(&self, values: [&str; N]) -> M {
        self.family.get_or_create(&self.labelled(values)).clone()
    }

    fn labelled(&self, values: [&str; N]) -> Vec<(&'static str, String)> {
        // The encoder escapes quotes, backslashes and line breaks.
        self.labels.into_iter().zip(values.map(str::to_owned)).collect()
    }
}

impl TypedMetric for Spans {
    const TYPE: MetricType = MetricType::Histogram;
}

impl EncodeMetric for Spans {
    fn encode(&self, encoder: MetricEncoder<'_>) -> std::fmt::Result {
        self.0.encode(encoder)
    }

    fn metric_type(&self) -> MetricType {
        Self::TYPE
    }
}

impl Exposition {
    /// Registers a metric family with dynamic label values.
    pub fn named<M: Default + Clone + Metric + TypedMetric, const N: usize>(
        &mut self,
        name: &str,
        help: &str,
        labels: [&'static str; N],
    ) -> Named<M, N> {
        Named { family: self.add(name, help, Family::default()), labels }
    }
}

/// The model version whose metrics are exported, and the (column, metric name) pair of each series.
type Shown = (String, BTreeSet<(String, String)>);

/// The latest monitoring results of models in production, exported as gauges.
#[derive(Debug)]
pub struct Figures {
    values: Named<Gauge<f64, AtomicU64>, 3>,
    broken: Named<Level, 1>,
    at: Named<Level, 1>,
    shown: Mutex<BTreeMap<String, Shown>>,
}

impl Figures {
    /// Registers the gauges, without any series.
    pub fn new(e: &mut Exposition) -> Self {
        Self {
            values: e.named("monitor_value", "The latest value of a monitoring metric", ["model", "column", "metric"]),
            broken: e.named("monitor_limits_broken", "The number of thresholds that were violated at their last evaluation", ["model"]),
            at: e.named("monitor_timestamp_seconds", "Time of the latest observation", ["model"]),
            shown: Mutex::default(),
        }
    }

    /// Exports an observation. Earlier series that it lacks are retained, unless the model version changed or there are
    /// too many.
    pub fn show(&self, model: &str, seen: &Observation) {
        let mut all = self.shown.lock().unwrap_or_else(PoisonError::into_inner);
        let (version, shown) = all.entry(model.to_owned()).or_default();
        if std::mem::replace(version, seen.model.clone()) != seen.model || shown.len() > MOST_FIGURES {
            for (column, name) in std::mem::take(shown) {
                self.values.family.remove(&self.values.labelled([model, &column, &name]));
            }
        }
        let figures = seen.figures.iter().flat_map(|(column, figures)| figures.iter().map(move |figure| (column, figure)));
        for (column, (name, value)) in figures.take(MOST_FIGURES) {
            self.values.of([model, column, name]).set(*value);
            shown.insert((column.clone(), name.clone()));
        }
        self.broken.of([model]).set(seen.standing.len() as i64);
        self.at.of([model]).set(chrono::DateTime::parse_from_rfc3339(&seen.at).map_or(0, |at| at.timestamp()));
    }
}

#[cfg(test)]
mod tests {
    #![expect(clippy::unwrap_used, reason = "tests")]
    use super::*;

    /// The expected lines follow the escaping rules of the OpenMetrics specification.
    #[test]
    fn label_values_are_escaped_and_stay_distinct() {
        let mut exposition = Exposition::new("test");
        let sizes: Named<Level, 1> = exposition.named("size", "A test metric", ["slice"]);
        for (value, label) in (1..).zip(["12\"", "12_", "12\\", "12\n"]) {
            sizes.of([label]).set(value);
        }
        let text = exposition.text().unwrap();
        for sample in [r#"{slice="12\""} 1"#, r#"{slice="12_"} 2"#, r#"{slice="12\\"} 3"#, r#"{slice="12\n"} 4"#] {
            assert!(text.lines().any(|line| line.strip_prefix("sheaf_size") == Some(sample)), "{sample}\n{text}");
        }
    }
}
