//! ASOF joins: match each left row with the nearest earlier or later right row that has the same keys.
//!
//! The left rows and the right times are sorted into one timeline per key. A running maximum or minimum gives each left
//! row the time of its partner, and an equi-join on that time fetches the partner. This plan defines the result.
//! Before it runs, [`asof_timeline`](super::asof_timeline) replaces the join.

use arrow::datatypes::DataType;
use datafusion::common::{DFSchema, JoinType, Result, ScalarValue};
use datafusion::logical_expr::planner::RelationPlannerContext;
use datafusion::logical_expr::{
    BinaryExpr, Expr, ExprSchemable, LogicalPlan, LogicalPlanBuilder, Operator, Window, binary_expr, cast, ident, lit, when,
};
use datafusion::sql::sqlparser::ast::{self, Join, JoinConstraint, JoinOperator};
use sheaf_sql_core::rejection::reject;
use sheaf_sql_syntax::default_dialect::asof_syntax::collect_terms;

use super::builder::{
    RunningWindow, append, coerced_schema, columns, common_type, filter, number_duplicates, numbered_columns, project,
    sortable_key, window_aggregate, with_numbered_names,
};
use crate::workarounds::domain_join::break_ties_by_all_columns;

const HINT: &str = "write ON a.key = b.key AND a.time >= b.time, and apply other conditions in a subquery or in WHERE";
const LEFT_COLUMN: &str = "__asof_left_";
pub(super) const LEFT_KEY: &str = "__asof_key_";
pub(super) const RIGHT_KEY: &str = "__asof_right_key_";
pub(super) const TIME: &str = "__asof_time";
pub(super) const IS_LEFT: &str = "__asof_is_left";
pub(super) const PARTNER_TIME: &str = "__asof_partner_time";
pub(super) const DUPLICATE: &str = "__asof_duplicate";

/// A comparison of the left table with the right one, whose operands have the same type.
struct JoinTerm {
    left: Expr,
    op: Operator,
    right: Expr,
}

pub(super) fn plan(left: LogicalPlan, join: Join, context: &mut dyn RelationPlannerContext) -> Result<LogicalPlan> {
    if matches!(join.relation, ast::TableFactor::Derived { lateral: true, .. }) {
        return reject("ASOF JOIN cannot be combined with LATERAL", "remove LATERAL, and compare the tables in ON");
    }
    let (join_type, conditions) = split_operator(join.join_operator)?;
    let right = break_ties_by_all_columns(context.plan(join.relation)?)?;
    let schema = left.schema().join(right.schema())?;
    let (left_schema, right_schema) = (coerced_schema(&left, context)?, coerced_schema(&right, context)?);
    let (mut keys, mut inequalities) = (Vec::new(), Vec::new());
    for condition in conditions {
        if matches!(condition, ast::Expr::BinaryOp { op: ast::BinaryOperator::Or, .. }) {
            return reject("the condition of an ASOF JOIN cannot contain OR", HINT);
        }
        let term = to_join_term(&context.sql_to_expr(condition, &schema)?, &left_schema, &right_schema)?;
        if matches!(term.op, Operator::Eq | Operator::IsNotDistinctFrom) { keys.push(term) } else { inequalities.push(term) }
    }
    let [time] = &inequalities[..] else {
        return reject(format!("an ASOF JOIN needs exactly one inequality, but has {}", inequalities.len()), HINT);
    };
    let left_columns = numbered_columns(LEFT_COLUMN, left.schema().fields().len()).into_iter().zip(left.schema().iter());
    let left_columns = left_columns.map(|(column, (table, field))| column.alias_qualified(table.cloned(), field.name()));
    let output: Vec<Expr> = left_columns.chain(columns(&right)).collect();
    let matched = find_partner_times(left, right.clone(), &keys, time, context)?;

    // Keep one right row for each key and time that can match.
    let right_keys = numbered_columns(RIGHT_KEY, keys.len() + 1);
    let operands = keys.iter().chain([time]).map(|term| term.right.clone()).collect();
    let strict_keys = keys.iter().zip(&right_keys).filter(|(term, _)| term.op == Operator::Eq);
    let can_match =
        strict_keys.fold(right_keys[keys.len()].clone().is_not_null(), |all, (_, key)| all.and(key.clone().is_not_null()));
    let candidates = filter(append(right, with_numbered_names(RIGHT_KEY, operands))?, can_match)?;
    let partners = number_duplicates(candidates, right_keys.clone(), DUPLICATE)?;
    let partners = filter(partners, ident(DUPLICATE).eq(lit(1_u64)))?;

    let left_keys = numbered_columns(LEFT_KEY, keys.len()).into_iter().zip(keys.iter().map(|key| key.op));
    let pairs = left_keys.chain([(ident(PARTNER_TIME), Operator::Eq)]).zip(right_keys);
    let on: Vec<Expr> = pairs.map(|((left_key, op), right_key)| binary_expr(left_key, op, right_key)).collect();
    project(LogicalPlanBuilder::from(matched).join_on(partners, join_type, on)?.build()?, output)
}

/// Returns whether a window is over the timeline of an ASOF join. In it, no left row affects another one, and the order of
/// tied rows does not matter.
pub(crate) fn is_timeline(window: &Window) -> bool {
    window.schema.fields().last().is_some_and(|field| field.name() == PARTNER_TIME)
}

/// Returns the join type and the terms of the condition.
fn split_operator(operator: JoinOperator) -> Result<(JoinType, Vec<ast::Expr>)> {
    use JoinOperator as J;
    let mut terms = Vec::new();
    let (join_type, constraint) = match operator {
        J::Join(constraint) | J::Inner(constraint) => (JoinType::Inner, constraint),
        J::Left(constraint) | J::LeftOuter(constraint) => (JoinType::Left, constraint),
        // Snowflake's form keeps the rows without a partner.
        J::AsOf { match_condition, constraint } => {
            collect_terms(match_condition, &mut terms);
            (JoinType::Left, constraint)
        }
        _ => return reject("ASOF RIGHT JOIN and ASOF FULL JOIN are not supported", "write ASOF JOIN or ASOF LEFT JOIN"),
    };
    match constraint {
        JoinConstraint::On(condition) => collect_terms(condition, &mut terms),
        JoinConstraint::None => {}
        _ => return reject("the columns in USING of this ASOF JOIN cannot be resolved", HINT),
    }
    Ok((join_type, terms))
}

fn to_join_term(condition: &Expr, left_schema: &DFSchema, right_schema: &DFSchema) -> Result<JoinTerm> {
    use Operator as O;
    let invalid = || -> Result<JoinTerm> {
        reject(format!("`{}` in an ASOF JOIN must compare the two tables by =, <, <=, > or >=", condition.human_display()), HINT)
    };
    let Expr::BinaryExpr(BinaryExpr { left, op, right }) = condition else { return invalid() };
    if !matches!(op, O::Eq | O::IsNotDistinctFrom | O::Lt | O::LtEq | O::Gt | O::GtEq) {
        return invalid();
    }
    let reads_only = |expr: &Expr, schema: &DFSchema| {
        expr.any_column_refs() && expr.column_refs().into_iter().all(|column| schema.has_column(column))
    };
    let (left, op, right) = if reads_only(left, left_schema) && reads_only(right, right_schema) {
        (left, *op, right)
    } else if reads_only(right, left_schema) && reads_only(left, right_schema) {
        (right, op.swap().unwrap_or(*op), left)
    } else {
        return invalid();
    };
    let data_type = common_type(&left.get_type(left_schema)?, &right.get_type(right_schema)?, "ASOF JOIN")?;
    if data_type.is_nested() || matches!(data_type, DataType::Interval(_)) {
        return reject(
            format!("ASOF JOIN cannot compare values of type {data_type}"),
            "compare numbers, strings, dates or times",
        );
    }
    let operand = |expr: &Expr| sortable_key(cast(expr.clone(), data_type.clone()), &data_type);
    Ok(JoinTerm { left: operand(left)?, op, right: operand(right)? })
}

/// Returns the left rows with their keys and the time of their partner, which is null if there is none.
fn find_partner_times(
    left: LogicalPlan,
    right: LogicalPlan,
    keys: &[JoinTerm],
    time: &JoinTerm,
    context: &dyn RelationPlannerContext,
) -> Result<LogicalPlan> {
    let to_events = |input: LogicalPlan, values: Vec<Expr>, is_left: bool| {
        let operand = |term: &JoinTerm| if is_left { term.left.clone() } else { term.right.clone() };
        let mut exprs = with_numbered_names(LEFT_COLUMN, values);
        exprs.extend(with_numbered_names(LEFT_KEY, keys.iter().map(operand).collect()));
        exprs.extend([operand(time).alias(TIME), lit(is_left).alias(IS_LEFT)]);
        project(input, exprs)
    };
    let nulls = left.schema().fields().iter().map(|field| cast(lit(ScalarValue::Null), field.data_type().clone())).collect();
    let values = columns(&left);
    let timeline = LogicalPlanBuilder::from(to_events(left, values, true)?).union(to_events(right, nulls, false)?)?.build()?;

    // Null times come first, so they find no partner. At equal times, the right rows come first only if they match.
    let looks_back = matches!(time.op, Operator::Gt | Operator::GtEq);
    let matches_equal = matches!(time.op, Operator::GtEq | Operator::LtEq);
    let window = RunningWindow {
        partition_by: numbered_columns(LEFT_KEY, keys.len()),
        order_by: vec![ident(TIME).sort(looks_back, /* nulls_first */ true), ident(IS_LEFT).sort(matches_equal, false)],
    };
    let nearest = window_aggregate(if looks_back { "max" } else { "min" }, when(!ident(IS_LEFT), ident(TIME)).end()?, context)?;
    filter(window.append(timeline, nearest, PARTNER_TIME)?, ident(IS_LEFT))
}
