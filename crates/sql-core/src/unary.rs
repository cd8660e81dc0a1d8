//! Shared `ExecutionPlan` boilerplate for Sheaf's unary operators, which have no expressions and by default do not
//! benefit from repartitioning.

use std::sync::Arc;

use datafusion::common::{DataFusionError, Result};
use datafusion::physical_plan::{ExecutionPlan, Partitioning};

/// Implements the common [`ExecutionPlan`] methods for a type with an `input` field and a `with_input` method.
#[macro_export]
macro_rules! unary {
    () => {
        $crate::unary!(benefits_from_partitioning: false);
    };
    (benefits_from_partitioning: $benefits:expr) => {
        fn name(&self) -> &str {
            Self::static_name()
        }

        fn benefits_from_input_partitioning(&self) -> Vec<bool> {
            vec![$benefits]
        }

        fn children(&self) -> Vec<&std::sync::Arc<dyn datafusion::physical_plan::ExecutionPlan>> {
            vec![&self.input]
        }

        fn apply_expressions(
            &self,
            _: &mut dyn FnMut(
                &std::sync::Arc<dyn datafusion::physical_expr::PhysicalExpr>,
            ) -> datafusion::common::Result<datafusion::common::tree_node::TreeNodeRecursion>,
        ) -> datafusion::common::Result<datafusion::common::tree_node::TreeNodeRecursion> {
            Ok(datafusion::common::tree_node::TreeNodeRecursion::Continue)
        }

        fn replace_children(
            self: std::sync::Arc<Self>,
            children: Vec<std::sync::Arc<dyn datafusion::physical_plan::ExecutionPlan>>,
            _: datafusion::physical_plan::ReplaceChildrenOptions,
        ) -> datafusion::common::Result<std::sync::Arc<dyn datafusion::physical_plan::ExecutionPlan>> {
            Ok(std::sync::Arc::new(self.with_input($crate::unary::single_child(children)?)?))
        }

        fn with_new_children(
            self: std::sync::Arc<Self>,
            children: Vec<std::sync::Arc<dyn datafusion::physical_plan::ExecutionPlan>>,
        ) -> datafusion::common::Result<std::sync::Arc<dyn datafusion::physical_plan::ExecutionPlan>> {
            let mode = datafusion::physical_plan::ChildrenPropertiesMode::Recompute;
            self.replace_children(children, datafusion::physical_plan::ReplaceChildrenOptions::new(mode))
        }
    };
}
/// Returns the only child, or an error if there is not exactly one.
pub fn single_child(mut children: Vec<Arc<dyn ExecutionPlan>>) -> Result<Arc<dyn ExecutionPlan>> {
    match (children.pop(), children.is_empty()) {
        (Some(child), true) => Ok(child),
        _ => Err(DataFusionError::Internal("a unary operator must have exactly one input".to_owned())),
    }
}

/// Returns an unknown partitioning with the same number of partitions as `input`.
pub fn unknown_partitioning(input: &Arc<dyn ExecutionPlan>) -> Partitioning {
    Partitioning::UnknownPartitioning(input.properties().partitioning.partition_count())
}
