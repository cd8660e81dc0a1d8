//! Stage metrics: the memory and bytes that the tasks of a query stage used, and the operators that they ran.
//!
//! A task reports its totals as named counters in Ballista's task status. The coordinator takes them out before
//! Ballista sees the status, because Ballista expects one set per operator of a plan that the worker has since changed.

use std::collections::BTreeMap;
use std::sync::{Mutex, PoisonError};

use ballista_core::serde::protobuf::operator_metric::Metric;
use ballista_core::serde::protobuf::task_status::Status;
use ballista_core::serde::protobuf::{OperatorMetricsSet, TaskStatus};
use datafusion::datasource::source::DataSourceExec;
use datafusion::physical_plan::metrics::{ExecutionPlanMetricsSet, MetricBuilder, MetricsSet};
use datafusion::physical_plan::{ExecutionPlan, displayable};
use sheaf_data_shards::buckets::shard_writer::{INPUT_ROWS_METRIC, ShardsExec};
use sheaf_data_storage::stores::meter::RequestCounts;

/// The names of the counters, in the order of [`StageMetrics::to_array`].
pub(crate) const COUNTER_NAMES: [&str; 8] = [
    "peak_memory_bytes",
    "scanned_bytes",
    "shuffled_bytes",
    "spilled_bytes",
    "replicated_bytes",
    "store_requests",
    "store_bytes",
    "store_rounds",
];
/// A status has no field for text, so the plan is the name of a counter, after this prefix.
const PLAN_PREFIX: &str = "plan:";
const WRITER_ROWS: &str = "writer_rows";
const MAX_PLAN_BYTES: usize = 16 << 10;
const MAX_OPERATOR_CHARS: usize = 200;

/// The metrics of one task, or of the successful tasks of a stage.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct StageMetrics {
    /// The most memory that the operators of one task reserved at once.
    pub peak_memory_bytes: u64,
    /// The bytes read from the files of tables.
    pub scanned_bytes: u64,
    /// The bytes written to shuffle files for later stages.
    pub shuffled_bytes: u64,
    /// The bytes that operators spilled to disk.
    pub spilled_bytes: u64,
    /// The bytes of shuffle files that were copied to the store.
    pub replicated_bytes: u64,
    /// The requests to object stores. The rounds are those of the task that had the most.
    pub store_requests: RequestCounts,
    /// The operators of the first task that finished, one per line, each indented below its consumer.
    pub plan: String,
    /// The rows that reached the shard writer.
    pub writer_rows: u64,
    /// The same for each task that had any, by its ID.
    pub(crate) task_writer_rows: BTreeMap<usize, u64>,
}

impl StageMetrics {
    /// Collects the metrics of the operators of a plan that has run.
    pub(crate) fn from_plan(plan: &dyn ExecutionPlan) -> Self {
        let mut totals = Self::default();
        let mut pending = vec![(plan, 0)];
        while let Some((operator, depth)) = pending.pop() {
            let is_shown = operator.name() != "CancellableExec";
            pending.extend(operator.children().into_iter().rev().map(|child| (child.as_ref(), depth + usize::from(is_shown))));

            let metrics = operator.metrics().unwrap_or_default();
            totals.scanned_bytes += metrics.sum_by_name("bytes_scanned").map_or(0, |bytes| bytes.as_usize() as u64);
            if operator.is::<ShardsExec>() {
                totals.writer_rows += metrics.sum_by_name(INPUT_ROWS_METRIC).map_or(0, |rows| rows.as_usize() as u64);
            }
            totals.spilled_bytes += metrics.spilled_bytes().unwrap_or(0) as u64;
            if is_shown && totals.plan.len() < MAX_PLAN_BYTES {
                totals.plan += &format!("{}{}\n", "  ".repeat(depth), describe_operator(operator, &metrics));
                if totals.plan.len() >= MAX_PLAN_BYTES {
                    totals.plan += "…\n";
                }
            }
        }
        totals
    }

    pub(crate) fn to_array(&self) -> [u64; 8] {
        let RequestCounts { requests, bytes, rounds } = self.store_requests;
        [
            self.peak_memory_bytes,
            self.scanned_bytes,
            self.shuffled_bytes,
            self.spilled_bytes,
            self.replicated_bytes,
            requests,
            bytes,
            rounds,
        ]
    }

    /// Returns the form in which a task reports its metrics.
    pub(crate) fn encode(&self) -> MetricsSet {
        let counters = ExecutionPlanMetricsSet::new();
        for (name, value) in COUNTER_NAMES.into_iter().zip(self.to_array()).chain([(WRITER_ROWS, self.writer_rows)]) {
            MetricBuilder::new(&counters).global_counter(name).add(value as usize);
        }
        MetricBuilder::new(&counters).global_counter(format!("{PLAN_PREFIX}{}", self.plan));
        counters.clone_inner()
    }

    /// Adds the metrics that a task has reported.
    fn add_report(&mut self, task: usize, report: Vec<OperatorMetricsSet>) {
        let mut values = [0; COUNTER_NAMES.len()];
        for metric in report.into_iter().flat_map(|set| set.metrics) {
            let Some(Metric::Count(counter)) = metric.metric else { continue };
            if let Some(index) = COUNTER_NAMES.iter().position(|name| *name == counter.name) {
                values[index] = counter.value;
            } else if counter.name == WRITER_ROWS {
                self.writer_rows += counter.value;
                self.task_writer_rows.extend((counter.value > 0).then_some((task, counter.value)));
            } else if let Some(plan) = counter.name.strip_prefix(PLAN_PREFIX).filter(|_| self.plan.is_empty()) {
                self.plan = plan.trim_end().to_owned();
            }
        }

        let [memory, scanned, shuffled, spilled, replicated, requests, bytes, rounds] = values;
        self.store_requests.add_concurrent(RequestCounts { requests, bytes, rounds });
        self.peak_memory_bytes = self.peak_memory_bytes.max(memory);
        self.scanned_bytes += scanned;
        self.shuffled_bytes += shuffled;
        self.spilled_bytes += spilled;
        self.replicated_bytes += replicated;
    }
}

/// The metrics of one submitted query, by stage. It is an extension of the query's session configuration.
#[derive(Debug, Default)]
pub(crate) struct ReportedMetrics(Mutex<BTreeMap<usize, StageMetrics>>);

impl ReportedMetrics {
    /// Removes the metrics from a task's status, and counts them if the task has succeeded.
    pub(crate) fn take_from(&self, status: &mut TaskStatus) {
        let report = std::mem::take(&mut status.metrics);
        if matches!(status.status, Some(Status::Successful(_))) {
            let mut stages = self.0.lock().unwrap_or_else(PoisonError::into_inner);
            stages.entry(status.stage_id as usize).or_default().add_report(status.task_id as usize, report);
        }
    }

    pub(crate) fn get(&self, stage: usize) -> StageMetrics {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).get(&stage).cloned().unwrap_or_default()
    }
}

/// Returns one line with an operator's settings and, if it counts them, its rows and time.
fn describe_operator(operator: &dyn ExecutionPlan, metrics: &MetricsSet) -> String {
    let text = if operator.downcast_ref::<DataSourceExec>().is_some() {
        // A scan's own description starts with its pinned paths, which would fill the line.
        let schema = operator.schema();
        let columns: Vec<&str> = schema.fields().iter().map(|field| field.name().as_str()).collect();
        format!("{}: {}", operator.name(), columns.join(", "))
    } else {
        displayable(operator).one_line().to_string()
    };

    let mut chars = text.trim_end().chars().map(|c| if c.is_control() { ' ' } else { c });
    let mut line: String = chars.by_ref().take(MAX_OPERATOR_CHARS).collect();
    line.extend(chars.next().map(|_| '…'));
    if let Some(rows) = metrics.output_rows() {
        line += &format!(" ({rows} rows, {} ms)", metrics.elapsed_compute().unwrap_or(0) / 1_000_000);
    }
    line
}
