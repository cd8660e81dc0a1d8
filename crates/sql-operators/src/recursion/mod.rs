//! Recursive CTEs.
//!
//! Ballista's stages cannot form a loop, so one task iterates. Its inputs are the anchor (the term before UNION) and the
//! loop invariants (the parts of the recursive term that do not read the CTE), which the cluster computes once. The rest of
//! the recursive term is the *step*: a single-partition plan that the scheduler does not see.

pub mod exec;
mod iteration;
pub mod spec;

use datafusion::datasource::cte_worktable::CteWorkTable;
use datafusion::datasource::source_as_provider;
use datafusion::logical_expr::TableScan;

pub use exec::RecursionExec;
pub use spec::RecursionSpec;

/// Returns whether a scan reads the previous iteration of a recursive CTE instead of a table.
pub fn is_work_table(scan: &TableScan) -> bool {
    source_as_provider(&scan.source).is_ok_and(|provider| provider.downcast_ref::<CteWorkTable>().is_some())
}
