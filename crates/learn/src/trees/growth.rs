//! Tree growth on the coordinator: decides which nodes to evaluate and which splits to apply.
//!
//! A node query requests the best splits of the root or of two siblings. With histogram subtraction, only the smaller
//! sibling's histogram is built from rows, and the larger one is the parent minus that.
//!
//! Depth-wise growth applies all splits of a level. Leaf-wise growth repeatedly applies the best split of any leaf. To
//! save steps, it also applies promising splits speculatively ([`best_first_lookahead`]), and omits those that are
//! never committed from the finished tree.
//!
//! Cached histograms are not checkpointed, so a tree that resumes from a checkpoint requests both siblings once.

use serde::{Deserialize, Serialize};

use crate::algorithm::LearnError;

use super::ahead::{self, Chosen};
use super::classes;
use super::grown::{Grown, Rule, Split, split_of};
use super::histogram::Pair;
use super::params::{Growth, Settings};
use super::partial::LeafSum;
use super::ranges::{Answer, Open, Owner, Parent, Question, Rules, may_split};
use super::split::{self, Candidate, Scale, Sides, leaf_value};

/// The coordinator's state for a tree that is being grown.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Growing {
    /// The tree index.
    pub tree: u32,
    /// The gradient quantization scale.
    pub scale: Scale,
    /// The splits applied so far, including speculative ones.
    pub splits: Vec<Split>,
    nodes: Vec<Node>,
    /// The pending node queries.
    asked: Vec<Asked>,
    /// The committed splits, in order. This is final once no query is pending.
    taken: Vec<u32>,
    /// Whether `min_data_per_group` prevented the root from being split.
    pub is_held_back: bool,
}

/// A node of a growing tree.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
struct Node {
    depth: u32,
    rows: u64,
    /// The gradient and Hessian sums, or `None` for a root that has not been evaluated.
    total: Option<Pair>,
    /// The bounds on leaf values that monotone constraints impose.
    bounds: [f64; 2],
    /// The features of the splits above this node, for interaction constraints.
    used: Vec<u32>,
    /// The extra L2 penalty that applies if this node is a leaf. It comes from a high-cardinality categorical split of
    /// its parent.
    more_l2: f64,
    best: Option<Candidate>,
    /// The index of its split, once applied.
    split: Option<u32>,
}

/// Two siblings, or the root alone, that are waiting to be evaluated.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
struct Asked {
    parent: Option<u32>,
    small: u32,
    large: u32,
}

impl Growing {
    /// Creates a tree whose root is pending. If all gradients or all Hessians are zero, the tree is complete as a
    /// single leaf.
    pub fn new(tree: u32, scale: Scale) -> Self {
        let root = Node {
            depth: 0,
            rows: 0,
            total: None,
            bounds: [f64::NEG_INFINITY, f64::INFINITY],
            used: Vec::new(),
            more_l2: 0.0,
            best: None,
            split: None,
        };
        let flat = scale.gradient == 0.0 || scale.hessian == 0.0;
        let asked = if flat { Vec::new() } else { vec![Asked { parent: None, small: 0, large: 0 }] };
        Self { tree, scale, splits: Vec::new(), nodes: vec![root], asked, taken: Vec::new(), is_held_back: false }
    }

    /// Returns the number of pending node queries. Zero means that the tree is fully grown.
    pub fn open(&self) -> usize {
        self.asked.len()
    }

    /// Returns the pending node query at index `at`.
    pub fn question(&self, at: usize) -> Question {
        let Asked { parent, small, large } = self.asked[at];
        let open = |number: u32| {
            let node = &self.nodes[number as usize];
            Open {
                node: number,
                depth: node.depth,
                rows: node.rows,
                total: node.total,
                bounds: node.bounds,
                used: node.used.clone(),
            }
        };
        let nodes = if small == large { vec![open(small)] } else { vec![open(small), open(large)] };
        let parent = parent.and_then(|number| {
            let node = &self.nodes[number as usize];
            let split = &self.splits[node.split? as usize];
            Some(Parent { node: number, rows: node.rows, feature: split.feature, rule: split.rule })
        });
        Question { tree: self.tree, scale: self.scale, parent, nodes }
    }

    /// Returns the nodes whose children are being evaluated, or may be later.
    pub(super) fn list_possible_parents(&self) -> impl Iterator<Item = u32> {
        let candidates = self.nodes.iter().zip(0..).filter(|(node, _)| node.best.is_some()).map(|(_, number)| number);
        candidates.chain(self.asked.iter().filter_map(|asked| asked.parent))
    }

    /// Records the results for one feature range, retaining each node's best split. Results may arrive in any order.
    pub fn hear(&mut self, answers: Vec<Answer>) {
        for answer in answers {
            let node = &mut self.nodes[answer.node as usize];
            node.rows = answer.rows;
            node.total = node.total.or(answer.total);
            self.is_held_back |= answer.is_held_back;
            if let Some(found) = answer.best
                && node.best.as_ref().is_none_or(|best| found.beats(best))
            {
                node.best = Some(found);
            }
        }
    }

    /// Completes the first `count` node queries, once all feature ranges have reported. Applies the next splits when no
    /// query remains.
    pub fn close(&mut self, rules: Rules<'_>, owners: &mut [Owner], questions: usize) {
        for asked in self.asked.drain(..questions) {
            for number in [asked.small, asked.large] {
                if self.nodes[number as usize].best.is_none() {
                    owners.iter_mut().for_each(|owner| owner.forget(self.tree, number));
                }
            }
        }
        if self.asked.is_empty() {
            self.advance(rules, owners);
        }
    }

    /// Applies splits until there are new node queries or the tree is complete.
    fn advance(&mut self, rules: Rules<'_>, owners: &mut [Owner]) {
        loop {
            let chosen = match rules.settings.growth {
                Growth::DepthWise => self.level(rules.settings),
                Growth::LeafWise => self.best_first(rules.settings),
            };
            if chosen.is_empty() {
                break;
            }
            for Chosen { node, goes_on } in chosen {
                if !self.split(rules, node, goes_on) {
                    owners.iter_mut().for_each(|owner| owner.forget(self.tree, node));
                }
            }
            if !self.asked.is_empty() {
                return;
            }
        }
        // The tree is fully grown.
        self.nodes.iter_mut().for_each(|n| n.best = None);
        owners.iter_mut().for_each(|owner| owner.forget_tree(self.tree));
    }

    /// Returns the nodes to split in depth-wise growth, in ascending order. If `max_leaves` does not allow all of them,
    /// it takes those with the highest gain.
    fn level(&mut self, settings: &Settings) -> Vec<Chosen> {
        let room = (settings.max_leaves as usize).saturating_sub(self.splits.len() + 1);
        let mut open: Vec<(f64, u32)> =
            self.nodes.iter().enumerate().filter_map(|(i, n)| n.best.as_ref().map(|b| (b.gain, i as u32))).collect();
        open.sort_by(|a, b| b.0.total_cmp(&a.0).then(a.1.cmp(&b.1)));
        open.truncate(room);
        let goes_on = open.len() < room;
        let mut chosen: Vec<Chosen> = open.into_iter().map(|(_, node)| Chosen { node, goes_on }).collect();
        chosen.sort_unstable_by_key(|chosen| chosen.node);
        let splits = self.splits.len() + chosen.len();
        self.taken = (0..splits as u32).collect();
        chosen
    }

    /// Returns the nodes to split next in leaf-wise growth.
    fn best_first(&mut self, settings: &Settings) -> Vec<Chosen> {
        let most = (settings.max_leaves as usize).saturating_sub(1);
        let gain = |node: &Node| match node.split {
            Some(split) => Some(self.splits[split as usize].gain),
            None => node.best.as_ref().map(|best| best.gain),
        };
        let nodes: Vec<ahead::Node> = self.nodes.iter().map(|n| ahead::Node { gain: gain(n), split: n.split }).collect();
        let (taken, chosen) = ahead::look(&nodes, most);
        self.taken = taken;
        chosen
    }

    /// Applies a node's best split, and queues its children if they may be split further. Returns whether it queued
    /// them.
    fn split(&mut self, rules: Rules<'_>, number: u32, goes_on: bool) -> bool {
        let settings = rules.settings;
        let node = &mut self.nodes[number as usize];
        let best = node.best.take().expect("chosen for its split");
        node.split = Some(self.splits.len() as u32);
        let first = 2 * self.splits.len() as u32 + 1;
        self.splits.push(Split { node: number, feature: best.feature, rule: best.rule, gain: best.gain });
        let bounds = child_bounds(settings, node, &best, self.scale);
        let whole = best.left[1] + best.right[1];
        let share = |sums: Pair| (node.rows as f64 * (sums[1] as f64 / whole as f64) + 0.5) as u64;
        let mut used = node.used.clone();
        let feature = rules.bins.source(best.feature);
        if !settings.interactions.is_empty() && !used.contains(&feature) {
            used.push(feature);
        }
        let depth = node.depth + 1;
        let children = [(best.left, bounds[0]), (best.right, bounds[1])].map(|(total, bounds)| Node {
            depth,
            rows: share(total),
            total: Some(total),
            bounds,
            used: used.clone(),
            more_l2: best.more_l2,
            best: None,
            split: None,
        });
        let goes_on = goes_on && children.iter().any(|c| may_split(settings, c.depth, c.rows));
        if goes_on {
            let left_is_small = best.left[1] <= best.right[1];
            let (small, large) = if left_is_small { (first, first + 1) } else { (first + 1, first) };
            self.asked.push(Asked { parent: Some(number), small, large });
        }
        self.nodes.extend(children);
        goes_on
    }

    /// Returns the number of leaves, counting only committed splits.
    pub fn leaf_count(&self) -> usize {
        self.taken.len() + 1
    }

    /// Returns the growth-time index of each node of the finished tree.
    fn numbers(&self) -> Vec<u32> {
        let children = self.taken.iter().flat_map(|split| [2 * split + 1, 2 * split + 2]);
        std::iter::once(0).chain(children).collect()
    }

    /// Returns the committed splits, with their nodes renumbered for the finished tree.
    fn finished(&self, numbers: &[u32]) -> Vec<Split> {
        let mut place = vec![0; self.nodes.len()];
        numbers.iter().enumerate().for_each(|(place_of, number)| place[*number as usize] = place_of as u32);
        let splits = self.taken.iter().map(|&split| self.splits[split as usize].clone());
        splits.map(|split| Split { node: place[split.node as usize], ..split }).collect()
    }

    /// Returns the growth-time indices of the leaves, in the order of the finished tree.
    pub fn leaves(&self) -> Vec<u32> {
        let numbers = self.numbers();
        let split_of = split_of(&self.finished(&numbers));
        numbers.into_iter().zip(split_of).filter(|(_, split)| split.is_none()).map(|(number, _)| number).collect()
    }

    /// Like [`Self::finish`], but for a multiclass tree. Returns one tree per class.
    ///
    /// # Errors
    /// Returns an error unless there is one sum per leaf and class.
    pub fn finish_classes(&self, base: &[f64], unit: f64, sums: &[LeafSum]) -> Result<Vec<Grown>, LearnError> {
        if self.leaf_count() * base.len() != sums.len() {
            return Err(LearnError::Data(format!("received {} leaf sums for {} leaves", sums.len(), self.leaf_count())));
        }
        Ok(classes::part(&self.finished(&self.numbers()), &self.taken, base, unit, sums))
    }

    /// Builds the finished tree from the exact sums of its leaves. `weight_scale` is the factor that was applied to the
    /// sample weights.
    ///
    /// # Errors
    /// Returns an error unless there is one sum per leaf.
    pub fn finish(&self, settings: &Settings, unit: f64, sums: &[LeafSum]) -> Result<Grown, LearnError> {
        let numbers = self.numbers();
        let splits = self.finished(&numbers);
        if self.leaf_count() != sums.len() {
            return Err(LearnError::Data(format!("received {} leaf sums for {} leaves", sums.len(), self.leaf_count())));
        }
        let (nodes, taken) = (numbers.len(), self.taken.clone());
        let mut out = Grown { splits, taken, values: vec![0.0; nodes], covers: vec![0.0; nodes], rows: vec![0; nodes] };
        let rules = &settings.regularization;
        let leaves = out.split_of().into_iter().enumerate().filter(|(_, split)| split.is_none());
        for ((leaf, _), sum) in leaves.zip(sums) {
            let node = &self.nodes[numbers[leaf] as usize];
            let [g, h] = sum.real(self.scale);
            let l2 = rules.l2 + node.more_l2;
            out.values[leaf] = settings.learning_rate * leaf_value(g, h, rules.l1, l2, node.bounds);
            out.covers[leaf] = sum.weight as f64 / unit;
            out.rows[leaf] = sum.rows;
        }
        for (i, split) in out.splits.iter().enumerate().rev() {
            let (node, left) = (split.node as usize, 2 * i + 1);
            out.covers[node] = out.covers[left] + out.covers[left + 1];
            out.rows[node] = out.rows[left] + out.rows[left + 1];
        }
        Ok(out)
    }
}

/// Returns the leaf value bounds of both children. Under a monotone constraint, the midpoint of the two child values
/// separates them.
fn child_bounds(settings: &Settings, node: &Node, best: &Candidate, scale: Scale) -> [[f64; 2]; 2] {
    let monotone = settings.regularization.monotone.get(best.feature as usize).copied().unwrap_or(0);
    if monotone == 0 || !matches!(best.rule, Rule::Below { .. }) {
        return [node.bounds; 2];
    }
    let total = [best.left[0] + best.right[0], best.left[1] + best.right[1]];
    let sides = Sides::new(&settings.regularization, &split::Whole { rows: node.rows, total, scale, bounds: node.bounds });
    let middle = (sides.value(best.left) + sides.value(best.right)) * 0.5;
    let [low, high] = node.bounds;
    if monotone > 0 { [[low, middle], [middle, high]] } else { [[middle, high], [low, middle]] }
}
