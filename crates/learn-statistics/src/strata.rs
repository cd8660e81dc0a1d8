//! Stratified splitting: the `strata` pass finds the cut points at which every class (stratum) is split in the same
//! proportions.
//!
//! Rows are assigned to buckets by a salted hash of their row id. For each class and proportion, the cut is the bucket
//! boundary at which the number of preceding rows is closest to that proportion.

use std::ops::AddAssign;

use serde::{Deserialize, Serialize};
use sheaf_errors::LearnError;
use sheaf_learn_core::program::{DistributedProgram, ErasedAlgorithm, ProgramSpec};
use sheaf_learn_core::shard::{EncodedColumn, EncodedShard};
use sheaf_numeric::partial::MergeablePartial;
use sheaf_numeric::philox::RandomStream;

use super::vocabulary::VocabularyValue;
use super::{SinglePass, SinglePassAlgorithm, SortedRuns, merge_runs, parse_params, runs_from_sorted};

/// The number of hash bits that select a row's bucket.
const BUCKET_BITS: u32 = 14;

/// Assigns rows to buckets uniformly at random.
#[derive(Debug, Clone, Copy)]
pub struct StratificationBuckets(RandomStream);

impl StratificationBuckets {
    /// Creates the assignment for a seed.
    pub fn new(seed: u64) -> Self {
        Self(RandomStream::new(seed, "split", 0, 0))
    }

    /// Returns the bucket of a row, from 0 to 2^14 − 1.
    pub fn bucket_of(&self, row_id: u128) -> u32 {
        (self.0.bits(row_id) >> (u64::BITS - BUCKET_BITS)) as u32
    }
}

/// The result of `strata`.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct StrataOutput {
    /// The number of rows whose class is null.
    pub nulls: u64,
    /// The classes in bytewise order.
    pub classes: Vec<StratumCuts>,
}

/// One class and its cut points.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct StratumCuts {
    /// The value of the class.
    pub value: VocabularyValue,
    /// The number of rows in the class.
    pub rows: u64,
    /// For each requested proportion, the first bucket after the cut.
    pub cuts: Vec<u32>,
}

/// The row counts of one class by bucket.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
struct BucketCounts(SortedRuns<u32, u64>);

impl AddAssign for BucketCounts {
    fn add_assign(&mut self, other: Self) {
        merge_runs(&mut self.0, other.0);
    }
}

#[derive(Serialize, Deserialize)]
struct StrataPartial {
    nulls: u64,
    /// The maximum number of classes to retain. It is one more than the limit, which suffices to detect the error.
    #[serde(rename = "most")]
    max_classes: usize,
    classes: SortedRuns<Vec<u8>, BucketCounts>,
}

impl MergeablePartial for StrataPartial {
    fn merge(&mut self, right: Self) {
        self.nulls += right.nulls;
        merge_runs(&mut self.classes, right.classes);
        self.classes.truncate(self.max_classes);
    }
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Params {
    seed: u64,
    /// The cumulative proportions at which to cut, in ascending order.
    #[serde(rename = "shares")]
    proportions: Vec<f64>,
    /// The maximum number of classes.
    limit: u64,
}

struct Strata(Params);

/// Returns the bucket before which the row count is closest to `fraction` of `rows`. Ties go to the first.
fn find_cut(counts: &SortedRuns<u32, u64>, rows: u64, fraction: f64) -> u32 {
    let target_rows = fraction * rows as f64;
    // `best` holds the smallest distance so far and its cut. It starts with the cut before the first bucket.
    let (mut cumulative_rows, mut best) = (0, (target_rows, 0));
    for (bucket, count) in counts {
        cumulative_rows += count;
        let distance = (cumulative_rows as f64 - target_rows).abs();
        if distance < best.0 {
            best = (distance, bucket + 1);
        }
    }
    best.1
}

impl SinglePass for Strata {
    type Partial = StrataPartial;
    type Output = StrataOutput;

    fn compute_partial(&self, shard: &EncodedShard) -> Option<StrataPartial> {
        let (Some(EncodedColumn::Bytes { codes, values }), Some(ids)) = (shard.columns.first(), &shard.row_ids) else {
            return None;
        };
        let (buckets, mut buckets_by_class) = (StratificationBuckets::new(self.0.seed), vec![Vec::new(); values.len()]);
        let mut nulls = 0;
        for (code, id) in codes.iter().zip(ids.iter()) {
            match buckets_by_class.get_mut(*code as usize) {
                Some(class_buckets) => class_buckets.push(buckets.bucket_of(*id)),
                None => nulls += 1,
            }
        }
        let count_buckets = |mut class_buckets: Vec<u32>| {
            class_buckets.sort_unstable();
            BucketCounts(runs_from_sorted(class_buckets.into_iter().map(|bucket| (bucket, 1))))
        };
        let mut classes: Vec<(Vec<u8>, BucketCounts)> = values
            .iter()
            .zip(buckets_by_class)
            .filter(|(_, class_buckets)| !class_buckets.is_empty())
            .map(|(v, class_buckets)| (v.to_vec(), count_buckets(class_buckets)))
            .collect();
        classes.sort_unstable_by(|a, b| a.0.cmp(&b.0));
        let (mut classes, max_classes) = (runs_from_sorted(classes), self.0.limit as usize + 1);
        classes.truncate(max_classes);
        Some(StrataPartial { nulls, max_classes, classes })
    }

    fn finalize(&self, total: Option<StrataPartial>) -> Result<StrataOutput, LearnError> {
        let Params { proportions, limit, .. } = &self.0;
        let StrataPartial { nulls, classes, .. } =
            total.unwrap_or(StrataPartial { nulls: 0, max_classes: 0, classes: Vec::new() });
        if classes.len() as u64 > *limit {
            let message = format!(
                "the column of a stratified split has more than {limit} distinct values; set `split.column` to a \
                     column of classes"
            );
            return Err(LearnError::Data(message));
        }
        let stratum = |(value, BucketCounts(counts)): (Vec<u8>, BucketCounts)| {
            let rows = counts.iter().map(|(_, count)| count).sum();
            StratumCuts {
                value: VocabularyValue(value),
                rows,
                cuts: proportions.iter().map(|fraction| find_cut(&counts, rows, *fraction)).collect(),
            }
        };
        Ok(StrataOutput { nulls, classes: classes.into_iter().map(stratum).collect() })
    }
}

/// Validates the parameters and builds the `strata` pass. The JSON parameters are `seed`, `shares` (ascending
/// cumulative proportions) and `limit` (the maximum number of classes).
pub fn build(spec: &ProgramSpec) -> Result<Box<dyn DistributedProgram>, LearnError> {
    Ok(Box::new(ErasedAlgorithm(SinglePassAlgorithm(Strata(parse_params(spec)?)))))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cut_is_the_closest_bucket_boundary() {
        let one_each: SortedRuns<u32, u64> = [3, 5, 9, 12, 40].map(|bucket| (bucket, 1)).into();
        assert_eq!([0.0, 0.2, 0.4, 0.9, 1.0].map(|proportion| find_cut(&one_each, 5, proportion)), [0, 4, 6, 13, 41]);
        assert_eq!(find_cut(&vec![(7, 10)], 10, 0.2), 0, "rows of one bucket stay together");
    }
}
