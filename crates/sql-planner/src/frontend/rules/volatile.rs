//! Rejects volatile functions, and functions that depend on the build or the file layout.

use datafusion::common::Result;
use datafusion::common::tree_node::TreeNodeRecursion;
use datafusion::logical_expr::{Expr, LogicalPlan, Volatility};
use sheaf_sql_core::traversal::{PlanTraversal, TreeTraversal};
use sheaf_sql_operators::python::is_python_call;

use super::reject;

/// Functions whose result depends on the file layout or the build.
const ENVIRONMENT_FUNCTIONS: [&str; 3] = ["input_file_name", "file_row_index", "version"];

/// Returns an error if the plan or a subquery calls a function whose result does not depend only on its arguments.
pub(super) fn check(plan: &LogicalPlan) -> Result<()> {
    plan.apply_with_subqueries_dyn(|node| {
        node.apply_expressions_dyn(|expr| expr.apply(|expr| check_node(expr, node)))?;
        Ok(TreeNodeRecursion::Continue)
    })?;
    Ok(())
}

fn check_node(expr: &Expr, plan: &LogicalPlan) -> Result<TreeNodeRecursion> {
    let (name, volatility) = match expr {
        Expr::ScalarFunction(f) => (f.func.name(), f.func.signature().volatility),
        Expr::AggregateFunction(f) => (f.func.name(), f.func.signature().volatility),
        Expr::WindowFunction(f) => (f.fun.name(), f.fun.signature().volatility),
        _ => return Ok(TreeNodeRecursion::Continue),
    };
    // A Python function is volatile only for the optimizer. VALUES and LIMIT are evaluated during planning.
    if is_python_call(expr) {
        return match plan {
            LogicalPlan::Values(_) | LogicalPlan::Limit(_) => {
                reject(format!("the Python function `{name}` cannot be called in VALUES or LIMIT"), "call it in a SELECT list")
            }
            _ => Ok(TreeNodeRecursion::Continue),
        };
    }
    if ENVIRONMENT_FUNCTIONS.contains(&name) {
        return reject(
            format!("`{name}()` depends on the file layout or the program version"),
            "store that information in a column of the data instead",
        );
    }
    match volatility {
        Volatility::Immutable => Ok(TreeNodeRecursion::Continue),
        Volatility::Stable | Volatility::Volatile => reject(
            format!("`{name}()` is nondeterministic"),
            "use hash_random(seed, key, …), which returns numbers in [0, 1) that depend only on the seed and the key columns",
        ),
    }
}
