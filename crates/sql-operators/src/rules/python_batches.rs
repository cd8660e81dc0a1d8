//! Plans the batches of Python tables without `by`, and of SQL functions whose results are stored.
//!
//! A stored result is found by its batch, so batches must depend only on the data and the query. They are cut from runs:
//!
//! | Input | Runs |
//! |---|---|
//! | A scan with filters and projections | [Ranges of its files](crate::scan::file_ranges), without a shuffle |
//! | Anything else, such as a join | Buckets of the rows' hashes, which are shuffled and sorted |
//!
//! A small input has few runs, so that its batches are full. If that would leave tasks idle, a shuffle deals the finished
//! batches to them. Below a small limit, one task computes the batches in order, and stops when it has enough rows.
//!
//! Other rules would split scans, and move operators between a function and its batches. [`PlanBatchesRule`] therefore runs
//! before them and hides what it has planned, and [`RevealBatchesRule`] runs after them.

use std::fmt;
use std::sync::Arc;

use datafusion::common::config::ConfigOptions;
use datafusion::common::tree_node::{Transformed, TreeNodeRecursion};
use datafusion::common::{Result, Statistics, internal_err, plan_err};
use datafusion::execution::{SendableRecordBatchStream, TaskContext};
use datafusion::physical_expr::{EquivalenceProperties, PhysicalExprRef, PhysicalSortExpr};
use datafusion::physical_optimizer::PhysicalOptimizerRule;
use datafusion::physical_plan::filter::FilterExec;
use datafusion::physical_plan::limit::{GlobalLimitExec, LocalLimitExec};
use datafusion::physical_plan::projection::ProjectionExec;
use datafusion::physical_plan::repartition::RepartitionExec;
use datafusion::physical_plan::sorts::sort::SortExec;
use datafusion::physical_plan::sorts::sort_preserving_merge::SortPreservingMergeExec;
use datafusion::physical_plan::statistics::StatisticsContext;
use datafusion::physical_plan::unnest::UnnestExec;
use datafusion::physical_plan::{
    ChildrenPropertiesMode, DisplayAs, DisplayFormatType, ExecutionPlan, ExecutionPlanProperties, Partitioning, PlanProperties,
    ReplaceChildrenOptions, StatisticsArgs,
};
use sheaf_sql_core::plan_rewriting::with_inputs;
use sheaf_sql_core::traversal::TreeTraversal;
use sheaf_sql_core::unary::unknown_partitioning;
use sheaf_table_spec::python::{DEFAULT_BUCKETS, DEFAULT_FUNCTION_BUCKETS};

use crate::python::batch_exec::{PythonBatchExec, PythonBatchSpec, RunKind};
use crate::python::group_key::{GroupKeyExec, key_columns};
use crate::python::row_size::RowsSize;
use crate::python::{PythonTableExec, check_copied_samples, list_python_calls};
use crate::scan::file_ranges::{self, RANGE_BYTES};
use crate::scan::read_files::ReadFilesExec;
use crate::scan::row_positions::RowPositionExec;
use crate::workarounds::reset_equivalence_properties::ResetEquivalencesExec;

type PlanRef = Arc<dyn ExecutionPlan>;

/// The largest limit whose rows one task computes.
const MAX_LIMIT_ROWS: usize = 10_000;
/// The size in bytes at which a batch is full although it has fewer rows than its function asks for.
const MAX_BATCH_BYTES: usize = 32 << 20;

/// The batches that the functions of an operator ask for.
#[derive(Clone, Copy)]
struct BatchRequest {
    /// The rows of a batch. Without a number, each of `shares` tasks gets at least one batch.
    rows: Option<usize>,
    shares: u32,
    buckets: u32,
}

impl BatchRequest {
    /// Returns the request of an operator, if it needs batches that depend only on the data.
    fn find(node: &PlanRef, limit: Option<usize>) -> Result<Option<Self>> {
        if let Some(table) = node.downcast_ref::<PythonTableExec>() {
            let table = &table.spec().table;
            let buckets = table.buckets.unwrap_or(DEFAULT_BUCKETS);
            let request = Self { rows: table.function.choose_batch_rows(limit), shares: buckets, buckets };
            return Ok(table.by.is_empty().then_some(request));
        }

        let mut calls = list_python_calls(node)?;
        calls.retain(|call| call.function.stores_results());
        if calls.is_empty() {
            return Ok(None);
        }
        let evaluates_batches = node.is::<ProjectionExec>() || node.is::<FilterExec>();
        match calls.iter().find(|call| call.function.settings.is_nondeterministic) {
            Some(call) if !evaluates_batches => {
                return plan_err!(
                    "`{}` has `deterministic: false`, so it cannot be called in an aggregate, a window, a join or a sort key; \
                     call it in the SELECT list of a subquery",
                    call.name
                );
            }
            // A deterministic function gives the same result in any batch, so it need not cost the order of a subquery.
            None if !evaluates_batches || node.children()[0].output_ordering().is_some() => return Ok(None),
            _ => {}
        }
        check_copied_samples(node)?;
        if calls.iter().all(|call| call.scope.job_directory.is_none()) {
            return Ok(None);
        }
        let buckets = calls.iter().filter_map(|call| call.function.settings.buckets).min();
        Ok(Some(Self {
            rows: calls.iter().filter_map(|call| call.function.choose_batch_rows(limit)).max(),
            shares: buckets.unwrap_or(DEFAULT_BUCKETS),
            buckets: buckets.unwrap_or(DEFAULT_FUNCTION_BUCKETS),
        }))
    }

    /// Returns the size of a full batch, for an input with this number of rows if it is known.
    fn full_size(self, input_rows: Option<usize>) -> RowsSize {
        let share = input_rows.map_or(usize::MAX, |rows| rows.div_ceil(self.shares as usize));
        match self.rows {
            Some(rows) => RowsSize { rows, bytes: MAX_BATCH_BYTES },
            None => RowsSize { rows: share.clamp(1, RowsSize::FULL_CALL.rows), ..RowsSize::FULL_CALL },
        }
    }
}

/// A plan whose partitions are ranges of a table's files.
struct RangePlan {
    plan: PlanRef,
    /// The rows of the table, if they are known.
    rows: Option<usize>,
    /// Whether it has enough ranges for its function on any cluster.
    is_divided: bool,
}

/// The batches of one operator.
#[derive(Clone, Copy)]
struct BatchPlanner {
    request: BatchRequest,
    /// The number of rows that a limit takes from the operator.
    limit: Option<usize>,
    /// The number of partitions of the query's shuffles. It must not affect any batch.
    partitions: usize,
}

impl BatchPlanner {
    fn find(node: &PlanRef, limit: Option<usize>, partitions: usize) -> Result<Option<Self>> {
        Ok(BatchRequest::find(node, limit)?.map(|request| Self { request, limit, partitions }))
    }

    fn max_runs(self) -> usize {
        if self.limit.is_some() { 1 } else { self.request.buckets as usize }
    }

    /// Returns the hidden plan of an operator that calls Python.
    fn plan(self, caller: &PlanRef) -> Result<PlanRef> {
        let input = caller.children()[0];
        let (plan, keyed) = match self.divide(input)? {
            Some(ranges) => (self.call_on_ranges(caller, ranges)?.plan, None),
            None => {
                let min_runs = if self.request.rows.is_some() { 1 } else { self.request.shares };
                let runs = file_ranges::count_file_bytes(input)?.div_ceil(RANGE_BYTES);
                let runs = runs.clamp(min_runs.into(), self.request.buckets.into()) as u32;
                let keyed: PlanRef = Arc::new(GroupKeyExec::new(Arc::clone(input), Vec::new(), runs));
                (self.call_on_buckets(caller, &keyed)?, Some(keyed))
            }
        };
        let properties = Arc::new(PlanProperties::new(
            EquivalenceProperties::new(plan.schema()),
            unknown_partitioning(&plan),
            plan.properties().emission_type,
            plan.properties().boundedness,
        ));
        Ok(Arc::new(HiddenBatchesExec { caller: Arc::clone(caller), planner: self, plan, keyed, properties }))
    }

    /// Returns `node` with a range of files in each partition, if it computes its rows from those of one scan, in order.
    fn divide(self, node: &PlanRef) -> Result<Option<RangePlan>> {
        let has_enough_ranges = |plan: &PlanRef| 2 * count_partitions(plan) > self.max_runs();
        let rows = file_ranges::count_rows(node);
        if let Some(plan) = file_ranges::divide_scan(node, self.max_runs(), self.request.full_size(rows).rows)? {
            let is_divided = plan.is::<ReadFilesExec>() || has_enough_ranges(&plan);
            return Ok(Some(RangePlan { plan, rows, is_divided }));
        }

        // The function below has ranges of its own, so that its batches do not depend on what reads its results.
        if let Some(below) = Self::find(node, self.limit, self.partitions)? {
            let ranges = below.divide(node.children()[0])?;
            let ranges = ranges.filter(|ranges| ranges.is_divided && count_partitions(&ranges.plan) <= self.max_runs());
            return ranges.map(|ranges| below.call_on_ranges(node, ranges)).transpose();
        }
        if !keeps_order(node) {
            return Ok(None);
        }

        // With few ranges, another Python function would run in few tasks.
        let calls_python = !list_python_calls(node)?.is_empty();
        let ranges = self.divide(node.children()[0])?.filter(|ranges| ranges.is_divided || !calls_python);
        ranges.map(|ranges| Ok(RangePlan { plan: with_inputs(Arc::clone(node), vec![ranges.plan])?, ..ranges })).transpose()
    }

    fn call_on_ranges(self, caller: &PlanRef, ranges: RangePlan) -> Result<RangePlan> {
        let deals = !ranges.is_divided && 2 * count_partitions(&ranges.plan) <= self.partitions;
        let full_size = self.request.full_size(ranges.rows);
        let spec = PythonBatchSpec { runs: RunKind::Partition, full_size, buckets: self.request.buckets, deals };
        Ok(RangePlan { plan: self.call(caller, ranges.plan, spec)?, ..ranges })
    }

    fn call_on_buckets(self, caller: &PlanRef, keyed: &PlanRef) -> Result<PlanRef> {
        let mut runs = self.request.buckets;
        keyed.apply(|node| {
            let Some(keys) = node.downcast_ref::<GroupKeyExec>() else { return Ok(TreeNodeRecursion::Continue) };
            runs = keys.buckets();
            Ok(TreeNodeRecursion::Stop)
        })?;

        // Buckets are hashed to partitions, so it takes several for each to use them all.
        let deals = self.request.rows.is_some()
            && self.limit.is_none()
            && self.partitions > 1
            && runs < self.request.buckets
            && (runs as usize) < 4 * self.partitions;
        let full_size = self.request.full_size(None);
        let spec = PythonBatchSpec { runs: RunKind::Bucket, full_size, buckets: self.request.buckets, deals };
        self.call(caller, self.shuffle(Arc::clone(keyed))?, spec)
    }

    /// Returns the plan that cuts runs into batches, and passes them to `caller`.
    fn call(self, caller: &PlanRef, runs: PlanRef, spec: PythonBatchSpec) -> Result<PlanRef> {
        let mut batches: PlanRef = Arc::new(PythonBatchExec::new(runs, spec));
        if spec.deals {
            let spec = PythonBatchSpec { runs: RunKind::Dealt, deals: false, ..spec };
            batches = Arc::new(PythonBatchExec::new(self.shuffle(batches)?, spec));
        }
        with_inputs(Arc::clone(caller), vec![batches])
    }

    /// Gathers the rows of each bucket in one partition, sorted by their keys.
    fn shuffle(self, keyed: PlanRef) -> Result<PlanRef> {
        let [bucket, key] = key_columns(&keyed.schema());
        let order = [PhysicalSortExpr::new_default(key)];
        let sort = |input: PlanRef| Arc::new(SortExec::new(order.clone().into(), input).with_preserve_partitioning(true));
        if self.limit.is_some() || self.partitions == 1 {
            return Ok(Arc::new(SortPreservingMergeExec::new(order.clone().into(), sort(keyed))));
        }
        Ok(sort(Arc::new(RepartitionExec::try_new(keyed, Partitioning::Hash(vec![bucket], self.partitions))?)))
    }
}

fn count_partitions(plan: &PlanRef) -> usize {
    plan.output_partitioning().partition_count()
}

/// Returns whether an operator computes its rows from one input row at a time.
fn keeps_order(node: &PlanRef) -> bool {
    let is_row_wise = node.is::<ProjectionExec>()
        || node.is::<FilterExec>()
        || node.is::<UnnestExec>()
        || node.is::<RowPositionExec>()
        || node.is::<ResetEquivalencesExec>()
        || node.name() == "BundleExec";
    is_row_wise && node.fetch().is_none()
}

/// Plans the batches of the operator whose rows a small limit takes, if only projections lie between them.
fn plan_below_limit(node: &PlanRef, limit: usize, partitions: usize) -> Result<Option<PlanRef>> {
    if let Some(planner) = BatchPlanner::find(node, Some(limit), partitions)? {
        let caller = match node.downcast_ref::<PythonTableExec>() {
            Some(table) => Arc::new(table.below_limit()?),
            None => Arc::clone(node),
        };
        return planner.plan(&caller).map(Some);
    }
    if !(node.is::<ProjectionExec>() || node.is::<GlobalLimitExec>() || node.is::<LocalLimitExec>()) {
        return Ok(None);
    }
    plan_below_limit(node.children()[0], limit, partitions)?.map(|input| with_inputs(Arc::clone(node), vec![input])).transpose()
}

/// Plans the batches of all functions that need them.
#[derive(Debug)]
pub(super) struct PlanBatchesRule;

impl PhysicalOptimizerRule for PlanBatchesRule {
    fn optimize(&self, plan: PlanRef, config: &ConfigOptions) -> Result<PlanRef> {
        let partitions = config.execution.target_partitions.max(1);
        let planned = plan.transform_down(|node| {
            let limit = node.downcast_ref::<GlobalLimitExec>().and_then(|limit| limit.fetch()?.checked_add(limit.skip()));
            let planned = match limit.filter(|rows| *rows <= MAX_LIMIT_ROWS) {
                Some(limit) => plan_below_limit(&node, limit, partitions)?,
                None => BatchPlanner::find(&node, None, partitions)?.map(|planner| planner.plan(&node)).transpose()?,
            };
            Ok(planned.map_or_else(|| Transformed::no(node), Transformed::yes))
        });
        Ok(planned?.data)
    }

    fn name(&self) -> &str {
        "PlanPythonBatches"
    }

    fn schema_check(&self) -> bool {
        true
    }
}

/// Replaces each [`HiddenBatchesExec`] by the plan that it stands for.
#[derive(Debug)]
pub(super) struct RevealBatchesRule;

impl PhysicalOptimizerRule for RevealBatchesRule {
    fn optimize(&self, plan: PlanRef, _: &ConfigOptions) -> Result<PlanRef> {
        let revealed = plan.transform_up(|node| {
            let Some(hidden) = node.downcast_ref::<HiddenBatchesExec>() else { return Ok(Transformed::no(node)) };
            Ok(Transformed::yes(match &hidden.keyed {
                Some(keyed) => hidden.planner.call_on_buckets(&hidden.caller, keyed)?,
                None => Arc::clone(&hidden.plan),
            }))
        });
        Ok(revealed?.data)
    }

    fn name(&self) -> &str {
        "RevealPythonBatches"
    }

    fn schema_check(&self) -> bool {
        true
    }
}

/// Stands for an operator that calls Python, with its batches, while other rules run.
#[derive(Clone)]
struct HiddenBatchesExec {
    caller: PlanRef,
    planner: BatchPlanner,
    plan: PlanRef,
    /// The input of the shuffle by hash, which the other rules optimize. A plan over ranges has no visible input.
    keyed: Option<PlanRef>,
    properties: Arc<PlanProperties>,
}

impl fmt::Debug for HiddenBatchesExec {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}

impl DisplayAs for HiddenBatchesExec {
    fn fmt_as(&self, _: DisplayFormatType, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}

impl ExecutionPlan for HiddenBatchesExec {
    fn name(&self) -> &str {
        Self::static_name()
    }

    fn properties(&self) -> &Arc<PlanProperties> {
        &self.properties
    }

    fn children(&self) -> Vec<&PlanRef> {
        self.keyed.iter().collect()
    }

    fn benefits_from_input_partitioning(&self) -> Vec<bool> {
        self.keyed.iter().map(|_| false).collect()
    }

    fn apply_expressions(&self, _: &mut dyn FnMut(&PhysicalExprRef) -> Result<TreeNodeRecursion>) -> Result<TreeNodeRecursion> {
        Ok(TreeNodeRecursion::Continue)
    }

    fn replace_children(self: Arc<Self>, mut children: Vec<PlanRef>, _: ReplaceChildrenOptions) -> Result<PlanRef> {
        Ok(Arc::new(Self { keyed: children.pop(), ..Self::clone(&self) }))
    }

    fn with_new_children(self: Arc<Self>, children: Vec<PlanRef>) -> Result<PlanRef> {
        self.replace_children(children, ReplaceChildrenOptions::new(ChildrenPropertiesMode::Recompute))
    }

    fn statistics_from_inputs(&self, _: &[Arc<Statistics>], args: &StatisticsArgs) -> Result<Arc<Statistics>> {
        match args.partition() {
            None => StatisticsContext::new().compute(self.caller.as_ref(), &StatisticsArgs::new()),
            Some(_) => Ok(Arc::new(Statistics::new_unknown(&self.schema()))),
        }
    }

    fn execute(&self, _: usize, _: Arc<TaskContext>) -> Result<SendableRecordBatchStream> {
        internal_err!("the batches of a Python function were not revealed")
    }
}
