//! Domain joins, for aggregate subqueries that are correlated by more than equalities, which DataFusion rejects.
//!
//! The subquery's rows are joined with the distinct outer values (the domain) on the correlated predicates. What remains
//! of the correlation is an equality between the domain and the outer row.

use std::sync::Arc;

use datafusion::common::tree_node::Transformed;
use datafusion::common::{JoinType, Result, ScalarValue};
use datafusion::logical_expr::expr_rewriter::NamePreserver;
use datafusion::logical_expr::utils::{conjunction, find_out_reference_exprs, split_conjunction};
use datafusion::logical_expr::{Expr, Filter, LogicalPlan, LogicalPlanBuilder, Operator, Subquery, ident, lit, when};
use sheaf_sql_core::traversal::{PlanTraversal, TreeTraversal};

use super::decorrelation::{columns, contains_subquery, is_correlated, project};

/// Rewrites the scalar subqueries of a projection or filter. Their correlated predicates must already be in one filter.
pub(crate) fn rewrite(node: LogicalPlan) -> Result<Transformed<LogicalPlan>> {
    let (input, predicate) = match &node {
        LogicalPlan::Projection(projection) if projection.expr.iter().any(contains_subquery) => {
            (Arc::clone(&projection.input), None)
        }
        // The other terms may be the join conditions of the input.
        LogicalPlan::Filter(filter) if contains_subquery(&filter.predicate) => {
            let terms = split_conjunction(&filter.predicate).into_iter();
            (
                Arc::clone(&filter.input),
                conjunction(terms.filter(|term| !contains_subquery(term) && !term.contains_outer()).cloned()),
            )
        }
        _ => return Ok(Transformed::no(node)),
    };
    let outer = OuterRows { input, predicate };
    let name_preserver = NamePreserver::new(&node);
    node.map_expressions_dyn(|expr| {
        let saved_name = name_preserver.save(&expr);
        let rewritten = expr.transform_up(|expr| {
            let Expr::ScalarSubquery(subquery) = &expr else { return Ok(Transformed::no(expr)) };
            Ok(match outer.rewrite_subquery(&subquery.subquery)? {
                Some(plan) => Transformed::yes(Expr::ScalarSubquery(Subquery { subquery: Arc::new(plan), ..subquery.clone() })),
                None => Transformed::no(expr),
            })
        })?;
        Ok(rewritten.update_data(|expr| saved_name.restore(expr)))
    })
}

/// Makes a plan return the same rows to all its readers. Otherwise, ties are broken by the columns that each one reads.
///
/// The added filter mentions every column, and the optimizer removes it.
pub(crate) fn break_ties_by_all_columns(plan: LogicalPlan) -> Result<LogicalPlan> {
    let breaks_ties = |node: &LogicalPlan| matches!(node, LogicalPlan::Limit(_) | LogicalPlan::Window(_));
    if !plan.exists(|node| sheaf_sql_core::deadline::check().map(|()| breaks_ties(node)))? {
        return Ok(plan);
    }
    let row = datafusion::functions::core::r#struct().call(columns(&plan));
    filtered(plan, Some(lit(true).or(row.is_null())))
}

/// The rows for which a subquery is evaluated.
struct OuterRows {
    input: Arc<LogicalPlan>,
    predicate: Option<Expr>,
}

impl OuterRows {
    /// Returns the rewritten subquery, or `None` if it does not need a domain join or cannot have one.
    fn rewrite_subquery(&self, plan: &LogicalPlan) -> Result<Option<LogicalPlan>> {
        let input = match plan {
            LogicalPlan::Filter(filter) if !is_correlated(&filter.input) => return self.join_domain(filter),
            _ if plan.contains_outer_reference() => return Ok(None),
            LogicalPlan::Filter(filter) => &filter.input,
            LogicalPlan::Projection(projection) => &projection.input,
            LogicalPlan::Aggregate(aggregate) => &aggregate.input,
            _ => return Ok(None),
        };
        self.rewrite_subquery(input)?.map(|input| plan.with_new_exprs(plan.expressions(), vec![input])).transpose()
    }

    fn join_domain(&self, filter: &Filter) -> Result<Option<LogicalPlan>> {
        let (correlated, local): (Vec<Expr>, Vec<Expr>) =
            split_conjunction(&filter.predicate).into_iter().cloned().partition(Expr::contains_outer);
        if !correlated.iter().any(needs_domain) || correlated.iter().any(contains_subquery) || is_correlated(&self.input) {
            return Ok(None);
        }
        let references = find_out_reference_exprs(&filter.predicate);
        let (mut values, mut keys, mut equalities) = (Vec::new(), Vec::new(), Vec::new());
        for (index, reference) in references.iter().enumerate() {
            let Expr::OuterReferenceColumn(field, column) = reference else { return Ok(None) };
            if !self.input.schema().has_column(column) || field.data_type().is_nested() || field.data_type().is_null() {
                return Ok(None);
            }
            values.push(Expr::Column(column.clone()).alias(value_name(index)));
            // DataFusion accepts only `=` here, so nulls are matched by a flag and a placeholder.
            let placeholder = lit(ScalarValue::new_default(field.data_type())?);
            let encode = |value: Expr| -> Result<[Expr; 2]> {
                Ok([value.clone().is_null(), when(value.clone().is_null(), placeholder.clone()).otherwise(value)?])
            };
            for (inner, outer) in encode(ident(value_name(index)))?.into_iter().zip(encode(reference.clone())?) {
                let name = format!("__domain_key_{}", keys.len());
                keys.push(inner.alias(&name));
                equalities.push(ident(name).eq(outer));
            }
        }
        let mut on = Vec::new();
        for term in correlated {
            let term = term.transform_up(|expr| {
                Ok(match references.iter().position(|reference| *reference == expr) {
                    Some(index) => Transformed::yes(ident(value_name(index))),
                    None => Transformed::no(expr),
                })
            })?;
            on.push(term.data);
        }
        let outer_rows = filtered(break_ties_by_all_columns(self.input.as_ref().clone())?, self.predicate.clone())?;
        let domain = LogicalPlanBuilder::from(project(outer_rows, values)?).distinct()?;
        let pairs = domain.join_on(filtered(filter.input.as_ref().clone(), conjunction(local))?, JoinType::Inner, on)?.build()?;
        filtered(project(pairs, [columns(&filter.input), keys].concat())?, conjunction(equalities)).map(Some)
    }
}

fn value_name(index: usize) -> String {
    format!("__domain_{index}")
}

fn filtered(plan: LogicalPlan, predicate: Option<Expr>) -> Result<LogicalPlan> {
    match predicate {
        Some(predicate) => Filter::try_new(predicate, Arc::new(plan)).map(LogicalPlan::Filter),
        None => Ok(plan),
    }
}

/// Returns whether a correlated term is something other than an equality. DataFusion factors an equality out of an OR if
/// both sides have it.
fn needs_domain(term: &Expr) -> bool {
    let Expr::BinaryExpr(binary) = term else { return true };
    match binary.op {
        Operator::Eq => false,
        Operator::Or => {
            let [left, right] = [binary.left.as_ref(), binary.right.as_ref()]
                .map(|side| split_conjunction(side).into_iter().filter(|part| part.contains_outer()).collect::<Vec<_>>());
            left != right || left.into_iter().any(needs_domain)
        }
        _ => true,
    }
}
