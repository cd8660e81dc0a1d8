//! PIVOT: one filtered aggregate for each listed value, grouped by the columns that the clause does not mention.

use std::collections::HashSet;
use std::sync::Arc;

use datafusion::common::tree_node::Transformed;
use datafusion::common::{DFSchema, Result};
use datafusion::logical_expr::planner::RelationPlannerContext;
use datafusion::logical_expr::utils::{conjunction, find_aggregate_exprs};
use datafusion::logical_expr::{Aggregate, Expr, LogicalPlan, Operator, binary_expr, ident};
use datafusion::sql::sqlparser::ast::{self, ExprWithAlias, PivotValueSource};
use sheaf_sql_core::rejection::reject;
use sheaf_sql_core::traversal::TreeTraversal;

use super::builder::{call, columns, project, tuple_items};

/// The maximum number of columns that one PIVOT creates.
const MAX_COLUMNS: usize = 1_000;
const HINT: &str = "write PIVOT (sum(x) FOR c IN ('a', 'b'))";

pub(super) fn plan(
    input: LogicalPlan,
    measures: &[ExprWithAlias],
    keys: Vec<ast::Expr>,
    values: PivotValueSource,
    default: Option<ast::Expr>,
    context: &mut dyn RelationPlannerContext,
) -> Result<LogicalPlan> {
    let PivotValueSource::List(values) = values else {
        return reject("PIVOT needs a list of values, because the columns of a query cannot depend on its rows", HINT);
    };
    let width = values.len() * measures.len();
    if width > MAX_COLUMNS {
        return reject(format!("PIVOT would create {width} columns, at most {MAX_COLUMNS} are allowed"), "list fewer values");
    }
    let keys = keys.into_iter().map(|key| context.sql_to_expr(key, input.schema())).collect::<Result<Vec<_>>>()?;
    let formulas = measures.iter().map(|measure| plan_measure(measure, input.schema(), context)).collect::<Result<Vec<_>>>()?;
    let default = default.map(|value| context.sql_to_expr(value, &DFSchema::empty())).transpose()?;
    let mentioned: HashSet<_> = keys.iter().chain(&formulas).flat_map(Expr::column_refs).collect();
    let mut groups = columns(&input);
    groups.retain(|group| group.try_as_col().is_none_or(|column| !mentioned.contains(column)));

    let mut names: HashSet<String> = groups.iter().map(|group| group.qualified_name().1).collect();
    let (mut output, mut aggregates) = (groups.clone(), Vec::new());
    for value in values {
        let (label, conditions) = plan_value(value, &keys, context)?;
        for (measure, formula) in measures.iter().zip(&formulas) {
            let name = match &measure.alias {
                Some(alias) => format!("{label}_{}", alias.value),
                None if measures.len() > 1 => format!("{label}_{}", measure.expr),
                None => label.clone(),
            };
            if !names.insert(name.clone()) {
                return reject(format!("duplicate column name `{name}` in the result of PIVOT"), "rename the value with AS");
            }
            let mut cell = extract_aggregates(formula.clone(), &conditions, &mut aggregates)?;
            if let Some(default) = &default {
                cell = call("coalesce", vec![cell, default.clone()], context)?;
            }
            output.push(cell.alias(name));
        }
    }
    project(LogicalPlan::Aggregate(Aggregate::try_new(Arc::new(input), groups, aggregates)?), output)
}

fn plan_measure(measure: &ExprWithAlias, schema: &DFSchema, context: &mut dyn RelationPlannerContext) -> Result<Expr> {
    let formula = context.sql_to_expr(measure.expr.clone(), schema)?.unalias_nested().data;
    if find_aggregate_exprs([&formula]).is_empty() {
        return reject(format!("`{}` in PIVOT is not an aggregate", measure.expr), HINT);
    }
    Ok(formula)
}

/// Returns the label of a listed value, and the conditions that select its rows.
fn plan_value(value: ExprWithAlias, keys: &[Expr], context: &mut dyn RelationPlannerContext) -> Result<(String, Vec<Expr>)> {
    let items = tuple_items(value.expr.clone());
    if items.len() != keys.len() {
        let problem = format!("the value {} of PIVOT has {} items, but FOR has {}", value.expr, items.len(), keys.len());
        return reject(problem, "give one item for each column after FOR");
    }
    let label = value.alias.map_or_else(|| items.iter().map(item_label).collect::<Vec<_>>().join("_"), |alias| alias.value);
    let mut conditions = Vec::new();
    for (key, item) in keys.iter().zip(items) {
        conditions.push(binary_expr(key.clone(), Operator::IsNotDistinctFrom, context.sql_to_expr(item, &DFSchema::empty())?));
    }
    Ok((label, conditions))
}

fn item_label(item: &ast::Expr) -> String {
    let text = match item {
        ast::Expr::Value(literal) => literal.value.clone().into_string(),
        ast::Expr::TypedString(literal) => literal.value.clone().into_string(),
        _ => None,
    };
    text.unwrap_or_else(|| item.to_string())
}

/// Moves the aggregates of `formula` to `aggregates`, filtered by `conditions`, and refers to them as columns.
fn extract_aggregates(formula: Expr, conditions: &[Expr], aggregates: &mut Vec<Expr>) -> Result<Expr> {
    let extracted = formula.transform_down(|expr| {
        let Expr::AggregateFunction(mut aggregate) = expr else { return Ok(Transformed::no(expr)) };
        let own_filter = aggregate.params.filter.take().map(|filter| *filter);
        aggregate.params.filter = conjunction(conditions.iter().cloned().chain(own_filter)).map(Box::new);
        let name = format!("__pivot_{}", aggregates.len());
        aggregates.push(Expr::AggregateFunction(aggregate).alias(&name));
        Ok(Transformed::yes(ident(name)))
    })?;
    Ok(extracted.data)
}
