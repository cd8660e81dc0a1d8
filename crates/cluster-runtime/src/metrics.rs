//! Prometheus metrics, built on the `prometheus-client` crate.
//!
//! Names start with `sheaf_` and use base units. Label values come from fixed lists, so the number of series is
//! bounded. `docs/reference/metrics.md` lists every metric.

mod aliases;
pub mod dynamic_labels;

use std::sync::atomic::AtomicU64;
use std::time::{Duration, Instant};

use prometheus_client::collector::Collector;
use prometheus_client::encoding::{DescriptorEncoder, EncodeMetric};
use prometheus_client::metrics::counter::{ConstCounter, Counter};
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::{ConstGauge, Gauge};
use prometheus_client::metrics::histogram::Histogram;
use prometheus_client::metrics::info::Info;
use prometheus_client::registry::{Metric, Registry};

pub use dynamic_labels::DynamicLabelFamily;

/// The clock ticks per second in `/proc/self/stat`. It is 100 on every Linux target that Sheaf supports.
const TICKS_PER_SECOND: f64 = 100.0;

/// An integer counter.
pub type CounterMetric = Counter<u64>;

/// An integer gauge.
pub type GaugeMetric = Gauge<i64>;

/// A gauge of fractional amounts.
pub type FloatGauge = Gauge<f64, AtomicU64>;

/// A histogram of ratios.
pub type RatioHistogram = Histogram;

/// A counter of seconds.
#[derive(Debug, Clone, Default)]
pub struct SecondsCounter(Counter<f64, AtomicU64>);

impl SecondsCounter {
    /// Adds a duration.
    pub fn add(&self, duration: Duration) {
        self.0.inc_by(duration.as_secs_f64());
    }

    /// Adds nanoseconds.
    pub fn add_ns(&self, ns: u64) {
        self.0.inc_by(ns as f64 / 1e9);
    }
}

/// A histogram of durations, with exponential buckets from 20 µs to about 84 s.
#[derive(Debug, Clone)]
pub struct DurationHistogram(Histogram);

impl Default for DurationHistogram {
    fn default() -> Self {
        let buckets = (0..12).map(|power| 1e-5 * 4f64.powi(power) * 2.0);
        Self(Histogram::new(buckets))
    }
}

impl DurationHistogram {
    /// Records a duration.
    pub fn observe(&self, duration: Duration) {
        self.0.observe(duration.as_secs_f64());
    }
}

/// A label's name and its value.
type LabelPair = [(&'static str, &'static str); 1];

/// A metric family with one label whose values come from a fixed list. All of its series are exported from the start.
#[derive(Debug)]
pub struct FixedLabelFamily<M> {
    family: Family<LabelPair, M>,
    label: &'static str,
    values: &'static [&'static str],
}

impl<M> Clone for FixedLabelFamily<M> {
    fn clone(&self) -> Self {
        Self { family: self.family.clone(), label: self.label, values: self.values }
    }
}

impl<M: Default + Clone> FixedLabelFamily<M> {
    /// Returns the metric for a label value. A value that is not in the list maps to the last entry.
    pub fn with_label(&self, value: &str) -> M {
        let label_value =
            self.values.iter().find(|label_value| **label_value == value).or(self.values.last()).copied().unwrap_or_default();
        self.family.get_or_create(&[(self.label, label_value)]).clone()
    }
}

/// The metrics registry of one process.
#[derive(Debug)]
pub struct MetricsRegistry {
    registry: Registry,
}

impl MetricsRegistry {
    /// Creates a registry with the metrics that every process has: build information, uptime and resource usage.
    pub fn new(program: &'static str) -> Self {
        let mut registry = Registry::with_prefix("sheaf");
        let labels = vec![
            ("program", program.to_owned()),
            ("version", env!("CARGO_PKG_VERSION").to_owned()),
            ("numeric_version", sheaf_numeric::version::NUMERIC_VERSION.to_string()),
        ];
        registry.register("build", "The program and its version", Info::new(labels));
        registry.register_collector(Box::new(ProcessCollector { started_at: Instant::now() }));
        Self { registry }
    }

    /// Registers a counter. Its name is exported with the suffix `_total`.
    pub fn counter(&mut self, name: &str, help: &str) -> CounterMetric {
        self.register(name, help, CounterMetric::default())
    }

    /// Registers a gauge.
    pub fn gauge(&mut self, name: &str, help: &str) -> GaugeMetric {
        self.register(name, help, GaugeMetric::default())
    }

    /// Registers a gauge of fractional amounts.
    pub fn float_gauge(&mut self, name: &str, help: &str) -> FloatGauge {
        self.register(name, help, FloatGauge::default())
    }

    /// Registers a counter of seconds. Its name is exported with the suffix `_total`.
    pub fn seconds_counter(&mut self, name: &str, help: &str) -> SecondsCounter {
        let seconds = SecondsCounter::default();
        self.registry.register(name, help, seconds.0.clone());
        seconds
    }

    /// Registers a histogram of durations.
    pub fn duration_histogram(&mut self, name: &str, help: &str) -> DurationHistogram {
        let histogram = DurationHistogram::default();
        self.registry.register(name, help, histogram.0.clone());
        histogram
    }

    /// Registers a histogram of ratios, with buckets from 1.5 to 100.
    pub fn ratio_histogram(&mut self, name: &str, help: &str) -> RatioHistogram {
        self.register(name, help, Histogram::new([1.5, 2.0, 3.0, 5.0, 10.0, 30.0, 100.0]))
    }

    /// Registers a counter for each value of a label.
    pub fn counter_family(
        &mut self,
        name: &str,
        help: &str,
        label: &'static str,
        values: &'static [&'static str],
    ) -> FixedLabelFamily<CounterMetric> {
        self.register_family(name, help, label, values)
    }

    /// Registers a gauge for each value of a label.
    pub fn gauge_family(
        &mut self,
        name: &str,
        help: &str,
        label: &'static str,
        values: &'static [&'static str],
    ) -> FixedLabelFamily<GaugeMetric> {
        self.register_family(name, help, label, values)
    }

    fn register_family<M>(
        &mut self,
        name: &str,
        help: &str,
        label: &'static str,
        values: &'static [&'static str],
    ) -> FixedLabelFamily<M>
    where
        M: Default + Clone + Metric + prometheus_client::metrics::TypedMetric,
    {
        let family = self.register(name, help, Family::<LabelPair, M>::default());
        for value in values {
            drop(family.get_or_create(&[(label, *value)]));
        }
        FixedLabelFamily { family, label, values }
    }

    fn register<M: Clone + Metric>(&mut self, name: &str, help: &str, metric: M) -> M {
        self.registry.register(name, help, metric.clone());
        metric
    }

    /// Returns all metrics in the OpenMetrics text format.
    pub fn encode_text(&self) -> Result<String, String> {
        let mut text = String::new();
        prometheus_client::encoding::text::encode(&mut text, &self.registry).map_err(|e| format!("write metrics: {e}"))?;
        Ok(aliases::add_standard_names(&text))
    }
}

/// Collects the uptime and, where `/proc` exists, the resource usage of this process.
#[derive(Debug)]
struct ProcessCollector {
    started_at: Instant,
}

impl Collector for ProcessCollector {
    fn encode(&self, mut encoder: DescriptorEncoder) -> Result<(), std::fmt::Error> {
        let uptime = ConstGauge::new(self.started_at.elapsed().as_secs_f64());
        let help = "Time since the process initialized its metrics.";
        uptime.encode(encoder.encode_descriptor("uptime_seconds", help, None, uptime.metric_type())?)?;
        let Some(usage) = ProcessUsage::for_current_process() else { return Ok(()) };
        let cpu = ConstCounter::new(usage.cpu_seconds);
        let help = "User and system time of all threads.";
        cpu.encode(encoder.encode_descriptor("process_cpu_seconds", help, None, cpu.metric_type())?)?;
        let gauges = [
            ("process_resident_memory_bytes", "Resident memory size.", usage.resident_bytes),
            ("process_threads", "Threads.", usage.threads),
            ("process_open_files", "Open file descriptors.", usage.open_files),
        ];
        for (name, help, value) in gauges {
            let gauge = ConstGauge::new(value);
            gauge.encode(encoder.encode_descriptor(name, help, None, gauge.metric_type())?)?;
        }
        Ok(())
    }
}

/// The resource usage of a process.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct ProcessUsage {
    /// User and system time of all threads.
    pub cpu_seconds: f64,
    /// The resident set size.
    pub resident_bytes: u64,
    /// The number of threads.
    pub threads: u64,
    /// Open file descriptors.
    pub open_files: u64,
}

impl ProcessUsage {
    /// Reads the usage of this process. Returns `None` if there is no `/proc`.
    pub fn for_current_process() -> Option<Self> {
        let stat = std::fs::read_to_string("/proc/self/stat").ok()?;
        let status = std::fs::read_to_string("/proc/self/status").ok()?;
        let open_files = std::fs::read_dir("/proc/self/fd").ok()?.count() as u64;
        let (cpu_seconds, threads) = parse_stat(&stat)?;
        Some(Self { cpu_seconds, resident_bytes: parse_resident_bytes(&status)?, threads, open_files })
    }
}

/// Returns the resident memory size of this process in bytes, or `None` if there is no `/proc`.
pub fn current_resident_bytes() -> Option<u64> {
    parse_resident_bytes(&std::fs::read_to_string("/proc/self/status").ok()?)
}

/// Parses the CPU seconds and the thread count from `/proc/self/stat`. The command name may contain any character, so
/// fields are counted from its closing parenthesis.
fn parse_stat(stat: &str) -> Option<(f64, u64)> {
    let fields: Vec<&str> = stat.rsplit_once(')')?.1.split_whitespace().collect();
    let field = |index: usize| fields.get(index)?.parse::<u64>().ok();
    // After the command name, fields 11 and 12 are `utime` and `stime`, and field 17 is `num_threads`.
    Some(((field(11)? + field(12)?) as f64 / TICKS_PER_SECOND, field(17)?))
}

/// Parses the resident set size from `/proc/self/status`.
fn parse_resident_bytes(status: &str) -> Option<u64> {
    let line = status.lines().find_map(|line| line.strip_prefix("VmRSS:"))?;
    Some(line.trim().strip_suffix("kB")?.trim().parse::<u64>().ok()? * 1024)
}

#[cfg(test)]
#[expect(clippy::unwrap_used, reason = "tests")]
mod tests {
    use super::*;

    #[test]
    fn registered_metrics_are_exported() {
        let mut registry = MetricsRegistry::new("test");
        let blocks = registry.counter_family("blocks_refused", "Refused blocks", "reason", &["stale", "other"]);
        let steps = registry.duration_histogram("step_seconds", "Time of a step");
        let read = registry.seconds_counter("read_seconds", "Time spent reading");
        blocks.with_label("stale").inc();
        blocks.with_label("never heard of").inc_by(2);
        steps.observe(Duration::from_millis(3));
        read.add_ns(1_500_000_000);
        let text = registry.encode_text().unwrap();
        for line in [
            "sheaf_blocks_refused_total{reason=\"stale\"} 1",
            "sheaf_blocks_refused_total{reason=\"other\"} 2",
            "sheaf_step_seconds_count 1",
            "sheaf_read_seconds_total 1.5",
            "# TYPE sheaf_process_resident_memory_bytes gauge",
            "# HELP sheaf_blocks_refused Refused blocks.",
        ] {
            assert!(text.lines().any(|exported| exported == line), "`{line}` is not in\n{text}");
        }
        assert!(text.ends_with("# EOF\n"));
    }

    #[test]
    fn process_usage_is_parsed_from_proc() {
        let stat = "7 (a ) b) S 1 7 7 0 -1 4194560 100 0 0 0 250 50 0 0 20 0 9 0 100 1 2 3";
        assert_eq!(parse_stat(stat), Some((3.0, 9)));
        assert_eq!(parse_resident_bytes("Name:\tx\nVmRSS:\t    2048 kB\n"), Some(2 << 20));
        assert_eq!(parse_stat("nonsense"), None);
        let usage = ProcessUsage::for_current_process().unwrap();
        assert!(usage.resident_bytes > 1 << 20 && usage.threads >= 1 && usage.open_files >= 3);
    }
}
