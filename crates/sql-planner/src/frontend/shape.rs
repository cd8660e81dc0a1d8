//! Classifies a plan as row-wise or general, and reports the first operation that is not row-wise.
//!
//! A row-wise plan only projects and filters one table, so workers can evaluate it as they read the files. A general
//! plan needs the distributed query engine.

use datafusion::common::tree_node::TreeNodeRecursion;
use datafusion::logical_expr::{Expr, LogicalPlan};
use sheaf_sql_core::traversal::TreeTraversal;

use super::QueryShape;

/// Returns the [`QueryShape`] of a plan.
pub(super) fn classify_plan(plan: &LogicalPlan) -> QueryShape {
    let mut checker = RowWiseChecker::default();
    match (checker.check_node(plan), checker.table) {
        (Ok(()), Some(table)) => QueryShape::RowWise { table, filtered: checker.filtered },
        _ => QueryShape::General,
    }
}

/// Returns the name of the first operation in a plan that is not row-wise.
pub(super) fn first_non_row_wise_operation(plan: &LogicalPlan) -> &'static str {
    RowWiseChecker::default().check_node(plan).err().unwrap_or("this kind of query")
}

/// Returns the plan without its top-level ORDER BY, or `None` if it has none or the sort has a row limit.
pub(super) fn without_order(plan: &LogicalPlan) -> Option<LogicalPlan> {
    match plan {
        LogicalPlan::Sort(sort) if sort.fetch.is_none() => Some(sort.input.as_ref().clone()),
        // Look through the projection that removes columns used only for sorting.
        LogicalPlan::Projection(_) | LogicalPlan::SubqueryAlias(_) => {
            let [input] = plan.inputs()[..] else { return None };
            let input = without_order(input)?;
            plan.with_new_exprs(plan.expressions(), vec![input]).ok()
        }
        _ => None,
    }
}

/// Walks a plan, and fails with the name of the first operation that is not row-wise.
#[derive(Default)]
struct RowWiseChecker {
    /// The name of the scanned table.
    table: Option<String>,
    /// Whether the plan has a filter.
    filtered: bool,
}

impl RowWiseChecker {
    fn check_node(&mut self, plan: &LogicalPlan) -> Result<(), &'static str> {
        for expr in plan.expressions() {
            check_row_wise_expr(&expr)?;
        }
        match plan {
            LogicalPlan::Projection(p) => self.check_node(&p.input),
            LogicalPlan::SubqueryAlias(a) => self.check_node(&a.input),
            LogicalPlan::Filter(f) => {
                self.filtered = true;
                self.check_node(&f.input)
            }
            LogicalPlan::TableScan(scan) => {
                self.table = Some(scan.table_name.table().to_owned());
                Ok(())
            }
            other => Err(operation_name(other)),
        }
    }
}

/// Returns the SQL name of a node's operation, for error messages.
fn operation_name(plan: &LogicalPlan) -> &'static str {
    match plan {
        LogicalPlan::Join(_) => "joins",
        LogicalPlan::Aggregate(_) => "aggregates",
        LogicalPlan::Distinct(_) => "DISTINCT",
        LogicalPlan::Window(_) => "window functions",
        LogicalPlan::Union(_) => "UNION",
        LogicalPlan::Sort(_) => "ORDER BY",
        LogicalPlan::Limit(_) => "LIMIT",
        LogicalPlan::Subquery(_) => "subqueries",
        LogicalPlan::RecursiveQuery(_) => "recursive queries",
        LogicalPlan::Unnest(_) => "UNNEST",
        _ if sheaf_sql_operators::python::is_python_table(plan) => "Python tables",
        LogicalPlan::Values(_) => "VALUES",
        LogicalPlan::EmptyRelation(_) => "a query without a table",
        _ => "this kind of query",
    }
}

fn check_row_wise_expr(expr: &Expr) -> Result<(), &'static str> {
    let mut unsupported = None;
    let traversal = expr.apply(|node| {
        unsupported = match node {
            Expr::Exists(_) | Expr::InSubquery(_) | Expr::ScalarSubquery(_) | Expr::SetComparison(_) => Some("subqueries"),
            Expr::AggregateFunction(_) => Some("aggregates"),
            Expr::WindowFunction(_) => Some("window functions"),
            Expr::Unnest(_) => Some("UNNEST"),
            _ => None,
        };
        Ok(if unsupported.is_some() { TreeNodeRecursion::Stop } else { TreeNodeRecursion::Continue })
    });
    match (traversal, unsupported) {
        (Ok(_), None) => Ok(()),
        (_, operation) => Err(operation.unwrap_or("this kind of query")),
    }
}
