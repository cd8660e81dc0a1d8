//! Recognizes the ad hoc queries that a table's log answers with few of its files or none: a plain `count(*)`, and a limit
//! without a filter or an order.

use std::sync::Arc;

use datafusion::common::tree_node::{Transformed, TreeNode as _};
use datafusion::common::{DFSchema, Result, ScalarValue};
use datafusion::logical_expr::{Aggregate, EmptyRelation, Expr, LogicalPlan, Projection, TableScan};
use datafusion::prelude::lit;

/// The part of a table that a single-table query requires: its row count, or its first rows.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RowNeed {
    /// The number of rows.
    Count,
    /// This many of the first rows.
    First(u64),
}

impl RowNeed {
    /// Returns the need of an optimized plan, unless it may need any row.
    pub(super) fn find(plan: &LogicalPlan) -> Option<Self> {
        match skip_row_wise(plan)? {
            LogicalPlan::TableScan(TableScan { filters, fetch: Some(rows), .. }) if filters.is_empty() => {
                Some(Self::First(*rows as u64))
            }
            LogicalPlan::Aggregate(aggregate) if is_plain_count(aggregate) => Some(Self::Count),
            _ => None,
        }
    }
}

/// Returns the first node below projections, aliases and limits, unless one of these has a subquery.
fn skip_row_wise(plan: &LogicalPlan) -> Option<&LogicalPlan> {
    let is_subquery = |expr: &Expr| {
        Ok(matches!(expr, Expr::ScalarSubquery(_) | Expr::Exists(_) | Expr::InSubquery(_) | Expr::SetComparison(_)))
    };
    match plan {
        _ if plan.expressions().iter().any(|expr| expr.exists(is_subquery).unwrap_or(true)) => None,
        LogicalPlan::Projection(_) | LogicalPlan::SubqueryAlias(_) | LogicalPlan::Limit(_) => skip_row_wise(plan.inputs()[0]),
        other => Some(other),
    }
}

fn is_plain_count(aggregate: &Aggregate) -> bool {
    let counts_rows = |expr: &Expr| match expr.clone().unalias() {
        Expr::AggregateFunction(call) => {
            let counts_constant = matches!(&call.params.args[..], [Expr::Literal(value, _)] if !value.is_null());
            call.func.name() == "count" && counts_constant && !call.params.distinct && call.params.filter.is_none()
        }
        _ => false,
    };
    let mut input = aggregate.input.as_ref();
    while let LogicalPlan::SubqueryAlias(_) | LogicalPlan::Projection(_) = input {
        input = input.inputs()[0];
    }
    let reads_all_rows = matches!(input, LogicalPlan::TableScan(scan) if scan.filters.is_empty() && scan.fetch.is_none());
    reads_all_rows && aggregate.group_expr.is_empty() && aggregate.aggr_expr.iter().all(counts_rows)
}

/// Adapts an optimized plan to a table of `rows` rows that was opened for `need`. Returns `None` if the plan needs more.
pub fn adapt_to_need(plan: LogicalPlan, need: RowNeed, rows: u64) -> Result<Option<LogicalPlan>> {
    if RowNeed::find(&plan) != Some(need) {
        return Ok(None);
    }
    let replace = |node: LogicalPlan| {
        let LogicalPlan::Aggregate(Aggregate { schema, .. }) = node else { return Ok(Transformed::no(node)) };
        let counts = schema.fields().iter().map(|field| lit(ScalarValue::Int64(Some(rows as i64))).alias(field.name())).collect();
        let one_row = LogicalPlan::EmptyRelation(EmptyRelation { produce_one_row: true, schema: Arc::new(DFSchema::empty()) });
        Ok(Transformed::yes(LogicalPlan::Projection(Projection::try_new_with_schema(counts, Arc::new(one_row), schema)?)))
    };
    Ok(Some(plan.transform_down(replace)?.data))
}
