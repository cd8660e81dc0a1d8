//! Resets ordering and equivalence properties above shuffles, and inserts the sorts and shuffles that are then missing.
//!
//! A Ballista shuffle preserves neither the order of rows within a partition nor the knowledge that a column is
//! constant or equal to another. DataFusion assumes that these survive a repartition, and can omit a sort or a shuffle
//! that a window or join above it needs.

use std::fmt;
use std::sync::Arc;

use datafusion::common::Result;
use datafusion::common::config::ConfigOptions;
use datafusion::common::tree_node::Transformed;
use datafusion::execution::{SendableRecordBatchStream, TaskContext};
use datafusion::physical_expr::{Distribution, EquivalenceProperties, LexOrdering, OrderingRequirements, Partitioning};
use datafusion::physical_optimizer::PhysicalOptimizerRule;
use datafusion::physical_plan::coalesce_partitions::CoalescePartitionsExec;
use datafusion::physical_plan::joins::HashJoinExec;
use datafusion::physical_plan::repartition::RepartitionExec;
use datafusion::physical_plan::sorts::sort::SortExec;
use datafusion::physical_plan::sorts::sort_preserving_merge::SortPreservingMergeExec;
use datafusion::physical_plan::{
    ChildrenPropertiesMode, DisplayAs, DisplayFormatType, ExecutionPlan, ExecutionPlanProperties, PlanProperties,
    ReplaceChildrenOptions,
};
use sheaf_sql_core::traversal::TreeTraversal;
use sheaf_sql_core::unary;

type OptimizerRule = Arc<dyn PhysicalOptimizerRule + Send + Sync>;

/// Wraps the DataFusion rule that plans repartitions and sorts, and adds those that are needed once shuffles lose
/// their properties.
#[derive(Debug)]
pub(crate) struct ResetPropertiesAfterShuffle(pub(crate) OptimizerRule);

impl PhysicalOptimizerRule for ResetPropertiesAfterShuffle {
    fn optimize(&self, plan: Arc<dyn ExecutionPlan>, config: &ConfigOptions) -> Result<Arc<dyn ExecutionPlan>> {
        let plan = self.0.optimize(plan, config)?;
        // Wrap each shuffle so that the operators above it see no inherited properties, and add what is missing
        // bottom-up.
        let sorted = plan.transform_up(|node| {
            let mut node = insert_missing_sorts(insert_missing_shuffles(node)?)?;
            // Either side of a hash join may move into a stage of its own.
            if node.is::<HashJoinExec>() {
                node = node.map_children(|side| Ok(Transformed::yes(Arc::new(ResetPropertiesExec::new(side)) as _)))?.data;
            }
            let is_shuffle =
                node.is::<RepartitionExec>() || node.is::<CoalescePartitionsExec>() || node.is::<SortPreservingMergeExec>();
            Ok(Transformed::yes(if is_shuffle { Arc::new(ResetPropertiesExec::new(node)) } else { node }))
        })?;
        // Remove the temporary wrappers.
        let unwrapped = sorted.data.transform_up(|node| match node.downcast_ref::<ResetPropertiesExec>() {
            Some(wrapper) => Ok(Transformed::yes(Arc::clone(&wrapper.input))),
            None => Ok(Transformed::no(node)),
        });
        Ok(unwrapped?.data)
    }

    fn name(&self) -> &str {
        self.0.name()
    }

    fn schema_check(&self) -> bool {
        self.0.schema_check()
    }
}

/// Inserts a shuffle below `node` for each input that is not known to be partitioned by the required keys.
fn insert_missing_shuffles(node: Arc<dyn ExecutionPlan>) -> Result<Arc<dyn ExecutionPlan>> {
    let mut requirements = node.input_distribution_requirements().into_per_child().into_iter();
    // The sides of a join must be partitioned by all their keys.
    let allow_subset = node.children().len() == 1;
    let transformed = node.map_children(|input| {
        let partitioning = input.output_partitioning().clone();
        let unmet = requirements
            .next()
            .filter(|required| !partitioning.satisfaction(required, input.equivalence_properties(), allow_subset).is_satisfied());
        let Some(Distribution::KeyPartitioned(keys)) = unmet else { return Ok(Transformed::no(input)) };
        let shuffle = RepartitionExec::try_new(input, Partitioning::Hash(keys, partitioning.partition_count()))?;
        Ok(Transformed::yes(Arc::new(ResetPropertiesExec::new(Arc::new(shuffle))) as Arc<dyn ExecutionPlan>))
    });
    Ok(transformed?.data)
}

/// Inserts a sort below `node` for each input that does not satisfy a hard ordering requirement.
fn insert_missing_sorts(node: Arc<dyn ExecutionPlan>) -> Result<Arc<dyn ExecutionPlan>> {
    let mut changed = false;
    let mut inputs = Vec::new();
    for (input, requirement) in node.children().into_iter().zip(node.required_input_ordering()) {
        // Find the ordering that `node` strictly requires of this input, and that the input does not provide.
        let order = requirement.and_then(|requirement| match requirement {
            hard @ OrderingRequirements::Hard(_) => Some(hard.into_single()),
            OrderingRequirements::Soft(_) => None,
        });
        let order =
            order.filter(|order| !input.equivalence_properties().ordering_satisfy_requirement(order.clone()).unwrap_or(false));
        inputs.push(match order {
            None => Arc::clone(input),
            Some(order) => {
                changed = true;
                let preserve_partitioning = input.output_partitioning().partition_count() > 1;
                Arc::new(
                    SortExec::new(LexOrdering::from(order), Arc::clone(input)).with_preserve_partitioning(preserve_partitioning),
                )
            }
        });
    }
    if !changed {
        return Ok(node);
    }
    node.replace_children(inputs, ReplaceChildrenOptions::new(ChildrenPropertiesMode::Recompute))
}

/// A temporary pass-through operator that hides its input's ordering, equivalence properties and statistics during
/// planning.
#[derive(Debug)]
struct ResetPropertiesExec {
    input: Arc<dyn ExecutionPlan>,
    properties: Arc<PlanProperties>,
}

impl ResetPropertiesExec {
    fn new(input: Arc<dyn ExecutionPlan>) -> Self {
        // A sort-preserving merge still guarantees its own sort order.
        let order = input.downcast_ref::<SortPreservingMergeExec>().map(|merge| merge.expr().clone());
        let equivalence = EquivalenceProperties::new_with_orderings(input.schema(), order);
        let current = input.properties();
        let properties =
            PlanProperties::new(equivalence, current.partitioning.clone(), current.emission_type, current.boundedness);
        Self { input, properties: Arc::new(properties) }
    }

    fn with_input(&self, input: Arc<dyn ExecutionPlan>) -> Result<Self> {
        Ok(Self::new(input))
    }
}

impl DisplayAs for ResetPropertiesExec {
    fn fmt_as(&self, _: DisplayFormatType, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("ResetPropertiesExec")
    }
}

impl ExecutionPlan for ResetPropertiesExec {
    unary!();

    fn properties(&self) -> &Arc<PlanProperties> {
        &self.properties
    }

    fn execute(&self, partition: usize, context: Arc<TaskContext>) -> Result<SendableRecordBatchStream> {
        self.input.execute(partition, context)
    }
}

#[cfg(test)]
#[expect(clippy::unwrap_used, reason = "tests")]
mod tests {
    use std::sync::Arc;

    use datafusion::physical_plan::{ExecutionPlan, displayable};
    use datafusion::prelude::SessionContext;
    use sheaf_data_storage::stores::{StoreOptions, StoreRegistry};
    use sheaf_sql_planner::execution_context::ExecutionContext;

    use crate::config;
    use crate::tuning::QueryTuning;

    /// Returns the plan as first optimized, and after a second optimization.
    async fn plans(sql: &str) -> [String; 2] {
        let execution = ExecutionContext::new(StoreRegistry::new(StoreOptions::default()).unwrap());
        let tuning = QueryTuning {
            partitions: 2,
            task_bytes: 64 << 20,
            mode: crate::task_memory::MemoryMode::SortMergeJoins,
            replica_dir: None,
        };
        let context = SessionContext::new_with_state(config::session_state(&execution, config::query_config(&tuning), 0));
        let plan = context.sql(sql).await.unwrap().create_physical_plan().await.unwrap();
        let text = |plan: &Arc<dyn ExecutionPlan>| displayable(plan.as_ref()).indent(false).to_string();
        let first = text(&plan);
        let state = context.state();
        let reoptimized =
            state.physical_optimizers().iter().try_fold(plan, |plan, rule| rule.optimize(plan, state.config_options()));
        [first, text(&reoptimized.unwrap())]
    }

    /// Returns the line that follows each line starting with `start`.
    fn lines_after<'t>(text: &'t str, start: &str) -> Vec<&'t str> {
        let lines = || text.lines().map(str::trim);
        lines().zip(lines().skip(1)).filter(|(line, _)| line.starts_with(start)).map(|(_, next_line)| next_line).collect()
    }

    const ROWS: &str = "(SELECT column1 AS a, column2 AS b FROM (VALUES (1, 2), (3, 4), (5, 6)))";

    #[tokio::test]
    async fn window_inputs_are_sorted_after_a_shuffle() {
        // The second window's input would be sorted if there were no shuffle between the two windows.
        let windows = "row_number() OVER (ORDER BY a) AS x, min(b) OVER (PARTITION BY a) AS y";
        for plan in plans(&format!("SELECT {windows} FROM {ROWS}")).await {
            let inputs = lines_after(&plan, "BoundedWindowAggExec");
            assert!(inputs.iter().all(|input| !input.starts_with("RepartitionExec")), "{plan}");
        }
    }

    #[tokio::test]
    async fn offset_keeps_the_sort_order_of_its_input() {
        let offset_subquery = format!("(SELECT a FROM {ROWS} ORDER BY a DESC OFFSET 2)");
        for plan in plans(&format!("SELECT x.a FROM {offset_subquery} AS x JOIN {ROWS} AS y ON x.a = y.a")).await {
            let input = lines_after(&plan, "GlobalLimitExec: skip=2");
            assert!(input.len() == 1 && input[0].starts_with("RequireSinglePartitionExec: order=[a@0 DESC]"), "{plan}");
        }
    }
}
