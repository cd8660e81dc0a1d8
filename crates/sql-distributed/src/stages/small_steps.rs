//! Small steps: a stage that only aggregates, sorts or filters few rows runs as one task.
//!
//! Each task costs the coordinator and a worker more than thousands of rows do.

use ballista_core::execution_plans::{ShuffleReaderExec, UnresolvedShuffleExec};
use datafusion::common::Result;
use datafusion::physical_plan::aggregates::AggregateExec;
use datafusion::physical_plan::sorts::sort::SortExec;

use super::adaptive::{find_reader, measure, regroup};
use super::operators::{PlanRef, is_row_wise, replace_first};
use super::skew::MIN_TASK_ROWS;
use crate::planning::small_broadcasts::calls_function;

/// The largest input of a small step, in bytes. The states of an aggregation may be large.
const MAX_BYTES: usize = 4 << 20;

/// Returns whether a plan reads one stage, and takes a time that its input bounds. A function may take any time.
pub(super) fn is_simple(plan: &PlanRef) -> Result<bool> {
    if plan.is::<ShuffleReaderExec>() || plan.is::<UnresolvedShuffleExec>() {
        return Ok(true);
    }
    let is_cheap = is_row_wise(plan) || plan.is::<AggregateExec>() || plan.is::<SortExec>();
    Ok(is_cheap && !calls_function(plan)? && is_simple(plan.children()[0])?)
}

/// Returns whether a resolved plan is simple, and has a small input.
pub(super) fn is_small(plan: &PlanRef) -> Result<bool> {
    if !is_simple(plan)? {
        return Ok(false);
    }
    let size = measure(find_reader(plan)?.partition.iter().flatten())?;
    Ok(size.rows < MIN_TASK_ROWS && size.bytes <= MAX_BYTES)
}

/// Returns a plan whose reader has all rows in one partition.
pub(super) fn gather(plan: &PlanRef) -> Result<PlanRef> {
    replace_first::<ShuffleReaderExec>(plan, &|reader| regroup(reader, vec![reader.partition.concat()]))
}
