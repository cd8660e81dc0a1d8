//! Theta sketch of rows: the `row_sketch` pass stores the fingerprints of the rows that a model is trained on.
//!
//! A fingerprint is a hash of a row's values, so it does not depend on files, shards or the order of the rows. A sketch holds
//! every fingerprint below a limit, which is lowered for a large table. It therefore has a bounded size, and gives an exact
//! answer for a random sample of any other table.

use std::ops::Range;

use serde::{Deserialize, Serialize};
use sheaf_errors::LearnError;
use sheaf_learn_core::program::{DistributedProgram, ErasedAlgorithm, ProgramSpec};
use sheaf_learn_core::shard::{DataSplit, EncodedColumn, EncodedShard};
use sheaf_numeric::partial::MergeablePartial;

use super::{SinglePass, SinglePassAlgorithm, SortedRuns, merge_runs, parse_params, runs_from_sorted};

/// The name of the pass in the program registry.
pub const NAME: &str = "row_sketch";
/// The number of rows up to which a sketch covers all of them. The sample of a larger table has about this size.
pub const SKETCH_ROWS: u64 = 100_000;
/// The bound on the size of a sketch, which a sample of whole groups could otherwise exceed.
const MAX_FINGERPRINTS: usize = 1 << 17;
/// A fingerprint stays exact in programs that read JSON numbers as floats.
const FINGERPRINT_BITS: u32 = 52;
/// The leading bits of a fingerprint that depend only on the row's group, if it has one.
const GROUP_BITS: u32 = 20;

/// The values from which fingerprints are computed.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct RowIdentity {
    /// The name of each prepared column, and the kind of its values. Values of different kinds are not comparable.
    pub columns: Vec<(String, String)>,
    /// Whether the first column identifies a group, such as a query, whose rows are sampled together.
    pub is_grouped: bool,
    /// Whether the columns include a key, so that equal fingerprints are the same row.
    pub has_key: bool,
}

impl RowIdentity {
    /// Returns the fingerprints of a range of rows. `columns` has the values of [`Self::columns`] as numbers.
    pub fn compute_fingerprints(&self, columns: &[EncodedColumn], rows: Range<usize>) -> Vec<u64> {
        let mut hashes = vec![0; rows.len()];
        let mut group_hashes = Vec::new();
        for column in columns {
            match column {
                // These values need no rounding.
                EncodedColumn::F32(values) => add_column(&mut hashes, &values.read(rows.clone()), encode_f32),
                EncodedColumn::F64(values) => add_column(&mut hashes, &values[rows.clone()], round_to_bits),
                _ => continue,
            }
            if self.is_grouped && group_hashes.is_empty() {
                group_hashes.extend(hashes.iter().copied().map(mix));
            }
        }

        hashes.iter_mut().for_each(|hash| *hash = mix(*hash));
        let group_mask = !(u64::MAX >> GROUP_BITS);
        hashes.iter_mut().zip(group_hashes).for_each(|(hash, group)| *hash = (group & group_mask) | (*hash & !group_mask));
        hashes.into_iter().map(|hash| hash >> (u64::BITS - FINGERPRINT_BITS)).collect()
    }
}

/// Adds a value to the hash of each row, with one folded multiplication. Stored sketches depend on it.
fn add_column<T: Copy>(hashes: &mut [u64], values: &[T], encode: impl Fn(T) -> u64) {
    for (hash, value) in hashes.iter_mut().zip(values) {
        let product = u128::from(*hash ^ encode(*value) ^ 0xa076_1d64_78bd_642f) * 0xe703_7ed1_a0b4_28db;
        *hash = product as u64 ^ (product >> 64) as u64;
    }
}

/// Returns the bits of a value, which are the same for both zeros and for all NaNs.
fn encode_f32(value: f32) -> u64 {
    // Adding zero clears the sign of a zero. A branch would be mispredicted in a column with many zeros or NaNs.
    let bits = (value + 0.0).to_bits();
    u64::from(std::hint::select_unpredictable(value.is_nan(), u32::MAX, bits))
}

/// Rounds a fraction to single precision, because a text file may not preserve its last digits. Integers stay exact.
fn round_to_bits(value: f64) -> u64 {
    let rounded = value as f32;
    let is_large_integer = value.abs() > f64::from(1 << f32::MANTISSA_DIGITS) && value as i64 as f64 == value;
    if is_large_integer && f64::from(rounded) != value { value.to_bits() } else { encode_f32(rounded) }
}

/// Applies one step of SplitMix64. Stored sketches depend on it.
pub fn mix(state: u64) -> u64 {
    let mut bits = state.wrapping_add(0x9e37_79b9_7f4a_7c15);
    bits = (bits ^ (bits >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    bits = (bits ^ (bits >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    bits ^ (bits >> 31)
}

/// The result of `row_sketch`.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct RowSketch {
    /// The values that identify a row.
    pub identity: RowIdentity,
    /// The exclusive bound on the fingerprints that the sketch covers.
    limit: u64,
    /// The distinct fingerprints below the limit, in ascending order.
    fingerprints: Vec<u64>,
    /// The fraction of the rows that equal another one. This is the Good-Turing estimate of the probability that a new row
    /// equals one of them by chance. It is 0 with a key.
    pub repeated_fraction: f64,
}

impl RowSketch {
    /// Returns whether a row with this fingerprint was sketched, or `None` if the sketch does not cover it.
    pub fn contains(&self, fingerprint: u64) -> Option<bool> {
        (fingerprint < self.limit).then(|| self.fingerprints.binary_search(&fingerprint).is_ok())
    }

    /// Returns the number of distinct rows in the sketch.
    pub fn count_distinct(&self) -> usize {
        self.fingerprints.len()
    }

    /// Adds the rows of a sketch that has the same identity.
    pub fn extend(&mut self, other: &RowSketch) {
        self.fingerprints.extend(&other.fingerprints);
        self.fingerprints.sort_unstable();
        self.fingerprints.dedup();

        let limit = self.limit.min(other.limit).min(self.fingerprints.get(MAX_FINGERPRINTS).copied().unwrap_or(u64::MAX));
        self.fingerprints.retain(|fingerprint| *fingerprint < limit);
        self.limit = limit;
        self.repeated_fraction = self.repeated_fraction.max(other.repeated_fraction);
    }
}

/// The row counts of the smallest fingerprints. One more than a sketch holds is kept, to become its limit.
#[derive(Serialize, Deserialize)]
pub struct FingerprintCounts(SortedRuns<u64, u64>);

impl MergeablePartial for FingerprintCounts {
    fn merge(&mut self, right: Self) {
        merge_runs(&mut self.0, right.0);
        self.0.truncate(MAX_FINGERPRINTS + 1);
    }
}

/// The parameters of `row_sketch`.
#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct RowSketchPass {
    /// The values that identify a row. They are the columns of the shards.
    pub identity: RowIdentity,
    /// The number of rows to sketch, which determines the size of the sample.
    pub rows: u64,
    /// Whether the validation rows are sketched as well as the training rows.
    pub includes_validation: bool,
}

impl RowSketchPass {
    fn choose_limit(&self) -> u64 {
        ((u128::from(SKETCH_ROWS) << FINGERPRINT_BITS) / u128::from(self.rows.max(SKETCH_ROWS))) as u64
    }
}

impl SinglePass for RowSketchPass {
    type Partial = FingerprintCounts;
    type Output = RowSketch;

    fn compute_partial(&self, shard: &EncodedShard) -> Option<FingerprintCounts> {
        let last_split = if self.includes_validation { DataSplit::Validation } else { DataSplit::Train };
        let limit = self.choose_limit();
        let mut fingerprints = self.identity.compute_fingerprints(&shard.columns, 0..shard.range(last_split).end);
        fingerprints.retain(|fingerprint| *fingerprint < limit);
        fingerprints.sort_unstable();

        let mut counts = runs_from_sorted(fingerprints.into_iter().map(|fingerprint| (fingerprint, 1)));
        counts.truncate(MAX_FINGERPRINTS + 1);
        (!counts.is_empty()).then_some(FingerprintCounts(counts))
    }

    fn finalize(&self, total: Option<FingerprintCounts>) -> Result<RowSketch, LearnError> {
        let mut counts = total.map_or_else(Vec::new, |total| total.0);
        let limit = counts.get(MAX_FINGERPRINTS).map_or(self.choose_limit(), |(fingerprint, _)| *fingerprint);
        counts.truncate(MAX_FINGERPRINTS);

        let rows: u64 = counts.iter().map(|(_, rows)| rows).sum();
        let repeated_rows: u64 = counts.iter().map(|(_, rows)| rows).filter(|rows| **rows > 1).sum();
        Ok(RowSketch {
            identity: self.identity.clone(),
            limit,
            fingerprints: counts.into_iter().map(|(fingerprint, _)| fingerprint).collect(),
            repeated_fraction: if self.identity.has_key { 0.0 } else { repeated_rows as f64 / rows.max(1) as f64 },
        })
    }
}

/// Validates the parameters, a [`RowSketchPass`], and builds the pass.
pub fn build(spec: &ProgramSpec) -> Result<Box<dyn DistributedProgram>, LearnError> {
    Ok(Box::new(ErasedAlgorithm(SinglePassAlgorithm(parse_params::<RowSketchPass>(spec)?))))
}

#[cfg(test)]
mod tests {
    #![expect(clippy::unwrap_used, reason = "tests")]
    use super::*;

    /// Returns rows whose columns are a group of ten rows, and a number.
    fn create_shard(numbers: &[u64]) -> EncodedShard {
        let column = |divisor: u64| EncodedColumn::F64(numbers.iter().map(|number| (number / divisor) as f64).collect());
        let rows = numbers.len();
        EncodedShard { rows, bounds: [0, rows, rows, rows], columns: vec![column(10), column(1)], ..EncodedShard::default() }
    }

    fn sketch(numbers: &[u64], shard_rows: usize, is_grouped: bool) -> RowSketch {
        let identity = RowIdentity { is_grouped, ..RowIdentity::default() };
        let pass = RowSketchPass { identity, rows: numbers.len() as u64, includes_validation: false };
        let mut total = None;
        numbers.chunks(shard_rows).for_each(|chunk| total.merge(pass.compute_partial(&create_shard(chunk))));
        pass.finalize(total).unwrap()
    }

    fn look_up(sketch: &RowSketch, numbers: Range<u64>) -> Vec<Option<bool>> {
        let shard = create_shard(&numbers.collect::<Vec<_>>());
        let fingerprints = sketch.identity.compute_fingerprints(&shard.columns, 0..shard.rows);
        fingerprints.into_iter().map(|fingerprint| sketch.contains(fingerprint)).collect()
    }

    #[test]
    fn a_large_table_is_sampled_in_the_same_way_in_any_order() {
        let mut numbers: Vec<u64> = (0..4 * SKETCH_ROWS).collect();
        let sampled = sketch(&numbers, 100_000, /* is_grouped */ false);
        numbers.reverse();
        assert_eq!(sampled, sketch(&numbers, 70_000, /* is_grouped */ false));
        assert!(sampled.count_distinct().abs_diff(SKETCH_ROWS as usize) < 1_500);

        for (numbers, is_sketched) in [(0..4_000, true), (500_000..504_000, false)] {
            let answers: Vec<bool> = look_up(&sampled, numbers).into_iter().flatten().collect();
            assert!(answers.len().abs_diff(1_000) < 120 && answers.iter().all(|answer| *answer == is_sketched));
        }
    }

    #[test]
    fn groups_are_sampled_whole() {
        let sampled = sketch(&(0..2 * SKETCH_ROWS).collect::<Vec<_>>(), 100_000, /* is_grouped */ true);
        let answers = look_up(&sampled, 0..1_000);
        assert!(answers.chunks(10).all(|group| group == [None; 10] || group == [Some(true); 10]));
        assert!(answers.contains(&None) && answers.contains(&Some(true)));
    }

    #[test]
    fn a_union_stays_bounded() {
        let mut union = sketch(&(0..SKETCH_ROWS).collect::<Vec<_>>(), 100_000, /* is_grouped */ false);
        union.extend(&sketch(&(SKETCH_ROWS..2 * SKETCH_ROWS).collect::<Vec<_>>(), 100_000, /* is_grouped */ false));
        assert_eq!(union.count_distinct(), MAX_FINGERPRINTS);
        assert!(!look_up(&union, 99_000..101_000).contains(&Some(false)));
    }

    #[test]
    fn repeated_rows_are_counted_across_shards() {
        assert_eq!(sketch(&[1, 2, 3, 1, 1], 2, /* is_grouped */ false).repeated_fraction, 0.6);
    }

    #[test]
    fn fingerprints_ignore_the_last_digits_of_fractions_only() {
        assert_eq!([0.1, -0.0, f64::NAN].map(round_to_bits), [f64::from(0.1_f32), 0.0, -f64::NAN].map(round_to_bits));
        assert_ne!(round_to_bits(1e12), round_to_bits(1e12 + 1.0));
        assert_ne!(round_to_bits(16_777_216.0), round_to_bits(16_777_217.0));
    }

    #[test]
    fn fingerprints_do_not_depend_on_the_width_of_a_column() {
        let values = [0.1, -0.0, f32::NAN, f32::INFINITY, 3.0, 16_777_218.0, 1e30];
        let fingerprint = |column| RowIdentity::default().compute_fingerprints(&[column], 0..values.len());
        let narrow = fingerprint(EncodedColumn::F32(values.into_iter().collect()));
        assert_eq!(narrow, fingerprint(EncodedColumn::F64(values.into_iter().map(f64::from).collect())));
    }

    #[test]
    fn all_rows_of_twenty_indicators_have_different_fingerprints() {
        let rows = 1 << 20;
        let indicator = |bit: u32| EncodedColumn::F32((0..rows).map(|row| (row >> bit & 1) as f32).collect());
        let mut fingerprints = RowIdentity::default().compute_fingerprints(&Vec::from_iter((0..20).map(indicator)), 0..rows);
        fingerprints.sort_unstable();
        fingerprints.dedup();
        assert_eq!(fingerprints.len(), rows);
    }
}
