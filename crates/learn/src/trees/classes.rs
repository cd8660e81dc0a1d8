//! Multiclass trees with the Gini criterion, as in scikit-learn's forests.
//!
//! The gain of a split is its reduction in Gini impurity over all classes. Each node has one histogram per class. The
//! finished tree is converted into one tree per class, omitting the splits that do not affect that class.
//!
//! Sums of weights and of their squares are integers, so a gain depends only on the rows and not on how they were
//! represented.

use super::bins::{Bins, FeatureBins};
use super::category;
use super::few::Few;
use super::grown::{Grown, Rule, Split, split_of};
use super::histogram::{Histogram, Pair};
use super::params::Regularization;
use super::partial::LeafSum;
use super::sparse::histogram::SparseHistogram;
use super::split::{Candidate, Scale, Sides, Whole, drawn, missing_side, next_to_middle};
use super::sums::Sums;

/// The maximum of classes times columns for a multiclass tree, which corresponds to 48 MiB of cells per node. Above
/// this, each class gets its own trees.
pub const MOST: usize = 1 << 13;

/// The per-class histograms of a node.
#[derive(Debug)]
pub enum Node<'a> {
    /// The rows of a small node, each with its class in place of the gradient.
    Rows(Few),
    /// One histogram per class.
    Cells(Vec<Sums>),
    /// The sums of all classes over sparse features.
    Sparse(&'a SparseHistogram),
}

/// The weight of some rows of one class in one bin.
#[derive(Debug, Clone, Copy)]
struct Entry {
    bin: u8,
    class: u32,
    weight: u64,
}

impl Node<'_> {
    /// Combines one histogram per class.
    pub fn new(histograms: Vec<Histogram>) -> Self {
        let sums: Vec<Sums> = histograms.into_iter().map(Histogram::into_sums).collect();
        if !sums.iter().all(|sums| matches!(sums, Sums::Few(_))) {
            return Self::Cells(sums);
        }
        let few = sums.into_iter().enumerate().filter_map(|(class, sums)| match sums {
            Sums::Few(few) => Some(few.of_class(class as i32)),
            _ => None,
        });
        let all = few.reduce(|mut all, few| {
            all.append(few);
            all
        });
        Self::Rows(all.unwrap_or_default())
    }

    /// Returns the quantized weight of each class.
    fn weights(&self, classes: usize) -> Vec<u64> {
        match self {
            Node::Cells(sums) => sums.iter().map(|sums| sums.total()[1] as u64).collect(),
            Node::Sparse(histogram) => histogram.totals().iter().map(|total| total[1] as u64).collect(),
            Node::Rows(few) => {
                let mut out = vec![0; classes];
                few.words().iter().step_by(few.stride()).for_each(|&word| out[class_of(word)] += u64::from(word as u32));
                out
            }
        }
    }

    /// Replaces `out` with the (bin, class, weight) entries of a feature, in any order.
    fn entries(&self, bins: &Bins, feature: usize, out: &mut Vec<Entry>) {
        out.clear();
        match self {
            Node::Sparse(histogram) => {
                histogram.for_each_weight(bins, feature as u32, |bin, class, weight| out.push(Entry { bin, class, weight }));
            }
            Node::Rows(few) => {
                let entry = |(bin, word): (u8, u64)| Entry { bin, class: class_of(word) as u32, weight: u64::from(word as u32) };
                out.extend(few.column(feature).map(entry));
            }
            Node::Cells(sums) => {
                let mut met = Vec::new();
                for (class, sums) in sums.iter().enumerate() {
                    sums.reader().met(feature, &mut met);
                    out.extend(met.iter().map(|&(bin, [_, h])| Entry { bin, class: class as u32, weight: h as u64 }));
                }
            }
        }
    }
}

fn class_of(word: u64) -> usize {
    (word >> 32) as usize
}

/// Converts an integer to the nearest `f64`.
fn real(x: u128) -> f64 {
    // Both conversions give the same result, but the one from `u64` is faster and usually applies.
    u64::try_from(x).map_or_else(|_| x as f64, |x| x as f64)
}

/// Incrementally computes the Gini gain while rows move to the left child.
struct Parted<'a> {
    /// The weight of each class in the node.
    all: &'a [u64],
    total: u64,
    /// The minimum weight of a child.
    least: f64,
    /// The parent's score: Σ weight² over the classes, divided by the total weight.
    worth: f64,
    /// The weight of each class in the left child.
    left: Vec<u64>,
    sum: u64,
    squares: u128,
    /// Σ weight² over the classes of the right child.
    rest: u128,
}

fn squares(weights: &[u64]) -> u128 {
    weights.iter().map(|&w| u128::from(w) * u128::from(w)).sum()
}

impl Parted<'_> {
    /// Moves all rows to the right child.
    fn clear(&mut self) {
        self.left.fill(0);
        (self.sum, self.squares, self.rest) = (0, 0, squares(self.all));
    }

    /// Moves an entry to the left child.
    fn add(&mut self, entry: &Entry) {
        let (class, weight) = (entry.class as usize, u128::from(entry.weight));
        let (left, right) = (u128::from(self.left[class]), u128::from(self.all[class] - self.left[class]));
        self.squares += weight * (2 * left + weight);
        self.rest -= weight * (2 * right - weight);
        self.left[class] += entry.weight;
        self.sum += entry.weight;
    }

    /// Returns the gain in quantized units, or `None` if a child is too small.
    fn gain(&self) -> Option<f64> {
        let right = self.total - self.sum;
        if (self.sum as f64) < self.least || (right as f64) < self.least {
            return None;
        }
        Some(real(self.squares) / self.sum as f64 + real(self.rest) / right as f64 - self.worth)
    }
}

/// The best split of one feature.
struct Found {
    gain: f64,
    rule: Rule,
    left: u64,
}

/// The properties of a node other than its histograms.
#[derive(Debug, Clone, Copy)]
pub struct Known {
    /// The number of rows.
    pub rows: u64,
    /// The quantization scale.
    pub scale: Scale,
    /// The first feature of the range.
    pub first: usize,
}

/// The search for a node's best Gini split.
pub struct Search<'a> {
    rules: &'a Regularization,
    bins: &'a Bins,
    known: Known,
    node: &'a Node<'a>,
    weights: Vec<u64>,
}

impl<'a> Search<'a> {
    /// Creates a search over `classes` classes.
    pub fn new(rules: &'a Regularization, bins: &'a Bins, known: Known, node: &'a Node<'a>, classes: usize) -> Self {
        Self { rules, bins, known, node, weights: node.weights(classes) }
    }

    /// Returns the node's sums. The gradient is 0, and the Hessian is the total weight.
    pub fn total(&self) -> Pair {
        [0, self.weights.iter().sum::<u64>() as i64]
    }

    /// Returns whether the node contains at most one class.
    pub fn is_pure(&self) -> bool {
        self.weights.iter().filter(|&&weight| weight > 0).count() < 2
    }

    fn sides(&self) -> Sides {
        let bounds = [f64::NEG_INFINITY, f64::INFINITY];
        Sides::new(self.rules, &Whole { rows: self.known.rows, total: self.total(), scale: self.known.scale, bounds })
    }

    /// Returns the best split among `features`, like [`super::split::find_best_split`].
    ///
    /// A split with zero gain is accepted unless `min_split_gain` is set, because splits below it may still have a
    /// gain.
    pub fn best(&self, features: &[u32], bits: impl Fn(u32) -> Option<u64>, lot: impl Fn(u32) -> u64) -> Option<Candidate> {
        let (sides, total) = (self.sides(), self.total()[1] as u64);
        let worth = real(squares(&self.weights)) / total as f64;
        let left = vec![0; self.weights.len()];
        let mut parted = Parted { all: &self.weights, total, least: sides.least, worth, left, sum: 0, squares: 0, rest: 0 };
        let (mut entries, mut best): (_, Option<Candidate>) = (Vec::new(), None);
        for &feature in features {
            self.node.entries(self.bins, feature as usize - self.known.first, &mut entries);
            let found = match (&self.bins.features[feature as usize], bits(feature)) {
                (FeatureBins::Numeric { places, .. }, Some(bits)) => drawn_threshold(&mut parted, &entries, places, bits),
                (FeatureBins::Numeric { edges, places }, None) => {
                    entries.sort_unstable_by_key(|entry| entry.bin);
                    numeric(&mut parted, &entries, edges, places)
                }
                (FeatureBins::Categories { count, .. }, bits) => {
                    entries.sort_unstable_by_key(|entry| entry.bin);
                    self.categories(&mut parted, &sides, &entries, usize::from(*count), bits)
                }
            };
            let Some(Found { gain, rule, left }) = found else { continue };
            let gain = gain * sides.units[1];
            let is_enough = self.rules.min_split_gain == 0.0 || gain > self.rules.min_split_gain;
            let sums = [[0, left as i64], [0, (total - left) as i64]];
            let gain = if gain > 0.0 { gain } else { 0.0 };
            let found =
                Candidate { gain, feature, rule, left: sums[0], right: sums[1], more_l2: 0.0, lot: lot(feature), turn: 0 };
            if is_enough && best.as_ref().is_none_or(|best| found.beats(best)) {
                best = Some(found);
            }
        }
        best
    }

    /// Returns the best categorical split. The candidates are the best one-vs-rest category set of each class.
    fn categories(
        &self,
        parted: &mut Parted<'_>,
        sides: &Sides,
        entries: &[Entry],
        count: usize,
        bits: Option<u64>,
    ) -> Option<Found> {
        let mut met: Vec<(u8, Pair)> = Vec::new();
        for entry in entries {
            match met.last_mut() {
                Some((bin, sums)) if *bin == entry.bin => sums[1] += entry.weight as i64,
                _ => met.push((entry.bin, [0, entry.weight as i64])),
            }
        }
        if met.len() < 2 {
            return None;
        }
        let mut best: Option<Found> = None;
        let mut try_rule = |rule: Rule| {
            parted.clear();
            entries.iter().filter(|entry| rule.goes_left(entry.bin, count as u8)).for_each(|entry| parted.add(entry));
            if let Some(gain) = parted.gain().filter(|&gain| best.as_ref().is_none_or(|best| gain > best.gain)) {
                best = Some(Found { gain, rule, left: parted.sum });
            }
        };
        if let Some(bits) = bits {
            try_rule(Rule::Among(category::drawn_bins(&met, count, bits)));
            return best;
        }
        let total = sides.total[1] as i128;
        for (class, &all) in self.weights.iter().enumerate().filter(|(_, weight)| **weight > 0) {
            // Use the bin's expected weight of this class minus its actual weight as the gradient.
            for (_, sums) in &mut met {
                sums[0] = (i128::from(sums[1]) * i128::from(all) / total) as i64;
            }
            let mut at = 0;
            for entry in entries {
                at += usize::from(met[at].0 != entry.bin);
                met[at].1[0] -= if entry.class as usize == class { entry.weight as i64 } else { 0 };
            }
            if let Some(found) = category::best(self.rules, sides, &met, count) {
                try_rule(found.rule);
            }
        }
        best
    }
}

/// Returns a split whose threshold and default direction are chosen by the random `bits`.
fn drawn_threshold(parted: &mut Parted<'_>, entries: &[Entry], places: &[f64], bits: u64) -> Option<Found> {
    let numbers = || entries.iter().map(|entry| usize::from(entry.bin)).filter(|&bin| bin < places.len());
    let (ends, count) = numbers().fold(([places.len(), 0], 0), |([a, b], count), bin| ([a.min(bin), b.max(bin)], count + 1));
    let has_missing = count < entries.len();
    if count == 0 || (ends[0] == ends[1] && !has_missing) {
        return None;
    }
    let (bin, side) = (drawn(places, ends, bits), missing_side(ends[0] < ends[1], bits));
    let goes_left = |at: usize| if at == places.len() { side } else { at <= bin };
    parted.clear();
    entries.iter().filter(|entry| goes_left(usize::from(entry.bin))).for_each(|entry| parted.add(entry));
    let (gain, left) = (parted.gain()?, parted.sum);
    let missing_left = if has_missing { side } else { 2 * left >= parted.total };
    Some(Found { gain, rule: Rule::Below { bin: bin as u8, missing_left }, left })
}

/// Returns the best threshold of a numeric feature, trying missing values on both sides.
fn numeric(parted: &mut Parted<'_>, entries: &[Entry], edges: &[f64], places: &[f64]) -> Option<Found> {
    let numbers = entries.partition_point(|entry| usize::from(entry.bin) < places.len());
    let (numbers, missing) = entries.split_at(numbers);
    if numbers.first()?.bin == numbers.last()?.bin && missing.is_empty() {
        return None;
    }
    // The gain, the last occupied left bin, the first occupied right bin, whether missing values go left, and the left
    // weight.
    let mut best: Option<(f64, usize, usize, bool, u64)> = None;
    for with_missing in [false, true] {
        if with_missing && missing.is_empty() {
            break;
        }
        parted.clear();
        if with_missing {
            missing.iter().for_each(|entry| parted.add(entry));
        }
        for (i, entry) in numbers.iter().enumerate() {
            parted.add(entry);
            let (bin, next) = (usize::from(entry.bin), numbers.get(i + 1).map_or(places.len(), |next| usize::from(next.bin)));
            if bin == next {
                continue;
            }
            if let Some(gain) = parted.gain().filter(|&gain| best.is_none_or(|best| gain > best.0)) {
                best = Some((gain, bin, next, with_missing, parted.sum));
            }
        }
    }
    let (gain, bin, next, with_missing, left) = best?;
    let bin = next_to_middle(edges, places, [bin, next]);
    // If the node has no missing values, the default direction is the heavier child.
    let missing_left = if missing.is_empty() { 2 * left >= parted.total } else { with_missing };
    Some(Found { gain, rule: Rule::Below { bin: bin as u8, missing_left }, left })
}

/// Converts a multiclass tree into one tree per class. `sums` holds one sum per leaf and class, in leaf-major order.
pub fn part(splits: &[Split], taken: &[u32], base: &[f64], unit: f64, sums: &[LeafSum]) -> Vec<Grown> {
    let (classes, split_of) = (base.len(), split_of(splits));
    // The weight of each class in each node.
    let mut weights = vec![0i64; split_of.len() * classes];
    let mut rows = vec![0u64; split_of.len()];
    let leaves = split_of.iter().enumerate().filter(|(_, split)| split.is_none()).map(|(node, _)| node);
    for (node, sums) in leaves.zip(sums.chunks(classes)) {
        weights[node * classes..][..classes].iter_mut().zip(sums).for_each(|(weight, sum)| *weight = sum.weight);
        rows[node] = sums.iter().map(|sum| sum.rows).sum();
    }
    for (i, split) in splits.iter().enumerate().rev() {
        let (node, left) = (split.node as usize, 2 * i + 1);
        for class in 0..classes {
            weights[node * classes + class] = weights[left * classes + class] + weights[(left + 1) * classes + class];
        }
        rows[node] = rows[left] + rows[left + 1];
    }
    let covers: Vec<i64> = weights.chunks(classes).map(|own| own.iter().sum()).collect();
    let share = |node: usize, class: usize| match covers[node] {
        0 => base[class],
        all => weights[node * classes + class] as f64 / all as f64,
    };
    let one = |(class, base): (usize, &f64)| {
        // The class fraction of each node, if it is the same in all leaves below. Such subtrees collapse into one leaf.
        let mut even: Vec<Option<f64>> = (0..split_of.len()).map(|node| Some(share(node, class))).collect();
        for (i, split) in splits.iter().enumerate().rev() {
            let (left, right) = (even[2 * i + 1], even[2 * i + 2]);
            even[split.node as usize] = left.filter(|_| left == right);
        }
        let mut out = Grown { splits: Vec::new(), taken: Vec::new(), values: Vec::new(), covers: Vec::new(), rows: Vec::new() };
        let mut place = vec![0; split_of.len()];
        let mut add = |out: &mut Grown, node: usize| {
            place[node] = out.values.len() as u32;
            out.values.push(even[node].map_or(0.0, |share| share - base));
            out.covers.push(covers[node] as f64 / unit);
            out.rows.push(rows[node]);
        };
        add(&mut out, 0);
        let mut kept = Vec::new();
        for (i, split) in splits.iter().enumerate().filter(|(_, split)| even[split.node as usize].is_none()) {
            kept.push(split.node as usize);
            out.taken.push(taken[i]);
            let worth = |node: usize| covers[node] as f64 / unit * share(node, class) * share(node, class);
            let gain = worth(2 * i + 1) + worth(2 * i + 2) - worth(split.node as usize);
            out.splits.push(Split { gain: if gain > 0.0 { gain } else { 0.0 }, ..split.clone() });
            add(&mut out, 2 * i + 1);
            add(&mut out, 2 * i + 2);
        }
        out.splits.iter_mut().zip(kept).for_each(|(split, node)| split.node = place[node]);
        out
    };
    base.iter().enumerate().map(one).collect()
}
