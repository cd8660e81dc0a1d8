//! The physical operator of a recursive CTE.

use std::fmt;
use std::sync::Arc;

use arrow::datatypes::{Field, Schema};
use datafusion::common::tree_node::TreeNodeRecursion;
use datafusion::common::{Result, internal_err};
use datafusion::execution::{SendableRecordBatchStream, TaskContext};
use datafusion::physical_expr::{Distribution, EquivalenceProperties, PhysicalExpr};
use datafusion::physical_plan::execution_plan::{Boundedness, EmissionType};
use datafusion::physical_plan::{
    DisplayAs, DisplayFormatType, ExecutionPlan, InputDistributionRequirements, Partitioning, PlanProperties,
    ReplaceChildrenOptions,
};

use super::iteration::iterate;
use super::spec::RecursionSpec;

type Plan = Arc<dyn ExecutionPlan>;

/// Returns the rows of its first input, and then applies the step to the latest rows until it returns none.
#[derive(Debug, Clone)]
pub struct RecursionExec {
    inputs: Vec<Plan>,
    step: Plan,
    spec: RecursionSpec,
    properties: Arc<PlanProperties>,
}

impl RecursionExec {
    /// Creates the operator from the anchor and the loop invariants, in that order.
    pub fn try_new(inputs: Vec<Plan>, step: Plan, spec: RecursionSpec) -> Result<Self> {
        if inputs.is_empty() || spec.sources.iter().flatten().any(|source| source.input >= inputs.len()) {
            return internal_err!("a recursive query lacks an input");
        }
        let anchor = inputs[0].schema();
        let fields = anchor.fields().iter().zip(&spec.columns);
        let fields: Vec<Field> =
            fields.map(|(field, (name, nullable))| field.as_ref().clone().with_name(name).with_nullable(*nullable)).collect();
        let properties = PlanProperties::new(
            EquivalenceProperties::new(Arc::new(Schema::new_with_metadata(fields, anchor.metadata().clone()))),
            Partitioning::UnknownPartitioning(1),
            EmissionType::Incremental,
            Boundedness::Bounded,
        );
        Ok(Self { inputs, step, spec, properties: Arc::new(properties) })
    }

    /// Returns the plan of one iteration, which is not among the operator's children.
    pub fn step(&self) -> &Plan {
        &self.step
    }

    /// Returns the operator's settings.
    pub fn spec(&self) -> &RecursionSpec {
        &self.spec
    }

    fn with_inputs(&self, inputs: Vec<Plan>) -> Result<Plan> {
        Ok(Arc::new(Self::try_new(inputs, Arc::clone(&self.step), self.spec.clone())?))
    }
}

impl DisplayAs for RecursionExec {
    fn fmt_as(&self, _: DisplayFormatType, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "RecursionExec: name={}, distinct={}", self.spec.name, self.spec.is_distinct)
    }
}

impl ExecutionPlan for RecursionExec {
    fn name(&self) -> &str {
        Self::static_name()
    }

    fn properties(&self) -> &Arc<PlanProperties> {
        &self.properties
    }

    fn children(&self) -> Vec<&Plan> {
        self.inputs.iter().collect()
    }

    fn benefits_from_input_partitioning(&self) -> Vec<bool> {
        vec![false; self.inputs.len()]
    }

    fn input_distribution_requirements(&self) -> InputDistributionRequirements {
        InputDistributionRequirements::new(vec![Distribution::SinglePartition; self.inputs.len()])
    }

    fn apply_expressions(
        &self,
        _: &mut dyn FnMut(&Arc<dyn PhysicalExpr>) -> Result<TreeNodeRecursion>,
    ) -> Result<TreeNodeRecursion> {
        Ok(TreeNodeRecursion::Continue)
    }

    fn replace_children(self: Arc<Self>, children: Vec<Plan>, _: ReplaceChildrenOptions) -> Result<Plan> {
        self.with_inputs(children)
    }

    fn with_new_children(self: Arc<Self>, children: Vec<Plan>) -> Result<Plan> {
        self.with_inputs(children)
    }

    fn execute(&self, _: usize, context: Arc<TaskContext>) -> Result<SendableRecordBatchStream> {
        iterate(self.inputs.clone(), Arc::clone(&self.step), self.spec.clone(), self.schema(), context)
    }
}
