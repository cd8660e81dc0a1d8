//! EXCEPT ALL and INTERSECT ALL, which count duplicates.
//!
//! Right rows weigh -1 and left rows 1. Equal rows are sorted with the right ones first, so the running sum at a left row
//! is positive once all right rows are used up. This takes one shuffle, and no memory per duplicate.

use datafusion::common::{Result, internal_err};
use datafusion::logical_expr::planner::RelationPlannerContext;
use datafusion::logical_expr::{Expr, LogicalPlan, LogicalPlanBuilder, cast, ident, lit};
use datafusion::sql::sqlparser::ast::{Query, SetExpr, SetOperator, SetQuantifier, TableFactor, Values};
use sheaf_sql_core::rejection::reject;

use super::builder::{
    RunningWindow, coerced_schema, columns, common_type, filter, numbered_columns, project, sortable_key, window_aggregate,
    with_numbered_names,
};

const VALUE: &str = "__multiset_";
const WEIGHT: &str = "__multiset_weight";
const BALANCE: &str = "__multiset_balance";

/// Returns whether `body` is EXCEPT ALL or INTERSECT ALL.
pub(crate) fn is_multiset_operation(body: &SetExpr) -> bool {
    matches!(body, SetExpr::SetOperation { op, set_quantifier: SetQuantifier::All | SetQuantifier::AllByName, .. }
        if *op != SetOperator::Union)
}

/// Moves a query body into a subquery without any other clause, which is the form in which a relation planner gets it.
pub(crate) fn take_as_table(body: &mut SetExpr) -> TableFactor {
    let nothing = SetExpr::Values(Values { explicit_row: false, value_keyword: false, rows: Vec::new() });
    let subquery = Box::new(Query {
        with: None,
        body: Box::new(std::mem::replace(body, nothing)),
        order_by: None,
        limit_clause: None,
        fetch: None,
        locks: Vec::new(),
        for_clause: None,
        settings: None,
        format_clause: None,
        pipe_operators: Vec::new(),
    });
    TableFactor::Derived { lateral: false, subquery, alias: None, sample: None }
}

/// Plans a subquery that [`take_as_table`] has made.
pub(super) fn plan(query: Query, context: &mut dyn RelationPlannerContext) -> Result<LogicalPlan> {
    let SetExpr::SetOperation { mut left, op, set_quantifier, mut right } = *query.body else {
        return internal_err!("expected a set operation");
    };
    let operator = format!("{op} ALL");
    if set_quantifier == SetQuantifier::AllByName {
        return reject(format!("{operator} BY NAME is not supported"), "list the columns in the same order on both sides");
    }
    let (left, right) = (context.plan(take_as_table(&mut left))?, context.plan(take_as_table(&mut right))?);
    let (width, right_width) = (left.schema().fields().len(), right.schema().fields().len());
    if width != right_width {
        return reject(format!("the sides of {operator} have {width} and {right_width} columns"), "select the same number");
    }
    let (left_schema, right_schema) = (coerced_schema(&left, context)?, coerced_schema(&right, context)?);
    let (mut data_types, mut partition_by, mut output) = (Vec::new(), Vec::new(), Vec::new());
    for (index, value) in numbered_columns(VALUE, width).into_iter().enumerate() {
        let data_type = common_type(left_schema.field(index).data_type(), right_schema.field(index).data_type(), &operator)?;
        let (table, field) = left.schema().qualified_field(index);
        partition_by.push(sortable_key(value.clone(), &data_type)?);
        output.push(value.alias_qualified(table.cloned(), field.name()));
        data_types.push(data_type);
    }
    let weigh = |input: LogicalPlan, weight: i64| {
        let values: Vec<Expr> = columns(&input).into_iter().zip(&data_types).map(|(value, to)| cast(value, to.clone())).collect();
        project(input, [with_numbered_names(VALUE, values), vec![lit(weight).alias(WEIGHT)]].concat())
    };
    let rows = LogicalPlanBuilder::from(weigh(left, 1)?).union(weigh(right, -1)?)?.build()?;
    let window = RunningWindow { partition_by, order_by: vec![ident(WEIGHT).sort(true, false)] };
    let rows = window.append(rows, window_aggregate("sum", ident(WEIGHT), context)?, BALANCE)?;
    let is_kept = if op == SetOperator::Intersect { ident(BALANCE).lt_eq(lit(0_i64)) } else { ident(BALANCE).gt(lit(0_i64)) };
    project(filter(rows, ident(WEIGHT).gt(lit(0_i64)).and(is_kept))?, output)
}
