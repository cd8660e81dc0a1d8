//! Incremental score cache for a binned shard, and the gradients and losses computed from it.
//!
//! A worker keeps one [`ScoredShard`] per shard between training steps, and adds each finished tree to the scores once.
//! Scores and gradients are in output-major order: all rows of the first output (class), then all rows of the next.
//! Under memory pressure, the state is spilled to disk as a list of arrays, called sections.

use std::ops::Range;

use serde::{Deserialize, Serialize};
use sheaf_errors::LearnError;
use sheaf_learn_core::shard::{DataSplit, EncodedSchema, EncodedShard};
use sheaf_learn_core::spill::{SectionReader, StateSection};
use sheaf_numeric::simd::{SimdLevel, prefetch_slice};

use crate::binning::bins::BinMappers;
use crate::dropout::DroppedTrees;
use crate::growth::active_trees::{ActiveTrees, ActiveTreesHeader};
use crate::growth::partial::GradientStatistics;
use crate::growth::step_context::TreeStepContext;
use crate::growth::step_input::{BoostingInit, PartialTree};
use crate::histogram::binned_traversal;
use crate::histogram::bundled_bins::BundledBins;
use crate::histogram::layout::BinnedShard;
use crate::histogram::partition::RowPartition;
use crate::histogram::sparse_layout::SparseBins;
use crate::loss::dataset_statistics::is_valid_row;
use crate::loss::exact_sum::ExactSum;
use crate::loss::gradients::{GradientInputs, GradientSummary, RowGradient, compute_gradients};
use crate::loss::ranking_gradients::{NO_QUERY, RankingRows, compute_ranking_gradients};
use crate::model::TreeModel;
use crate::model::binned_tree::BinnedTree;
use crate::model::simd_traversal::SimdTree;

/// A binned shard with its current scores, gradients and row partitions.
#[derive(Debug)]
pub(crate) struct ScoredShard {
    pub(crate) binned: BinnedShard,
    /// The number of trees included in `scores`.
    trees: usize,
    /// The raw scores of the training and validation rows, in output-major order.
    scores: Vec<f64>,
    /// The scores of the warm-start model, if any.
    warm_start_scores: Option<Vec<f64>>,
    /// For DART, a round and the contribution of its dropped trees to the scores.
    dropped_scores: Option<(usize, Vec<f64>)>,
    /// The gradients of the training rows, in output-major order.
    pub(crate) gradients: Vec<RowGradient>,
    /// The number of trees for which `gradients` was computed, and the resulting statistics.
    pub(crate) gradient_stats: Option<(usize, GradientStatistics)>,
    /// The trees that are being grown.
    pub(crate) active_trees: ActiveTrees,
}

/// The parts of a spilled [`ScoredShard`] that are not arrays. The `serde` names are the fields' former names.
#[derive(Serialize, Deserialize)]
struct ScoredHeader {
    rows: usize,
    features: usize,
    is_sparse: bool,
    is_bundled: bool,
    trees: usize,
    #[serde(rename = "has_earlier")]
    has_warm_start: bool,
    /// The round of the saved `dropped_scores`, if there are any.
    #[serde(rename = "lost_round")]
    dropout_round: Option<usize>,
    #[serde(rename = "sloped")]
    gradient_stats: Option<(usize, GradientStatistics)>,
    #[serde(rename = "bench")]
    active_trees: ActiveTreesHeader,
}

impl ScoredShard {
    /// Creates the state before the first tree.
    pub(crate) fn new(binned: BinnedShard, context: TreeStepContext<'_>, shard: &EncodedShard) -> Result<Self, LearnError> {
        let warm_start_scores =
            context.settings.warm_start.as_ref().map(|model| model_scores(model, context.schema, shard, binned.rows()));
        let scores = match &warm_start_scores {
            Some(scores) => scores.clone(),
            None => initial_scores(context.init()?, shard, binned.rows()),
        };
        let (gradients, active_trees) = (Vec::new(), ActiveTrees::default());
        Ok(Self {
            binned,
            trees: 0,
            scores,
            warm_start_scores,
            dropped_scores: None,
            gradients,
            gradient_stats: None,
            active_trees,
        })
    }

    /// Returns the heap size in bytes.
    pub(crate) fn bytes(&self) -> usize {
        let optional_score_count = self.warm_start_scores.as_ref().map_or(0, Vec::len)
            + self.dropped_scores.as_ref().map_or(0, |(_, dropped)| dropped.len());
        self.binned.bytes() + (self.scores.len() + optional_score_count + self.gradients.len()) * 8 + self.active_trees.bytes()
    }

    /// Returns the sections to spill: the bins, which never change, then the arrays that change once per tree, and last
    /// the row partitions, which change with every split.
    pub(crate) fn save(&self) -> Vec<StateSection<'_>> {
        let mut sections = self.binned.bundle().map(BundledBins::save).unwrap_or_default();
        sections.extend(self.binned.sparse().map(|sparse| StateSection::constant(sparse.entries())));
        sections.extend(self.binned.columns().map(StateSection::constant));
        sections.extend(self.warm_start_scores.as_deref().map(StateSection::constant));
        sections.extend([StateSection::array(&self.scores), StateSection::array(&self.gradients)]);
        sections.extend(self.dropped_scores.as_ref().map(|(_, dropped_scores)| StateSection::array(dropped_scores)));
        let header = ScoredHeader {
            rows: self.binned.rows(),
            features: self.binned.features(),
            is_sparse: self.binned.sparse().is_some(),
            is_bundled: self.binned.bundle().is_some(),
            trees: self.trees,
            has_warm_start: self.warm_start_scores.is_some(),
            dropout_round: self.dropped_scores.as_ref().map(|(round, _)| *round),
            gradient_stats: self.gradient_stats.clone(),
            active_trees: self.active_trees.save(&mut sections),
        };
        sections.push(StateSection::header(&header));
        sections
    }

    /// Restores the state from the sections of [`ScoredShard::save`].
    pub(crate) fn load(sections: &mut SectionReader<'_>) -> Result<Self, LearnError> {
        let ScoredHeader {
            rows,
            features,
            is_sparse,
            is_bundled,
            trees,
            has_warm_start,
            dropout_round,
            gradient_stats,
            active_trees,
        } = sections.header()?;
        let binned = match is_sparse {
            true => BinnedShard::from_sparse(rows, SparseBins::from_entries(rows, sections.array()?)),
            false if is_bundled => BinnedShard::from_columns(rows, features, BundledBins::load_columns(rows, sections)?),
            false => BinnedShard::from_columns(rows, features, sections.array()?),
        };
        let warm_start_scores = has_warm_start.then(|| sections.array()).transpose()?;
        let (scores, gradients) = (sections.array()?, sections.array()?);
        let dropped_scores =
            dropout_round.map(|round| sections.array().map(|dropped_scores| (round, dropped_scores))).transpose()?;
        Ok(Self {
            binned,
            trees,
            scores,
            warm_start_scores,
            dropped_scores,
            gradients,
            gradient_stats,
            active_trees: ActiveTrees::load(active_trees, sections)?,
        })
    }

    /// Returns a row's score, excluding the trees that DART drops in the current round.
    pub(crate) fn score_after_dropout(&self, output: usize, row: usize) -> f64 {
        let index = output * self.binned.rows() + row;
        self.scores[index] - self.dropped_scores.as_ref().map_or(0.0, |(_, dropped)| dropped[index])
    }

    /// Computes the gradients and losses of the first `trees` trees, unless they are up to date.
    pub(crate) fn advance_to_gradients(
        &mut self,
        context: TreeStepContext<'_>,
        shard: &EncodedShard,
        trees: usize,
    ) -> Result<(), LearnError> {
        if self.gradient_stats.as_ref().is_some_and(|(computed_trees, _)| *computed_trees == trees) {
            return Ok(());
        }
        self.advance_scores(context, shard, trees)?;
        self.update_gradients(context, shard)
    }

    /// Brings the row partitions of the growing trees up to date with their splits.
    pub(crate) fn advance_to_splits(
        &mut self,
        context: TreeStepContext<'_>,
        shard: &EncodedShard,
        partial_trees: &[PartialTree],
    ) -> Result<(), LearnError> {
        let outputs = context.objective.outputs();
        let Some(first_tree) = partial_trees.first() else { return Ok(()) };
        // The trees of a forest are independent, so they all use the initial gradients.
        let preceding_trees = if context.settings.forest { 0 } else { first_tree.tree as usize / outputs * outputs };
        self.advance_to_gradients(context, shard, preceding_trees)?;
        let finished_trees = context.finished_trees();
        if !context.settings.forest {
            // Add the finished trees of this round to the scores while their row partitions are still available.
            while self.trees < finished_trees && self.active_trees.get(self.trees).is_some() {
                self.add_next_tree(context, shard)?;
            }
        }
        self.active_trees.drop_before(finished_trees);
        self.active_trees.advance(context, shard, (&context.init()?.bins, &self.binned), &self.gradients, partial_trees);
        Ok(())
    }

    /// Updates the scores to include exactly `trees` trees, restarting from the base scores if they already include
    /// more.
    fn advance_scores(&mut self, context: TreeStepContext<'_>, shard: &EncodedShard, trees: usize) -> Result<(), LearnError> {
        let (init, outputs) = (context.init()?, context.objective.outputs());
        if self.trees > trees {
            self.scores = match &self.warm_start_scores {
                Some(scores) => scores.clone(),
                None => initial_scores(init, shard, self.binned.rows()),
            };
            (self.trees, self.gradient_stats, self.dropped_scores) = (0, None, None);
            self.active_trees.clear();
        }
        while self.trees < trees {
            let tree = context.tree(self.trees)?;
            // A forest averages its trees, so each contributes with a factor of 1 / the number of rounds.
            if context.settings.forest {
                self.active_trees.clear();
                let (factor, output) = (1.0 / (trees / outputs) as f64, self.trees % outputs);
                let rows = self.binned.rows();
                ScoreUpdater::new(context, tree, factor)?.add(&self.binned, 0, &mut self.scores[output * rows..][..rows]);
                self.trees += 1;
            } else {
                self.add_next_tree(context, shard)?;
            }
        }
        Ok(())
    }

    /// Adds the next finished tree to the scores. At the first tree of a DART round, it also scales down the dropped
    /// trees.
    fn add_next_tree(&mut self, context: TreeStepContext<'_>, shard: &EncodedShard) -> Result<(), LearnError> {
        let outputs = context.objective.outputs();
        let dropped = context.dropped(self.trees / outputs);
        if let (Some(dropped), true) = (dropped, self.trees.is_multiple_of(outputs)) {
            self.compute_dropped_scores(context)?;
            let (new_weight, dropped_scores) =
                (dropped.new_tree_weight(), self.dropped_scores.iter().flat_map(|(_, dropped_scores)| dropped_scores));
            self.scores.iter_mut().zip(dropped_scores).for_each(|(score, dropped_scores)| *score -= dropped_scores * new_weight);
        }
        let weight = dropped.map_or(1.0, DroppedTrees::new_tree_weight);
        self.add_leaf_values(context, shard, weight)?;
        self.trees += 1;
        Ok(())
    }

    /// Computes the contribution of the trees that the next round drops, once per round.
    fn compute_dropped_scores(&mut self, context: TreeStepContext<'_>) -> Result<(), LearnError> {
        let outputs = context.objective.outputs();
        let round = self.trees / outputs;
        let Some(dropped) = context.dropped(round) else {
            self.dropped_scores = None;
            return Ok(());
        };
        if self.dropped_scores.as_ref().is_some_and(|(cached_round, _)| *cached_round == round) {
            return Ok(());
        }
        let rows = self.binned.rows();
        let mut dropped_scores = vec![0.0; self.scores.len()];
        for &(round, weight) in &dropped.trees {
            for (output, out) in dropped_scores.chunks_mut(rows.max(1)).enumerate() {
                let tree = context.tree(round as usize * outputs + output)?;
                ScoreUpdater::new(context, tree, weight)?.add(&self.binned, 0, out);
            }
        }
        self.dropped_scores = Some((round, dropped_scores));
        Ok(())
    }

    /// Adds the leaf values of the next finished tree, multiplied by `weight`, to the scores. It uses the tree's row
    /// partition if that is available and SIMD traversal would not be faster.
    fn add_leaf_values(&mut self, context: TreeStepContext<'_>, shard: &EncodedShard, weight: f64) -> Result<(), LearnError> {
        let (tree, rows) = (context.tree(self.trees)?, self.binned.rows());
        let updater = ScoreUpdater::new(context, tree, weight)?;
        let scores = &mut self.scores[self.trees % context.objective.outputs() * rows..][..rows];
        let Some(active_tree) = self.active_trees.take(self.trees) else {
            updater.add(&self.binned, 0, scores);
            return Ok(());
        };
        let has_all_rows = active_tree.partition.rows() == shard.range(DataSplit::Train).len();
        let has_simd_traversal = updater.simd_tree.is_some() && self.binned.columns().is_some();
        // Traverse the tree if the partition lacks some of its splits, or if it covers only a sample and SIMD traversal
        // is available.
        if active_tree.applied_splits < tree.growth_split_count() || (!has_all_rows && has_simd_traversal) {
            updater.add(&self.binned, 0, scores);
        } else {
            prefetch_slice(scores);
            for (node, _) in updater.node_splits.iter().enumerate().filter(|(_, split)| split.is_none()) {
                add_to_rows(active_tree.partition.node(tree.growth_node_index(node)), tree.values[node] * weight, scores);
            }
            // The partition does not cover validation rows or unsampled rows, so traverse the tree for those.
            if has_all_rows {
                updater.add(&self.binned, active_tree.partition.rows(), scores);
            } else {
                let mut is_updated = vec![false; rows];
                active_tree.partition.all_rows().iter().for_each(|&row| is_updated[usize::from(row)] = true);
                updater.add_rows(&self.binned, (0..rows).filter(|&row| !is_updated[row]), scores);
            }
        }
        self.active_trees.recycle(active_tree);
        Ok(())
    }

    /// Computes the losses of the current scores, and the gradients of the scores without the next round's dropped
    /// trees.
    fn update_gradients(&mut self, context: TreeStepContext<'_>, shard: &EncodedShard) -> Result<(), LearnError> {
        self.compute_dropped_scores(context)?;
        let train = shard.range(DataSplit::Train);
        let Some(target) = &shard.target else {
            return Err(LearnError::Data("there is no target: name the column in `columns.target`".into()));
        };
        let inputs = GradientInputs {
            target: &target[train.clone()],
            weight: shard.weight.as_ref().map(|w| &w[train.clone()]),
            class_weight: context.init()?.class_weight.as_deref(),
        };
        self.gradients.resize(train.len() * context.objective.outputs(), [0.0; 2]);
        let stride = self.binned.rows();
        let ranking = context.objective.ranking();
        let compute = |scores: &[f64], out: &mut [RowGradient]| match ranking {
            None => Ok::<_, LearnError>(compute_gradients(context.simd_level, context.objective, scores, stride, inputs, out)),
            Some(ranking) => {
                Ok(compute_ranking_gradients(context.simd_level, ranking, query_rows(shard, scores, train.clone())?, out))
            }
        };
        let mut summary: GradientSummary = compute(&self.scores, &mut self.gradients)?;
        if let Some((_, dropped)) = &self.dropped_scores {
            let remaining_scores: Vec<f64> = self.scores.iter().zip(dropped).map(|(score, dropped)| score - dropped).collect();
            let after_dropout = compute(&remaining_scores, &mut self.gradients)?;
            summary = GradientSummary { loss: summary.loss, ..after_dropout };
        }
        let validation = match ranking {
            None => self.validation_loss(context, shard, target),
            Some(ranking) => {
                let rows = query_rows(shard, &self.scores, shard.range(DataSplit::Validation))?;
                compute_ranking_gradients(context.simd_level, ranking, rows, &mut []).loss
            }
        };
        let stats = GradientStatistics {
            max_abs: summary.max_abs,
            overflow: summary.overflow,
            dispersion_sums: summary.dispersion_sums.iter().map(|sums| sums.map(ExactSum::from_value)).collect(),
            train_loss: ExactSum::from_value(summary.loss),
            validation_loss: ExactSum::from_value(validation),
        };
        self.gradient_stats = Some((self.trees, stats));
        Ok(())
    }

    /// Returns the weighted sum of losses over the validation rows that have a valid target and weight.
    fn validation_loss(&self, context: TreeStepContext<'_>, shard: &EncodedShard, target: &[f64]) -> f64 {
        let rows = shard.range(DataSplit::Validation);
        let weight = |row: usize| shard.weight.as_ref().map_or(1.0, |w| w[row]);
        // If all rows are usable, evaluate them in place without copying.
        if !rows.is_empty() && rows.clone().all(|row| is_valid_row(target[row], weight(row))) {
            let weight = shard.weight.as_ref().map(|w| &w[rows.clone()]);
            let inputs = GradientInputs { target: &target[rows.clone()], weight, class_weight: None };
            return compute_gradients(
                context.simd_level,
                context.objective,
                &self.scores[rows.start..],
                self.binned.rows(),
                inputs,
                &mut [],
            )
            .loss;
        }
        let usable_rows: Vec<usize> = rows.filter(|&row| is_valid_row(target[row], weight(row))).collect();
        if usable_rows.is_empty() {
            return 0.0;
        }
        let scores =
            self.scores.chunks(self.binned.rows()).flat_map(|output_scores| usable_rows.iter().map(|&row| output_scores[row]));
        let scores: Vec<f64> = scores.collect();
        let targets: Vec<f64> = usable_rows.iter().map(|&row| target[row]).collect();
        let weights: Vec<f64> = usable_rows.iter().map(|&row| weight(row)).collect();
        let inputs = GradientInputs { target: &targets, weight: Some(&weights), class_weight: None };
        compute_gradients(context.simd_level, context.objective, &scores, usable_rows.len(), inputs, &mut []).loss
    }
}

/// Adds the leaf values of a tree, multiplied by a factor, to the scores.
struct ScoreUpdater<'a> {
    simd_level: SimdLevel,
    bins: &'a BinMappers,
    tree: &'a BinnedTree,
    factor: f64,
    /// The split index of each node, or `None` for a leaf.
    node_splits: Vec<Option<u32>>,
    /// The SIMD form of the tree, if it qualifies.
    simd_tree: Option<SimdTree>,
}

impl<'a> ScoreUpdater<'a> {
    fn new(context: TreeStepContext<'a>, tree: &'a BinnedTree, factor: f64) -> Result<Self, LearnError> {
        let bins = &context.init()?.bins;
        Ok(Self {
            simd_level: context.simd_level,
            bins,
            tree,
            factor,
            node_splits: tree.node_splits(),
            simd_tree: if bins.sparse.is_some() { None } else { SimdTree::from_binned(tree, bins, factor) },
        })
    }

    /// Updates the scores of all rows from `first_row` onward.
    fn add(&self, binned: &BinnedShard, first_row: usize, scores: &mut [f64]) {
        match self.simd_tree.as_ref().zip(binned.columns().and_then(|columns| columns.get(first_row..))) {
            Some((simd_tree, bins)) => simd_tree.add(self.simd_level, bins, binned.rows(), &mut scores[first_row..]),
            None if first_row == scores.len() => {}
            None => {
                let next_row = binned_traversal::add_leaf_values((self.tree, self.factor), self.bins, binned, first_row, scores);
                self.add_rows(binned, next_row..scores.len(), scores);
            }
        }
    }

    /// Updates the scores of the given rows without SIMD traversal.
    fn add_rows(&self, binned: &BinnedShard, rows: impl Iterator<Item = usize>, scores: &mut [f64]) {
        let rows: Vec<u16> = rows.map(|row| row as u16).collect();
        // Partitioning the rows is faster than walking the tree for each, unless there are only a few per split.
        let Some(columns) = binned.columns().filter(|_| rows.len() < 8 * self.tree.splits.len()) else {
            if rows.is_empty() {
                return;
            }
            let mut partition = RowPartition::new(rows);
            binned.apply_splits(self.simd_level, self.bins, &self.tree.splits, &mut partition);
            for (leaf, _) in self.node_splits.iter().enumerate().filter(|(_, split)| split.is_none()) {
                partition.node(leaf).iter().for_each(|&row| scores[usize::from(row)] += self.tree.values[leaf] * self.factor);
            }
            return;
        };
        for row in rows.into_iter().map(usize::from) {
            let mut node = 0;
            while let Some(index) = self.node_splits[node] {
                let split = &self.tree.splits[index as usize];
                let feature = split.feature as usize;
                let is_left =
                    split.rule.goes_left(columns[feature * binned.rows() + row], self.bins.features[feature].missing_bin());
                node = 2 * index as usize + 2 - usize::from(is_left);
            }
            scores[row] += self.tree.values[node] * self.factor;
        }
    }
}

/// Adds a value to the scores of some rows.
fn add_to_rows(rows: &[u16], value: f64, scores: &mut [f64]) {
    let (groups, rest) = rows.as_chunks::<8>();
    // A group is copied first, so that the load of an index does not wait behind the previous row's store.
    for group in groups {
        group.map(usize::from).into_iter().for_each(|row| scores[row] += value);
    }
    rest.iter().for_each(|&row| scores[usize::from(row)] += value);
}

/// Returns the raw scores of a model in output-major order.
fn model_scores(model: &TreeModel, schema: &EncodedSchema, shard: &EncodedShard, rows: usize) -> Vec<f64> {
    let (outputs, scores) = (model.outputs(), model.scores(schema, shard, 0..rows, model.trees.len()));
    (0..outputs).flat_map(|output| scores.iter().skip(output).step_by(outputs).copied()).collect()
}

/// Returns a range of a shard's rows as input for a ranking objective.
fn query_rows<'a>(shard: &'a EncodedShard, scores: &'a [f64], rows: Range<usize>) -> Result<RankingRows<'a>, LearnError> {
    let (Some(target), Some(query)) = (&shard.target, &shard.query) else {
        return Err(LearnError::Data(NO_QUERY.into()));
    };
    let weight = shard.weight.as_ref().map(|w| &w[rows.clone()]);
    Ok(RankingRows { scores: &scores[rows.clone()], target: &target[rows.clone()], weight, query: &query[rows] })
}

/// Returns the base scores plus offsets, in output-major order.
pub(crate) fn initial_scores(init: &BoostingInit, shard: &EncodedShard, rows: usize) -> Vec<f64> {
    let mut scores = Vec::with_capacity(rows * init.base.len());
    for base in &init.base {
        match &shard.offset {
            Some(offset) => scores.extend(offset[..rows].iter().map(|o| o + base)),
            None => scores.resize(scores.len() + rows, *base),
        }
    }
    scores
}
