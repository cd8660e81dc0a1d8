//! Distributed radix selection of per-leaf residual quantiles.
//!
//! For objectives such as absolute error, the optimal leaf value is a quantile of the leaf's residuals (compare
//! LightGBM's `RenewTreeOutput`). It is found without sorting or moving rows. Each residual is mapped to an
//! order-preserving 32-bit key, and each pass builds a weighted histogram of the next bits of the keys. The histograms
//! are integers, so they merge in any order. The result is the exact quantile of the residuals rounded to `f32`.
//!
//! Weights are quantized to 2⁻⁴⁹ of their total, or finer.

use serde::{Deserialize, Deserializer, Serialize, Serializer, de};
use sheaf_errors::LearnError;

use crate::binning::bins::{key_of, value_of};
use crate::model::binned_tree::BinnedTree;

/// The number of key bits that each pass determines, most significant first.
const PASS_BITS: [u32; 3] = [11, 11, 10];
/// The number of histogram buckets per pass.
const BUCKETS: usize = 1 << 11;
/// The number of bits in a key.
const KEY_BITS: u32 = 32;

/// The input of one radix selection pass. The `serde` names are kept for compatibility with stored checkpoints.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct QuantilePass {
    /// The zero-based index of the pass.
    #[serde(rename = "round")]
    pass_index: u32,
    /// For each leaf, the key bits that earlier passes determined.
    prefixes: Vec<u32>,
    /// The scale applied to weights before they are rounded to integers.
    #[serde(rename = "unit")]
    weight_scale: f64,
}

impl QuantilePass {
    /// Returns the number of bits already determined, and the number that this pass determines.
    fn bits(&self) -> (u32, u32) {
        let pass_index = (self.pass_index as usize).min(PASS_BITS.len() - 1);
        (PASS_BITS[..pass_index].iter().sum(), PASS_BITS[pass_index])
    }

    /// Returns the number of leaves.
    pub fn leaves(&self) -> usize {
        self.prefixes.len()
    }

    /// Adds a leaf's (residual, weight) pairs to its histogram, skipping those that do not match the leaf's prefix.
    pub fn add_residuals(&self, leaf: usize, rows: impl Iterator<Item = (f64, f64)>, out: &mut ResidualHistogram) {
        let (prefix_bits, width) = self.bits();
        let Some(&prefix) = self.prefixes.get(leaf) else { return };
        for (residual, weight) in rows {
            let key = key_of(to_finite_f32(residual));
            if key.checked_shr(KEY_BITS - prefix_bits).unwrap_or(0) == prefix {
                // The bucket is the digit that follows the prefix. The weight is rounded to the nearest integer.
                out.add(((key << prefix_bits) >> (KEY_BITS - width)) as usize, (weight * self.weight_scale + 0.5) as u64);
            }
        }
    }
}

/// Rounds to the nearest finite `f32`.
fn to_finite_f32(x: f64) -> f32 {
    (x as f32).clamp(f32::MIN, f32::MAX)
}

/// A weighted histogram of one digit of the residual keys. It allocates on first use.
#[derive(Debug, Clone, Default)]
pub struct ResidualHistogram(Vec<u64>);

impl ResidualHistogram {
    fn add(&mut self, bucket: usize, weight: u64) {
        if self.0.is_empty() {
            self.0 = vec![0; BUCKETS];
        }
        self.0[bucket] += weight;
    }

    /// Adds another histogram.
    pub fn merge(&mut self, other: Self) {
        if self.0.is_empty() {
            self.0 = other.0;
        } else {
            self.0.iter_mut().zip(other.0).for_each(|(a, b)| *a += b);
        }
    }

    /// Returns the non-empty buckets in ascending order.
    fn buckets(&self) -> impl Iterator<Item = (u16, u64)> {
        self.0.iter().enumerate().filter(|(_, weight)| **weight > 0).map(|(bucket, weight)| (bucket as u16, *weight))
    }
}

impl PartialEq for ResidualHistogram {
    fn eq(&self, other: &Self) -> bool {
        self.buckets().eq(other.buckets())
    }
}

impl Serialize for ResidualHistogram {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        self.buckets().collect::<Vec<_>>().serialize(serializer)
    }
}

impl<'de> Deserialize<'de> for ResidualHistogram {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let mut histogram = Self::default();
        for (bucket, weight) in Vec::<(u16, u64)>::deserialize(deserializer)? {
            if usize::from(bucket) >= BUCKETS {
                return Err(de::Error::custom("corrupt residual histogram"));
            }
            histogram.add(usize::from(bucket), weight);
        }
        Ok(histogram)
    }
}

/// The state of the radix selection of one quantile per leaf.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct QuantileSearch {
    /// For each leaf, the fraction of its weight up to and including the quantile.
    #[serde(rename = "shares")]
    fractions: Vec<f64>,
    /// The input of the next pass.
    #[serde(rename = "sought")]
    pass: QuantilePass,
    /// For each leaf, the weighted rank of the quantile among the rows that match its prefix, or 0 if the leaf has no
    /// weight.
    ranks: Vec<u64>,
}

impl QuantileSearch {
    /// Starts a search for the `probability` quantile of each leaf. `rows` holds the row count of each leaf, and
    /// `total_weight` is an upper bound on their combined weight.
    pub fn new(probability: f64, rows: &[u64], total_weight: f64) -> Self {
        let pass = QuantilePass { pass_index: 0, prefixes: vec![0; rows.len()], weight_scale: weight_scale_for(total_weight) };
        let fractions = rows.iter().map(|&rows| quantile_fraction(probability, rows)).collect();
        Self { fractions, pass, ranks: vec![0; rows.len()] }
    }

    /// Returns the input of the next pass.
    pub fn next_pass(&self) -> &QuantilePass {
        &self.pass
    }

    /// Applies the histograms of one pass, and returns the quantiles after the last pass.
    ///
    /// The quantile of `n` sorted residuals is the one nearest to position p (n + 1), the Weibull plotting position,
    /// taking the lower one on a tie. Weights act as counts. A leaf with no weight gets 0.
    ///
    /// # Errors
    /// Returns an error unless there is one histogram per leaf and they belong to this pass.
    pub fn advance(&mut self, counts: &[ResidualHistogram]) -> Result<Option<Vec<f64>>, LearnError> {
        let mismatch = || LearnError::Data("the residual histograms do not match the current step".into());
        if counts.len() != self.ranks.len() {
            return Err(mismatch());
        }
        let (is_first_pass, width) = (self.pass.pass_index == 0, self.pass.bits().1);
        let leaves = counts.iter().zip(&self.fractions).zip(&mut self.ranks).zip(&mut self.pass.prefixes);
        for (((counts, fraction), rank), prefix) in leaves {
            if is_first_pass {
                *rank = weighted_rank(*fraction, counts.buckets().map(|(_, weight)| weight).sum());
            }
            // Append the digit of the bucket that contains the quantile to the prefix.
            *prefix = *prefix << width | if *rank > 0 { find_bucket(counts, rank).ok_or_else(mismatch)? } else { 0 };
        }
        self.pass.pass_index += 1;
        let is_done = self.pass.pass_index as usize == PASS_BITS.len();
        let value = |(prefix, rank): (&u32, &u64)| if *rank > 0 { f64::from(value_of(*prefix)) } else { 0.0 };
        Ok(is_done.then(|| self.pass.prefixes.iter().zip(&self.ranks).map(value).collect()))
    }
}

/// Fully grown trees whose leaf values are being recomputed as residual quantiles.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct LeafRenewal {
    /// The trees whose leaves are renewed. The serialized name is kept for compatibility with stored checkpoints.
    #[serde(rename = "grown")]
    pub(crate) trees: Vec<BinnedTree>,
    pub(crate) search: QuantileSearch,
}

impl LeafRenewal {
    /// Returns the input of the next pass.
    pub(crate) fn next_pass(&self) -> &QuantilePass {
        self.search.next_pass()
    }
}

/// Returns the power of two that scales the weight sum `total` to between 2⁴⁹ and 2⁵⁰.
pub(crate) fn weight_scale_for(total: f64) -> f64 {
    // Read the IEEE 754 exponent, whose bias is 1023. The clamp keeps the result a normal number.
    let exponent = (total.to_bits() >> 52 & 0x7ff) as i64 - 1023;
    let scale = (49 - exponent).clamp(-1000, 1000);
    f64::from_bits(((1023 + scale) as u64) << 52)
}

/// Returns the fraction of `rows` rows up to the quantile: (p (n + 1) − 1/2) / n.
fn quantile_fraction(probability: f64, rows: u64) -> f64 {
    probability + (probability - 0.5) / rows.max(1) as f64
}

/// Returns `ceil(fraction * total)`, which is at least 1 unless `total` is 0.
fn weighted_rank(fraction: f64, total: u64) -> u64 {
    let exact = fraction * total as f64;
    let floor = exact as u64;
    (floor + u64::from((floor as f64) < exact)).clamp(1.min(total), total)
}

/// Returns the bucket that contains `rank`, and makes `rank` relative to that bucket.
fn find_bucket(counts: &ResidualHistogram, rank: &mut u64) -> Option<u32> {
    for (bucket, weight) in counts.buckets() {
        if weight >= *rank {
            return Some(u32::from(bucket));
        }
        *rank -= weight;
    }
    None
}

#[cfg(test)]
mod tests {
    #![expect(clippy::unwrap_used, reason = "tests")]
    use super::*;

    /// Computes the leaf quantiles with the rows spread over `shards` shards, which are merged in reverse order.
    fn search(probability: f64, leaves: &[Vec<(f64, f64)>], shards: usize) -> Vec<f64> {
        let total = leaves.iter().flatten().map(|(_, weight)| weight).sum();
        let rows: Vec<u64> = leaves.iter().map(|rows| rows.len() as u64).collect();
        let mut search = QuantileSearch::new(probability, &rows, total);
        loop {
            let mut totals = vec![ResidualHistogram::default(); leaves.len()];
            for shard in (0..shards).rev() {
                for (leaf, rows) in leaves.iter().enumerate() {
                    let mut counts = ResidualHistogram::default();
                    let shard_rows = rows.iter().skip(shard).step_by(shards).copied();
                    search.next_pass().add_residuals(leaf, shard_rows, &mut counts);
                    let bytes = sheaf_learn_core::program::encode(&counts);
                    let decoded: ResidualHistogram = sheaf_learn_core::program::decode("counts", &bytes).unwrap();
                    assert_eq!(decoded, counts);
                    totals[leaf].merge(decoded);
                }
            }
            if let Some(quantiles) = search.advance(&totals).unwrap() {
                return quantiles;
            }
        }
    }

    /// Reference implementation: computes the quantile by sorting.
    fn quantile_by_sorting(probability: f64, rows: &[(f64, f64)]) -> f64 {
        let mut rows = rows.to_vec();
        rows.sort_by(|a, b| a.0.total_cmp(&b.0));
        let total: f64 = rows.iter().map(|(_, weight)| weight).sum();
        let fraction = (probability + (probability - 0.5) / rows.len() as f64).min(1.0);
        let mut sum = 0.0;
        for (residual, weight) in rows {
            sum += weight;
            if sum >= fraction * total {
                return f64::from(residual as f32);
            }
        }
        0.0
    }

    fn rows(count: usize, weight: impl Fn(usize) -> f64) -> Vec<(f64, f64)> {
        let residual = |i: usize| ((i * 7919 + 13) % 1009) as f64 * 0.731 - 300.0;
        (0..count).map(|i| (residual(i) * if i % 5 == 0 { 1e-9 } else { 1.0 }, weight(i))).collect()
    }

    #[test]
    fn radix_selection_matches_sorting() {
        let leaves = [rows(1, |_| 1.0), rows(2, |_| 1.0), rows(1000, |_| 1.0), rows(777, |i| 0.25 * (i % 7) as f64)];
        for probability in [0.1, 0.5, 0.875, 0.999] {
            let expected: Vec<f64> = leaves.iter().map(|rows| quantile_by_sorting(probability, rows)).collect();
            for shards in [1, 3, 64] {
                assert_eq!(search(probability, &leaves, shards), expected, "{probability}");
            }
        }
    }

    #[test]
    fn small_leaves_use_weibull_positions() {
        let leaf = [(1..=20).map(|i| (f64::from(i), 1.0)).collect::<Vec<_>>()];
        for (probability, expected) in [(0.8, 17.0), (0.5, 10.0), (0.1, 2.0), (0.99, 20.0), (0.001, 1.0)] {
            assert_eq!(search(probability, &leaf, 1), [expected], "{probability}");
        }
    }

    #[test]
    fn zero_weight_leaves_get_zero() {
        assert_eq!(search(0.5, &[Vec::new(), rows(9, |_| 0.0), vec![(-2.5, 3.0)]], 2), [0.0, 0.0, -2.5]);
        let extreme_leaves = [vec![(1e300, 1.0), (f64::from(f32::MIN) * 8.0, 1.0)]];
        assert_eq!(search(0.5, &extreme_leaves, 1), [f64::from(f32::MIN)]);
    }

    #[test]
    fn mismatched_histograms_are_rejected() {
        let mut search = QuantileSearch::new(0.5, &[3, 3], 10.0);
        assert!(search.advance(&[ResidualHistogram::default()]).is_err());
        let mut counts = ResidualHistogram::default();
        search.next_pass().add_residuals(0, [(1.0, 1.0)].into_iter(), &mut counts);
        assert!(search.advance(&[counts.clone(), counts]).unwrap().is_none());
        let error = search.advance(&[ResidualHistogram::default(), ResidualHistogram::default()]).unwrap_err().to_string();
        assert!(error.contains("do not match the current step"), "{error}");
    }
}
