//! Multiclass trees with the Gini criterion, as in scikit-learn's forests.
//!
//! The gain of a split is its reduction in Gini impurity over all classes. Each node has one histogram per class. The
//! finished tree is converted into one tree per class, omitting the splits that do not affect that class.
//!
//! Sums of weights and of their squares are integers, so a gain depends only on the rows and not on how they were
//! represented.

use super::partial::LeafSum;
use super::row_table::{RowTable, SampledRow};
use crate::CELLS_PER_FEATURE;
use crate::binning::bins::{BinMappers, FeatureBins};
use crate::histogram::Histogram;
use crate::histogram::node_sums::NodeSums;
use crate::histogram::small_node_rows::SmallNodeRows;
use crate::histogram::sparse_histogram::SparseHistogram;
use crate::loss::gradient_pair::{GradientPair, GradientScale};
use crate::model::binned_tree::{BinnedSplit, BinnedTree, SplitRule, node_splits};
use crate::params::SplitRegularization;
use crate::split::split_gain::{NodeTotals, SplitEvaluator};
use crate::split::{SplitCandidate, categorical_split, nearest_edge_to_midpoint, random_missing_left, random_threshold_bin};

/// The maximum of classes times columns for a multiclass tree, which corresponds to 48 MiB of histograms per node.
/// Above this, each class gets its own trees.
pub const MAX_CLASS_COLUMNS: usize = 1 << 13;

/// The per-class histograms of a node.
#[derive(Debug)]
pub enum ClassHistograms<'a> {
    /// The rows of a small node, each with its class in place of the gradient.
    Rows(SmallNodeRows),
    /// One histogram per class.
    Dense(Vec<NodeSums>),
    /// The sums of all classes over sparse features.
    Sparse(&'a SparseHistogram),
    /// Any number of rows of a table.
    Table(&'a RowTable, &'a [SampledRow]),
}

/// The weight of some rows of one class in one bin.
#[derive(Debug, Clone, Copy)]
struct BinClassWeight {
    bin: u8,
    class: u32,
    weight: u64,
}

impl ClassHistograms<'_> {
    /// Combines one histogram per class.
    pub fn new(histograms: Vec<Histogram>) -> Self {
        let sums: Vec<NodeSums> = histograms.into_iter().map(Histogram::into_sums).collect();
        if !sums.iter().all(|sums| matches!(sums, NodeSums::Rows(_))) {
            return Self::Dense(sums);
        }
        let per_class = sums.into_iter().enumerate().filter_map(|(class, sums)| match sums {
            NodeSums::Rows(per_class) => Some(per_class.with_class(class as i32)),
            _ => None,
        });
        let all_rows = per_class.reduce(|mut all_rows, per_class| {
            all_rows.append(per_class);
            all_rows
        });
        Self::Rows(all_rows.unwrap_or_default())
    }

    /// Returns the quantized weight of each class.
    fn weights(&self, classes: usize) -> Vec<u64> {
        match self {
            ClassHistograms::Dense(sums) => sums.iter().map(|sums| sums.total()[1] as u64).collect(),
            ClassHistograms::Sparse(histogram) => histogram.totals().iter().map(|total| total[1] as u64).collect(),
            ClassHistograms::Rows(small_rows) => {
                let mut weights = vec![0; classes];
                small_rows
                    .words()
                    .iter()
                    .step_by(small_rows.stride())
                    .for_each(|&word| weights[class_of(word)] += u64::from(word as u32));
                weights
            }
            ClassHistograms::Table(_, rows) => {
                let mut weights = vec![0; classes];
                rows.iter().for_each(|row| weights[usize::from(row.class)] += u64::from(row.pair as u32));
                weights
            }
        }
    }

    /// Replaces `out` with the (bin, class, weight) entries of a feature, in any order. A bin that has only rows of
    /// weight zero has no entry, however the node is represented.
    fn entries(&self, bins: &BinMappers, feature: usize, classes: usize, out: &mut Vec<BinClassWeight>) {
        out.clear();
        match self {
            ClassHistograms::Sparse(histogram) => {
                histogram
                    .for_each_weight(bins, feature as u32, |bin, class, weight| out.push(BinClassWeight { bin, class, weight }));
            }
            ClassHistograms::Rows(small_rows) => {
                let entry =
                    |(bin, word): (u8, u64)| BinClassWeight { bin, class: class_of(word) as u32, weight: u64::from(word as u32) };
                collect_rows(small_rows.column(feature).map(entry), small_rows.rows(), classes, out);
            }
            ClassHistograms::Table(table, rows) => {
                let entry = |(row, bins): (&SampledRow, &[u8])| BinClassWeight {
                    bin: bins[feature],
                    class: row.class.into(),
                    weight: u64::from(row.pair as u32),
                };
                collect_rows(table.read(rows, feature).map(entry), rows.len(), classes, out);
            }
            ClassHistograms::Dense(sums) => {
                let mut occupied = Vec::new();
                for (class, sums) in sums.iter().enumerate() {
                    sums.reader().occupied_bins(feature, &mut occupied);
                    out.extend(occupied.iter().filter(|(_, [_, h])| *h > 0).map(|&(bin, [_, h])| BinClassWeight {
                        bin,
                        class: class as u32,
                        weight: h as u64,
                    }));
                }
            }
        }
    }
}

/// Appends the entries of `count` rows. Those of many rows are summed by bin and class, which is faster than sorting them.
fn collect_rows(rows: impl Iterator<Item = BinClassWeight>, count: usize, classes: usize, out: &mut Vec<BinClassWeight>) {
    let has_weight = |entry: &BinClassWeight| entry.weight > 0;
    if 4 * count < CELLS_PER_FEATURE * classes {
        return out.extend(rows.filter(has_weight));
    }
    let mut cells = vec![0; CELLS_PER_FEATURE * classes];
    rows.for_each(|entry| cells[usize::from(entry.bin) * classes + entry.class as usize] += entry.weight);
    for (bin, weights) in (0..=u8::MAX).zip(cells.chunks_exact(classes)) {
        out.extend(weights.iter().zip(0..).map(|(&weight, class)| BinClassWeight { bin, class, weight }).filter(has_weight));
    }
}

/// Returns the class from the packed gradient pair of a row in [`ClassHistograms::Rows`]. The high 32 bits hold the
/// class, and the low 32 bits the weight.
fn class_of(word: u64) -> usize {
    (word >> 32) as usize
}

/// Converts an integer to the nearest `f64`.
fn u128_to_f64(x: u128) -> f64 {
    // Both conversions give the same result, but the one from `u64` is faster and usually applies.
    u64::try_from(x).map_or_else(|_| x as f64, |x| x as f64)
}

/// Incrementally computes the Gini gain while rows move to the left child.
struct GiniScan<'a> {
    /// The weight of each class in the node.
    class_weights: &'a [u64],
    /// The total weight of the node.
    total: u64,
    /// The minimum weight of a child.
    min_weight: f64,
    /// The parent's score: Σ weight² over the classes, divided by the total weight.
    parent_score: f64,
    /// The weight of each class in the left child.
    left: Vec<u64>,
    left_weight: u64,
    /// Σ weight² over the classes of the left child.
    left_squares: u128,
    /// Σ weight² over the classes of the right child.
    right_squares: u128,
}

fn sum_of_squares(weights: &[u64]) -> u128 {
    weights.iter().map(|&w| u128::from(w) * u128::from(w)).sum()
}

impl GiniScan<'_> {
    /// Moves all rows to the right child.
    fn clear(&mut self) {
        self.left.fill(0);
        (self.left_weight, self.left_squares, self.right_squares) = (0, 0, sum_of_squares(self.class_weights));
    }

    /// Moves an entry to the left child.
    fn add(&mut self, entry: &BinClassWeight) {
        let (class, weight) = (entry.class as usize, u128::from(entry.weight));
        let (left, right) = (u128::from(self.left[class]), u128::from(self.class_weights[class] - self.left[class]));
        // Update the sums of squares with (x ± w)² = x² ± 2xw + w².
        self.left_squares += weight * (2 * left + weight);
        self.right_squares -= weight * (2 * right - weight);
        self.left[class] += entry.weight;
        self.left_weight += entry.weight;
    }

    /// Returns the gain in quantized units, or `None` if a child is too small.
    fn gain(&self) -> Option<f64> {
        let right = self.total - self.left_weight;
        if (self.left_weight as f64) < self.min_weight || (right as f64) < self.min_weight {
            return None;
        }
        Some(
            u128_to_f64(self.left_squares) / self.left_weight as f64 + u128_to_f64(self.right_squares) / right as f64
                - self.parent_score,
        )
    }
}

/// The best split of one feature.
struct GiniSplit {
    gain: f64,
    rule: SplitRule,
    left_weight: u64,
}

/// The properties of a node other than its histograms.
#[derive(Debug, Clone, Copy)]
pub struct GiniNodeInfo {
    /// The number of rows.
    pub rows: u64,
    /// The quantization scale.
    pub scale: GradientScale,
    /// The first feature of the range.
    pub first_feature: usize,
}

/// The search for a node's best Gini split.
pub struct GiniSplitSearch<'a> {
    regularization: &'a SplitRegularization,
    bins: &'a BinMappers,
    info: GiniNodeInfo,
    histograms: &'a ClassHistograms<'a>,
    /// The quantized weight of each class in the node.
    class_weights: Vec<u64>,
}

impl<'a> GiniSplitSearch<'a> {
    /// Creates a search over `classes` classes.
    pub fn new(
        regularization: &'a SplitRegularization,
        bins: &'a BinMappers,
        info: GiniNodeInfo,
        histograms: &'a ClassHistograms<'a>,
        classes: usize,
    ) -> Self {
        Self { regularization, bins, info, histograms, class_weights: histograms.weights(classes) }
    }

    /// Returns the node's sums. The gradient is 0, and the Hessian is the total weight.
    pub fn total(&self) -> GradientPair {
        [0, self.class_weights.iter().sum::<u64>() as i64]
    }

    /// Returns whether the node contains at most one class.
    pub fn is_pure(&self) -> bool {
        self.class_weights.iter().filter(|&&weight| weight > 0).count() < 2
    }

    fn evaluator(&self) -> SplitEvaluator {
        let bounds = [f64::NEG_INFINITY, f64::INFINITY];
        SplitEvaluator::new(
            self.regularization,
            &NodeTotals { rows: self.info.rows, total: self.total(), scale: self.info.scale, bounds },
        )
    }

    /// Returns the best split among `features`, like [`crate::split::find_best_split`].
    ///
    /// A split with zero gain is accepted unless `min_split_gain` is set, because splits below it may still have a
    /// gain.
    pub fn best(
        &self,
        features: &[u32],
        random_bits: impl Fn(u32) -> Option<u64>,
        tie_breaker: impl Fn(u32) -> u64,
    ) -> Option<SplitCandidate> {
        let (evaluator, total) = (self.evaluator(), self.total()[1] as u64);
        let parent_score = u128_to_f64(sum_of_squares(&self.class_weights)) / total as f64;
        let left_weight = vec![0; self.class_weights.len()];
        let mut scan = GiniScan {
            class_weights: &self.class_weights,
            total,
            min_weight: evaluator.min_hessian,
            parent_score,
            left: left_weight,
            left_weight: 0,
            left_squares: 0,
            right_squares: 0,
        };
        let (mut entries, mut best): (_, Option<SplitCandidate>) = (Vec::new(), None);
        for &feature in features {
            self.histograms.entries(
                self.bins,
                feature as usize - self.info.first_feature,
                self.class_weights.len(),
                &mut entries,
            );
            let candidate = match (&self.bins.features[feature as usize], random_bits(feature)) {
                (FeatureBins::Numeric { centers, .. }, Some(random_bits)) => {
                    random_numeric_split(&mut scan, &entries, centers, random_bits)
                }
                (FeatureBins::Numeric { edges, centers }, None) => {
                    entries.sort_unstable_by_key(|entry| entry.bin);
                    search_numeric(&mut scan, &entries, edges, centers)
                }
                (FeatureBins::Categories { count, .. }, random_bits) => {
                    entries.sort_unstable_by_key(|entry| entry.bin);
                    let value_bins = usize::from(*count) - usize::from(self.bins.null_bins.contains_key(&feature));
                    self.search_categorical(&mut scan, &evaluator, &entries, value_bins, random_bits)
                }
            };
            let Some(GiniSplit { gain, rule, left_weight }) = candidate else { continue };
            let weights = entries.iter().map(|entry| (entry.bin, entry.weight as i64));
            let rule = categorical_split::route_unseen(rule, self.bins, feature, weights, gain.to_bits());
            // Convert the gain from quantized Hessian units back to weights.
            let gain = gain * evaluator.units[1];
            let has_enough_gain = self.regularization.min_split_gain == 0.0 || gain > self.regularization.min_split_gain;
            let sums = [[0, left_weight as i64], [0, (total - left_weight) as i64]];
            let gain = if gain > 0.0 { gain } else { 0.0 };
            let candidate = SplitCandidate {
                gain,
                feature,
                rule,
                left: sums[0],
                right: sums[1],
                extra_l2: 0.0,
                tie_breaker: tie_breaker(feature),
                fallback_rank: 0,
            };
            if has_enough_gain && best.as_ref().is_none_or(|best| candidate.is_better_than(best)) {
                best = Some(candidate);
            }
        }
        best
    }

    /// Returns the best categorical split. The candidates are the best one-vs-rest category set of each class.
    fn search_categorical(
        &self,
        scan: &mut GiniScan<'_>,
        evaluator: &SplitEvaluator,
        entries: &[BinClassWeight],
        bin_count: usize,
        random_bits: Option<u64>,
    ) -> Option<GiniSplit> {
        // Sum the weights of all classes in each bin. The entries are sorted by bin.
        let mut occupied: Vec<(u8, GradientPair)> = Vec::new();
        for entry in entries {
            match occupied.last_mut() {
                Some((bin, sums)) if *bin == entry.bin => sums[1] += entry.weight as i64,
                _ => occupied.push((entry.bin, [0, entry.weight as i64])),
            }
        }
        if occupied.len() < 2 {
            return None;
        }
        let mut best: Option<GiniSplit> = None;
        let mut try_rule = |rule: SplitRule| {
            scan.clear();
            entries.iter().filter(|entry| rule.goes_left(entry.bin, bin_count as u8)).for_each(|entry| scan.add(entry));
            if let Some(gain) = scan.gain().filter(|&gain| best.as_ref().is_none_or(|best| gain > best.gain)) {
                best = Some(GiniSplit { gain, rule, left_weight: scan.left_weight });
            }
        };
        if let Some(random_bits) = random_bits {
            try_rule(SplitRule::Categorical(categorical_split::random_left_bins(&occupied, bin_count, random_bits)));
            return best;
        }
        let total = evaluator.total[1] as i128;
        for (class, &class_weight) in self.class_weights.iter().enumerate().filter(|(_, weight)| **weight > 0) {
            // Use the bin's expected weight of this class minus its actual weight as the gradient.
            for (_, sums) in &mut occupied {
                sums[0] = (i128::from(sums[1]) * i128::from(class_weight) / total) as i64;
            }
            let mut bin_index = 0;
            for entry in entries {
                // The entries are sorted by bin, so advance whenever the bin changes.
                bin_index += usize::from(occupied[bin_index].0 != entry.bin);
                occupied[bin_index].1[0] -= if entry.class as usize == class { entry.weight as i64 } else { 0 };
            }
            if let Some(candidate) = categorical_split::find_best_split(self.regularization, evaluator, &occupied, bin_count) {
                try_rule(candidate.rule);
            }
        }
        best
    }
}

/// Returns a split whose threshold and default direction are chosen by the random `bits`.
fn random_numeric_split(scan: &mut GiniScan<'_>, entries: &[BinClassWeight], centers: &[f64], bits: u64) -> Option<GiniSplit> {
    let value_bins = || entries.iter().map(|entry| usize::from(entry.bin)).filter(|&bin| bin < centers.len());
    // Find the lowest and highest occupied bin, and count the entries that are not missing.
    let (bin_bounds, count) =
        value_bins().fold(([centers.len(), 0], 0), |([a, b], count), bin| ([a.min(bin), b.max(bin)], count + 1));
    let has_missing = count < entries.len();
    // There is nothing to separate if all rows are missing, or all are in the same bin.
    if count == 0 || (bin_bounds[0] == bin_bounds[1] && !has_missing) {
        return None;
    }
    let (bin, random_default_left) =
        (random_threshold_bin(centers, bin_bounds, bits), random_missing_left(bin_bounds[0] < bin_bounds[1], bits));
    let goes_left = |entry_bin: usize| if entry_bin == centers.len() { random_default_left } else { entry_bin <= bin };
    scan.clear();
    entries.iter().filter(|entry| goes_left(usize::from(entry.bin))).for_each(|entry| scan.add(entry));
    let (gain, left_weight) = (scan.gain()?, scan.left_weight);
    // If the node has no missing values, the default direction is the heavier child.
    let missing_left = if has_missing { random_default_left } else { 2 * left_weight >= scan.total };
    Some(GiniSplit { gain, rule: SplitRule::Threshold { bin: bin as u8, missing_left }, left_weight })
}

/// Returns the best threshold of a numeric feature, trying missing values on both sides.
fn search_numeric(scan: &mut GiniScan<'_>, entries: &[BinClassWeight], edges: &[f64], centers: &[f64]) -> Option<GiniSplit> {
    let values = entries.partition_point(|entry| usize::from(entry.bin) < centers.len());
    let (values, missing) = entries.split_at(values);
    // A feature with one occupied bin and no missing values cannot be split.
    if values.first()?.bin == values.last()?.bin && missing.is_empty() {
        return None;
    }
    // The gain, the last occupied left bin, the first occupied right bin, whether missing values go left, and the left
    // weight.
    let mut best: Option<(f64, usize, usize, bool, u64)> = None;
    for with_missing in [false, true] {
        if with_missing && missing.is_empty() {
            break;
        }
        scan.clear();
        if with_missing {
            missing.iter().for_each(|entry| scan.add(entry));
        }
        for (i, entry) in values.iter().enumerate() {
            scan.add(entry);
            let (bin, next_bin) =
                (usize::from(entry.bin), values.get(i + 1).map_or(centers.len(), |next_bin| usize::from(next_bin.bin)));
            if bin == next_bin {
                continue;
            }
            if let Some(gain) = scan.gain().filter(|&gain| best.is_none_or(|best| gain > best.0)) {
                best = Some((gain, bin, next_bin, with_missing, scan.left_weight));
            }
        }
    }
    let (gain, bin, next_bin, with_missing, left_weight) = best?;
    let bin = nearest_edge_to_midpoint(edges, centers, [bin, next_bin]);
    // If the node has no missing values, the default direction is the heavier child.
    let missing_left = if missing.is_empty() { 2 * left_weight >= scan.total } else { with_missing };
    Some(GiniSplit { gain, rule: SplitRule::Threshold { bin: bin as u8, missing_left }, left_weight })
}

/// Converts a multiclass tree into one tree per class. `sums` holds one sum per leaf and class, in leaf-major order.
pub fn into_class_trees(
    splits: &[BinnedSplit],
    growth_split_indices: &[u32],
    base: &[f64],
    weight_scale: f64,
    sums: &[LeafSum],
) -> Vec<BinnedTree> {
    let (classes, split_indices) = (base.len(), node_splits(splits));
    // The weight of each class in each node.
    let mut weights = vec![0i64; split_indices.len() * classes];
    let mut rows = vec![0u64; split_indices.len()];
    let leaves = split_indices.iter().enumerate().filter(|(_, split)| split.is_none()).map(|(node, _)| node);
    for (node, sums) in leaves.zip(sums.chunks(classes)) {
        weights[node * classes..][..classes].iter_mut().zip(sums).for_each(|(weight, sum)| *weight = sum.weight);
        rows[node] = sums.iter().map(|sum| sum.rows).sum();
    }
    // Sum the weights and rows of the internal nodes, children before parents.
    for (i, split) in splits.iter().enumerate().rev() {
        let (node, left) = (split.node as usize, 2 * i + 1);
        for class in 0..classes {
            weights[node * classes + class] = weights[left * classes + class] + weights[(left + 1) * classes + class];
        }
        rows[node] = rows[left] + rows[left + 1];
    }
    let covers: Vec<i64> = weights.chunks(classes).map(|node_weights| node_weights.iter().sum()).collect();
    let class_fraction = |node: usize, class: usize| match covers[node] {
        0 => base[class],
        cover => weights[node * classes + class] as f64 / cover as f64,
    };
    let class_tree = |(class, base): (usize, &f64)| {
        // The class fraction of each node, if it is the same in all leaves below. Such subtrees collapse into one leaf.
        let mut uniform_fractions: Vec<Option<f64>> =
            (0..split_indices.len()).map(|node| Some(class_fraction(node, class))).collect();
        for (i, split) in splits.iter().enumerate().rev() {
            let (left, right) = (uniform_fractions[2 * i + 1], uniform_fractions[2 * i + 2]);
            uniform_fractions[split.node as usize] = left.filter(|_| left == right);
        }
        let mut tree = BinnedTree {
            splits: Vec::new(),
            growth_split_indices: Vec::new(),
            values: Vec::new(),
            covers: Vec::new(),
            rows: Vec::new(),
        };
        // Copy the splits above the collapsed subtrees, renumbering their nodes.
        let mut new_index = vec![0; split_indices.len()];
        let mut add_node = |tree: &mut BinnedTree, node: usize| {
            new_index[node] = tree.values.len() as u32;
            tree.values.push(uniform_fractions[node].map_or(0.0, |class_fraction| class_fraction - base));
            tree.covers.push(covers[node] as f64 / weight_scale);
            tree.rows.push(rows[node]);
        };
        add_node(&mut tree, 0);
        let mut split_nodes = Vec::new();
        for (i, split) in splits.iter().enumerate().filter(|(_, split)| uniform_fractions[split.node as usize].is_none()) {
            split_nodes.push(split.node as usize);
            tree.growth_split_indices.push(growth_split_indices[i]);
            let score =
                |node: usize| covers[node] as f64 / weight_scale * class_fraction(node, class) * class_fraction(node, class);
            let gain = score(2 * i + 1) + score(2 * i + 2) - score(split.node as usize);
            tree.splits.push(BinnedSplit { gain: if gain > 0.0 { gain } else { 0.0 }, ..split.clone() });
            add_node(&mut tree, 2 * i + 1);
            add_node(&mut tree, 2 * i + 2);
        }
        tree.splits.iter_mut().zip(split_nodes).for_each(|(split, node)| split.node = new_index[node]);
        tree
    };
    base.iter().enumerate().map(class_tree).collect()
}
