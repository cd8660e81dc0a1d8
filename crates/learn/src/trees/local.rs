//! Per-shard training state on a worker: the binned rows, their scores, and the trees that are being grown.
//!
//! This state is only a cache. It can always be rebuilt from the shard and the broadcast variables.

use crate::algorithm::LearnError;
use crate::kernels::Level;
use crate::kernels::level::warm;
use crate::shard::{EncodedShard, Schema, Segment};
use crate::spill::{SectionReader, StateSection};

use super::boosting::{Begin, Chapter, Part};
use super::dropout::Dropped;
use super::grown::Grown;
use super::histogram::{Features, Histogram};
use super::layout::Binned;
use super::objective::Objective;
use super::params::Settings;
use super::partial::{Extent, LeafSum};
use super::renewal::{Counts, Sought};
use super::scored::Scored;
use super::slopes::NEAREST;
use super::sparse::histogram::SparseHistogram;

/// The inputs that are the same for all shards in a step.
#[derive(Debug, Clone, Copy)]
pub struct Context<'a> {
    /// The tree hyperparameters.
    pub settings: &'a Settings,
    /// The objective function.
    pub objective: Objective,
    /// The schema of the encoded shards.
    pub schema: &'a Schema,
    /// The SIMD instruction set.
    pub level: Level,
    /// The broadcast variables: the initialization, followed by the finished trees.
    pub chapters: &'a [Chapter],
}

impl<'a> Context<'a> {
    /// Returns the bins and base scores.
    ///
    /// # Errors
    /// Returns an error if they have not been broadcast.
    pub fn begin(&self) -> Result<&'a Begin, LearnError> {
        match self.chapters.first() {
            Some(Chapter::Begin(begin)) => Ok(begin),
            _ => Err(LearnError::Data("the feature bins are missing from the step's broadcast variables".into())),
        }
    }

    /// Returns a finished tree.
    ///
    /// # Errors
    /// Returns an error if it has not been broadcast.
    pub fn tree(&self, number: usize) -> Result<&'a Grown, LearnError> {
        match self.chapters.get(number + 1) {
            Some(Chapter::Tree(tree)) => Ok(tree),
            _ => Err(LearnError::Data(format!("tree {number} is missing from the step's broadcast variables"))),
        }
    }

    /// Returns the trees that DART drops in a round, or `None` if it drops none.
    pub(super) fn dropped(&self, round: usize) -> Option<&Dropped> {
        self.settings.dropout.as_ref()?.dropped(round).filter(|dropped| !dropped.trees.is_empty())
    }

    /// Returns the number of finished trees.
    pub fn finished(&self) -> usize {
        self.chapters.len().saturating_sub(1)
    }
}

/// A worker's training state for one shard.
#[derive(Debug, Default)]
pub struct Local {
    ready: Option<Scored>,
    /// The error that occurred while preparing the shard for this step, if any.
    pub fault: Option<String>,
}

impl Local {
    /// Returns whether the shard has been binned, after which its feature columns are no longer needed.
    pub fn is_ready(&self) -> bool {
        self.ready.is_some()
    }

    /// Returns the heap size in bytes.
    pub fn bytes(&self) -> usize {
        self.ready.as_ref().map_or(0, Scored::bytes)
    }

    /// Returns the sections to spill, or `None` before the shard is binned. `fault` is not saved: every step sets it.
    pub(super) fn save(&self) -> Option<Vec<StateSection<'_>>> {
        self.ready.as_ref().map(Scored::save)
    }

    /// Restores the state from the sections of [`TreeShardState::save`].
    pub(super) fn load(sections: &mut SectionReader<'_>) -> Result<Self, LearnError> {
        Ok(Self { ready: Some(Scored::load(sections)?), fault: None })
    }

    /// Computes the gradients of the ensemble of the first `trees` trees.
    ///
    /// # Errors
    /// Returns an error if the shard does not match the schema or a broadcast variable is missing.
    pub fn advance_to_slopes(&mut self, context: Context<'_>, shard: &EncodedShard, trees: usize) -> Result<(), LearnError> {
        self.bin(context, shard)?.advance_to_slopes(context, shard, trees)
    }

    /// Partitions the rows of each growing tree according to its splits so far.
    ///
    /// # Errors
    /// See [`TreeShardState::advance_to_gradients`].
    pub fn advance_to_splits(&mut self, context: Context<'_>, shard: &EncodedShard, parts: &[Part]) -> Result<(), LearnError> {
        self.bin(context, shard)?.advance_to_splits(context, shard, parts)
    }

    /// Returns the gradient statistics and losses. Call [`TreeShardState::advance_to_gradients`] first.
    pub fn extent(&self) -> Option<Extent> {
        Some(self.ready.as_ref()?.sloped.as_ref()?.1.clone())
    }

    /// Adds the shard's rows to the histograms of the requested nodes. `features` returns the features that a tree
    /// uses.
    ///
    /// Call [`TreeShardState::advance_to_splits`] first.
    pub fn add_histograms(&self, parts: &[Part], features: impl Fn(u32) -> Features, out: &mut [Histogram]) {
        let Some(ready) = &self.ready else { return };
        let mut out = out.iter_mut();
        for part in parts {
            let Some(work) = ready.bench.of(part.tree as usize) else { return };
            let features = features(part.tree);
            for (&node, out) in part.nodes.iter().zip(out.by_ref()) {
                out.add(&ready.binned, &work.pairs, work.partition.node(node as usize), &features);
            }
        }
    }

    /// Like [`Self::add_histograms`], but for multiclass trees, with one histogram per node and class.
    pub fn add_classes(
        &self,
        classes: usize,
        shard: &EncodedShard,
        parts: &[Part],
        features: impl Fn(u32) -> Features,
        out: &mut [Histogram],
    ) {
        let (Some(ready), Some(target)) = (&self.ready, &shard.target) else { return };
        let mut out = out.chunks_mut(classes);
        let mut rows: Vec<Vec<u16>> = vec![Vec::new(); classes];
        for part in parts {
            let Some(work) = ready.bench.of(part.tree as usize) else { return };
            let features = features(part.tree);
            for (&node, out) in part.nodes.iter().zip(out.by_ref()) {
                rows.iter_mut().for_each(Vec::clear);
                work.partition.node(node as usize).iter().for_each(|&row| rows[target[usize::from(row)] as usize].push(row));
                for (rows, out) in rows.iter().zip(out).filter(|(rows, _)| !rows.is_empty()) {
                    out.add(&ready.binned, &work.pairs, rows, &features);
                }
            }
        }
    }

    /// Returns the sparse histograms of the requested nodes, or `None` before [`TreeShardState::advance_to_splits`].
    pub(super) fn build_sparse_histograms(
        &self,
        classes: usize,
        shard: &EncodedShard,
        parts: &[Part],
    ) -> Option<Vec<SparseHistogram>> {
        let ready = self.ready.as_ref()?;
        let (sparse, target) = (ready.binned.sparse()?, shard.target.as_ref()?);
        let class_of = |row: usize| if classes > 1 { target[row] as u32 } else { 0 };
        let mut out = Vec::new();
        for part in parts {
            let work = ready.bench.of(part.tree as usize)?;
            let build = |node: &u32| sparse.build_histogram(work.partition.node(*node as usize), &work.pairs, classes, class_of);
            out.extend(part.nodes.iter().map(build));
        }
        Some(out)
    }

    /// Adds the row count and weight of each class in the requested leaves. Call [`TreeShardState::advance_to_splits`]
    /// first.
    pub fn add_class_weights(&self, classes: usize, begin: &Begin, shard: &EncodedShard, parts: &[Part], out: &mut [LeafSum]) {
        let (Some(ready), Some(target)) = (&self.ready, &shard.target) else { return };
        let weight = begin.weight_of(shard);
        let mut out = out.chunks_mut(classes);
        for part in parts {
            let Some(work) = ready.bench.of(part.tree as usize) else { return };
            for (&leaf, out) in part.nodes.iter().zip(out.by_ref()) {
                for row in work.partition.node(leaf as usize).iter().map(|&row| usize::from(row)) {
                    let out = &mut out[target[row] as usize];
                    out.rows += 1;
                    out.weight += whole(weight.as_ref().map_or(1.0, |weight| weight(row)) * begin.weight_unit);
                }
            }
        }
    }

    /// Adds the exact sums of the requested leaves. Call [`TreeShardState::advance_to_splits`] first.
    pub fn add_leaves(&self, objective: Objective, begin: &Begin, shard: &EncodedShard, parts: &[Part], out: &mut [LeafSum]) {
        let Some(ready) = &self.ready else { return };
        let outputs = objective.outputs();
        // For squared error, recompute the gradient from the target in `f64`. The stored `f32` gradient would cost the
        // leaf mean precision.
        let target = shard.target.as_ref().filter(|_| matches!(objective, Objective::SquaredError(_)));
        let own = |row: usize| shard.weight.as_ref().map_or(1.0, |w| w[row]);
        let rows = ready.slopes.len() / outputs;
        let mut out = out.iter_mut();
        for part in parts {
            let Some(work) = ready.bench.of(part.tree as usize) else { return };
            let slopes = &ready.slopes[part.tree as usize % outputs * rows..][..rows];
            warm(slopes);
            let [gradient, hessian] = LeafSum::factors(part.scale);
            for (&leaf, out) in part.nodes.iter().zip(out.by_ref()) {
                let rows = work.partition.node(leaf as usize);
                let (mut g, mut h) = (0i64, 0i64);
                for &row in rows {
                    let (row, slope) = (usize::from(row), slopes[usize::from(row)]);
                    let left = target.map_or(f64::from(slope[0]), |target| (ready.left(0, row) - target[row]) * own(row));
                    g = g.wrapping_add(whole(left * gradient));
                    h = h.wrapping_add(whole(f64::from(slope[1]) * hessian));
                }
                out.weight += match begin.weight_of(shard) {
                    Some(weight) => rows.iter().map(|&row| whole(weight(usize::from(row)) * begin.weight_unit)).sum(),
                    None => rows.len() as i64 * begin.weight_unit as i64,
                };
                out.rows += rows.len() as u64;
                out.gradient += i128::from(g);
                out.hessian += i128::from(h);
            }
        }
    }

    /// Counts the residuals of the requested leaves for one pass of the quantile search. Call
    /// [`TreeShardState::advance_to_splits`] first.
    pub fn count_residuals(&self, outputs: usize, shard: &EncodedShard, parts: &[Part], sought: &Sought, out: &mut [Counts]) {
        let (Some(ready), Some(target)) = (&self.ready, &shard.target) else { return };
        let weight = |row: usize| shard.weight.as_ref().map_or(1.0, |w| w[row]);
        let mut out = out.iter_mut().enumerate();
        for part in parts {
            let Some(work) = ready.bench.of(part.tree as usize) else { return };
            let output = part.tree as usize % outputs;
            for (&leaf, (at, out)) in part.nodes.iter().zip(out.by_ref()) {
                let rows = work.partition.node(leaf as usize).iter().map(|&row| usize::from(row));
                sought.count(at, rows.map(|row| (target[row] - ready.left(output, row), weight(row))), out);
            }
        }
    }

    /// Bins the shard on first use, and returns its state.
    fn bin(&mut self, context: Context<'_>, shard: &EncodedShard) -> Result<&mut Scored, LearnError> {
        if self.ready.is_none() {
            let begin = context.begin()?;
            let rows = shard.range(Segment::Validation).end;
            let binned = Binned::new(context.level, context.schema, &begin.bins, shard, rows)?;
            self.ready = Some(Scored::new(binned, context, shard)?);
        }
        Ok(self.ready.as_mut().expect("initialized above"))
    }
}

/// Rounds a number with a magnitude below 2⁵¹ to the nearest integer.
#[inline(always)]
fn whole(x: f64) -> i64 {
    ((x + NEAREST).to_bits() as i64).wrapping_sub(NEAREST.to_bits() as i64)
}
