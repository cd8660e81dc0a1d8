//! Makes 0.0 equal to -0.0, and all NaNs equal, where DataFusion compares floats by their bits: inside structs and
//! lists, in the keys of windows, and in DISTINCT aggregates. Sorts keep the total order, in which -0.0 is less than 0.0.
//!
//! Comparisons and joins are normalized as well as grouping keys, so that a group still matches the rows that it came from.

use std::sync::Arc;

use arrow::datatypes::DataType;
use datafusion::common::tree_node::Transformed;
use datafusion::common::{DFSchema, Result};
use datafusion::logical_expr::{Aggregate, Distinct, Expr, ExprSchemable, LogicalPlan, Operator, Projection, ScalarUDF, lit};
use sheaf_sql_core::bundle_schema::BUNDLE_PREFIX;
use sheaf_sql_core::traversal::TreeTraversal;
use sheaf_sql_functions::default_dialect::normalize_floats::{NAME, NormalizeFloats};
use sheaf_sql_functions::values::types::contains_type;

use crate::workarounds::decorrelation::columns;

/// Normalizes the keys of GROUP BY, DISTINCT and the set operations.
pub(super) fn rewrite_keys(mut node: LogicalPlan) -> Result<Transformed<LogicalPlan>> {
    let is_changed = match &mut node {
        LogicalPlan::Aggregate(aggregate) => {
            return Ok(rewrite_groups(aggregate)?.map_or(Transformed::no(node), Transformed::yes));
        }
        LogicalPlan::Distinct(Distinct::All(input)) => normalize_columns(input)?,
        LogicalPlan::Distinct(Distinct::On(distinct)) => {
            let sort_keys = distinct.sort_expr.iter_mut().flatten().take(distinct.on_expr.len()).map(|key| &mut key.expr);
            normalize(distinct.on_expr.iter_mut().chain(sort_keys).collect(), distinct.input.schema())
        }
        LogicalPlan::Join(join) => {
            let (left, right) = join.on.iter_mut().map(|keys| (&mut keys.0, &mut keys.1)).unzip();
            normalize(left, join.left.schema()) | normalize(right, join.right.schema())
        }
        _ => false,
    };
    Ok(Transformed::new_transformed(node, is_changed))
}

/// Normalizes the operands of comparisons, the arguments of DISTINCT aggregates, and the keys of windows.
pub(super) fn rewrite_operands(expr: Expr, schema: &DFSchema) -> Result<Transformed<Expr>> {
    expr.transform_up(|mut expr| {
        let mut is_changed = false;
        let is_affected =
            if matches!(expr, Expr::AggregateFunction(_) | Expr::WindowFunction(_)) { has_floats } else { has_nested_floats };
        let operands: Vec<&mut Expr> = match &mut expr {
            Expr::BinaryExpr(binary) if is_comparison(binary.op) => vec![binary.left.as_mut(), binary.right.as_mut()],
            Expr::Between(range) => vec![range.expr.as_mut(), range.low.as_mut(), range.high.as_mut()],
            Expr::InList(test) => test.list.iter_mut().chain([test.expr.as_mut()]).collect(),
            Expr::InSubquery(test) => {
                is_changed = normalize_columns(&mut test.subquery.subquery)?;
                vec![test.expr.as_mut()]
            }
            Expr::SetComparison(test) => {
                is_changed = normalize_columns(&mut test.subquery.subquery)?;
                vec![test.expr.as_mut()]
            }
            Expr::AggregateFunction(call) if call.params.distinct => {
                call.params.order_by.iter_mut().map(|key| &mut key.expr).chain(call.params.args.first_mut()).collect()
            }
            Expr::WindowFunction(call) => {
                let params = &mut call.params;
                let keys = params.partition_by.iter_mut().chain(params.order_by.iter_mut().map(|key| &mut key.expr));
                params.args.iter_mut().take(usize::from(params.distinct)).chain(keys).collect()
            }
            _ => Vec::new(),
        };
        is_changed |= normalize_types(operands, schema, is_affected);
        Ok(Transformed::new_transformed(expr, is_changed))
    })
}

fn is_comparison(operator: Operator) -> bool {
    use Operator as O;
    matches!(operator, O::Eq | O::NotEq | O::Lt | O::LtEq | O::Gt | O::GtEq | O::IsDistinctFrom | O::IsNotDistinctFrom)
}

fn has_floats(data_type: &DataType) -> bool {
    contains_type(data_type, DataType::is_floating)
}

fn has_nested_floats(data_type: &DataType) -> bool {
    data_type.is_nested() && has_floats(data_type)
}

fn needs_normalizing(value: &Expr, schema: &DFSchema, is_affected: fn(&DataType) -> bool) -> bool {
    match value {
        Expr::Alias(alias) => needs_normalizing(&alias.expr, schema, is_affected),
        Expr::ScalarFunction(call) if [NAME, "spark_op_grouping_key"].contains(&call.name()) => false,
        // `normalize_bundle` handles these.
        Expr::Column(column) if column.name.starts_with(BUNDLE_PREFIX) => false,
        _ => value.get_type(schema).is_ok_and(|data_type| is_affected(&data_type)),
    }
}

/// Normalizes the values that have nested floats, and returns whether there were any.
fn normalize(values: Vec<&mut Expr>, schema: &DFSchema) -> bool {
    normalize_types(values, schema, has_nested_floats)
}

fn normalize_types(mut values: Vec<&mut Expr>, schema: &DFSchema, is_affected: fn(&DataType) -> bool) -> bool {
    values.retain(|value| needs_normalizing(value, schema, is_affected));
    let is_changed = !values.is_empty();
    for value in values {
        *value = ScalarUDF::from(NormalizeFloats).call(vec![std::mem::take(value)]);
    }
    is_changed
}

/// Does the same as [`normalize`] for the columns of a plan.
fn normalize_columns(plan: &mut Arc<LogicalPlan>) -> Result<bool> {
    let (mut values, schema) = (columns(plan), Arc::clone(plan.schema()));
    let candidates = values.iter_mut().zip(schema.fields()).filter(|(_, field)| has_nested_floats(field.data_type()));
    let is_changed = normalize(candidates.map(|(value, _)| value).collect(), &schema);
    if is_changed {
        *plan = Arc::new(project_as(values, Arc::clone(plan), &schema)?);
    }
    Ok(is_changed)
}

/// Returns an aggregation by normalized keys, or `None` if no key has nested floats.
fn rewrite_groups(node: &Aggregate) -> Result<Option<LogicalPlan>> {
    if !node.schema.fields().iter().any(|field| has_nested_floats(field.data_type())) {
        return Ok(None);
    }
    let normalize_key = |mut key: Expr| -> Result<Transformed<Expr>> {
        let is_changed = normalize(vec![&mut key], node.input.schema());
        Ok(Transformed::new_transformed(key, is_changed))
    };
    let (mut keys, mut calls) = (Vec::new(), Vec::new());
    for key in node.group_expr.iter().cloned() {
        let key = if matches!(key, Expr::GroupingSet(_)) { key.map_children(normalize_key) } else { normalize_key(key) };
        keys.push(key?.data);
    }
    if keys == node.group_expr {
        return Ok(None);
    }
    for call in node.aggr_expr.iter().cloned() {
        // The arguments of `grouping` must equal the keys.
        let is_grouping = matches!(&call, Expr::AggregateFunction(call) if call.func.name() == "grouping");
        calls.push(if is_grouping { call.map_children(normalize_key)?.data } else { call });
    }
    let groups = LogicalPlan::Aggregate(Aggregate::try_new(Arc::clone(&node.input), keys, calls)?);
    // DataFusion removes its internal column when it resolves `grouping`. A constant keeps the positions of the others.
    let is_internal = |value: &Expr| value.try_as_col().is_some_and(|column| column.name == Aggregate::INTERNAL_GROUPING_ID);
    let values = columns(&groups).into_iter().map(|value| if is_internal(&value) { lit(0_u8) } else { value });
    project_as(values.collect(), Arc::new(groups), &node.schema).map(Some)
}

/// Returns a projection whose columns are named as in `names`.
fn project_as(values: Vec<Expr>, input: Arc<LogicalPlan>, names: &DFSchema) -> Result<LogicalPlan> {
    let named = values.into_iter().zip(names.columns()).map(|(value, column)| match value.try_as_col() == Some(&column) {
        true => value,
        false => value.alias_qualified(column.relation, column.name),
    });
    Projection::try_new(named.collect(), input).map(LogicalPlan::Projection)
}
