//! The shared handle of a logical optimizer rule, which guards and workarounds wrap.

use std::sync::Arc;

use datafusion::optimizer::OptimizerRule;

/// A shared logical optimizer rule.
pub type Rule = Arc<dyn OptimizerRule + Send + Sync>;
