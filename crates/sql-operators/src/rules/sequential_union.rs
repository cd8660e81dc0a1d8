//! Sequential unions: with a single target partition, reads the branches of a union one after another.
//!
//! DataFusion would run each branch as its own partition and then coalesce them. On a cluster that is a shuffle, and
//! windows above the union would have to sort.

use std::fmt;
use std::sync::Arc;

use datafusion::common::Result;
use datafusion::common::config::ConfigOptions;
use datafusion::common::tree_node::{Transformed, TreeNodeRecursion};
use datafusion::execution::{SendableRecordBatchStream, TaskContext};
use datafusion::physical_expr::{Distribution, EquivalenceProperties, PhysicalExpr};
use datafusion::physical_optimizer::PhysicalOptimizerRule;
use datafusion::physical_plan::stream::RecordBatchStreamAdapter;
use datafusion::physical_plan::union::UnionExec;
use datafusion::physical_plan::{
    DisplayAs, DisplayFormatType, ExecutionPlan, ExecutionPlanProperties, InputDistributionRequirements, Partitioning,
    PlanProperties, ReplaceChildrenOptions,
};
use futures::{StreamExt, TryStreamExt, stream};
use sheaf_sql_core::traversal::TreeTraversal;

type Plan = Arc<dyn ExecutionPlan>;

/// Replaces each `UnionExec` with a [`SequentialUnionExec`]. Runs before shuffles and sorts are inserted.
///
/// Plans with joins are left unchanged, because join sides are chosen from the statistics that `UnionExec` provides.
#[derive(Debug)]
pub(super) struct SequentialUnionRule;

impl PhysicalOptimizerRule for SequentialUnionRule {
    fn optimize(&self, plan: Plan, config: &ConfigOptions) -> Result<Plan> {
        let is_join = |node: &Plan| Ok(node.children().len() > 1 && !node.is::<UnionExec>());
        if config.execution.target_partitions > 1 || plan.exists(is_join)? {
            return Ok(plan);
        }
        let make_sequential = |node: Plan| match node.is::<UnionExec>() {
            true => Ok(Transformed::yes(Arc::new(SequentialUnionExec::from_union(node)) as Plan)),
            false => Ok(Transformed::no(node)),
        };
        Ok(plan.transform_up(make_sequential)?.data)
    }

    fn name(&self) -> &str {
        "sequential_unions"
    }

    fn schema_check(&self) -> bool {
        true
    }
}

/// A union that concatenates its branches into one partition. It reports no ordering or equivalence properties.
#[derive(Debug)]
pub struct SequentialUnionExec {
    union: Plan,
    properties: Arc<PlanProperties>,
}

impl SequentialUnionExec {
    /// Creates a union of two or more branches. Fails if their schemas differ.
    pub fn try_new(branches: Vec<Plan>) -> Result<Self> {
        UnionExec::try_new(branches).map(Self::from_union)
    }

    fn from_union(union: Plan) -> Self {
        let (no_properties, single_partition) =
            (EquivalenceProperties::new(union.schema()), Partitioning::UnknownPartitioning(1));
        Self {
            properties: Arc::new(PlanProperties::new(
                no_properties,
                single_partition,
                union.pipeline_behavior(),
                union.boundedness(),
            )),
            union,
        }
    }
}

impl DisplayAs for SequentialUnionExec {
    fn fmt_as(&self, _: DisplayFormatType, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(Self::static_name())
    }
}

impl ExecutionPlan for SequentialUnionExec {
    fn name(&self) -> &str {
        Self::static_name()
    }

    fn properties(&self) -> &Arc<PlanProperties> {
        &self.properties
    }

    fn children(&self) -> Vec<&Plan> {
        self.union.children()
    }

    fn benefits_from_input_partitioning(&self) -> Vec<bool> {
        vec![false; self.children().len()]
    }

    fn input_distribution_requirements(&self) -> InputDistributionRequirements {
        InputDistributionRequirements::new(vec![Distribution::SinglePartition; self.children().len()])
    }

    fn apply_expressions(
        &self,
        _: &mut dyn FnMut(&Arc<dyn PhysicalExpr>) -> Result<TreeNodeRecursion>,
    ) -> Result<TreeNodeRecursion> {
        Ok(TreeNodeRecursion::Continue)
    }

    fn replace_children(self: Arc<Self>, children: Vec<Plan>, _: ReplaceChildrenOptions) -> Result<Plan> {
        Ok(Arc::new(Self::try_new(children)?))
    }

    fn with_new_children(self: Arc<Self>, children: Vec<Plan>) -> Result<Plan> {
        Ok(Arc::new(Self::try_new(children)?))
    }

    fn execute(&self, _: usize, context: Arc<TaskContext>) -> Result<SendableRecordBatchStream> {
        let union = Arc::clone(&self.union);
        let partitions = stream::iter(0..union.output_partitioning().partition_count());
        let rows = partitions.map(move |partition| union.execute(partition, Arc::clone(&context))).try_flatten();
        Ok(Box::pin(RecordBatchStreamAdapter::new(self.schema(), rows)))
    }
}
