//! Determinism rules for window functions.
//!
//! Functions that number or select rows need a total order. Functions defined in terms of peers must keep their order
//! unchanged. IGNORE NULLS and FILTER are moved into the function or its arguments, where Sheaf's operators expect them.

use std::cmp::Reverse;
use std::sync::Arc;

use arrow::datatypes::{DataType, IntervalUnit};
use datafusion::common::tree_node::Transformed;
use datafusion::common::{Column, DFSchema, HashMap, Result, ScalarValue};
use datafusion::logical_expr::expr::{NullTreatment, WindowFunction};
use datafusion::logical_expr::expr_rewriter::NamePreserver;
use datafusion::logical_expr::utils::generate_sort_key;
use datafusion::logical_expr::{
    Expr, ExprSchemable, LogicalPlan, Projection, SortExpr, Window, WindowFrame, WindowFrameBound, WindowFrameUnits,
    WindowFunctionDefinition, cast, when,
};
use sheaf_sql_core::restore_schema;
use sheaf_sql_functions::aggregates::{min_max_total_order, sorted_distinct_agg};
use sheaf_sql_functions::workarounds::window_ignore_nulls::with_null_treatment;

use super::aggregates::{AggregateClass, classify_aggregate};
use super::required_columns::{RequiredColumns, required_input_columns};
use super::tie_breaking::break_ties_by_columns;
use super::{intervals, reject};

/// Window functions that number rows or select one.
const ROW_BASED_FUNCTIONS: [&str; 8] =
    ["first_value", "lag", "last_value", "lead", "nth_value", "ntile", "row_number", "spark_op_range_value"];
/// Window functions that compare a row with its peers, or that reject peers.
const PEER_BASED_FUNCTIONS: [&str; 6] =
    ["cume_dist", "dense_rank", "forecast_examples", "forecast_survey", "percent_rank", "rank"];

/// The ordering requirement of a window function.
enum OrderRequirement {
    /// No requirement: the function is defined in terms of peers.
    Unconstrained,
    /// A total order, for any frame.
    Total,
    /// A total order if the frame is a bounded ROWS frame.
    TotalForRows,
}

/// Applies the rules to a window node. `required` holds the output columns that are read.
pub(super) fn rewrite(node: Window, required: &RequiredColumns) -> Result<Transformed<LogicalPlan>> {
    let plan = LogicalPlan::Window(node);
    let required = required_input_columns(&plan, required).pop().unwrap_or(RequiredColumns::All);
    let LogicalPlan::Window(node) = plan else { return Ok(Transformed::no(plan)) };
    let name_preserver = NamePreserver::new_for_projection();
    let mut exprs = Vec::with_capacity(node.window_expr.len());
    for expr in &node.window_expr {
        let saved_name = name_preserver.save(expr);
        exprs.push(saved_name.restore(rewrite_call(expr.clone(), &node, &required)?));
    }
    match exprs == node.window_expr {
        true => Ok(Transformed::no(LogicalPlan::Window(node))),
        false => Ok(Transformed::yes(rebuild(node, exprs)?)),
    }
}

/// Makes one window call deterministic, or rejects it.
fn rewrite_call(expr: Expr, node: &Window, required: &RequiredColumns) -> Result<Expr> {
    let mut call = match expr.unalias() {
        Expr::WindowFunction(call) => call,
        other => return Ok(other),
    };
    let has_range_offset =
        call.params.window_frame.units == WindowFrameUnits::Range && has_value_offset(&call.params.window_frame);
    intervals::rewrite_window(&mut call, has_range_offset, node.input.schema())?;
    call.params.window_frame = with_typed_bounds(&call.params.window_frame, &call.params.order_by, node.input.schema())?;
    let needs_total_order = match order_requirement(&mut call)? {
        OrderRequirement::Unconstrained => false,
        OrderRequirement::Total => true,
        OrderRequirement::TotalForRows => is_bounded_rows_frame(&call.params.window_frame),
    };
    if needs_total_order && !crate::relations::asof::is_timeline(node) {
        make_order_total(&mut call, node, required)?;
    }
    adapt_for_nested_keys(&mut call, node.input.schema())?;
    adapt_for_sliding_frame(&mut call)?;
    sheaf_sql_functions::aggregates::spark::inline_window_options(&mut call, &node.window_expr)?;
    inline_call_options(&mut call)?;
    // The DISTINCT forms are replaced by variants that sort their values, so that the result is deterministic.
    match (call.fun.name(), call.params.distinct) {
        ("array_agg", true) => call.fun = WindowFunctionDefinition::AggregateUDF(sorted_distinct_agg::sorted_array_agg()),
        ("string_agg", true) => call.fun = WindowFunctionDefinition::AggregateUDF(sorted_distinct_agg::sorted_string_agg()),
        _ => {}
    }
    Ok(Expr::WindowFunction(call))
}

/// Converts frame offsets from strings to their final types.
///
/// A frame derives from its end bound whether it looks ahead, and assumes so while that bound is a string.
fn with_typed_bounds(frame: &WindowFrame, order_by: &[SortExpr], schema: &DFSchema) -> Result<WindowFrame> {
    let offset_type = match (frame.units, order_by.first()) {
        (WindowFrameUnits::Range, Some(first_key)) => match first_key.expr.get_type(schema)? {
            offset_type if offset_type.is_numeric() => offset_type,
            DataType::Struct(_) | DataType::Binary | DataType::BinaryView | DataType::LargeBinary => {
                return to_groups_frame(frame, first_key);
            }
            offset_type if offset_type.is_temporal() => return with_intervals(frame, first_key, &offset_type),
            _ => return Ok(frame.clone()),
        },
        (WindowFrameUnits::Range, None) => return Ok(frame.clone()),
        _ => DataType::UInt64,
    };
    let value = |value: &ScalarValue| match value {
        // Leave invalid offsets for DataFusion's type coercion to report.
        ScalarValue::Utf8(Some(text)) => {
            ScalarValue::try_from_string(text.clone(), &offset_type).unwrap_or_else(|_| value.clone())
        }
        other => other.clone(),
    };
    let convert_bound = |bound: &WindowFrameBound| match bound {
        WindowFrameBound::Preceding(offset) => WindowFrameBound::Preceding(value(offset)),
        WindowFrameBound::CurrentRow => WindowFrameBound::CurrentRow,
        WindowFrameBound::Following(offset) => WindowFrameBound::Following(value(offset)),
    };
    Ok(WindowFrame::new_bounds(frame.units, convert_bound(&frame.start_bound), convert_bound(&frame.end_bound)))
}

/// Gives a RANGE frame over dates or times its offsets as intervals. A bare number counts days over dates, as in Spark and
/// DuckDB, and is an error over other types. DataFusion would read it as months (unreported).
fn with_intervals(frame: &WindowFrame, key: &SortExpr, key_type: &DataType) -> Result<WindowFrame> {
    let interval = |offset: &ScalarValue| {
        let ScalarValue::Utf8(Some(text)) = offset else { return Ok(offset.clone()) };
        let is_days = matches!(key_type, DataType::Date32 | DataType::Date64) && text.trim().parse::<u32>().is_ok();
        let with_unit = match text.trim().parse::<f64>() {
            Err(_) => text.clone(),
            Ok(number) if is_days || number == 0.0 => format!("{text} days"),
            Ok(_) => {
                return reject(
                    format!("the offset {text} of a RANGE frame over `{}` has no unit", key.expr.human_display()),
                    format!("write an interval, as in INTERVAL '{text}' DAY PRECEDING"),
                );
            }
        };
        // DataFusion's type coercion reports a string that is not an interval.
        Ok(ScalarValue::try_from_string(with_unit, &DataType::Interval(IntervalUnit::MonthDayNano))
            .unwrap_or_else(|_| offset.clone()))
    };
    let convert_bound = |bound: &WindowFrameBound| match bound {
        WindowFrameBound::Preceding(offset) => interval(offset).map(WindowFrameBound::Preceding),
        WindowFrameBound::CurrentRow => Ok(WindowFrameBound::CurrentRow),
        WindowFrameBound::Following(offset) => interval(offset).map(WindowFrameBound::Following),
    };
    Ok(WindowFrame::new_bounds(frame.units, convert_bound(&frame.start_bound)?, convert_bound(&frame.end_bound)?))
}

/// Replaces a RANGE frame over a type without arithmetic by the equivalent GROUPS frame. DataFusion has none for structs.
fn to_groups_frame(frame: &WindowFrame, key: &SortExpr) -> Result<WindowFrame> {
    if has_value_offset(frame) {
        return reject(
            format!(
                "a RANGE frame with an offset needs a number, date or time to order by, but has `{}`",
                key.expr.human_display()
            ),
            "use a ROWS or GROUPS frame",
        );
    }
    let convert_bound = |bound: &WindowFrameBound| match bound {
        WindowFrameBound::Preceding(_) => WindowFrameBound::Preceding(ScalarValue::UInt64(None)),
        WindowFrameBound::CurrentRow => WindowFrameBound::CurrentRow,
        WindowFrameBound::Following(_) => WindowFrameBound::Following(ScalarValue::UInt64(None)),
    };
    Ok(WindowFrame::new_bounds(WindowFrameUnits::Groups, convert_bound(&frame.start_bound), convert_bound(&frame.end_bound)))
}

/// Replaces a RANGE frame by a GROUPS frame if a key after the first is nested, which DataFusion rejects.
fn adapt_for_nested_keys(call: &mut WindowFunction, schema: &DFSchema) -> Result<()> {
    let is_nested = |key: &&SortExpr| key.expr.get_type(schema).is_ok_and(|data_type| data_type.is_nested());
    if call.params.window_frame.units == WindowFrameUnits::Range
        && let Some(key) = call.params.order_by.iter().skip(1).find(is_nested)
    {
        call.params.window_frame = to_groups_frame(&call.params.window_frame, key)?;
    }
    Ok(())
}

/// Handles aggregates that cannot retract rows from a sliding frame, by substituting an equivalent aggregate or
/// rejecting the call.
fn adapt_for_sliding_frame(call: &mut WindowFunction) -> Result<()> {
    if call.params.window_frame.start_bound.is_unbounded() {
        return Ok(());
    }
    let name = call.fun.name();
    let reject_call = |hint: &str| reject(format!("`{name}` over a sliding frame is not supported yet"), hint);
    let replacement = match name {
        "bool_and" => min_max_total_order::min(),
        "bool_or" => min_max_total_order::max(),
        "approx_distinct" => return reject_call("write count(DISTINCT x) OVER (…)"),
        "string_agg" => return reject_call("write array_to_string(array_agg(x) OVER (…), ',')"),
        "bit_and" | "bit_or" => {
            return reject_call("start the frame at UNBOUNDED PRECEDING, or take min or max of each bit: max(x & 4)");
        }
        _ => return Ok(()),
    };
    call.fun = WindowFunctionDefinition::AggregateUDF(replacement);
    for argument in &mut call.params.args {
        *argument = cast(std::mem::take(argument), DataType::Boolean);
    }
    Ok(())
}

/// Moves IGNORE NULLS into the function and FILTER into its first argument, where Sheaf's window operators expect them.
///
/// Aggregates skip nulls, so a row that fails the FILTER can be replaced by null.
fn inline_call_options(call: &mut WindowFunction) -> Result<()> {
    if let WindowFunctionDefinition::WindowUDF(function) = &call.fun {
        let ignore_nulls = call.params.null_treatment.take() == Some(NullTreatment::IgnoreNulls);
        call.fun = WindowFunctionDefinition::WindowUDF(with_null_treatment(function, ignore_nulls));
        return Ok(());
    }
    let Some(filter) = call.params.filter.take() else { return Ok(()) };
    let name = call.fun.name();
    match call.params.args.first_mut() {
        Some(first_argument) if name != "array_agg" => {
            *first_argument = when(*filter, std::mem::take(first_argument)).end()?;
            Ok(())
        }
        _ => reject(
            format!("`{name}` with FILTER over a window is not supported yet"),
            "replace the rows that fail the filter with NULL: CASE WHEN … THEN … END",
        ),
    }
}

/// Returns the order that a call needs, or rejects it. Also replaces an approximate aggregate by its exact equivalent.
fn order_requirement(call: &mut WindowFunction) -> Result<OrderRequirement> {
    let name = call.fun.name().to_owned();
    match &call.fun {
        // DataFusion accepts a second argument and ignores it. A constant one has become IGNORE NULLS by now.
        _ if matches!(name.as_str(), "first_value" | "last_value") && call.params.args.len() > 1 => reject(
            format!("the second argument of `{name}` must be true or false, but is `{}`", call.params.args[1].human_display()),
            format!("to skip nulls, write {name}(x IGNORE NULLS)"),
        ),
        WindowFunctionDefinition::WindowUDF(_) => match name.as_str() {
            name if ROW_BASED_FUNCTIONS.contains(&name) => Ok(OrderRequirement::Total),
            name if PEER_BASED_FUNCTIONS.contains(&name) => Ok(OrderRequirement::Unconstrained),
            _ => reject(
                format!("the window function `{name}` is not known to be deterministic"),
                "use a different window function",
            ),
        },
        WindowFunctionDefinition::AggregateUDF(_) => match classify_aggregate(&name)? {
            AggregateClass::Commutative => Ok(OrderRequirement::TotalForRows),
            AggregateClass::Ordered => Ok(OrderRequirement::Total),
            AggregateClass::Exact(exact_function, argument_count) => {
                call.fun = WindowFunctionDefinition::AggregateUDF(exact_function);
                call.params.args.truncate(argument_count);
                Ok(OrderRequirement::TotalForRows)
            }
        },
    }
}

/// Breaks ties in the call's ORDER BY by the required columns. Rejects a call without ORDER BY, or one whose frame has
/// a RANGE or GROUPS offset.
fn make_order_total(call: &mut WindowFunction, node: &Window, required: &RequiredColumns) -> Result<()> {
    let name = call.fun.name().to_owned();
    if call.params.order_by.is_empty() {
        return reject(
            format!("`{name}` over a window without ORDER BY depends on the order in which rows arrive"),
            format!("write {name}(…) OVER (PARTITION BY … ORDER BY …)"),
        );
    }
    let uses_frame = !matches!(name.as_str(), "lag" | "lead" | "ntile" | "row_number");
    if uses_frame && has_value_offset(&call.params.window_frame) {
        return reject(
            format!("`{name}` over a RANGE or GROUPS frame with an offset picks arbitrarily among rows that tie"),
            "use a ROWS frame, or min and max instead",
        );
    }
    break_ties_by_columns(&mut call.params.order_by, node.input.schema(), required, &call.params.partition_by)
}

/// Returns whether this is a ROWS frame that does not span the entire partition.
fn is_bounded_rows_frame(frame: &WindowFrame) -> bool {
    frame.units == WindowFrameUnits::Rows && !(frame.start_bound.is_unbounded() && frame.end_bound.is_unbounded())
}

/// Returns whether this is a RANGE or GROUPS frame with an offset.
fn has_value_offset(frame: &WindowFrame) -> bool {
    let is_offset = |bound: &WindowFrameBound| *bound != WindowFrameBound::CurrentRow && !bound.is_unbounded();
    frame.units != WindowFrameUnits::Rows && (is_offset(&frame.start_bound) || is_offset(&frame.end_bound))
}

/// Rebuilds a window node as one node per distinct sort key, because the functions of one node must share their sort
/// key.
///
/// The longest key comes first, so that shorter ones find their input already sorted. A projection restores the column
/// order.
fn rebuild(node: Window, exprs: Vec<Expr>) -> Result<LogicalPlan> {
    let original_schema = Arc::clone(&node.schema);
    let mut groups: Vec<(SortKey, Vec<Expr>)> = Vec::new();
    let mut columns_by_call: HashMap<Expr, Expr> = HashMap::new();
    let mut copies = Vec::new();
    for expr in exprs {
        // Calls can become equal, as `min` and `any_value` do. DataFusion would extract them into a projection, and fail.
        let (qualifier, name) = expr.qualified_name();
        let call = expr.clone().unalias();
        if let Some(column) = columns_by_call.get(&call) {
            copies.push(column.clone().alias_qualified(qualifier, name));
            continue;
        }
        columns_by_call.insert(call, Expr::Column(Column::new(qualifier, name)));

        let key = sort_key(&expr)?;
        match groups.iter_mut().find(|(k, _)| *k == key) {
            Some((_, group)) => group.push(expr),
            None => groups.push((key, vec![expr])),
        }
    }
    groups.sort_by_key(|(key, _)| Reverse(key.len()));
    let mut input = node.input;
    for (_, group) in groups {
        input = Arc::new(LogicalPlan::Window(Window::try_new(group, input)?));
    }
    if !copies.is_empty() {
        let columns = input.schema().columns().into_iter().map(Expr::Column).chain(copies).collect();
        input = Arc::new(LogicalPlan::Projection(Projection::try_new(columns, input)?));
    }
    restore_schema::restore_columns(Arc::unwrap_or_clone(input), &original_schema)
}

/// The sort expressions of a window, each with whether it is a partition key.
type SortKey = Vec<(SortExpr, bool)>;

fn sort_key(expr: &Expr) -> Result<SortKey> {
    match expr.clone().unalias() {
        Expr::WindowFunction(call) => generate_sort_key(&call.params.partition_by, &call.params.order_by),
        _ => Ok(Vec::new()),
    }
}

#[cfg(test)]
mod tests {
    #![expect(clippy::unwrap_used, reason = "tests")]
    use super::*;
    use crate::session::create_session;
    use datafusion::common::ScalarValue;
    use sheaf_data_storage::stores::{StoreOptions, StoreRegistry};

    #[test]
    fn every_registered_window_function_is_classified() {
        let session = create_session(&StoreRegistry::new(StoreOptions::default()).unwrap(), 0);
        for (name, function) in session.state().window_functions() {
            let is_classified = ROW_BASED_FUNCTIONS.contains(&function.name()) || PEER_BASED_FUNCTIONS.contains(&function.name());
            assert!(is_classified, "{name}");
        }
    }

    #[test]
    fn frames_are_classified() {
        let frame = |units, start| WindowFrame::new_bounds(units, start, WindowFrameBound::CurrentRow);
        let unbounded = || WindowFrameBound::Preceding(ScalarValue::Null);
        let three = || WindowFrameBound::Preceding(ScalarValue::UInt64(Some(3)));
        assert!(
            is_bounded_rows_frame(&frame(WindowFrameUnits::Rows, three()))
                && is_bounded_rows_frame(&frame(WindowFrameUnits::Rows, unbounded()))
        );
        assert!(!is_bounded_rows_frame(&frame(WindowFrameUnits::Range, three())));
        assert!(has_value_offset(&frame(WindowFrameUnits::Groups, three())));
        assert!(!has_value_offset(&frame(WindowFrameUnits::Range, unbounded())));
    }
}
