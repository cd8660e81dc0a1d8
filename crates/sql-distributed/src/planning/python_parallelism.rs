//! Parallelism for Python code, whose cost does not follow the size of its input.
//!
//! A list of paths or prompts is often one row group, which one task reads. A small input of a scalar function is
//! therefore shuffled first. Tables, and functions whose results are stored, plan their own batches.

use std::sync::Arc;

use datafusion::common::Result;
use datafusion::common::config::ConfigOptions;
use datafusion::common::tree_node::{Transformed, TreeNodeRecursion};
use datafusion::physical_expr::PhysicalExprRef;
use datafusion::physical_expr::expressions::Column;
use datafusion::physical_optimizer::PhysicalOptimizerRule;
use datafusion::physical_plan::coalesce_partitions::CoalescePartitionsExec;
use datafusion::physical_plan::filter::FilterExec;
use datafusion::physical_plan::projection::ProjectionExec;
use datafusion::physical_plan::repartition::RepartitionExec;
use datafusion::physical_plan::sorts::sort::SortExec;
use datafusion::physical_plan::{ExecutionPlan, ExecutionPlanProperties, Partitioning};
use sheaf_sql_core::plan_rewriting::with_inputs;
use sheaf_sql_core::traversal::TreeTraversal;
use sheaf_sql_operators::python::{GroupKeyExec, PythonBatchExec, list_python_calls};
use sheaf_sql_operators::scan::read_files::ReadFilesExec;
use sheaf_table_spec::python::DEFAULT_BUCKETS;

use crate::planning::size_estimate::peak_bytes;

type PlanRef = Arc<dyn ExecutionPlan>;

/// The largest input that is shuffled, in bytes.
const MAX_INPUT_BYTES: usize = 64 << 20;

/// Returns the number of tasks that the Python code of a plan can use however small its input is, or 0 if it has none.
pub(crate) fn count_python_tasks(plan: &PlanRef) -> Result<usize> {
    let mut tasks = 0;
    plan.apply(|node| {
        if let Some(keys) = node.downcast_ref::<GroupKeyExec>() {
            tasks = keys.buckets().max(tasks);
        } else if let Some(batches) = node.downcast_ref::<PythonBatchExec>() {
            tasks = batches.spec().buckets.max(tasks);
        } else if calls_python(node)? {
            tasks = DEFAULT_BUCKETS.max(tasks);
        }
        Ok(TreeNodeRecursion::Continue)
    })?;
    Ok(tasks as usize)
}

/// Wraps the DataFusion rule that plans repartitions, which would remove a shuffle that no operator requires.
#[derive(Debug)]
pub(crate) struct SpreadPythonCalls(pub(crate) Arc<dyn PhysicalOptimizerRule + Send + Sync>);

impl PhysicalOptimizerRule for SpreadPythonCalls {
    fn optimize(&self, plan: PlanRef, config: &ConfigOptions) -> Result<PlanRef> {
        Ok(self.0.optimize(plan, config)?.transform_up(|node| spread(node, config.execution.target_partitions))?.data)
    }

    fn name(&self) -> &str {
        self.0.name()
    }

    fn schema_check(&self) -> bool {
        self.0.schema_check()
    }
}

fn spread(node: PlanRef, partitions: usize) -> Result<Transformed<PlanRef>> {
    if partitions == 1 || !(node.is::<ProjectionExec>() || node.is::<FilterExec>()) || !calls_python(&node)? {
        return Ok(Transformed::no(node));
    }
    let input = Arc::clone(node.children()[0]);
    let schema = input.schema();
    let keys: Vec<_> = schema
        .fields()
        .iter()
        .enumerate()
        .map(|(index, field)| Arc::new(Column::new(field.name(), index)) as PhysicalExprRef)
        .collect();
    // The operators above may rely on an order or on the partitioning. A table of files is already divided by file.
    let must_stay = input.output_ordering().is_some()
        || matches!(input.output_partitioning(), Partitioning::Hash(..))
        || node.fetch().is_some()
        || input.exists(|below| Ok(below.is::<ReadFilesExec>() || below.is::<SortExec>()))?;
    if must_stay || keys.is_empty() || peak_bytes(&input)? > MAX_INPUT_BYTES {
        return Ok(Transformed::no(node));
    }

    let has_one_partition = input.output_partitioning().partition_count() == 1;
    let spread = with_inputs(node, vec![Arc::new(RepartitionExec::try_new(input, Partitioning::Hash(keys, partitions))?)])?;
    Ok(Transformed::yes(if has_one_partition { Arc::new(CoalescePartitionsExec::new(spread)) as PlanRef } else { spread }))
}

fn calls_python(node: &PlanRef) -> Result<bool> {
    Ok(!list_python_calls(node)?.is_empty())
}
