//! Says that rows are needed in one partition, and in which order, where the operator above does not say so itself. The
//! engine plans each stage once more, and takes away every exchange and sort that nobody asks for.

use std::fmt;
use std::sync::Arc;

use datafusion::common::Result;
use datafusion::execution::{SendableRecordBatchStream, TaskContext};
use datafusion::physical_expr::{Distribution, LexOrdering, OrderingRequirements};
use datafusion::physical_plan::{DisplayAs, DisplayFormatType, ExecutionPlan, InputDistributionRequirements, PlanProperties};

use crate::unary;

/// Passes on its one partition. It means something to planners only, so it does not travel.
#[derive(Debug)]
pub struct WholeExec {
    input: Arc<dyn ExecutionPlan>,
    order: Option<LexOrdering>,
    /// No other order may be made below it in its place.
    closed: bool,
}

impl WholeExec {
    /// Needs all rows of `input` in one partition, in `order` if there is one.
    pub fn new(input: Arc<dyn ExecutionPlan>, order: Option<LexOrdering>) -> Self {
        Self { input, order, closed: false }
    }

    /// Stands above what depends on the order of its rows: planners push sorts down through an OFFSET without a LIMIT.
    pub fn closed(input: Arc<dyn ExecutionPlan>) -> Self {
        Self { input, order: None, closed: true }
    }

    fn with_input(&self, input: Arc<dyn ExecutionPlan>) -> Result<Self> {
        Ok(Self { input, order: self.order.clone(), closed: self.closed })
    }
}

impl DisplayAs for WholeExec {
    fn fmt_as(&self, _: DisplayFormatType, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.order {
            Some(order) => write!(f, "WholeExec: order=[{order}]"),
            None => f.write_str("WholeExec"),
        }
    }
}

impl ExecutionPlan for WholeExec {
    unary!();

    fn properties(&self) -> &Arc<PlanProperties> {
        self.input.properties()
    }

    fn input_distribution_requirements(&self) -> InputDistributionRequirements {
        InputDistributionRequirements::new(vec![Distribution::SinglePartition])
    }

    fn required_input_ordering(&self) -> Vec<Option<OrderingRequirements>> {
        vec![self.order.clone().map(OrderingRequirements::from)]
    }

    fn maintains_input_order(&self) -> Vec<bool> {
        vec![!self.closed]
    }

    /// What is skipped below it would be skipped of rows whose order nobody asks for.
    fn supports_limit_pushdown(&self) -> bool {
        false
    }

    fn execute(&self, partition: usize, context: Arc<TaskContext>) -> Result<SendableRecordBatchStream> {
        self.input.execute(partition, context)
    }
}
