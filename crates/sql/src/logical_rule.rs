//! The shared handle of a logical optimizer rule, which guards and workarounds wrap.

use std::sync::Arc;

use datafusion::optimizer::OptimizerRule;

pub(crate) type Rule = Arc<dyn OptimizerRule + Send + Sync>;
