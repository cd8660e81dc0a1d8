//! The analyzer rule that replaces ASOF joins and DISTINCT ON by faster plans, once their types and ties are resolved.

use datafusion::common::Result;
use datafusion::common::config::ConfigOptions;
use datafusion::common::tree_node::Transformed;
use datafusion::logical_expr::{Distinct, LogicalPlan};
use datafusion::optimizer::AnalyzerRule;
use sheaf_sql_core::traversal::PlanTraversal;

use super::{asof_timeline, distinct_on};

#[derive(Debug)]
pub(crate) struct LowerToWindowsRule;

impl AnalyzerRule for LowerToWindowsRule {
    fn name(&self) -> &str {
        "lower_to_windows"
    }

    fn analyze(&self, plan: LogicalPlan, _: &ConfigOptions) -> Result<LogicalPlan> {
        let lowered = plan.transform_up_with_subqueries_dyn(|node| {
            sheaf_sql_core::deadline::check()?;
            let lowered = match &node {
                LogicalPlan::Join(join) => asof_timeline::rewrite(join)?,
                // DataFusion can decorrelate an aggregate, but not a window.
                LogicalPlan::Distinct(Distinct::On(distinct)) if node.all_out_ref_exprs().is_empty() => {
                    distinct_on::rewrite(distinct)?
                }
                _ => None,
            };
            Ok(lowered.map_or_else(|| Transformed::no(node), Transformed::yes))
        });
        Ok(lowered?.data)
    }
}
