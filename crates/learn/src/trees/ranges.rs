//! Feature-parallel split search.
//!
//! The features are partitioned into ranges, and each range has an owner. An owner receives the merged histograms of
//! its range, caches them for histogram subtraction, and returns the best split within the range. The caller picks the
//! best of these results.
//!
//! Queries and results are plain data, and owners are independent, so they can run in one process or on different
//! machines.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use serde::{Deserialize, Serialize};

use crate::kernels::Level;
use crate::parallel::map_in_pool;
use crate::philox::Stream;

use super::bins::Bins;
use super::classes;
use super::few::Few;
use super::grown::Rule;
use super::histogram::{Features, Histogram, Pair};
use super::layout::PER_WORD;
use super::params::{Regularization, Settings};
use super::split::{self, Candidate, Scale};
use super::sums::Sums;

/// If a tree samples at least this fraction of the columns, its histograms are built for all columns.
const MOST: f64 = 0.7;

/// The inputs of split search that are the same for all nodes.
#[derive(Debug, Clone, Copy)]
pub struct Rules<'a> {
    /// The tree hyperparameters.
    pub settings: &'a Settings,
    /// The regularization, adapted to the number of training rows.
    pub regularization: &'a Regularization,
    /// The bins of all features.
    pub bins: &'a Bins,
    /// The SIMD instruction set.
    pub level: Level,
}

/// A request for the best splits of two sibling nodes, or of the root.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Question {
    /// The tree index.
    pub tree: u32,
    /// The gradient quantization scale.
    pub scale: Scale,
    /// The parent of the nodes, or `None` for the root.
    pub parent: Option<Parent>,
    /// The nodes to evaluate, the smaller one first.
    pub nodes: Vec<Open>,
}

/// The parent of two sibling nodes, and the split that created them.
#[derive(Debug, Clone, Copy, PartialEq, Serialize, Deserialize)]
pub struct Parent {
    /// The node index.
    pub node: u32,
    /// The number of rows.
    pub rows: u64,
    /// The bin column that it was split on.
    pub feature: u32,
    /// The bins that went left.
    pub rule: Rule,
}

/// A leaf that may be split.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Open {
    /// The node index.
    pub node: u32,
    /// The depth, where the root has depth 0.
    pub depth: u32,
    /// The estimated number of rows. For a root, this is unknown until its first histogram arrives.
    pub rows: u64,
    /// The gradient and Hessian sums. For a root, they are unknown until its first histogram arrives.
    pub total: Option<Pair>,
    /// The lower and upper bound on the leaf values below it, from monotone constraints.
    pub bounds: [f64; 2],
    /// The features of the splits above it, for interaction constraints.
    pub used: Vec<u32>,
}

/// The result of the split search for one node in one feature range.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Answer {
    /// The node index.
    pub node: u32,
    /// The exact number of rows.
    pub rows: u64,
    /// The gradient and Hessian sums. For a root, this is `None` if the tree uses no feature of the range.
    pub total: Option<Pair>,
    /// The best split within the range.
    pub best: Option<Candidate>,
    /// For a root without a split, whether `min_data_per_group` is the reason.
    pub is_held_back: bool,
}

/// Partitions the features into ranges of `width`, rounded up to a multiple of eight. Returns one empty range if there
/// are no features.
pub fn ranges(features: usize, width: usize) -> Vec<Range<usize>> {
    let width = width.next_multiple_of(PER_WORD).max(PER_WORD);
    (0..features.max(1)).step_by(width).map(|first| first..features.min(first + width)).collect()
}

/// Searches the splits in one range of features, and caches histograms for subtraction.
#[derive(Debug, Clone, PartialEq)]
pub struct Owner {
    range: Range<usize>,
    /// The cached histograms, keyed by (tree, node). If an entry is missing, the histograms of both children are
    /// requested.
    sums: BTreeMap<(u32, u32), Sums>,
}

impl Owner {
    /// Creates an owner with an empty cache.
    pub fn new(range: Range<usize>) -> Self {
        Self { range, sums: BTreeMap::new() }
    }

    /// Returns the nodes whose histograms must be built to evaluate `query`.
    ///
    /// None are needed if the parent is cached as rows, and only the smaller child if the parent's histogram is cached.
    /// Otherwise both are needed. Both are also requested if even the larger child is small, because having its rows
    /// saves later requests.
    pub fn needs(&self, question: &Question) -> Vec<u32> {
        let held = question.parent.and_then(|parent| Some((parent, self.sums.get(&(question.tree, parent.node))?)));
        let count = match (held, question.nodes.as_slice()) {
            (Some((parent, Sums::Few(_))), _) if self.range.contains(&(parent.feature as usize)) => 0,
            (Some((_, Sums::Packed(_) | Sums::Wide(_))), [_, large]) if large.rows > Few::most(self.range.len()) as u64 => 1,
            _ => question.nodes.len(),
        };
        question.nodes.iter().take(count).map(|open| open.node).collect()
    }

    /// Returns the best split in this range for each node of `query`. `histograms` are those that
    /// [`FeatureRangeOwner::required_histograms`] listed, merged over all shards.
    pub fn answer(&mut self, rules: Rules<'_>, question: &Question, histograms: Vec<Histogram>) -> Vec<Answer> {
        if rules.settings.together > 1 {
            return self.answer_classes(rules, question, histograms);
        }
        let tree = question.tree;
        let parent = question.parent.and_then(|parent| Some((parent, self.sums.remove(&(tree, parent.node))?)));
        let mut rows = Vec::with_capacity(question.nodes.len());
        for (open, histogram) in question.nodes.iter().zip(histograms) {
            rows.push(histogram.rows());
            self.sums.insert((tree, open.node), histogram.into_sums());
        }
        match (parent, question.nodes.as_slice(), rows.as_slice()) {
            (Some((parent, Sums::Few(few))), [small, large], []) => {
                let [a, b] = self.children(rules, question, parent, &few);
                rows.extend([a.rows() as u64, b.rows() as u64]);
                self.sums.insert((tree, small.node), Sums::Few(a));
                self.sums.insert((tree, large.node), Sums::Few(b));
            }
            // Histogram subtraction: the larger sibling is the parent minus the smaller one.
            (Some((parent, sums)), [small, large], &[own]) => {
                let rest = parent.rows - own;
                let sums = sums.without(&self.sums[&(tree, small.node)], rest);
                rows.push(rest);
                self.sums.insert((tree, large.node), sums);
            }
            _ => {}
        }
        question.nodes.iter().zip(rows).map(|(open, rows)| self.search(rules, question, open, rows)).collect()
    }

    /// Evaluates the queries of one step in parallel, each with its histograms. They must all have different parents.
    pub(super) fn answer_all(&mut self, rules: Rules<'_>, questions: Vec<(Question, Vec<Histogram>)>) -> Vec<Vec<Answer>> {
        const MIN_FEATURES: usize = 32;
        let is_large = questions.len() * self.range.len() >= MIN_FEATURES;
        // Give each query a temporary owner that holds only its parent's histogram.
        let detach = |(question, histograms): (Question, Vec<Histogram>)| {
            let parent = question.parent.and_then(|parent| self.sums.remove_entry(&(question.tree, parent.node)));
            (Self { range: self.range.clone(), sums: parent.into_iter().collect() }, question, histograms)
        };
        let answered = map_in_pool(questions.into_iter().map(detach).collect(), is_large, |(mut owner, question, histograms)| {
            let answers = owner.answer(rules, &question, histograms);
            (owner.sums, answers)
        });
        let attach = |(sums, answers): (BTreeMap<(u32, u32), Sums>, Vec<Answer>)| {
            self.sums.extend(sums);
            answers
        };
        answered.into_iter().map(attach).collect()
    }

    /// Like [`Self::evaluate`], but for multiclass trees, with one histogram per node and class.
    fn answer_classes(&mut self, rules: Rules<'_>, question: &Question, mut histograms: Vec<Histogram>) -> Vec<Answer> {
        let (tree, classes) = (question.tree, rules.settings.together);
        let parent = question.parent.and_then(|parent| Some((parent, self.sums.remove(&(tree, parent.node))?)));
        let nodes: Vec<(u64, classes::Node)> = match parent {
            Some((parent, Sums::Few(few))) if histograms.is_empty() => {
                let children = self.children(rules, question, parent, &few);
                children.into_iter().map(|few| (few.rows() as u64, classes::Node::Rows(few))).collect()
            }
            _ => std::iter::from_fn(|| {
                let rest = histograms.split_off(classes.min(histograms.len()));
                let own = std::mem::replace(&mut histograms, rest);
                (!own.is_empty()).then(|| (own.iter().map(Histogram::rows).sum(), classes::Node::new(own)))
            })
            .collect(),
        };
        let answer = |(open, (rows, node)): (&Open, (u64, classes::Node))| {
            let known = classes::Known { rows, scale: question.scale, first: self.range.start };
            let search = classes::Search::new(rules.regularization, rules.bins, known, &node, classes);
            let draws = Draws::new(rules.settings, tree, open.node);
            let best = (may_split(rules.settings, open.depth, rows) && !search.is_pure()).then(|| {
                let find = |features: &[u32]| search.best(features, |j| draws.threshold(j), |j| draws.lot(j));
                self.in_turn(rules, tree, open, find, || true)
            });
            let answer = Answer { node: open.node, rows, total: Some(search.total()), best: best.flatten(), is_held_back: false };
            if let (classes::Node::Rows(few), true) = (node, answer.best.is_some()) {
                self.sums.insert((tree, open.node), Sums::Few(few));
            }
            answer
        };
        question.nodes.iter().zip(nodes).map(answer).collect()
    }

    /// Partitions the rows of a small parent into the nodes of `query`, in the query's order.
    fn children(&self, rules: Rules<'_>, question: &Question, parent: Parent, few: &Few) -> [Few; 2] {
        let missing = rules.bins.features[parent.feature as usize].missing();
        let [left, right] = few.split(parent.feature as usize - self.range.start, parent.rule, missing);
        // The left child has the lower node index.
        let small_is_left = question.nodes.first().map(|open| open.node) < question.nodes.get(1).map(|open| open.node);
        if small_is_left { [left, right] } else { [right, left] }
    }

    /// Finds the best split of one node from its cached histogram.
    fn search(&self, rules: Rules<'_>, question: &Question, open: &Open, rows: u64) -> Answer {
        let (tree, settings) = (question.tree, rules.settings);
        let Some(sums) = self.sums.get(&(tree, open.node)) else {
            return Answer { node: open.node, rows, total: open.total, best: None, is_held_back: false };
        };
        // Every row is in exactly one bin of each feature, so any feature that the tree uses gives the totals.
        let first = || {
            let columns = rules.bins.columns_of(features_of_tree(settings, rules.bins, tree));
            columns.into_iter().map(|j| j as usize).find(|j| self.range.contains(j))
        };
        let total = open.total.or_else(|| first().map(|j| sums.reader().feature(j - self.range.start).total()));
        let mut answer = Answer { node: open.node, rows, total, best: None, is_held_back: false };
        if let (Some(total), true) = (total, may_split(settings, open.depth, rows)) {
            let whole = split::Whole { rows, total, scale: question.scale, bounds: open.bounds };
            let view = split::Node { sums, first: self.range.start, whole };
            let draws = Draws::new(settings, tree, open.node);
            let find = |limits: &Regularization, features: &[u32]| {
                split::best(rules.level, limits, rules.bins, view, features, |j| draws.threshold(j), |j| draws.lot(j))
            };
            // Only fall back to unsampled features at the root. Stopping early at deeper nodes improves binary forests
            // (by 11% on birthwt in `bench/trees/small_tables.py`).
            let is_mixed = || open.depth == 0 && !matches!(sums, Sums::Few(few) if few.is_even());
            answer.best = self.in_turn(rules, tree, open, |features| find(rules.regularization, features), is_mixed);
            // Find out whether `min_data_per_group` prevented a root split, so that the warning can name it.
            if open.depth == 0 && answer.best.is_none() && rules.regularization.min_data_per_group > 1 {
                let limits = Regularization { min_data_per_group: 1, ..rules.regularization.clone() };
                answer.is_held_back = self.in_turn(rules, tree, open, |features| find(&limits, features), || false).is_some();
            }
        }
        answer
    }

    /// Returns the best split among the features sampled for a node.
    ///
    /// If there is none and `is_mixed` holds, a forest tries the remaining features one at a time in sampling order, as
    /// scikit-learn does. Otherwise trees would stop early whenever the sampled features are constant.
    fn in_turn(
        &self,
        rules: Rules<'_>,
        tree: u32,
        open: &Open,
        find: impl Fn(&[u32]) -> Option<Candidate>,
        is_mixed: impl Fn() -> bool,
    ) -> Option<Candidate> {
        let (drawn, others) = allowed(rules, tree, open);
        let own = |features: Vec<u32>| {
            let mut columns = rules.bins.columns_of(features);
            columns.retain(|&j| self.range.contains(&(j as usize)));
            columns
        };
        let found = find(&own(drawn));
        if found.is_some() || !rules.settings.forest || others.is_empty() || !is_mixed() {
            return found;
        }
        let mut turns = others.into_iter().zip(1..);
        turns.find_map(|(feature, turn)| Some(Candidate { turn, ..find(&own(vec![feature]))? }))
    }

    /// Evicts a node that will not be split.
    pub fn forget(&mut self, tree: u32, node: u32) {
        self.sums.remove(&(tree, node));
    }

    /// Evicts all histograms except those of the given (tree, node) pairs.
    pub(super) fn retain(&mut self, nodes: &BTreeSet<(u32, u32)>) {
        self.sums.retain(|key, _| nodes.contains(key));
    }

    /// Returns the heap size of the cached histograms.
    pub(super) fn count_bytes(&self) -> usize {
        let width = |sums: &Sums| if matches!(sums, Sums::Wide(_)) { size_of::<Pair>() } else { size_of::<u64>() };
        self.sums.values().map(|sums| sums.len() * width(sums)).sum()
    }

    /// Evicts all nodes of a tree.
    pub fn forget_tree(&mut self, tree: u32) {
        self.sums.retain(|key, _| key.0 != tree);
    }

    /// Evicts the histograms that do not fit into `budget` cells, giving priority to earlier trees and nodes. Returns
    /// the remaining budget.
    pub fn shrink(&mut self, mut room: usize) -> usize {
        self.sums.retain(|_, sums| match room.checked_sub(sums.len()) {
            Some(left) => {
                room = left;
                true
            }
            None => false,
        });
        room
    }
}

/// Returns whether `max_depth` and `min_samples_leaf` allow splitting a node of this depth and row count.
pub fn may_split(settings: &Settings, depth: u32, rows: u64) -> bool {
    settings.max_depth.is_none_or(|most| depth < most) && rows >= 2 * u64::from(settings.regularization.min_samples_leaf)
}

/// Returns the features sampled for a tree, in ascending order.
fn features_of_tree(settings: &Settings, bins: &Bins, tree: u32) -> Vec<u32> {
    draw(
        (0..bins.sources() as u32).collect(),
        settings.colsample_bytree,
        Stream::new(settings.seed, "columns of a tree", settings.drawn(tree), 0),
    )
}

/// Returns the columns for which a tree's histograms are built.
pub fn histogram_features(settings: &Settings, bins: &Bins, tree: u32) -> Features {
    let (chosen, count) = (bins.columns_of(features_of_tree(settings, bins, tree)), bins.features.len());
    if chosen.len() as f64 >= MOST * count as f64 { Features::All } else { Features::Some(chosen) }
}

/// The random streams of a node, other than column sampling.
pub(super) struct Draws<'a> {
    settings: &'a Settings,
    thresholds: Stream,
    lots: Stream,
}

impl<'a> Draws<'a> {
    pub fn new(settings: &'a Settings, tree: u32, node: u32) -> Self {
        let stream = |what: &str| Stream::new(settings.seed, what, settings.drawn(tree), u64::from(node));
        Self { settings, thresholds: stream("threshold"), lots: stream("equal splits") }
    }

    /// Returns the random bits that choose a feature's threshold, or `None` unless thresholds are random.
    pub fn threshold(&self, feature: u32) -> Option<u64> {
        self.settings.random_thresholds.then(|| self.thresholds.bits(u128::from(feature)))
    }

    /// Returns the random key that breaks ties between features in a forest.
    ///
    /// In small nodes, many features give the same partition. Always taking the first would make the trees too similar.
    pub fn lot(&self, feature: u32) -> u64 {
        if self.settings.forest && self.settings.trees > 1 { self.lots.bits(u128::from(feature)) } else { 0 }
    }
}

/// Returns the features sampled for a node in ascending order, and the other permitted features in sampling order.
fn allowed(rules: Rules<'_>, tree: u32, open: &Open) -> (Vec<u32>, Vec<u32>) {
    let settings = rules.settings;
    let mut features = features_of_tree(settings, rules.bins, tree);
    if !settings.interactions.is_empty() {
        let groups = settings.interactions.iter().filter(|g| open.used.iter().all(|u| g.contains(u)));
        let allowed: Vec<u32> = groups.flatten().copied().collect();
        features.retain(|j| allowed.contains(j));
    }
    let draws = Stream::new(settings.seed, "columns of a node", settings.drawn(tree), u64::from(open.node));
    split_by_lot(features, settings.colsample_bynode, draws)
}

/// Samples a fraction of `features`, at least one, in ascending order.
fn draw(features: Vec<u32>, share: f64, stream: Stream) -> Vec<u32> {
    split_by_lot(features, share, stream).0
}

/// Like `sample_features`, but also returns the remaining features in sampling order.
fn split_by_lot(mut features: Vec<u32>, share: f64, stream: Stream) -> (Vec<u32>, Vec<u32>) {
    if share >= 1.0 || features.is_empty() {
        return (features, Vec::new());
    }
    let count = ((features.len() as f64 * share + 0.5) as usize).max(1);
    features.sort_by_cached_key(|&j| (stream.bits(u128::from(j)), j));
    let others = features.split_off(count);
    features.sort_unstable();
    (features, others)
}

#[cfg(test)]
mod tests {
    #![expect(clippy::unwrap_used, reason = "tests")]
    use std::collections::BTreeMap;

    use serde_json::json;

    use super::*;
    use crate::algorithms::gradient_boosting::from_params;
    use crate::program::{decode, encode};
    use crate::shard::Schema;
    use crate::trees::CELLS;
    use crate::trees::bins::FeatureBins;
    use crate::trees::split::Scale;

    const FEATURES: usize = 56;

    fn number(i: usize, j: usize) -> i64 {
        let mut x = (i as u64 + 1).wrapping_mul(0x9e37_79b9_7f4a_7c15) ^ (j as u64 + 1).wrapping_mul(0xd1b5_4a32_d192_ed03);
        x ^= x >> 31;
        x = x.wrapping_mul(0x94d0_49bb_1331_11eb);
        (x >> 40) as i64
    }

    /// Builds the histogram of `rows`. The gradient depends weakly on features 9 and 41.
    fn cells(rows: std::ops::Range<usize>, range: &Range<usize>) -> Histogram {
        let mut sums = vec![[0; 2]; range.len() * CELLS];
        let count = rows.len() as u64;
        for row in rows {
            let bin = |feature: usize| (number(row, feature) % 12) as usize;
            let gradient = number(row, 99) % 1_000 - 500 + 40 * (bin(9) as i64) - 30 * (bin(41) as i64);
            for feature in range.clone() {
                let cell = &mut sums[(feature - range.start) * CELLS + bin(feature)];
                *cell = [cell[0] + gradient, cell[1] + 300];
            }
        }
        Histogram::of_sums(range.len(), count, Sums::of_pairs(sums, count))
    }

    /// Evaluates a query on every owner. Each histogram is merged from two parts of its rows.
    fn ask(rules: Rules<'_>, owners: &mut [Owner], question: &Question, nodes: &[Range<usize>]) -> Vec<Vec<Answer>> {
        let question: Question = decode("question", &encode(question)).unwrap();
        let answer = |owner: &mut Owner| {
            let needed = owner.needs(&question);
            let histogram = |rows: &Range<usize>| {
                let middle = rows.start + rows.len() / 3;
                let mut out = cells(middle..rows.end, &owner.range);
                out.merge(cells(rows.start..middle, &owner.range));
                out
            };
            let histograms = nodes.iter().take(needed.len()).map(histogram).collect();
            owner.answer(rules, &question, histograms)
        };
        owners.iter_mut().map(answer).collect()
    }

    fn best(answers: &[Vec<Answer>], node: usize) -> Option<Candidate> {
        let all = answers.iter().filter_map(|own| own[node].best.clone());
        all.reduce(|a, b| if b.beats(&a) { b } else { a })
    }

    #[test]
    fn any_ranges_in_any_order_give_the_same_splits() {
        let params: BTreeMap<_, _> = serde_json::from_value(json!({"objective": "squared_error", "seed": 2})).unwrap();
        let mut settings = from_params(&params, &Schema::default(), Level::detect()).unwrap().settings;
        let features = vec![FeatureBins::between((0..11).map(f64::from).collect()); FEATURES];
        let bins = Bins { features, ..Bins::default() };
        for share in [1.0, 0.4] {
            settings.colsample_bytree = share;
            let regularization = &settings.regularization;
            let rules = Rules { settings: &settings, regularization, bins: &bins, level: Level::detect() };
            let open = |node, depth, rows, total| Open {
                node,
                depth,
                rows,
                total,
                bounds: [f64::NEG_INFINITY, f64::INFINITY],
                used: vec![],
            };
            let scale = Scale { gradient: 1.0, hessian: 1.0, dispersion: 1.0 };
            let root = Question { tree: 3, scale, parent: None, nodes: vec![open(0, 0, 0, None)] };
            let total = |rows| Some(cells(rows, &(0..8)).into_sums().total());
            let children = Question {
                parent: Some(Parent { node: 0, rows: 3_000, feature: 9, rule: Rule::Below { bin: 5, missing_left: false } }),
                nodes: vec![open(1, 1, 900, total(0..900)), open(2, 1, 2_100, total(900..3_000))],
                ..root.clone()
            };
            let mut want = None;
            for (width, count) in [(FEATURES, 1), (32, 2), (8, 7)] {
                let mut owners: Vec<Owner> = ranges(FEATURES, width).into_iter().map(Owner::new).collect();
                assert_eq!(owners.len(), count);
                let mut first = ask(rules, &mut owners, &root, std::slice::from_ref(&(0..3_000)));
                // One owner loses its cache, so it needs the histograms of both children.
                owners.last_mut().unwrap().forget(3, 0);
                let needs: Vec<usize> = owners.iter().map(|owner| owner.needs(&children).len()).collect();
                assert_eq!((needs.iter().sum::<usize>(), needs[count - 1]), (count + 1, 2));
                let mut second = ask(rules, &mut owners, &children, &[0..900, 900..3_000]);
                let forward = [best(&first, 0), best(&second, 0), best(&second, 1)];
                first.reverse();
                second.reverse();
                assert_eq!([best(&first, 0), best(&second, 0), best(&second, 1)], forward);
                assert!(forward.iter().all(Option::is_some));
                assert!(second.iter().flatten().all(|a| a.rows == [900, 2_100][a.node as usize - 1]));
                assert_eq!(want.get_or_insert_with(|| forward.clone()), &forward, "{count} ranges");
            }
        }
    }

    #[test]
    fn what_is_kept_has_a_limit() {
        let mut owner = Owner::new(0..8);
        for node in 0..5 {
            owner.sums.insert((1, node), Sums::Packed(vec![0; 8 * CELLS]));
        }
        assert_eq!((owner.shrink(3 * 8 * CELLS + 100), owner.sums.len()), (100, 3));
        assert!((0..3).all(|node| owner.sums.contains_key(&(1, node))), "the earliest nodes, which have the most rows, must stay cached");
        assert_eq!((owner.shrink(0), owner.sums.len()), (0, 0));
    }
}
