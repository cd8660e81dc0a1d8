//! Ranking functions over all rows, computed from the ranks within [ranges](super::range_sort) and the ranges' sizes.
//!
//! Each call becomes a call with `PARTITION BY offset`, where `offset` is the number of rows in earlier ranges. A
//! projection then turns its result into the global one, with the arithmetic of the window operator.

use std::sync::Arc;

use arrow::datatypes::{DataType, Schema};
use datafusion::common::{Result, ScalarValue, internal_datafusion_err};
use datafusion::functions_window::cume_dist::cume_dist_udwf;
use datafusion::functions_window::rank::rank_udwf;
use datafusion::functions_window::row_number::row_number_udwf;
use datafusion::logical_expr::Operator;
use datafusion::physical_expr::expressions::{BinaryExpr, Literal, case, cast, lit};
use datafusion::physical_expr::{LexOrdering, PhysicalExprRef, PhysicalSortExpr};
use datafusion::physical_plan::InputOrderMode;
use datafusion::physical_plan::projection::ProjectionExec;
use datafusion::physical_plan::sorts::sort::SortExec;
use datafusion::physical_plan::windows::{
    BoundedWindowAggExec, StandardWindowExpr, WindowAggExec, WindowExpr, WindowUDFExpr, create_udwf_window_expr,
};

use super::adaptive::{find_reader, measure, regroup};
use super::operators::{PlanRef, column, project};
use crate::summary::find_partition_labels;

/// A window function whose value follows from a row's position and the number of all rows.
#[derive(Debug, Clone, Copy)]
enum RankingFunction {
    RowNumber,
    Rank,
    PercentRank,
    CumulativeDistribution,
    /// `ntile` with a positive number of tiles.
    Tile(u64),
}

/// The columns and the constant from which a global rank is computed.
struct RangeSizes {
    /// The number of rows in earlier ranges.
    offset: PhysicalExprRef,
    /// The number of rows in the row's own range.
    size: PhysicalExprRef,
    total: u64,
}

/// Returns the calls of a window operator, or `None` for another operator.
pub(super) fn list_window_calls(node: &PlanRef) -> Option<&[Arc<dyn WindowExpr>]> {
    let bounded = node.downcast_ref::<BoundedWindowAggExec>().map(BoundedWindowAggExec::window_expr);
    bounded.or(node.downcast_ref::<WindowAggExec>().map(WindowAggExec::window_expr))
}

/// Returns whether a call can be computed in ranges.
pub(super) fn is_global_ranking(call: &Arc<dyn WindowExpr>) -> bool {
    call.partition_by().is_empty() && RankingFunction::classify(call).is_some()
}

/// Rewrites a window operator whose input is a merge of the ranges, which are sorted by `order`.
pub(super) fn rank_within_ranges(window: &PlanRef, order: &LexOrdering) -> Result<PlanRef> {
    let merged = window.children()[0];
    let reader = find_reader(merged)?;
    let mut offsets = Vec::new();
    let mut sizes = Vec::new();
    let mut total = 0;
    for (label, blocks) in find_partition_labels(reader.partition.len())?.into_iter().zip(&reader.partition) {
        let rows = measure(blocks)?.rows as u64;
        offsets.push((lit(label), lit(total)));
        sizes.push((lit(label), lit(rows)));
        total += rows;
    }

    let calls = list_window_calls(window).unwrap_or_default();
    let functions: Option<Vec<_>> = calls.iter().map(RankingFunction::classify).collect();
    let functions =
        functions.ok_or_else(|| internal_datafusion_err!("a window over ranges has a function that is no ranking"))?;
    // Only the distribution needs the size of its range, and therefore an operator that sees the whole range.
    let needs_size = functions.iter().any(|function| matches!(function, RankingFunction::CumulativeDistribution));

    let columns = merged.schema().fields().len();
    let labeled = regroup(reader, reader.partition.clone())?;
    let look_up = |values| case(Some(column(&labeled, columns)), values, Some(lit(0_u64)));
    let added = if needs_size { vec![look_up(offsets)?, look_up(sizes)?] } else { vec![look_up(offsets)?] };
    let input = project(labeled, columns, &added)?;
    let sizes = RangeSizes { offset: column(&input, columns), size: column(&input, columns + added.len() - 1), total };

    let mut range_order = LexOrdering::from([PhysicalSortExpr::new_default(Arc::clone(&sizes.offset))]);
    range_order.extend(order.iter().cloned());
    let local_calls = calls.iter().zip(&functions).map(|(call, function)| function.call_in_range(call, &sizes, &input.schema()));
    let local_calls = local_calls.collect::<Result<Vec<_>>>()?;
    let sorted = Arc::new(SortExec::new(range_order, input).with_preserve_partitioning(true));
    let ranked: PlanRef = match needs_size {
        true => Arc::new(WindowAggExec::try_new(local_calls, sorted, /* can_repartition */ true)?),
        false => {
            Arc::new(BoundedWindowAggExec::try_new(local_calls, sorted, InputOrderMode::Sorted, /* can_repartition */ true)?)
        }
    };

    let mut values: Vec<PhysicalExprRef> = (0..columns).map(|index| column(&ranked, index)).collect();
    for (function, index) in functions.iter().zip(columns + added.len()..) {
        values.push(function.to_global(column(&ranked, index), &sizes, &ranked.schema())?);
    }
    let schema = window.schema();
    let names = schema.fields().iter().map(|field| field.name().clone());
    Ok(Arc::new(ProjectionExec::try_new(values.into_iter().zip(names).collect::<Vec<_>>(), ranked)?))
}

impl RankingFunction {
    fn classify(call: &Arc<dyn WindowExpr>) -> Option<Self> {
        let standard = call.as_any().downcast_ref::<StandardWindowExpr>()?;
        let function = standard.get_standard_func_expr().as_any().downcast_ref::<WindowUDFExpr>()?;
        Some(match function.fun().name() {
            "row_number" => Self::RowNumber,
            "rank" => Self::Rank,
            "percent_rank" => Self::PercentRank,
            "cume_dist" => Self::CumulativeDistribution,
            "ntile" => match function.args().first()?.downcast_ref::<Literal>()?.value().cast_to(&DataType::Int64) {
                Ok(ScalarValue::Int64(Some(tiles @ 1..))) => Self::Tile(tiles as u64),
                _ => return None,
            },
            _ => return None,
        })
    }

    /// Returns the call that runs within each range.
    fn call_in_range(self, call: &Arc<dyn WindowExpr>, sizes: &RangeSizes, input: &Schema) -> Result<Arc<dyn WindowExpr>> {
        let function = match self {
            Self::RowNumber | Self::Tile(_) => row_number_udwf(),
            Self::Rank | Self::PercentRank => rank_udwf(),
            Self::CumulativeDistribution => cume_dist_udwf(),
        };
        let function = create_udwf_window_expr(&function, &[], input, call.name().to_owned(), /* ignore_nulls */ false)?;
        let partition_by = std::slice::from_ref(&sizes.offset);
        Ok(Arc::new(StandardWindowExpr::new(function, partition_by, call.order_by(), Arc::clone(call.get_window_frame()))))
    }

    /// Returns the global value, given the result of [`Self::call_in_range`].
    fn to_global(self, local: PhysicalExprRef, sizes: &RangeSizes, schema: &Schema) -> Result<PhysicalExprRef> {
        use Operator::{Divide, Lt, Minus, Multiply, Plus};
        let to_float = |value| cast(value, schema, DataType::Float64);
        let add_offset = |value| apply(value, Plus, Arc::clone(&sizes.offset));
        Ok(match self {
            Self::RowNumber | Self::Rank => add_offset(local),
            Self::PercentRank => {
                let earlier_rows = apply(add_offset(local), Minus, lit(1_u64));
                apply(to_float(earlier_rows)?, Divide, lit(sizes.total.saturating_sub(1).max(1) as f64))
            }
            Self::CumulativeDistribution => {
                // Rounding restores the number of rows exactly.
                let rows = apply(apply(local, Multiply, to_float(Arc::clone(&sizes.size))?), Plus, lit(0.5));
                apply(to_float(add_offset(cast(rows, schema, DataType::UInt64)?))?, Divide, lit(sizes.total as f64))
            }
            Self::Tile(tiles) => {
                // The first tiles have one row more than the others.
                let tile_rows = sizes.total / tiles;
                let large_tiles = sizes.total % tiles;
                let row = apply(add_offset(local), Minus, lit(1_u64));
                let is_in_large_tile = apply(Arc::clone(&row), Lt, lit(large_tiles * (tile_rows + 1)));
                let large_tile = apply(Arc::clone(&row), Divide, lit(tile_rows + 1));
                let small_tile = apply(apply(row, Minus, lit(large_tiles)), Divide, lit(tile_rows.max(1)));
                apply(case(None, vec![(is_in_large_tile, large_tile)], Some(small_tile))?, Plus, lit(1_u64))
            }
        })
    }
}

fn apply(left: PhysicalExprRef, operator: Operator, right: PhysicalExprRef) -> PhysicalExprRef {
    Arc::new(BinaryExpr::new(left, operator, right))
}
