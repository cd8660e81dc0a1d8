//! Histogram-based split search. Sums are integers, and gains are computed in `f64` in a fixed order.
//!
//! Let G and H be the gradient and Hessian sums of a node, and T(G) = sign(G) · max(|G| − l1, 0). The node's score is
//! T(G)² / (H + l2), and the gain of a split is left + right − parent (Chen and Guestrin, "XGBoost", KDD 2016). As in
//! LightGBM, the factor 1/2 is omitted, and a bin's row count is estimated from its share of the node's Hessian sum.

use serde::{Deserialize, Serialize};

use crate::kernels::level::Kernel;
use crate::kernels::{Level, Vector};

use super::CELLS;
use super::bins::{Bins, FeatureBins};
use super::category;
use super::grown::Rule;
use super::histogram::{FLUSH, Pair, UNITS};
use super::params::Regularization;
use super::screen::Screen;
use super::sums::{Cells, Sums};

/// A small node with at most this many occupied bins is searched with a scalar loop over those bins.
const FEW: usize = 24;
/// The gain that quantization noise alone gives the best of a few thousand thresholds, in units of rows · (gradient
/// unit)² / H.
const NOISE: f64 = 8.0;

/// The scale with which gradients and Hessians are quantized.
#[derive(Debug, Clone, Copy, PartialEq, Serialize, Deserialize)]
pub struct Scale {
    /// The maximum |gradient| of the training rows.
    pub gradient: f64,
    /// The maximum Hessian.
    pub hessian: f64,
    /// Σ gradient² / Σ Hessian over the training rows, or 0 if unknown.
    pub dispersion: f64,
}

impl Scale {
    /// Returns the gradient and Hessian values that one quantized unit represents.
    pub fn units(self) -> [f64; 2] {
        [self.gradient / f64::from(UNITS), self.hessian / f64::from(UNITS)]
    }
}

/// A candidate split of a node.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Candidate {
    /// The split gain.
    pub gain: f64,
    /// The bin column to split on.
    pub feature: u32,
    /// The bins that go left.
    pub rule: Rule,
    /// The quantized sums of the left child.
    pub left: Pair,
    /// The quantized sums of the right child.
    pub right: Pair,
    /// The extra L2 penalty for children that become leaves.
    pub more_l2: f64,
    /// The tie-breaker key. Among equal gains, the lowest key wins.
    pub lot: u64,
    /// 0 if the node sampled this feature. Otherwise, the feature's position in the fallback order, which is used if no
    /// sampled feature can split the node.
    pub turn: u32,
}

impl Candidate {
    /// Returns whether this split is preferred over another split of the same node.
    ///
    /// The criteria are, in order: earlier fallback position, higher gain, lower tie-breaker key, and lower feature
    /// index.
    pub fn beats(&self, other: &Self) -> bool {
        let place = |c: &Self| (c.lot, c.feature);
        let gains = self.gain > other.gain || (self.gain == other.gain && place(self) < place(other));
        self.turn < other.turn || (self.turn == other.turn && gains)
    }
}

/// The histogram and totals of the node to search.
#[derive(Debug, Clone, Copy)]
pub struct Node<'a> {
    /// The histogram of a range of features.
    pub sums: &'a Sums,
    /// The first feature of that range.
    pub first: usize,
    /// The totals of the node.
    pub whole: Whole,
}

/// The properties of a node other than its histogram.
#[derive(Debug, Clone, Copy)]
pub struct Whole {
    /// The number of rows.
    pub rows: u64,
    /// The gradient and Hessian sums of all rows.
    pub total: Pair,
    /// The quantization scale.
    pub scale: Scale,
    /// The lower and upper bound on its leaf values, from monotone constraints.
    pub bounds: [f64; 2],
}

/// Returns the best split of a node among `features`, or `None` if none has enough gain.
///
/// Ties go to the lowest `tie_breaker`. If `drawn` returns random bits for a feature, only the random split that they
/// select is tried.
pub fn best(
    level: Level,
    rules: &Regularization,
    bins: &Bins,
    node: Node<'_>,
    features: &[u32],
    drawn: impl Fn(u32) -> Option<u64>,
    lot: impl Fn(u32) -> u64,
) -> Option<Candidate> {
    if node.whole.total[1] <= 0 {
        return None;
    }
    let sides = Sides::new(rules, &node.whole);
    let (mut reader, mut met) = (node.sums.reader(), Vec::new());
    let has_few = matches!(node.sums, Sums::Few(_));
    let (mut best, mut screen): (Option<Candidate>, Option<Screen>) = (None, None);
    for &feature in features {
        let own = &bins.features[feature as usize];
        let at = feature as usize - node.first;
        if let Some(screen) = screen.filter(|_| own.is_numeric())
            && let Cells::Packed(cells) = reader.feature(at)
            && !screen.passes(level, cells, own.count())
        {
            continue;
        }
        if has_few || !own.is_numeric() {
            reader.met(at, &mut met);
        }
        let found = match own {
            FeatureBins::Numeric { places, .. } => {
                let monotone = rules.monotone.get(feature as usize).copied().unwrap_or(0);
                match has_few && met.len() <= FEW {
                    true => numeric_of_few(&sides, &met, places, monotone, drawn(feature)),
                    false => numeric(level, &sides, reader.feature(at), places, monotone, drawn(feature)),
                }
            }
            FeatureBins::Categories { .. } => match drawn(feature) {
                Some(bits) => category::drawn(&sides, &met, own.count(), bits),
                None => category::best(rules, &sides, &met, own.count()),
            },
        };
        let is_better = |found: &Found| match &best {
            None => found.gain > sides.floor,
            Some(best) => found.gain > best.gain || (found.gain == best.gain && lot(feature) < best.lot),
        };
        if let Some(Found { gain, rule, left, more_l2 }) = found.filter(is_better) {
            let right = [sides.total[0] - left[0], sides.total[1] - left[1]];
            best = Some(Candidate { gain, feature, rule, left, right, more_l2, lot: lot(feature), turn: 0 });
            let pays = (FEW as u64..=FLUSH as u64).contains(&sides.rows) && drawn(feature).is_none();
            screen = if pays { sides.screen(gain) } else { None };
        }
    }
    // Center the threshold if it is followed by empty bins.
    if let Some(Candidate { feature, rule: Rule::Below { bin, .. }, .. }) = &mut best
        && let FeatureBins::Numeric { edges, places } = &bins.features[*feature as usize]
        && drawn(*feature).is_none()
    {
        *bin = middle(reader.feature(*feature as usize - node.first), edges, places, usize::from(*bin)) as u8;
    }
    best
}

/// Centers a threshold in the gap of empty bins after `bin`, which does not change how the node's rows are partitioned.
///
/// Returns the edge nearest to the midpoint between the occupied bins on both sides, the lower one on a tie. If no
/// later bin is occupied, returns the last bin.
fn middle(cells: Cells<'_>, edges: &[f64], places: &[f64], bin: usize) -> usize {
    if cells.at(bin) == [0; 2] {
        return bin;
    }
    let next = (bin + 1..places.len()).find(|&bin| cells.at(bin) != [0; 2]);
    next_to_middle(edges, places, [bin, next.unwrap_or(places.len())])
}

/// Like `center_in_gap`, given the occupied bins on both sides. `next` is `centers.len()` if there is none on the
/// right.
pub fn next_to_middle(edges: &[f64], places: &[f64], [bin, next]: [usize; 2]) -> usize {
    if next == places.len() {
        return next - 1;
    }
    let middle = (places[bin] + places[next]) * 0.5;
    let off = |bin: usize| (edges[bin] - middle).abs();
    (bin + 1..next).fold(bin, |best, bin| if off(bin) < off(best) { bin } else { best })
}

/// The best split of one feature.
#[derive(Debug, Clone, Copy)]
pub struct Found {
    /// The split gain.
    pub gain: f64,
    /// The bins that go left.
    pub rule: Rule,
    /// The quantized sums of the left child.
    pub left: Pair,
    /// The extra L2 penalty for children that become leaves.
    pub more_l2: f64,
}

/// Computes leaf values and split gains for one node, and enforces the split constraints.
#[derive(Debug, Clone, Copy)]
pub struct Sides {
    /// The quantized sums of the node.
    pub total: Pair,
    /// The number of rows in the node.
    pub rows: u64,
    /// The gradient and Hessian values of one quantized unit.
    pub units: [f64; 2],
    /// See [`GradientScale::dispersion`].
    pub dispersion: f64,
    /// The minimum quantized Hessian sum of a child, derived from `min_child_weight` and `min_samples_leaf`.
    pub least: f64,
    /// The score of the unsplit node.
    pub parent: f64,
    /// The gain that a split must exceed.
    pub(super) floor: f64,
    l1: f64,
    l2: f64,
    bounds: [f64; 2],
}

impl Sides {
    /// Returns an evaluator with a larger L2 penalty for the children. The parent's score is unchanged.
    pub fn with_more_l2(&self, more: f64) -> Self {
        Self { l2: self.l2 + more, ..*self }
    }

    /// Creates an evaluator for a node.
    pub fn new(rules: &Regularization, node: &Whole) -> Self {
        let units = node.scale.units();
        // A child is estimated to have at least r rows if its share of the Hessian sum is at least (r − 1/2) / rows.
        let rows = (f64::from(rules.min_samples_leaf) - 0.5) / node.rows.max(1) as f64 * node.total[1] as f64;
        let weight = rules.min_child_weight / units[1];
        let least = if rows > weight { rows } else { weight };
        let least = if least > 1.0 { least } else { 1.0 };
        let mut out = Self {
            total: node.total,
            rows: node.rows,
            units,
            dispersion: node.scale.dispersion,
            least,
            parent: 0.0,
            floor: 0.0,
            l1: rules.l1,
            l2: rules.l2,
            bounds: node.bounds,
        };
        out.parent = out.worth(out.total);
        // Quantization adds a variance of up to n / 4 squared units to a sum of n gradients. Ignore gains that this
        // noise could explain.
        let noise = NOISE * units[0] * units[0] * node.rows as f64 / (node.total[1] as f64 * units[1]);
        out.floor = if noise > rules.min_split_gain { noise } else { rules.min_split_gain };
        out
    }

    /// Returns a prefilter that rejects features that cannot reach `gain`.
    fn screen(&self, gain: f64) -> Option<Screen> {
        let [g, h] = self.units;
        // With leaf bounds, the parent's score can be negative, and adding it to the gain would lose precision.
        Screen::new(self.total, self.least, self.l2 / h, (gain + self.parent) / g * (h / g)).filter(|_| self.parent >= 0.0)
    }

    fn is_bounded(&self) -> bool {
        self.bounds[0] > f64::NEG_INFINITY || self.bounds[1] < f64::INFINITY
    }

    /// Returns the value of a leaf with these sums, before the learning rate is applied.
    pub fn value(&self, sums: Pair) -> f64 {
        leaf_value(sums[0] as f64 * self.units[0], sums[1] as f64 * self.units[1], self.l1, self.l2, self.bounds)
    }

    /// Returns the score of a child with these sums.
    pub fn worth(&self, sums: Pair) -> f64 {
        let (g, h) = (sums[0] as f64 * self.units[0], sums[1] as f64 * self.units[1] + self.l2);
        let g = soft(g, self.l1);
        if self.is_bounded() {
            let value = self.value(sums);
            return -(2.0 * g * value + h * value * value);
        }
        g * g / h
    }

    /// Returns whether a child has enough rows and weight.
    pub fn is_large_enough(&self, sums: Pair) -> bool {
        sums[1] as f64 >= self.least
    }

    /// Estimates the number of rows with these sums, rounded to an integer.
    pub fn rows_of(&self, sums: Pair) -> f64 {
        (self.rows as f64 * (sums[1] as f64 / self.total[1] as f64) + 0.5) as u64 as f64
    }

    /// Returns the gain of a split with these left sums, or `None` if a child is too small or the monotone constraint
    /// is violated.
    pub fn gain(&self, left: Pair, monotone: i8) -> Option<f64> {
        let right = [self.total[0] - left[0], self.total[1] - left[1]];
        if !self.is_large_enough(left) || !self.is_large_enough(right) {
            return None;
        }
        if monotone != 0 {
            let (l, r) = (self.value(left), self.value(right));
            if (monotone > 0 && l > r) || (monotone < 0 && l < r) {
                return None;
            }
        }
        Some((self.worth(left) + self.worth(right)) - self.parent)
    }
}

/// Applies soft thresholding: sign(g) · max(|g| − l1, 0).
#[inline(always)]
fn soft(g: f64, l1: f64) -> f64 {
    let rest = g.abs() - l1;
    let rest = if rest > 0.0 { rest } else { 0.0 };
    if g < 0.0 { -rest } else { rest }
}

/// Returns the optimal leaf value −T(G) / (H + l2), clamped to `bounds`. The unclamped value is 0 if H + l2 is not
/// positive.
pub fn leaf_value(g: f64, h: f64, l1: f64, l2: f64, bounds: [f64; 2]) -> f64 {
    let h = h + l2;
    let free = if h > 0.0 { -soft(g, l1) / h } else { 0.0 };
    let value = if free < bounds[0] { bounds[0] } else { free };
    let value = if value > bounds[1] { bounds[1] } else { value };
    // Adding 0 turns −0 into +0.
    value + 0.0
}

/// Returns the best threshold of a numeric feature, trying missing values on the right and, if there are any, on the
/// left.
///
/// `centers` holds the bin centers. If `random_bits` is set, only the random threshold that it selects is tried.
fn numeric(level: Level, sides: &Sides, cells: Cells<'_>, places: &[f64], monotone: i8, only: Option<u64>) -> Option<Found> {
    let count = places.len();
    let missing = cells.at(count);
    let has_missing = missing != [0; 2];
    // Putting all value bins on the left is only a split if missing values go right.
    let last = if has_missing { count } else { count - 1 };
    if last == 0 {
        return None;
    }
    let prefix = level.run(Prefixes { cells, count: last });
    // With a random threshold, the direction of missing values is random too.
    let mut drawn_side = None;
    let range = match only {
        Some(bits) => {
            let (hessian, all) = (&prefix.hessian[..last], (sides.total[1] - missing[1]) as f64);
            let first = hessian.iter().position(|&h| h > 0.0)?;
            let end = hessian.iter().position(|&h| h == all).unwrap_or(count - 1);
            let bin = drawn(places, [first, end], bits);
            drawn_side = Some(missing_side(first < end, bits));
            bin..bin + 1
        }
        None => 0..last,
    };
    let mut best: Option<Found> = None;
    for with_missing in [false, true] {
        if has_missing && drawn_side.is_some_and(|side| side != with_missing) {
            continue;
        }
        if with_missing && !has_missing {
            break;
        }
        let more = if with_missing { missing } else { [0; 2] };
        let view = Scan { sides, prefix: &prefix, range: range.clone(), more };
        let Some((bin, gain)) = view.best(level, cells, monotone) else { continue };
        if best.is_none_or(|b| gain > b.gain) {
            let left = before(cells, bin + 1, more);
            // If the node has no missing values, the default direction is the heavier child.
            let missing_left = if has_missing { with_missing } else { 2 * left[1] >= sides.total[1] };
            best = Some(Found { gain, rule: Rule::Below { bin: bin as u8, missing_left }, left, more_l2: 0.0 });
        }
    }
    best
}

/// Like [`search_numeric`], but takes only the occupied bins and their sums, in ascending order.
pub(super) fn numeric_of_few(
    sides: &Sides,
    met: &[(u8, Pair)],
    places: &[f64],
    monotone: i8,
    only: Option<u64>,
) -> Option<Found> {
    let count = places.len();
    let (numbers, missing) = match met.split_last() {
        Some((&(bin, sums), numbers)) if usize::from(bin) == count => (numbers, Some(sums)),
        _ => (met, None),
    };
    let has_weight = |(_, sums): &&(u8, Pair)| sums[1] > 0;
    let ends = [numbers.iter().find(has_weight)?, numbers.iter().rfind(has_weight)?].map(|(bin, _)| usize::from(*bin));
    let drawn_side = only.map(|bits| missing_side(ends[0] < ends[1], bits));
    let only = only.map(|bits| drawn(places, ends, bits));
    let mut best: Option<Found> = None;
    let mut try_at = |bin: u8, left: Pair, missing_left: Option<bool>| {
        if let Some(gain) = sides.gain(left, monotone).filter(|&g| best.is_none_or(|b| g > b.gain)) {
            let missing_left = missing_left.unwrap_or(2 * left[1] >= sides.total[1]);
            best = Some(Found { gain, rule: Rule::Below { bin, missing_left }, left, more_l2: 0.0 });
        }
    };
    for with_missing in [false, true] {
        if missing.is_some() && drawn_side.is_some_and(|side| side != with_missing) {
            continue;
        }
        if with_missing && missing.is_none() {
            break;
        }
        let mut left = missing.filter(|_| with_missing).unwrap_or_default();
        let missing_left = missing.map(|_| with_missing);
        if only.is_none() && with_missing && numbers[0].0 > 0 {
            try_at(0, left, missing_left);
        }
        for (i, &(bin, sums)) in numbers.iter().enumerate() {
            left = [left[0] + sums[0], left[1] + sums[1]];
            let next = numbers.get(i + 1).map_or(usize::MAX, |next| usize::from(next.0));
            match only {
                None => try_at(bin, left, missing_left),
                Some(only) if (usize::from(bin)..next).contains(&only) => try_at(only as u8, left, missing_left),
                Some(_) => {}
            }
        }
    }
    best
}

/// Returns the sums of the bins before `bin`, plus `extra`.
fn before(cells: Cells<'_>, bin: usize, more: Pair) -> Pair {
    let own = cells.before(bin);
    [own[0] + more[0], own[1] + more[1]]
}

/// The inclusive prefix sums of a feature's bins, as `f64`. Integers below 2⁵³ are exact, and so are their sums and
/// differences.
struct Prefix {
    gradient: [f64; CELLS],
    hessian: [f64; CELLS],
}

struct Prefixes<'a> {
    cells: Cells<'a>,
    /// The number of bins to sum.
    count: usize,
}

impl Kernel for Prefixes<'_> {
    type Output = Prefix;

    #[inline(always)]
    fn run<V: Vector>(self) -> Prefix {
        let mut out = Prefix { gradient: [0.0; CELLS], hessian: [0.0; CELLS] };
        match self.cells {
            Cells::Packed(words) => {
                let (mut sums, mut sum) = ([0u64; CELLS], 0u64);
                for (out, word) in sums.iter_mut().zip(words).take(self.count) {
                    sum = sum.wrapping_add(*word);
                    *out = sum;
                }
                for (i, sum) in sums.into_iter().enumerate() {
                    out.gradient[i] = f64::from((sum >> 32) as i32);
                    out.hessian[i] = f64::from(sum as u32);
                }
            }
            Cells::Wide(pairs) => {
                let mut sum = [0i64; 2];
                for (i, pair) in pairs.iter().enumerate().take(self.count) {
                    sum = [sum[0] + pair[0], sum[1] + pair[1]];
                    out.gradient[i] = sum[0] as f64;
                    out.hessian[i] = sum[1] as f64;
                }
            }
        }
        out
    }
}

/// Picks a random threshold bin between the first and last occupied bins, so that it separates them.
///
/// It samples a value uniformly between their centers, and returns the last bin whose center does not exceed it (P.
/// Geurts, D. Ernst and L. Wehenkel, "Extremely randomized trees", 2006).
pub fn drawn(places: &[f64], [first, last]: [usize; 2], bits: u64) -> usize {
    let (low, high) = (places[first], places[last]);
    let at = low + (bits >> 11) as f64 / (1u64 << 53) as f64 * (high - low);
    let below = places[first..last].iter().take_while(|&&place| place <= at).count();
    first + below.max(1) - 1
}

/// Returns whether missing values go left of a random threshold, using a bit that [`random_threshold_bin`] ignores.
/// They go right if all other values are in one bin.
pub fn missing_side(are_apart: bool, bits: u64) -> bool {
    are_apart && bits & 1 == 1
}

/// A vectorized scan over a range of thresholds, with `extra_left` always in the left child. Its gains are identical to
/// those of [`SplitEvaluator::gain`] without constraints.
struct Scan<'a> {
    sides: &'a Sides,
    prefix: &'a Prefix,
    range: std::ops::Range<usize>,
    more: Pair,
}

impl Scan<'_> {
    /// Returns the best threshold and its gain, preferring the first on a tie.
    fn best(self, level: Level, cells: Cells<'_>, monotone: i8) -> Option<(usize, f64)> {
        let sides = self.sides;
        if monotone == 0 && !sides.is_bounded() && sides.l1 == 0.0 {
            return level.run(self);
        }
        let mut best: Option<(usize, f64)> = None;
        let mut left = before(cells, self.range.start, self.more);
        for bin in self.range {
            let cell = cells.at(bin);
            left = [left[0] + cell[0], left[1] + cell[1]];
            if let Some(gain) = sides.gain(left, monotone).filter(|&g| best.is_none_or(|b| g > b.1)) {
                best = Some((bin, gain));
            }
        }
        best
    }
}

/// The number of thresholds evaluated at a time.
const LANES: usize = 8;

impl Kernel for Scan<'_> {
    type Output = Option<(usize, f64)>;

    #[inline(always)]
    fn run<V: Vector>(self) -> Self::Output {
        let Self { sides, prefix, range, more } = self;
        let ([gu, hu], l2, least, parent) = (sides.units, sides.l2, sides.least, sides.parent);
        let ([tg, th], [mg, mh]) = (sides.total.map(|x| x as f64), more.map(|x| x as f64));
        let mut gains = [f64::NEG_INFINITY; CELLS];
        let blocks = range.end.div_ceil(LANES);
        let sums = prefix.gradient.as_chunks::<LANES>().0.iter().zip(prefix.hessian.as_chunks::<LANES>().0);
        for (gains, (gradient, hessian)) in gains.as_chunks_mut::<LANES>().0.iter_mut().zip(sums).take(blocks) {
            for l in 0..LANES {
                let (lg, lh) = (gradient[l] + mg, hessian[l] + mh);
                let (rg, rh) = (tg - lg, th - lh);
                let (left, right) = (lg * gu, rg * gu);
                let gain = left * left / (lh * hu + l2) + right * right / (rh * hu + l2) - parent;
                gains[l] = if lh >= least && rh >= least { gain } else { f64::NEG_INFINITY };
            }
        }
        let gains = &mut gains[..blocks * LANES];
        gains[..range.start].fill(f64::NEG_INFINITY);
        gains[range.end..].fill(f64::NEG_INFINITY);
        let mut most = [f64::NEG_INFINITY; LANES];
        for gains in gains.as_chunks::<LANES>().0 {
            for l in 0..LANES {
                most[l] = if gains[l] > most[l] { gains[l] } else { most[l] };
            }
        }
        let best = most.into_iter().fold(f64::NEG_INFINITY, |a, b| if b > a { b } else { a });
        let bin = gains.iter().position(|&gain| gain == best)?;
        (best > f64::NEG_INFINITY).then_some((bin, best))
    }
}
