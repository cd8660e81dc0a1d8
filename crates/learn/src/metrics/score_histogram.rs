//! Score histograms, which `exact_ranking` uses to divide the scores into ranges of bounded size.
//!
//! Scores are represented as order-preserving integer keys. A bucket (a range of keys) that holds too many rows is
//! split into smaller buckets of equal width. Each bucket shrinks to the smallest and the largest key in it, so skewed
//! scores need few passes, and tied rows are recognized as a single key.

use std::ops::AddAssign;

use serde::{Deserialize, Serialize};
use sheaf_learn_statistics::SortedRuns;
use sheaf_learn_statistics::compensated::CompensatedSum;
use sheaf_learn_statistics::sort_key::to_sort_key;

use super::auc::{KeyRange, find_range};
use super::scored_rows::ScoredRows;

/// The maximum number of bits in a bucket number. For the full key range, these are the sign, the exponent and four
/// bits of the mantissa.
const MAX_BUCKET_BITS: u32 = 16;
/// The minimum number of bits in a bucket number. It guarantees that any set of scores needs at most nine histogram
/// passes.
const MIN_BUCKET_BITS: u32 = 6;
/// A uniformly filled bucket is split into buckets of at most `limit / BUCKETS_PER_LIMIT` rows, where `limit` is the
/// argument of [`ScoreBucket::choose_shift`].
const BUCKETS_PER_LIMIT: u64 = 8;

/// A histogram bucket: the number and the class weights of the rows in a range of keys.
#[derive(Debug, Clone, Copy, PartialEq, Serialize, Deserialize)]
pub(super) struct ScoreBucket {
    pub keys: KeyRange,
    rows: u64,
    /// The weight of each class.
    pub positive: CompensatedSum,
    pub negative: CompensatedSum,
}

impl ScoreBucket {
    fn new(first: u64, last: u64, rows: u64) -> Self {
        Self { keys: KeyRange { first, last }, rows, positive: CompensatedSum::default(), negative: CompensatedSum::default() }
    }

    /// Returns the bucket that covers all keys. Its weights are not needed, because no bucket lies below it.
    pub fn cover_all(rows: u64) -> Self {
        Self::new(0, u64::MAX, rows)
    }

    /// Returns an upper bound of the number of distinct keys.
    pub fn max_keys(&self) -> u64 {
        self.rows.min((self.keys.last - self.keys.first).saturating_add(1))
    }

    /// Returns the base-2 logarithm of the width of the buckets to split this one into, or `None` if it has at most
    /// `limit` distinct keys.
    pub fn choose_shift(&self, limit: u64) -> Option<u32> {
        if self.max_keys() <= limit {
            return None;
        }
        let width = self.keys.last - self.keys.first;
        // Split the full key range as finely as possible, because its scores occupy only a small part of it.
        let buckets = if width == u64::MAX { u64::MAX } else { self.rows.div_ceil(limit).saturating_mul(BUCKETS_PER_LIMIT) };
        let bits = (buckets.ilog2() + 1).clamp(MIN_BUCKET_BITS, MAX_BUCKET_BITS);
        Some((u64::BITS - width.leading_zeros()).saturating_sub(bits))
    }
}

impl AddAssign for ScoreBucket {
    fn add_assign(&mut self, right: Self) {
        self.keys = KeyRange { first: self.keys.first.min(right.keys.first), last: self.keys.last.max(right.keys.last) };
        self.rows += right.rows;
        self.positive += right.positive;
        self.negative += right.negative;
    }
}

/// Returns a histogram for each of the ascending `ranges`: its non-empty buckets, sorted by bucket number.
pub(super) fn count_buckets(ranges: &[KeyRange], shifts: &[u32], scored: &ScoredRows) -> Vec<SortedRuns<u32, ScoreBucket>> {
    // Most buckets are empty, so the histograms are sparse. A lookup table has each bucket's position in its histogram
    // plus one, or 0 while the bucket is empty.
    let create_table = |(range, shift): (&KeyRange, &u32)| vec![0_u32; ((range.last - range.first) >> shift) as usize + 1];
    let mut tables: Vec<Vec<u32>> = ranges.iter().zip(shifts).map(create_table).collect();
    let mut histograms: Vec<SortedRuns<u32, ScoreBucket>> = vec![Vec::new(); ranges.len()];
    for (score, target, weight) in scored.rows() {
        let key = to_sort_key(score);
        let Some(index) = find_range(ranges, key) else { continue };
        let bucket = ((key - ranges[index].first) >> shifts[index]) as usize;
        let (position, histogram) = (&mut tables[index][bucket], &mut histograms[index]);
        if *position == 0 {
            histogram.push((bucket as u32, ScoreBucket::new(key, key, 0)));
            *position = histogram.len() as u32;
        }
        let entry = &mut histogram[*position as usize - 1].1;
        entry.keys = KeyRange { first: entry.keys.first.min(key), last: entry.keys.last.max(key) };
        entry.rows += 1;
        let class_weight = if target == scored.positive { &mut entry.positive } else { &mut entry.negative };
        class_weight.add(weight);
    }
    for histogram in &mut histograms {
        histogram.sort_unstable_by_key(|(bucket, _)| *bucket);
    }
    histograms
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn splitting_ends_with_one_bucket_per_distinct_score() {
        let next = f64::from_bits(0.3_f64.to_bits() + 1);
        let scores = [0.1, 0.3, 0.3, next, 0.9, -2.0];
        let scored = ScoredRows { scores: &scores, target: &[0.0, 1.0, 0.0, 1.0, 1.0, 0.0], positive: 1.0, weight: None };
        let split = |bucket: ScoreBucket| match bucket.choose_shift(1) {
            Some(shift) => {
                count_buckets(&[bucket.keys], &[shift], &scored).remove(0).into_iter().map(|(_, bucket)| bucket).collect()
            }
            None => vec![bucket],
        };
        let buckets: Vec<ScoreBucket> = split(ScoreBucket::cover_all(6)).into_iter().flat_map(split).collect();
        let actual: Vec<_> =
            buckets.iter().map(|bucket| (bucket.keys.first, bucket.keys.last, bucket.rows, bucket.positive.value())).collect();
        let expected = [(-2.0, 1, 0.0), (0.1, 1, 0.0), (0.3, 2, 1.0), (next, 1, 1.0), (0.9, 1, 1.0)];
        assert_eq!(actual, expected.map(|(score, rows, positive)| (to_sort_key(score), to_sort_key(score), rows, positive)));
    }
}
