//! Target leakage in the query of a forecast: columns that read values of the target from after the origin.

use datafusion::common::ScalarValue;
use datafusion::logical_expr::{Expr, LogicalPlan, WindowFrameBound, WindowFrameUnits};

use super::lineage::{CallUse, ColumnLineage, OriginSet, ValueSources};
use super::usage::columns_of;

/// The latest values of the target that a column reads, relative to its own row.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum TargetReach {
    /// None, or only those at least one horizon earlier.
    BeforeHorizon,
    /// The query does not show which, as in a self-join.
    Unknown,
    /// The row's own value, or those less than one horizon earlier.
    Recent,
    /// Later values.
    Future,
}

/// Returns the reach of every output column of a plan whose views are inlined. `series` are the columns that identify one.
pub fn trace_target_reach(
    plan: &LogicalPlan,
    target: &str,
    time: &str,
    series: &[String],
    horizon: u64,
) -> Vec<(String, TargetReach)> {
    let lineage = ColumnLineage::trace(plan);
    let Some((_, target)) = lineage.outputs.iter().find(|(name, _)| name == target) else { return Vec::new() };
    let is_value = |origin: &usize| lineage.origins[*origin].as_ref().is_none_or(|column| !column.is_temporal);
    let direct: OriginSet = target.direct.iter().copied().filter(is_value).collect();
    let table_columns = columns_of(&lineage, &follow_arguments(&lineage, &direct));
    // One factor of the target, such as the price in a revenue, does not reveal it.
    let reveals_target = |origins: &OriginSet| !direct.is_empty() && origins.is_superset(&direct);

    let is_partitioned_by = |call: &CallUse, column: &str| {
        let mut outputs = lineage.outputs.iter().filter(|(name, _)| name == column);
        outputs.all(|(_, sources)| sources.direct.is_empty() || !sources.direct.is_disjoint(&call.partition))
    };
    let is_unordered = |call: &CallUse| call.window.as_ref().is_some_and(|window| window.params.order_by.is_empty());

    let find_reach = |sources: &ValueSources| {
        let origins = follow_arguments(&lineage, &sources.direct);
        let calls = lineage.calls.iter().filter(|call| origins.contains(&call.origin) && reveals_target(&call.inputs));
        let own_row = reveals_target(&sources.direct).then_some(TargetReach::Recent);
        let shares_columns = !table_columns.is_empty() && columns_of(&lineage, &origins).is_superset(&table_columns);
        let otherwise = if shares_columns { TargetReach::Unknown } else { TargetReach::BeforeHorizon };
        let classify = |call: &CallUse| match classify_call(call, horizon) {
            _ if is_unordered(call) && !is_partitioned_by(call, time) => TargetReach::Future,
            // In a window over several series, a number of rows is fewer periods.
            TargetReach::BeforeHorizon if !series.iter().all(|column| is_partitioned_by(call, column)) => TargetReach::Unknown,
            // Another window may move the result further into the past.
            TargetReach::Recent if !sources.direct.contains(&call.origin) => TargetReach::Unknown,
            reach => reach,
        };
        calls.map(classify).chain(own_row).max().unwrap_or(otherwise)
    };
    lineage.outputs.iter().map(|(name, sources)| (name.clone(), find_reach(sources))).collect()
}

/// Adds the origins from which some origins are computed. Unlike [`ValueSources::transitive`], this leaves out the columns
/// that the determinism rules add to the order of a window.
fn follow_arguments(lineage: &ColumnLineage, direct: &OriginSet) -> OriginSet {
    let mut origins = direct.clone();
    for call in lineage.calls.iter().rev() {
        if origins.contains(&call.origin) {
            origins.extend(&call.inputs);
        }
    }
    origins
}

fn classify_call(call: &CallUse, horizon: u64) -> TargetReach {
    let ascending = call.window.as_ref().filter(|window| window.params.order_by.first().is_none_or(|order| order.asc));
    let Some(call) = ascending else { return TargetReach::Unknown };
    let classify_lag = |rows: &ScalarValue| match rows.to_string().parse::<u64>() {
        Ok(rows) if rows >= horizon => TargetReach::BeforeHorizon,
        Ok(_) => TargetReach::Recent,
        Err(_) => TargetReach::Unknown,
    };
    let frame = &call.params.window_frame;
    match (call.fun.name(), &frame.end_bound) {
        // Without an order, the window may be the other series in the same period.
        _ if call.params.order_by.is_empty() => TargetReach::Recent,
        ("lag", _) => match call.params.args.get(1) {
            None => classify_lag(&ScalarValue::UInt64(Some(1))),
            Some(Expr::Literal(rows, _)) => classify_lag(rows),
            Some(_) => TargetReach::Unknown,
        },
        ("first_value" | "nth_value", _) => TargetReach::Unknown,
        ("lead", _) | (_, WindowFrameBound::Following(_)) => TargetReach::Future,
        (_, WindowFrameBound::CurrentRow) => TargetReach::Recent,
        (_, WindowFrameBound::Preceding(_)) if frame.units == WindowFrameUnits::Range => TargetReach::Unknown,
        (_, WindowFrameBound::Preceding(rows)) => classify_lag(rows),
    }
}
