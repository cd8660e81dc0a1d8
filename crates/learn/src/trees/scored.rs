//! Incremental score cache for a binned shard, and the gradients and losses computed from it.

use std::ops::Range;

use serde::{Deserialize, Serialize};

use crate::algorithm::LearnError;
use crate::kernels::Level;
use crate::kernels::level::warm;
use crate::shard::{EncodedShard, Schema, Segment};
use crate::spill::{SectionReader, StateSection};

use super::bins::Bins;
use super::boosting::{Begin, Part};
use super::dropout::Dropped;
use super::exact::ExactSum;
use super::grown::{Grown, leaf_of};
use super::layout::Binned;
use super::local::Context;
use super::model::TreeModel;
use super::partial::Extent;
use super::partition::Partition;
use super::queries::{NO_QUERY, Rows, query_slopes};
use super::sieve::Sieve;
use super::slopes::{Known, Slope, Summary, slopes};
use super::sparse::layout::SparseBins;
use super::survey::is_usable;
use super::work::{Bench, BenchHeader};

/// A binned shard with its current scores, gradients and row partitions.
#[derive(Debug)]
pub(super) struct Scored {
    pub(super) binned: Binned,
    /// The number of trees included in `scores`.
    trees: usize,
    /// The raw scores of the training and validation rows, in output-major order.
    scores: Vec<f64>,
    /// The scores of the warm-start model, if any.
    earlier: Option<Vec<f64>>,
    /// For DART, a round and the contribution of its dropped trees to the scores.
    lost: Option<(usize, Vec<f64>)>,
    /// The gradients of the training rows, in output-major order.
    pub(super) slopes: Vec<Slope>,
    /// The number of trees for which `gradients` was computed, and the resulting statistics.
    pub(super) sloped: Option<(usize, Extent)>,
    pub(super) bench: Bench,
}

/// The parts of a spilled [`ScoredShard`] that are not arrays.
#[derive(Serialize, Deserialize)]
struct ScoredHeader {
    rows: usize,
    features: usize,
    is_sparse: bool,
    trees: usize,
    has_earlier: bool,
    lost_round: Option<usize>,
    sloped: Option<(usize, Extent)>,
    bench: BenchHeader,
}

impl Scored {
    /// Creates the state before the first tree.
    pub(super) fn new(binned: Binned, context: Context<'_>, shard: &EncodedShard) -> Result<Self, LearnError> {
        let earlier = context.settings.earlier.as_ref().map(|model| scores_of(model, context.schema, shard, binned.rows()));
        let scores = match &earlier {
            Some(scores) => scores.clone(),
            None => beginning(context.begin()?, shard, binned.rows()),
        };
        let (slopes, bench) = (Vec::new(), Bench::default());
        Ok(Self { binned, trees: 0, scores, earlier, lost: None, slopes, sloped: None, bench })
    }

    /// Returns the heap size in bytes.
    pub(super) fn bytes(&self) -> usize {
        let more = self.earlier.as_ref().map_or(0, Vec::len) + self.lost.as_ref().map_or(0, |(_, lost)| lost.len());
        self.binned.bytes() + (self.scores.len() + more + self.slopes.len()) * 8 + self.bench.bytes()
    }

    /// Returns the sections to spill: the bins, which never change, then the arrays that change once per tree, and last
    /// the row partitions, which change with every split.
    pub(super) fn save(&self) -> Vec<StateSection<'_>> {
        let mut sections = vec![match self.binned.sparse() {
            Some(sparse) => StateSection::constant(sparse.entries()),
            None => StateSection::constant(self.binned.columns()),
        }];
        sections.extend(self.earlier.as_deref().map(StateSection::constant));
        sections.extend([StateSection::array(&self.scores), StateSection::array(&self.slopes)]);
        sections.extend(self.lost.as_ref().map(|(_, lost)| StateSection::array(lost)));
        let header = ScoredHeader {
            rows: self.binned.rows(),
            features: self.binned.features(),
            is_sparse: self.binned.sparse().is_some(),
            trees: self.trees,
            has_earlier: self.earlier.is_some(),
            lost_round: self.lost.as_ref().map(|(round, _)| *round),
            sloped: self.sloped.clone(),
            bench: self.bench.save(&mut sections),
        };
        sections.push(StateSection::header(&header));
        sections
    }

    /// Restores the state from the sections of [`ScoredShard::save`].
    pub(super) fn load(sections: &mut SectionReader<'_>) -> Result<Self, LearnError> {
        let ScoredHeader { rows, features, is_sparse, trees, has_earlier, lost_round, sloped, bench } = sections.header()?;
        let binned = match is_sparse {
            true => Binned::from_sparse(rows, SparseBins::from_entries(rows, sections.array()?)),
            false => Binned::from_columns(rows, features, sections.array()?),
        };
        let earlier = has_earlier.then(|| sections.array()).transpose()?;
        let (scores, slopes) = (sections.array()?, sections.array()?);
        let lost = lost_round.map(|round| sections.array().map(|lost| (round, lost))).transpose()?;
        Ok(Self { binned, trees, scores, earlier, lost, slopes, sloped, bench: Bench::load(bench, sections)? })
    }

    /// Returns a row's score, excluding the trees that DART drops in the current round.
    pub(super) fn left(&self, output: usize, row: usize) -> f64 {
        let at = output * self.binned.rows() + row;
        self.scores[at] - self.lost.as_ref().map_or(0.0, |(_, lost)| lost[at])
    }

    /// Computes the gradients and losses of the first `trees` trees, unless they are up to date.
    pub(super) fn advance_to_slopes(
        &mut self,
        context: Context<'_>,
        shard: &EncodedShard,
        trees: usize,
    ) -> Result<(), LearnError> {
        if self.sloped.as_ref().is_some_and(|(at, _)| *at == trees) {
            return Ok(());
        }
        self.advance_scores(context, shard, trees)?;
        self.slope(context, shard)
    }

    /// Brings the row partitions of the growing trees up to date with their splits.
    pub(super) fn advance_to_splits(
        &mut self,
        context: Context<'_>,
        shard: &EncodedShard,
        parts: &[Part],
    ) -> Result<(), LearnError> {
        let outputs = context.objective.outputs();
        let Some(first) = parts.first() else { return Ok(()) };
        // The trees of a forest are independent, so they all use the initial gradients.
        let seen = if context.settings.forest { 0 } else { first.tree as usize / outputs * outputs };
        self.advance_to_slopes(context, shard, seen)?;
        let finished = context.finished();
        if !context.settings.forest {
            // Add the finished trees of this round to the scores while their row partitions are still available.
            while self.trees < finished && self.bench.of(self.trees).is_some() {
                self.add_next(context, shard)?;
            }
        }
        self.bench.drop_before(finished);
        self.bench.advance(context, shard, (&context.begin()?.bins, &self.binned), &self.slopes, parts);
        Ok(())
    }

    /// Updates the scores to include exactly `trees` trees, restarting from the base scores if they already include
    /// more.
    fn advance_scores(&mut self, context: Context<'_>, shard: &EncodedShard, trees: usize) -> Result<(), LearnError> {
        let (begin, outputs) = (context.begin()?, context.objective.outputs());
        if self.trees > trees {
            self.scores = match &self.earlier {
                Some(scores) => scores.clone(),
                None => beginning(begin, shard, self.binned.rows()),
            };
            (self.trees, self.sloped, self.lost) = (0, None, None);
            self.bench.clear();
        }
        while self.trees < trees {
            let tree = context.tree(self.trees)?;
            if context.settings.forest {
                self.bench.clear();
                let (factor, output) = (1.0 / (trees / outputs) as f64, self.trees % outputs);
                let rows = self.binned.rows();
                Added::new(context, tree, factor)?.add(&self.binned, 0, &mut self.scores[output * rows..][..rows]);
                self.trees += 1;
            } else {
                self.add_next(context, shard)?;
            }
        }
        Ok(())
    }

    /// Adds the next finished tree to the scores. At the first tree of a DART round, it also scales down the dropped
    /// trees.
    fn add_next(&mut self, context: Context<'_>, shard: &EncodedShard) -> Result<(), LearnError> {
        let outputs = context.objective.outputs();
        let dropped = context.dropped(self.trees / outputs);
        if let (Some(dropped), true) = (dropped, self.trees.is_multiple_of(outputs)) {
            self.lose(context)?;
            let (share, lost) = (dropped.share(), self.lost.iter().flat_map(|(_, lost)| lost));
            self.scores.iter_mut().zip(lost).for_each(|(score, lost)| *score -= lost * share);
        }
        let weight = dropped.map_or(1.0, Dropped::share);
        self.add_tree(context, shard, weight)?;
        self.trees += 1;
        Ok(())
    }

    /// Computes the contribution of the trees that the next round drops, once per round.
    fn lose(&mut self, context: Context<'_>) -> Result<(), LearnError> {
        let outputs = context.objective.outputs();
        let round = self.trees / outputs;
        let Some(dropped) = context.dropped(round) else {
            self.lost = None;
            return Ok(());
        };
        if self.lost.as_ref().is_some_and(|(own, _)| *own == round) {
            return Ok(());
        }
        let rows = self.binned.rows();
        let mut lost = vec![0.0; self.scores.len()];
        for &(round, weight) in &dropped.trees {
            for (output, out) in lost.chunks_mut(rows.max(1)).enumerate() {
                let tree = context.tree(round as usize * outputs + output)?;
                Added::new(context, tree, weight)?.add(&self.binned, 0, out);
            }
        }
        self.lost = Some((round, lost));
        Ok(())
    }

    /// Adds the next finished tree to the scores. It uses the tree's row partition if that is available and SIMD
    /// traversal would not be faster.
    fn add_tree(&mut self, context: Context<'_>, shard: &EncodedShard, weight: f64) -> Result<(), LearnError> {
        let (tree, rows) = (context.tree(self.trees)?, self.binned.rows());
        let added = Added::new(context, tree, weight)?;
        let scores = &mut self.scores[self.trees % context.objective.outputs() * rows..][..rows];
        let Some(work) = self.bench.take(self.trees) else {
            added.add(&self.binned, 0, scores);
            return Ok(());
        };
        let is_whole = work.partition.rows() == shard.range(Segment::Train).len();
        if work.splits < tree.splits_then() || (!is_whole && added.sieve.is_some()) {
            added.add(&self.binned, 0, scores);
        } else {
            warm(scores);
            for (node, _) in added.split_of.iter().enumerate().filter(|(_, split)| split.is_none()) {
                let value = tree.values[node] * weight;
                work.partition.node(tree.node_then(node)).iter().for_each(|&row| scores[usize::from(row)] += value);
            }
            // The partition does not cover validation rows or unsampled rows, so traverse the tree for those.
            if is_whole {
                added.add(&self.binned, work.partition.rows(), scores);
            } else {
                let mut done = vec![false; rows];
                work.partition.all().iter().for_each(|&row| done[usize::from(row)] = true);
                added.walk(&self.binned, (0..rows).filter(|&row| !done[row]), scores);
            }
        }
        self.bench.recycle(work);
        Ok(())
    }

    /// Computes the losses of the current scores, and the gradients of the scores without the next round's dropped
    /// trees.
    fn slope(&mut self, context: Context<'_>, shard: &EncodedShard) -> Result<(), LearnError> {
        self.lose(context)?;
        let train = shard.range(Segment::Train);
        let Some(target) = &shard.target else {
            return Err(LearnError::Data("there is no target: name the column in `columns.target`".into()));
        };
        let known = Known {
            target: &target[train.clone()],
            weight: shard.weight.as_ref().map(|w| &w[train.clone()]),
            class_weight: context.begin()?.class_weight.as_deref(),
        };
        self.slopes.resize(train.len() * context.objective.outputs(), [0.0; 2]);
        let stride = self.binned.rows();
        let ranking = context.objective.ranking();
        let of = |scores: &[f64], out: &mut [Slope]| match ranking {
            None => Ok(slopes(context.level, context.objective, scores, stride, known, out)),
            Some(ranking) => Ok(query_slopes(context.level, ranking, query_rows(shard, scores, train.clone())?, out)),
        };
        let mut summary: Summary = of(&self.scores, &mut self.slopes)?;
        if let Some((_, lost)) = &self.lost {
            let left: Vec<f64> = self.scores.iter().zip(lost).map(|(score, lost)| score - lost).collect();
            let own = of(&left, &mut self.slopes)?;
            summary = Summary { loss: summary.loss, ..own };
        }
        let validation = match ranking {
            None => self.validation_loss(context, shard, target),
            Some(ranking) => {
                let rows = query_rows(shard, &self.scores, shard.range(Segment::Validation))?;
                query_slopes(context.level, ranking, rows, &mut []).loss
            }
        };
        let extent = Extent {
            most: summary.most,
            overflow: summary.overflow,
            spread: summary.spread.iter().map(|sums| sums.map(ExactSum::of)).collect(),
            train: ExactSum::of(summary.loss),
            validation: ExactSum::of(validation),
        };
        self.sloped = Some((self.trees, extent));
        Ok(())
    }

    /// Returns the weighted sum of losses over the validation rows that have a valid target and weight.
    fn validation_loss(&self, context: Context<'_>, shard: &EncodedShard, target: &[f64]) -> f64 {
        let rows = shard.range(Segment::Validation);
        let weight = |row: usize| shard.weight.as_ref().map_or(1.0, |w| w[row]);
        if !rows.is_empty() && rows.clone().all(|row| is_usable(target[row], weight(row))) {
            let weight = shard.weight.as_ref().map(|w| &w[rows.clone()]);
            let known = Known { target: &target[rows.clone()], weight, class_weight: None };
            return slopes(context.level, context.objective, &self.scores[rows.start..], self.binned.rows(), known, &mut []).loss;
        }
        let usable: Vec<usize> = rows.filter(|&row| is_usable(target[row], weight(row))).collect();
        if usable.is_empty() {
            return 0.0;
        }
        let scores = self.scores.chunks(self.binned.rows()).flat_map(|own| usable.iter().map(|&row| own[row]));
        let scores: Vec<f64> = scores.collect();
        let targets: Vec<f64> = usable.iter().map(|&row| target[row]).collect();
        let weights: Vec<f64> = usable.iter().map(|&row| weight(row)).collect();
        let known = Known { target: &targets, weight: Some(&weights), class_weight: None };
        slopes(context.level, context.objective, &scores, usable.len(), known, &mut []).loss
    }
}

/// Adds the leaf values of a tree, multiplied by a factor, to the scores.
struct Added<'a> {
    level: Level,
    bins: &'a Bins,
    tree: &'a Grown,
    factor: f64,
    split_of: Vec<Option<u32>>,
    sieve: Option<Sieve>,
}

impl<'a> Added<'a> {
    fn new(context: Context<'a>, tree: &'a Grown, factor: f64) -> Result<Self, LearnError> {
        let bins = &context.begin()?.bins;
        Ok(Self {
            level: context.level,
            bins,
            tree,
            factor,
            split_of: tree.split_of(),
            sieve: if bins.sparse.is_some() { None } else { Sieve::of_grown(tree, bins, factor) },
        })
    }

    /// Updates the scores of all rows from `first` onward.
    fn add(&self, binned: &Binned, first: usize, scores: &mut [f64]) {
        match self.sieve.as_ref().zip(binned.columns().get(first..)) {
            Some((sieve, bins)) => sieve.add(self.level, bins, binned.rows(), &mut scores[first..]),
            None => self.walk(binned, first..scores.len(), scores),
        }
    }

    /// Updates the scores of the given rows without SIMD traversal.
    fn walk(&self, binned: &Binned, rows: impl Iterator<Item = usize>, scores: &mut [f64]) {
        if let Some(sparse) = binned.sparse() {
            let rows: Vec<u16> = rows.map(|row| row as u16).collect();
            if rows.is_empty() {
                return;
            }
            let mut partition = Partition::new(rows);
            sparse.apply_splits(self.level, self.bins, &self.tree.splits, &mut partition);
            for (leaf, _) in self.split_of.iter().enumerate().filter(|(_, split)| split.is_none()) {
                partition.node(leaf).iter().for_each(|&row| scores[usize::from(row)] += self.tree.values[leaf] * self.factor);
            }
            return;
        }
        for row in rows {
            scores[row] += self.tree.values[leaf_of(&self.tree.splits, &self.split_of, self.bins, binned, row)] * self.factor;
        }
    }
}

/// Returns the raw scores of a model in output-major order.
fn scores_of(model: &TreeModel, schema: &Schema, shard: &EncodedShard, rows: usize) -> Vec<f64> {
    let (outputs, scores) = (model.outputs(), model.scores(schema, shard, 0..rows, model.trees.len()));
    (0..outputs).flat_map(|output| scores.iter().skip(output).step_by(outputs).copied()).collect()
}

/// Returns a range of a shard's rows as input for a ranking objective.
fn query_rows<'a>(shard: &'a EncodedShard, scores: &'a [f64], rows: Range<usize>) -> Result<Rows<'a>, LearnError> {
    let (Some(target), Some(query)) = (&shard.target, &shard.query) else {
        return Err(LearnError::Data(NO_QUERY.into()));
    };
    let weight = shard.weight.as_ref().map(|w| &w[rows.clone()]);
    Ok(Rows { scores: &scores[rows.clone()], target: &target[rows.clone()], weight, query: &query[rows] })
}

/// Returns the base scores plus offsets, in output-major order.
fn beginning(begin: &Begin, shard: &EncodedShard, rows: usize) -> Vec<f64> {
    let mut out = Vec::with_capacity(rows * begin.base.len());
    for base in &begin.base {
        match &shard.offset {
            Some(offset) => out.extend(offset[..rows].iter().map(|o| o + base)),
            None => out.resize(out.len() + rows, *base),
        }
    }
    out
}
