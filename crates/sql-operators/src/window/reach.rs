//! The reach of window frames: how far the calls of a window look beyond a range of its rows.

use std::sync::Arc;

use arrow::array::RecordBatch;
use arrow::compute::SortOptions;
use datafusion::common::Result;
use datafusion::physical_expr::PhysicalExpr;

use super::calls::{AggregateMethod, WindowCall, WindowFunction, WindowSpec};
use super::column_groups::ColumnGroup;
use super::frames::{FrameEdge, decode_positions};
use super::positional::Ranking;

/// The most rows that a frame may have before or after its row. They are held in memory without a reservation.
const MAX_ROWS: usize = 10_000;

#[derive(Debug, Clone, Default)]
pub(super) struct FrameReach {
    pub(super) preceding_rows: usize,
    pub(super) following_rows: usize,
    /// The largest offset of a `RANGE` frame, in positions.
    pub(super) distance: i128,
    /// The `ORDER BY` key, if there is such an offset.
    order: Option<(Arc<dyn PhysicalExpr>, SortOptions)>,
    /// The indices of the calls that aggregate all rows from the start of their partition.
    pub(super) running_calls: Vec<usize>,
    pub(super) has_only_rankings: bool,
}

impl FrameReach {
    /// Returns `None` unless all calls need only nearby rows, and a small state of the earlier ones.
    pub(super) fn find(windows: &WindowSpec) -> Option<Self> {
        // One row is needed to carry the state.
        let mut reach = Self { preceding_rows: 1, has_only_rankings: true, ..Self::default() };
        for (index, call) in windows.calls.iter().enumerate() {
            reach.add_call(index, call, windows)?;
        }
        Some(reach).filter(|reach| windows.can_skip_rows() && reach.preceding_rows.max(reach.following_rows) <= MAX_ROWS)
    }

    fn add_call(&mut self, index: usize, call: &WindowCall, windows: &WindowSpec) -> Option<()> {
        if let WindowFunction::Ranking { ranking, .. } = &call.function {
            // Only the size of a partition with all rows is known.
            let is_known = *ranking == Ranking::Rank || windows.partition_by.is_empty();
            return is_known.then_some(());
        }
        self.has_only_rankings = false;
        let frame = &windows.frames[call.frame];
        let rows_after_frame = self.add_edge(&frame.end, windows)?;
        if frame.start != FrameEdge::Unbounded {
            return self.add_edge(&frame.start, windows).map(drop);
        }

        match &call.function {
            WindowFunction::Value(choice) if choice.position < 0 && !choice.ignores_nulls => {
                let rows = rows_after_frame.saturating_add(choice.position.unsigned_abs() as usize);
                self.preceding_rows = self.preceding_rows.max(rows);
            }
            WindowFunction::MinMax { .. } => self.running_calls.push(index),
            WindowFunction::Incremental(aggregate)
                if !aggregate.expr.is_distinct()
                    && matches!(
                        aggregate.method,
                        AggregateMethod::Count | AggregateMethod::IntegerSum | AggregateMethod::Exact(_)
                    ) =>
            {
                self.running_calls.push(index);
            }
            _ => return None,
        }
        Some(())
    }

    /// Returns the number of rows by which the edge precedes its row.
    fn add_edge(&mut self, edge: &FrameEdge, windows: &WindowSpec) -> Option<usize> {
        match edge {
            FrameEdge::Rows(rows @ ..0) => {
                self.preceding_rows = self.preceding_rows.max(rows.unsigned_abs() as usize);
                return Some(rows.unsigned_abs() as usize);
            }
            FrameEdge::Rows(rows) => self.following_rows = self.following_rows.max(*rows as usize),
            // Peers are in the same range.
            FrameEdge::Position { offset: 0, .. } => {}
            FrameEdge::Position { group, offset: offset @ ..0, options } => {
                let ColumnGroup::Values(keys) = &windows.groups[*group] else { return None };
                self.order = Some((Arc::clone(&keys[0]), *options));
                self.distance = self.distance.max(-i128::from(*offset));
            }
            FrameEdge::Unbounded | FrameEdge::Position { .. } | FrameEdge::Value { .. } => return None,
        }
        Some(0)
    }

    /// Returns the position of each row, if a frame has a `RANGE` offset.
    pub(super) fn find_positions(&self, rows: &RecordBatch) -> Result<Option<Vec<i128>>> {
        let Some((key, options)) = &self.order else { return Ok(None) };
        decode_positions(&key.evaluate(rows)?.into_array(rows.num_rows())?, *options).map(Some)
    }
}
