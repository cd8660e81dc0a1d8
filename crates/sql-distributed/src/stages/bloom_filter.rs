//! Runtime Bloom filters for partitioned joins: the filtered side runs first, and reduces the shuffle of the other side.
//!
//! One task builds the filter from the shuffle output of the *source* side, if that turns out to be small. The stage of
//! the *target* side waits for it, and applies it as its last step.

use std::sync::Arc;

use ballista_core::execution_plans::UnresolvedShuffleExec;
use datafusion::common::{JoinType, Result};
use datafusion::physical_expr::PhysicalExprRef;
use datafusion::physical_expr_common::physical_expr::is_volatile;
use datafusion::physical_plan::empty::EmptyExec;
use datafusion::physical_plan::joins::HashJoinExec;
use datafusion::physical_plan::repartition::RepartitionExec;
use sheaf_sql_core::traversal::TreeTraversal;

use super::adaptive::{find_reader, measure};
use super::graph::{StageGraph, StageOutput};
use super::operators::{PlanRef, project};
use crate::planning::size_estimate::{estimate_rows, is_filtered};
use crate::shuffle::block_sizes::count_blocks;
use crate::summary::{ApplySummaryExec, KeySummary, SummarizeExec, SummaryUse};

/// The smallest target, in estimated rows, that is worth an additional stage.
const MIN_TARGET_ROWS: usize = 50_000;
/// The most keys in a filter, which every task of the target fetches.
const MAX_KEYS: usize = 1 << 23;
/// The most bytes and blocks that one task reads to build a filter, while the target waits.
const MAX_SOURCE_BYTES: usize = 512 << 20;
const MAX_SOURCE_BLOCKS: usize = 1 << 16;

/// Returns the side (0 is left, 1 is right) whose keys may be worth applying to the other side.
pub(super) fn choose_source_side(join: &HashJoinExec) -> Result<Option<usize>> {
    // The target's unmatched rows must not affect the output.
    let sources: &[usize] = match join.join_type() {
        _ if join.on().iter().any(|(left, right)| is_volatile(left) || is_volatile(right)) => &[],
        JoinType::Inner | JoinType::LeftSemi | JoinType::RightSemi => &[0, 1],
        JoinType::Left | JoinType::LeftAnti | JoinType::LeftMark => &[0],
        JoinType::Right | JoinType::RightAnti | JoinType::RightMark => &[1],
        JoinType::Full => &[],
    };
    let sides = [join.left(), join.right()];
    let rows = [estimate_rows(sides[0])?, estimate_rows(sides[1])?];
    let is_useful = |&source: &usize| {
        let target = 1 - source;
        // A source that is not shuffled must be written only for the filter.
        let is_cheap = sides[source].is::<RepartitionExec>() || rows[source] < rows[target];
        is_cheap && sides[target].is::<RepartitionExec>() && rows[target] >= MIN_TARGET_ROWS && is_filtered(sides[source])
    };
    Ok(sources.iter().copied().filter(is_useful).min_by_key(|&source| rows[source]))
}

/// A filter between the stages of a join's two sides.
pub(super) struct PlannedFilter {
    source: usize,
    source_keys: Vec<PhysicalExprRef>,
    target: usize,
    target_keys: Vec<PhysicalExprRef>,
    target_rows: usize,
}

impl PlannedFilter {
    pub(super) fn new(join: &HashJoinExec, source_side: usize, stages: &[usize]) -> Result<Self> {
        let target_side = 1 - source_side;
        let keys = |side: usize| join.on().iter().map(|(left, right)| Arc::clone([left, right][side])).collect::<Vec<_>>();
        Ok(Self {
            source: stages[source_side],
            source_keys: keys(source_side),
            target: stages[target_side],
            target_keys: keys(target_side),
            target_rows: estimate_rows([join.left(), join.right()][target_side])?,
        })
    }

    pub(super) fn add_to(self, graph: &mut StageGraph, build_bytes: usize) -> Result<()> {
        // Another reader needs all rows. With one reader, the source also cannot depend on the target.
        let (source, target) = (&graph.stages[self.source], &graph.stages[self.target]);
        if target.is_reused || shares_only_filter(&source.plan, &target.plan)? {
            return Ok(());
        }
        let max_keys = (self.target_rows / 2).min(build_bytes / size_of::<u64>()).min(MAX_KEYS);
        let keys = project(graph.broadcast(self.source), 0, &self.source_keys)?;
        let filter =
            graph.add(Arc::new(SummarizeExec::new(keys, KeySummary::BloomFilter { keys: max_keys })), StageOutput::Gathered)?;
        graph.stages[filter].adapt(move |plan, _| size_filter(&plan, max_keys));

        let rows = &graph.stages[self.target].plan;
        let keyed = project(Arc::clone(rows), rows.schema().fields().len(), &self.target_keys)?;
        let usage = SummaryUse::BloomFilter { keys: self.target_keys.len() };
        let filtered = ApplySummaryExec::new(graph.broadcast(filter), keyed, usage);
        graph.stages[self.target].plan = Arc::new(filtered);
        Ok(())
    }
}

/// Returns whether the source is filtered only by the keys of a broadcast with which the target is joined too.
fn shares_only_filter(source: &PlanRef, target: &PlanRef) -> Result<bool> {
    let find_stage = |node: &PlanRef| node.downcast_ref::<UnresolvedShuffleExec>().map(|reader| reader.stage_id);
    let reduction = source.downcast_ref::<HashJoinExec>().filter(|join| *join.join_type() == JoinType::RightSemi);
    let Some(keys) = reduction.filter(|join| !is_filtered(join.right())).and_then(|join| find_stage(join.left())) else {
        return Ok(false);
    };
    target.exists(|node| {
        let join =
            node.downcast_ref::<HashJoinExec>().filter(|join| matches!(join.join_type(), JoinType::Inner | JoinType::RightSemi));
        Ok(join.is_some_and(|join| find_stage(join.left()) == Some(keys)))
    })
}

/// Sizes the filter for the measured source, or builds none if the source is too large.
fn size_filter(plan: &PlanRef, max_keys: usize) -> Result<PlanRef> {
    let blocks = &find_reader(plan)?.partition[0];
    let size = measure(blocks)?;
    if size.rows > max_keys || size.bytes > MAX_SOURCE_BYTES || blocks.iter().map(count_blocks).sum::<usize>() > MAX_SOURCE_BLOCKS
    {
        return Ok(Arc::new(EmptyExec::new(plan.schema())));
    }
    Ok(Arc::new(SummarizeExec::new(Arc::clone(plan.children()[0]), KeySummary::BloomFilter { keys: size.rows })))
}
