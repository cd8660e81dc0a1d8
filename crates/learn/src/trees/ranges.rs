//! Ranges of features and who owns them. An owner takes the histograms of its range, keeps what siblings are made from
//! by subtraction, and answers with the best split of its range; whoever asks chooses among the answers. Questions and
//! answers are data, and owners know nothing of each other: they may stand side by side, or on different machines.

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

/// Share of features from which a histogram is of all of them.
const MOST: f64 = 0.7;

/// What growth depends on.
#[derive(Debug, Clone, Copy)]
pub struct Rules<'a> {
    /// Parameters.
    pub settings: &'a Settings,
    /// Which splits are worth it, of these rows.
    pub regularization: &'a Regularization,
    /// Bins of the features.
    pub bins: &'a Bins,
    /// Instruction set.
    pub level: Level,
}

/// Two siblings, or the root, whose best splits are asked for.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Question {
    /// Number of the tree.
    pub tree: u32,
    /// Units of gradients and hessians.
    pub scale: Scale,
    /// The node above.
    pub parent: Option<Parent>,
    /// The smaller one first.
    pub nodes: Vec<Open>,
}

/// The node that two siblings were.
#[derive(Debug, Clone, Copy, PartialEq, Serialize, Deserialize)]
pub struct Parent {
    /// Its number.
    pub node: u32,
    /// Its rows.
    pub rows: u64,
    /// The feature that decided.
    pub feature: u32,
    /// How.
    pub rule: Rule,
}

/// A node that may be split.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Open {
    /// Its number.
    pub node: u32,
    /// Splits above it.
    pub depth: u32,
    /// About how many rows it has; of a root they come with the first histogram.
    pub rows: u64,
    /// Sums of all its rows; of a root they come with the first histogram.
    pub total: Option<Pair>,
    /// Least and largest value that its leaves may have.
    pub bounds: [f64; 2],
    /// Features of the splits above.
    pub used: Vec<u32>,
}

/// What the owner of a range knows of a node.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Answer {
    /// The node.
    pub node: u32,
    /// Its rows.
    pub rows: u64,
    /// Sums of all its rows; `None` where the tree uses no feature of the range.
    pub total: Option<Pair>,
    /// The best split of the range.
    pub best: Option<Candidate>,
    /// Of a root without a split: whether `min_data_per_group` is why.
    pub is_held_back: bool,
}

/// Features in ranges of `width`, rounded up to whole words; one range of no features where there are none.
pub fn ranges(features: usize, width: usize) -> Vec<Range<usize>> {
    let width = width.next_multiple_of(PER_WORD).max(PER_WORD);
    (0..features.max(1)).step_by(width).map(|first| first..features.min(first + width)).collect()
}

/// Who owns a range of features.
#[derive(Debug, Clone, PartialEq)]
pub struct Owner {
    range: Range<usize>,
    /// Sums by tree and node: `CELLS` for each feature of the range. What is lost is asked for again.
    sums: BTreeMap<(u32, u32), Sums>,
}

impl Owner {
    /// Without sums.
    pub fn new(range: Range<usize>) -> Self {
        Self { range, sums: BTreeMap::new() }
    }

    /// Nodes whose histograms the answer needs: none where the parent's rows are here, the smaller one where its sums are,
    /// else both. Of a larger one with few rows it is better to have the rows.
    pub fn needs(&self, question: &Question) -> Vec<u32> {
        let held = question.parent.and_then(|parent| Some((parent, self.sums.get(&(question.tree, parent.node))?)));
        let count = match (held, question.nodes.as_slice()) {
            (Some((parent, Sums::Few(_))), _) if self.range.contains(&(parent.feature as usize)) => 0,
            (Some((_, Sums::Packed(_) | Sums::Wide(_))), [_, large]) if large.rows > Few::most(self.range.len()) as u64 => 1,
            _ => question.nodes.len(),
        };
        question.nodes.iter().take(count).map(|open| open.node).collect()
    }

    /// The best splits of the range, in the order of the question's nodes. `histograms` are those of
    /// [`Owner::needs`], merged over all shards.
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
            // The larger sibling is the parent without the smaller one.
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

    /// Answers the questions of one step in parallel, each with its histograms. Their parents are all different.
    pub(super) fn answer_all(&mut self, rules: Rules<'_>, questions: Vec<(Question, Vec<Histogram>)>) -> Vec<Vec<Answer>> {
        const MIN_FEATURES: usize = 32;
        let is_large = questions.len() * self.range.len() >= MIN_FEATURES;
        // Each question works on an owner of its own, which has only the sums of its parent.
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

    /// The same of a tree that tells classes apart: a histogram a node and class.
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

    /// The rows of a question's nodes from those of the node above.
    fn children(&self, rules: Rules<'_>, question: &Question, parent: Parent, few: &Few) -> [Few; 2] {
        let missing = rules.bins.features[parent.feature as usize].missing();
        let [left, right] = few.split(parent.feature as usize - self.range.start, parent.rule, missing);
        // The left child has the lower number.
        let small_is_left = question.nodes.first().map(|open| open.node) < question.nodes.get(1).map(|open| open.node);
        if small_is_left { [left, right] } else { [right, left] }
    }

    fn search(&self, rules: Rules<'_>, question: &Question, open: &Open, rows: u64) -> Answer {
        let (tree, settings) = (question.tree, rules.settings);
        let Some(sums) = self.sums.get(&(tree, open.node)) else {
            return Answer { node: open.node, rows, total: open.total, best: None, is_held_back: false };
        };
        // Every row is in one cell of each feature of the tree.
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
            // Deeper, an early end makes forests of two classes better (`bench/trees/small_tables.py`: birthwt by 11 %).
            let is_mixed = || open.depth == 0 && !matches!(sums, Sums::Few(few) if few.is_even());
            answer.best = self.in_turn(rules, tree, open, |features| find(rules.regularization, features), is_mixed);
            if open.depth == 0 && answer.best.is_none() && rules.regularization.min_data_per_group > 1 {
                let limits = Regularization { min_data_per_group: 1, ..rules.regularization.clone() };
                answer.is_held_back = self.in_turn(rules, tree, open, |features| find(&limits, features), || false).is_some();
            }
        }
        answer
    }

    /// The best split over the columns that a node draws. Where there is none a forest goes on to the other features, one
    /// after the other in the order of the draw, if the node has something to part: as scikit-learn, whose trees would end
    /// early otherwise where drawn columns have one value.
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

    /// Drops a node that is not to be split.
    pub fn forget(&mut self, tree: u32, node: u32) {
        self.sums.remove(&(tree, node));
    }

    /// Drops all sums except those of the given pairs of tree and node.
    pub(super) fn retain(&mut self, nodes: &BTreeSet<(u32, u32)>) {
        self.sums.retain(|key, _| nodes.contains(key));
    }

    /// Returns the heap size of the kept sums.
    pub(super) fn count_bytes(&self) -> usize {
        let width = |sums: &Sums| if matches!(sums, Sums::Wide(_)) { size_of::<Pair>() } else { size_of::<u64>() };
        self.sums.values().map(|sums| sums.len() * width(sums)).sum()
    }

    /// Drops a tree.
    pub fn forget_tree(&mut self, tree: u32) {
        self.sums.retain(|key, _| key.0 != tree);
    }

    /// Drops sums past so many cells, those of the latest nodes; gives what is left of the room.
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

/// Whether a node of this depth and about these rows may be split.
pub fn may_split(settings: &Settings, depth: u32, rows: u64) -> bool {
    settings.max_depth.is_none_or(|most| depth < most) && rows >= 2 * u64::from(settings.regularization.min_samples_leaf)
}

/// Features that a tree may use, ascending.
fn features_of_tree(settings: &Settings, bins: &Bins, tree: u32) -> Vec<u32> {
    draw(
        (0..bins.sources() as u32).collect(),
        settings.colsample_bytree,
        Stream::new(settings.seed, "columns of a tree", settings.drawn(tree), 0),
    )
}

/// Columns that histograms of a tree are of.
pub fn histogram_features(settings: &Settings, bins: &Bins, tree: u32) -> Features {
    let (chosen, count) = (bins.columns_of(features_of_tree(settings, bins, tree)), bins.features.len());
    if chosen.len() as f64 >= MOST * count as f64 { Features::All } else { Features::Some(chosen) }
}

/// What a node draws but for its columns.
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

    /// The bits by which a feature's only threshold is drawn.
    pub fn threshold(&self, feature: u32) -> Option<u64> {
        self.settings.random_thresholds.then(|| self.thresholds.bits(u128::from(feature)))
    }

    /// In small nodes many features part the rows in the same way: were it always the first, trees would be alike.
    pub fn lot(&self, feature: u32) -> u64 {
        if self.settings.forest && self.settings.trees > 1 { self.lots.bits(u128::from(feature)) } else { 0 }
    }
}

/// The features that a node draws, ascending, and the others in the order of the draw.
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

/// A share of some features, at least one, ascending.
fn draw(features: Vec<u32>, share: f64, stream: Stream) -> Vec<u32> {
    split_by_lot(features, share, stream).0
}

/// The same with the others, in the order in which they would follow.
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

    /// Cells of some rows, feature after feature: the gradient knows a little of features 9 and 41.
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

    /// What owners of ranges of this width answer, a range each; histograms of two halves of the rows meet at the owner.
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
                // One owner was lost: it is asked for both children.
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
        assert!((0..3).all(|node| owner.sums.contains_key(&(1, node))), "the first nodes are the largest");
        assert_eq!((owner.shrink(0), owner.sums.len()), (0, 0));
    }
}
