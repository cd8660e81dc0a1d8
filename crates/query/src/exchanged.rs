//! What is known of rows does not survive an exchange: their order within a partition, and that a column is the same
//! everywhere. Planners take both for given across one, and leave out the sort that a window or a join above it needs.

use std::fmt;
use std::sync::Arc;

use datafusion::common::Result;
use datafusion::common::config::ConfigOptions;
use datafusion::common::stats::Precision;
use datafusion::common::tree_node::{Transformed, TreeNode};
use datafusion::execution::{SendableRecordBatchStream, TaskContext};
use datafusion::physical_expr::{Distribution, EquivalenceProperties, LexOrdering, OrderingRequirements};
use datafusion::physical_optimizer::PhysicalOptimizerRule;
use datafusion::physical_plan::coalesce_partitions::CoalescePartitionsExec;
use datafusion::physical_plan::repartition::RepartitionExec;
use datafusion::physical_plan::sorts::sort::SortExec;
use datafusion::physical_plan::sorts::sort_preserving_merge::SortPreservingMergeExec;
use datafusion::physical_plan::statistics::StatisticsContext;
use datafusion::physical_plan::{
    ChildrenPropertiesMode, DisplayAs, DisplayFormatType, ExecutionPlan, ExecutionPlanProperties, PlanProperties,
    ReplaceChildrenOptions, StatisticsArgs,
};
use sheaf_dataflow::unary;

type Rule = Arc<dyn PhysicalOptimizerRule + Send + Sync>;

/// Plans exchanges and sorts, and adds the sorts that are needed where nothing is known above exchanges but what arrives.
#[derive(Debug)]
pub(super) struct AcrossExchanges(pub(super) Rule);

impl PhysicalOptimizerRule for AcrossExchanges {
    fn optimize(&self, plan: Arc<dyn ExecutionPlan>, config: &ConfigOptions) -> Result<Arc<dyn ExecutionPlan>> {
        let plan = plan.transform_up(|node| uncounted(node, config))?.data;
        let plan = self.0.optimize(plan, config)?;
        let sorted = plan.transform_up(|node| {
            let node = sorted(node)?;
            let exchanges =
                node.is::<RepartitionExec>() || node.is::<CoalescePartitionsExec>() || node.is::<SortPreservingMergeExec>();
            Ok(Transformed::yes(if exchanges { Arc::new(ExchangedExec::new(node)) } else { node }))
        })?;
        let plain = sorted.data.transform_up(|node| match node.downcast_ref::<ExchangedExec>() {
            Some(exchanged) => Ok(Transformed::yes(Arc::clone(&exchanged.input))),
            None => Ok(Transformed::no(node)),
        });
        Ok(plain?.data)
    }

    fn name(&self) -> &str {
        self.0.name()
    }

    fn schema_check(&self) -> bool {
        self.0.schema_check()
    }
}

/// Hides from a node that needs equal keys together how few rows were gathered for it. It would get no exchange; the scheduler,
/// which knows no such number, would add one within the stage, and each of its tasks would give all rows.
fn uncounted(node: Arc<dyn ExecutionPlan>, config: &ConfigOptions) -> Result<Transformed<Arc<dyn ExecutionPlan>>> {
    let needs = |node: &Arc<dyn ExecutionPlan>, is: fn(&Distribution) -> bool| {
        node.input_distribution_requirements().per_child_distributions().any(is)
    };
    let by_keys = needs(&node, |need| !matches!(need, Distribution::SinglePartition | Distribution::UnspecifiedDistribution));
    if !by_keys || config.execution.target_partitions == 1 {
        return Ok(Transformed::no(node));
    }
    node.map_children(|input| {
        let known = StatisticsContext::new().compute(input.as_ref(), &StatisticsArgs::new())?;
        let hides = matches!(known.num_rows, Precision::Exact(rows) if rows <= config.execution.batch_size.get())
            && input.exists(|below| Ok(needs(below, |need| matches!(need, Distribution::SinglePartition))))?;
        Ok(if hides { Transformed::yes(Arc::new(ExchangedExec::new(input)) as _) } else { Transformed::no(input) })
    })
}

/// The node over inputs that have the order that it needs.
fn sorted(node: Arc<dyn ExecutionPlan>) -> Result<Arc<dyn ExecutionPlan>> {
    let mut changed = false;
    let mut inputs = Vec::new();
    for (input, needed) in node.children().into_iter().zip(node.required_input_ordering()) {
        let order = needed.and_then(|needed| match needed {
            hard @ OrderingRequirements::Hard(_) => Some(hard.into_single()),
            OrderingRequirements::Soft(_) => None,
        });
        let order =
            order.filter(|order| !input.equivalence_properties().ordering_satisfy_requirement(order.clone()).unwrap_or(false));
        inputs.push(match order {
            None => Arc::clone(input),
            Some(order) => {
                changed = true;
                let parts = input.output_partitioning().partition_count() > 1;
                Arc::new(SortExec::new(LexOrdering::from(order), Arc::clone(input)).with_preserve_partitioning(parts))
            }
        });
    }
    if !changed {
        return Ok(node);
    }
    node.replace_children(inputs, ReplaceChildrenOptions::new(ChildrenPropertiesMode::Recompute))
}

/// Stands above an exchange while sorts are planned.
#[derive(Debug)]
struct ExchangedExec {
    input: Arc<dyn ExecutionPlan>,
    properties: Arc<PlanProperties>,
}

impl ExchangedExec {
    fn new(input: Arc<dyn ExecutionPlan>) -> Self {
        // A merge keeps the order that it merges by, whatever becomes of the rest.
        let order = input.downcast_ref::<SortPreservingMergeExec>().map(|merge| merge.expr().clone());
        let known = EquivalenceProperties::new_with_orderings(input.schema(), order);
        let now = input.properties();
        let properties = PlanProperties::new(known, now.partitioning.clone(), now.emission_type, now.boundedness);
        Self { input, properties: Arc::new(properties) }
    }

    fn with_input(&self, input: Arc<dyn ExecutionPlan>) -> Result<Self> {
        Ok(Self::new(input))
    }
}

impl DisplayAs for ExchangedExec {
    fn fmt_as(&self, _: DisplayFormatType, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("ExchangedExec")
    }
}

impl ExecutionPlan for ExchangedExec {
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
    use sheaf_dataflow::stores::{StoreOptions, Stores};

    use crate::config;
    use crate::tuning::Tuning;

    /// As it is planned, and as the scheduler plans it once more.
    async fn plans(sql: &str) -> [String; 2] {
        let stores = Stores::new(StoreOptions::default()).unwrap();
        let tuning =
            Tuning { partitions: 2, task_bytes: 64 << 20, mode: crate::task_memory::MemoryMode::SortMergeJoins, copies: None };
        let context = SessionContext::new_with_state(config::state(&stores, config::of(&tuning), 0));
        let plan = context.sql(sql).await.unwrap().create_physical_plan().await.unwrap();
        let text = |plan: &Arc<dyn ExecutionPlan>| displayable(plan.as_ref()).indent(false).to_string();
        let first = text(&plan);
        let state = context.state();
        let again = state.physical_optimizers().iter().try_fold(plan, |plan, rule| rule.optimize(plan, state.config_options()));
        [first, text(&again.unwrap())]
    }

    /// The lines behind each line that begins so.
    fn below<'t>(text: &'t str, start: &str) -> Vec<&'t str> {
        let lines = || text.lines().map(str::trim);
        lines().zip(lines().skip(1)).filter(|(line, _)| line.starts_with(start)).map(|(_, below)| below).collect()
    }

    const ROWS: &str = "(SELECT column1 AS a, column2 AS b FROM (VALUES (1, 2), (3, 4), (5, 6)))";

    #[tokio::test]
    async fn windows_find_the_order_that_they_need_behind_an_exchange() {
        // The second window finds its rows in order, but for the exchange between the two.
        let windows = "row_number() OVER (ORDER BY a) AS x, min(b) OVER (PARTITION BY a) AS y";
        for plan in plans(&format!("SELECT {windows} FROM {ROWS}")).await {
            let inputs = below(&plan, "BoundedWindowAggExec");
            assert!(inputs.iter().all(|input| !input.starts_with("RepartitionExec")), "{plan}");
        }
    }

    #[tokio::test]
    async fn what_is_skipped_is_not_sorted_anew_before() {
        let skipped = format!("(SELECT a FROM {ROWS} ORDER BY a DESC OFFSET 2)");
        for plan in plans(&format!("SELECT x.a FROM {skipped} AS x JOIN {ROWS} AS y ON x.a = y.a")).await {
            let input = below(&plan, "GlobalLimitExec: skip=2");
            assert!(input.len() == 1 && input[0].starts_with("WholeExec: order=[a@0 DESC]"), "{plan}");
        }
    }
}
