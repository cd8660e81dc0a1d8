//! Boosting and forests over sparse features. This algorithm has its own steps for the bin sample and for histograms,
//! and delegates all other steps to [`TreeBoosting`]. The coordinator merges the histograms and searches the splits.
//!
//! Histogram sizes are counted in cells ([`SparseCell`]), each of which holds the sums of one class in one bin of one
//! feature. A node query asks for the best splits of a root or of two siblings.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};
use sheaf_errors::LearnError;
use sheaf_learn_core::algorithm::{AlgorithmProgress, DistributedAlgorithm, MergeStrategy, ProgressMetric};
use sheaf_learn_core::program::{DistributedProgram, ErasedAlgorithm};
use sheaf_learn_core::shard::{DataSplit, EncodedShard};
use sheaf_learn_core::spill::{SectionReader, StateSection};
use sheaf_numeric::partial::MergeablePartial;

use super::columns::{EntrySample, count_entries, sample_threshold};
use super::search::NodeSearch;
use crate::growth::batch::TreeBatch;
use crate::growth::feature_partitions::{NodeQuery, SplitContext};
use crate::growth::partial::TreePartial;
use crate::growth::step_input::{BoostingBroadcast, BoostingStepInput, PartialTree};
use crate::histogram::sparse_histogram::{SparseCell, SparseHistogram};
use crate::training::boosting::{BoostingState, FittedTrees, TreeBoosting};
use crate::training::shard_state::TreeShardState;

/// The estimated number of cells at which a step takes no further nodes.
const MAX_STEP_CELLS: u64 = 1 << 20;
/// The maximum number of cells that the coordinator caches for histogram subtraction.
const MAX_CACHED_CELLS: u64 = 1 << 22;

/// Returns the distributed algorithm that fits these trees to dense or sparse features.
pub fn create_program(boosting: TreeBoosting) -> Box<dyn DistributedProgram> {
    if boosting.schema.is_sparse() {
        Box::new(ErasedAlgorithm(SparseBoosting(boosting)))
    } else {
        Box::new(ErasedAlgorithm(boosting))
    }
}

/// Wraps [`TreeBoosting`] for a schema with sparse features.
struct SparseBoosting(TreeBoosting);

/// The histograms of nodes that may still be split, by tree and node.
type HistogramCache = BTreeMap<(u32, u32), SparseHistogram>;

/// The coordinator's training state.
#[derive(Default, Serialize, Deserialize)]
struct SparseState {
    boosting: BoostingState,
    /// Without a node's cached histogram, the workers must build the histograms of both of its children instead of one.
    /// The resulting trees are the same.
    #[serde(skip)]
    cache: HistogramCache,
}

/// The partial result of a step.
#[derive(Serialize, Deserialize)]
enum SparsePartial {
    /// The partial of a step that does not depend on how features are stored.
    Common(Box<TreePartial>),
    /// The sampled entries from which the bins are computed.
    Sample(EntrySample),
    /// The histograms of the requested nodes, tree by tree.
    Histograms(Vec<SparseHistogram>),
}

/// A node query of the next step.
struct PlannedNodeQuery {
    query: NodeQuery,
    /// The number of its leading nodes whose histograms the workers build.
    histogram_count: usize,
}

fn unexpected_partial() -> LearnError {
    LearnError::Data("the histograms or samples of a step do not match its request".into())
}

impl SparsePartial {
    fn from_error(error: &LearnError) -> Self {
        Self::Common(Box::new(TreePartial::Error(error.to_string())))
    }

    fn is_error(&self) -> bool {
        matches!(self, Self::Common(partial) if matches!(**partial, TreePartial::Error(_)))
    }
}

impl MergeablePartial for SparsePartial {
    fn merge(&mut self, right: Self) {
        match (&mut *self, right) {
            (Self::Common(left), Self::Common(right)) => left.merge(*right),
            (Self::Sample(left), Self::Sample(right)) => left.merge(right),
            (Self::Histograms(left), Self::Histograms(right)) if left.len() == right.len() => {
                left.iter_mut().zip(right).for_each(|(left, right)| left.merge(right));
            }
            // An error takes precedence over any other partial result.
            (left, _) if left.is_error() => {}
            (left, right) if right.is_error() => *left = right,
            (left, _) => *left = Self::from_error(&unexpected_partial()),
        }
    }
}

impl SparseBoosting {
    /// Returns the node queries of the next step for the leading trees of a batch. The limits never change a tree.
    fn plan_step(&self, state: &SparseState, batch: &TreeBatch) -> Vec<Vec<PlannedNodeQuery>> {
        let (rows, entries) = state.boosting.statistics.as_ref().map_or((0, 0), |stats| (stats.rows, count_entries(stats)));
        let columns = state.boosting.init.as_ref().and_then(|init| init.bins.sparse.as_ref());
        // A root histogram has at most one cell per entry, and at most one per bin and class.
        let root_cells =
            entries.min(columns.map_or(0, |columns| columns.bin_count) * self.0.settings.classes_per_tree as u64).max(1);
        let entries_per_row = entries.div_ceil(rows.max(1));
        // Only as many trees grow at a time as the cache can serve.
        let (mut trees_left, mut cells) = ((MAX_CACHED_CELLS / root_cells).max(1), 0);
        let mut plan = Vec::new();
        for tree in batch.trees() {
            let mut queries = Vec::new();
            for query in (0..tree.pending_count()).map(|index| tree.node_query(index)) {
                if cells >= MAX_STEP_CELLS {
                    break;
                }
                let is_cached = query.parent.is_some_and(|parent| state.cache.contains_key(&(tree.tree, parent.node)));
                let histogram_count = if is_cached { 1 } else { query.nodes.len() };
                for open_node in &query.nodes[..histogram_count] {
                    cells += if open_node.depth == 0 {
                        root_cells
                    } else {
                        root_cells.min(open_node.rows.saturating_mul(entries_per_row))
                    };
                }
                queries.push(PlannedNodeQuery { query, histogram_count });
            }
            plan.push(queries);
            trees_left -= u64::from(tree.pending_count() > 0);
            if trees_left == 0 {
                break;
            }
        }
        plan
    }

    /// Searches the splits of the nodes in a step, and grows their trees.
    fn apply_histograms(
        &self,
        state: &mut SparseState,
        histograms: Vec<SparseHistogram>,
    ) -> Result<AlgorithmProgress, LearnError> {
        let plan = self.plan_step(state, state.boosting.active_batch.as_ref().ok_or_else(unexpected_partial)?);
        if plan.iter().flatten().map(|planned| planned.histogram_count).sum::<usize>() != histograms.len() {
            return Err(unexpected_partial());
        }
        let (cache, mut histograms) = (&mut state.cache, histograms.into_iter());
        let grow = |batch: &mut TreeBatch, context: SplitContext<'_>| -> Result<(), LearnError> {
            let columns = context.bins.sparse.as_ref().ok_or_else(unexpected_partial)?;
            for (tree, queries) in batch.trees_mut().iter_mut().zip(&plan).filter(|(_, queries)| !queries.is_empty()) {
                for PlannedNodeQuery { query, histogram_count } in queries {
                    let mut node_histograms: Vec<SparseHistogram> = histograms.by_ref().take(*histogram_count).collect();
                    // The larger sibling is the parent minus the smaller one.
                    if let Some(mut parent) = query.parent.and_then(|parent| cache.remove(&(tree.tree, parent.node))) {
                        parent.subtract(&node_histograms[0]);
                        node_histograms.push(parent);
                    }
                    for (open_node, histogram) in query.nodes.iter().zip(node_histograms) {
                        tree.record_results(vec![NodeSearch::new(context, columns, query, open_node).evaluate(&histogram)]);
                        cache.insert((tree.tree, open_node.node), histogram);
                    }
                }
                tree.complete_queries(context, &mut [], queries.len());
                let parents: BTreeSet<u32> = tree.list_possible_parents().collect();
                cache.retain(|(tree_index, node), _| *tree_index != tree.tree || parents.contains(node));
            }
            Ok(())
        };
        let progress = self.0.grow(&mut state.boosting, grow)?;
        // Evict the histograms that do not fit into the cache.
        let mut budget = MAX_CACHED_CELLS;
        state.cache.retain(|_, histogram| {
            let remaining = budget.checked_sub(histogram.cells().len() as u64);
            budget = remaining.unwrap_or(budget);
            remaining.is_some()
        });
        Ok(progress)
    }
}

impl DistributedAlgorithm for SparseBoosting {
    type State = SparseState;
    type StepInput = BoostingStepInput;
    type BroadcastVariable = BoostingBroadcast;
    type ShardState = TreeShardState;
    type Partial = SparsePartial;
    type Output = FittedTrees;

    fn start(&self) -> Result<SparseState, LearnError> {
        Ok(SparseState { boosting: self.0.start()?, cache: HistogramCache::new() })
    }

    fn merge_strategy(&self) -> MergeStrategy {
        MergeStrategy::Sum
    }

    fn step_input(&self, state: &SparseState) -> BoostingStepInput {
        let Some(batch) = state.boosting.active_batch.as_ref().filter(|batch| !batch.is_grown()) else {
            let mut input = self.0.step_input(&state.boosting);
            if let (BoostingStepInput::Sample { threshold, .. }, Some(stats)) = (&mut input, &state.boosting.statistics) {
                *threshold = sample_threshold(stats);
            }
            return input;
        };
        let mut partial_trees = Vec::new();
        for (tree, queries) in batch.trees().iter().zip(self.plan_step(state, batch)) {
            let requested_nodes = queries.iter().flat_map(|planned| &planned.query.nodes[..planned.histogram_count]);
            let nodes: Vec<u32> = requested_nodes.map(|open_node| open_node.node).collect();
            if !nodes.is_empty() {
                partial_trees.push(PartialTree {
                    tree: tree.tree,
                    scale: tree.scale,
                    splits: tree.splits.clone(),
                    nodes,
                    subtree_roots: Vec::new(),
                });
            }
        }
        let columns = state.boosting.init.as_ref().map_or(0, |init| init.bins.features.len());
        BoostingStepInput::Histograms { range: [0, columns as u32], partial_trees }
    }

    fn broadcast_variable(&self, state: &SparseState, index: usize) -> Option<BoostingBroadcast> {
        self.0.broadcast_variable(&state.boosting, index)
    }

    fn advance_shard_state(
        &self,
        input: &BoostingStepInput,
        broadcasts: &[BoostingBroadcast],
        shard: &EncodedShard,
        shard_state: &mut TreeShardState,
    ) {
        self.0.advance_shard_state(input, broadcasts, shard, shard_state);
    }

    fn reads_columns(&self, input: &BoostingStepInput, shard_state: &TreeShardState) -> bool {
        self.0.reads_columns(input, shard_state)
    }

    fn shard_state_bytes(&self, shard_state: &TreeShardState) -> usize {
        self.0.shard_state_bytes(shard_state)
    }

    fn save_shard_state<'l>(&self, shard_state: &'l TreeShardState) -> Option<Vec<StateSection<'l>>> {
        self.0.save_shard_state(shard_state)
    }

    fn load_shard_state(&self, sections: &mut SectionReader<'_>) -> Result<TreeShardState, LearnError> {
        self.0.load_shard_state(sections)
    }

    fn estimate_total_bytes(&self, input: &BoostingStepInput) -> usize {
        // The last node of a step may exceed the limit, and a merge holds both of its inputs.
        if matches!(input, BoostingStepInput::Histograms { .. }) {
            2 * MAX_STEP_CELLS as usize * size_of::<SparseCell>()
        } else {
            0
        }
    }

    fn partial(
        &self,
        input: &BoostingStepInput,
        broadcasts: &[BoostingBroadcast],
        shard: &EncodedShard,
        shard_state: &TreeShardState,
    ) -> Option<SparsePartial> {
        // Skip a shard that has neither training nor validation rows.
        if shard.range(DataSplit::Validation).end == 0 {
            return None;
        }
        let settings = &self.0.settings;
        let result = match (input, &shard_state.error) {
            (BoostingStepInput::Sample { threshold, .. }, None) => {
                EntrySample::from_shard(&self.0.schema, shard, settings.seed, *threshold).map(SparsePartial::Sample)
            }
            (BoostingStepInput::Histograms { partial_trees, .. }, None) => {
                let histograms = shard_state.build_sparse_histograms(settings.classes_per_tree, shard, partial_trees);
                histograms.map(SparsePartial::Histograms).ok_or_else(unexpected_partial)
            }
            _ => {
                return self
                    .0
                    .partial(input, broadcasts, shard, shard_state)
                    .map(|partial| SparsePartial::Common(Box::new(partial)));
            }
        };
        Some(result.unwrap_or_else(|error| SparsePartial::from_error(&error)))
    }

    fn update(&self, state: &mut SparseState, total: Option<SparsePartial>) -> Result<AlgorithmProgress, LearnError> {
        match total {
            None => self.0.update(&mut state.boosting, None),
            Some(SparsePartial::Common(partial)) => self.0.update(&mut state.boosting, Some(*partial)),
            Some(SparsePartial::Sample(sample)) if state.boosting.init.is_none() => {
                let bins = sample.into_bins(&self.0.settings, self.0.schema.width() as u32);
                self.0.initialize_with_bins(&mut state.boosting, bins)?;
                Ok(AlgorithmProgress::Continue)
            }
            Some(SparsePartial::Sample(_)) => Err(unexpected_partial()),
            Some(SparsePartial::Histograms(histograms)) => self.apply_histograms(state, histograms),
        }
    }

    fn report(&self, state: &SparseState) -> Vec<ProgressMetric> {
        self.0.report(&state.boosting)
    }

    fn finish(&self, state: SparseState) -> Result<FittedTrees, LearnError> {
        self.0.finish(state.boosting)
    }
}
