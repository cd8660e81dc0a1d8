//! Bernoulli sample of the training rows from which bins are computed, like LightGBM's `bin_construct_sample_cnt`.
//!
//! Whether a row is sampled depends only on the seed, shard and row. Values are stored as order-preserving keys, and
//! samples are merged by concatenation.

use serde::{Deserialize, Deserializer, Serialize, Serializer};
use sheaf_learn_core::bit_packing::PackedIntegers;
use sheaf_learn_core::kernels::random::generate_bits;
use sheaf_learn_core::radix_sort::sort_float_keys;
use sheaf_numeric::philox::RandomStream;

use super::bins::clamp_to_f32_range;

/// The target number of sampled rows.
pub const SAMPLE_ROWS: u64 = 1 << 18;
/// The number of dense columns sampled per step, which keeps a partial result below 64 MiB.
pub const COLUMNS_PER_STEP: usize = 32;
/// The number of sorted runs up to which merging them is faster than sorting their keys again.
const MAX_MERGED_RUNS: usize = 16;

/// Returns the threshold below which a row's 64-bit random key puts it in the sample, or `None` to sample all rows.
pub fn threshold(rows: u64) -> Option<u64> {
    if rows <= SAMPLE_ROWS {
        return None;
    }
    // The sampling probability, scaled to the range of `u64`.
    Some(((u128::from(SAMPLE_ROWS) << 64) / u128::from(rows)) as u64)
}

/// Returns the sampled rows among the first `rows` of a shard.
pub fn sample_rows(seed: u64, shard: u32, rows: usize, threshold: Option<u64>) -> Vec<u32> {
    let Some(threshold) = threshold else { return (0..rows as u32).collect() };
    let stream = RandomStream::new(seed, "bins", 0, u64::from(shard));
    let (mut sampled, mut count) = (vec![0; rows], 0);
    for (row, bits) in (0..).zip(generate_bits(stream, rows as u32)) {
        // The next row overwrites one that is not sampled, which avoids a branch.
        sampled[count] = row;
        count += usize::from(bits < threshold);
    }
    sampled.truncate(count);
    sampled
}

/// The key of 0.
const ZERO_KEY: u64 = 1 << 63;

/// Maps a number to an order-preserving key. +0 and −0 get the same key. A number with few significant bits has a key
/// with many trailing zeros.
pub fn key_of(x: f64) -> u64 {
    // `ZERO_KEY` is also the sign bit of an `f64`.
    let magnitude = x.to_bits() & !ZERO_KEY;
    if x < 0.0 { ZERO_KEY - magnitude } else { ZERO_KEY + magnitude }
}

/// Returns the value of a key; the inverse of [`key_of`].
pub fn value_of(key: u64) -> f64 {
    if key < ZERO_KEY { -f64::from_bits(ZERO_KEY - key) } else { f64::from_bits(key - ZERO_KEY) }
}

/// The sampled values of one column.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct ColumnSample {
    /// The keys of the values that are neither missing nor zero, in any order.
    pub keys: Vec<u64>,
    /// The number of zeros, which are most values of a sparse column.
    pub zeros: u64,
    /// The number of missing values.
    pub missing: u64,
}

impl ColumnSample {
    /// Adds a value.
    #[inline(always)]
    pub fn add(&mut self, x: f64) {
        if x == 0.0 {
            self.zeros += 1;
        } else if x.is_nan() {
            self.missing += 1;
        } else {
            self.keys.push(key_of(clamp_to_f32_range(x)));
        }
    }

    /// Adds a value `count` times.
    pub fn add_repeated(&mut self, x: f64, count: u64) {
        if x == 0.0 {
            self.zeros += count;
        } else if x.is_nan() {
            self.missing += count;
        } else {
            self.keys.extend(std::iter::repeat_n(key_of(clamp_to_f32_range(x)), count as usize));
        }
    }

    /// Adds another sample.
    pub fn merge(&mut self, other: Self) {
        if self.keys.is_empty() {
            self.keys = other.keys;
        } else {
            self.keys.extend(other.keys);
        }
        self.zeros += other.zeros;
        self.missing += other.missing;
    }

    /// Returns all keys in ascending order.
    pub fn sorted(mut self) -> Vec<u64> {
        // The keys of other workers arrive in sorted runs, which the stable sort merges efficiently.
        if self.keys.chunk_by(|a, b| a <= b).nth(MAX_MERGED_RUNS).is_none() {
            self.keys.sort();
            return self.keys;
        }
        let trailing_zeros = self.count_trailing_zeros();
        sort_float_keys(self.keys, trailing_zeros)
    }

    /// Returns the number of trailing zero bits that all keys share. It is at most 63, even if there are no keys.
    fn count_trailing_zeros(&self) -> u32 {
        self.keys.iter().fold(ZERO_KEY, |combined_bits, key| combined_bits | key).trailing_zeros()
    }
}

impl Serialize for ColumnSample {
    /// Serializes the keys in sorted order, so that equal samples have equal bytes.
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let sorted = sort_float_keys(self.keys.clone(), self.count_trailing_zeros());
        (PackedIntegers::from_sorted(sorted), self.zeros, self.missing).serialize(serializer)
    }
}

impl<'de> Deserialize<'de> for ColumnSample {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let (keys, zeros, missing) = <(PackedIntegers, u64, u64)>::deserialize(deserializer)?;
        Ok(Self { keys: keys.into_sorted(), zeros, missing })
    }
}

#[cfg(test)]
mod tests {
    #![expect(clippy::unwrap_used, reason = "tests")]
    use super::*;

    #[test]
    fn sample_encoding_is_independent_of_order() {
        let sample_of = |values: &[f64]| {
            let mut out = ColumnSample::default();
            values.iter().for_each(|&x| out.add(x));
            out
        };
        let mut a = sample_of(&[3.0, f64::NAN, -1.0]);
        a.merge(sample_of(&[2.0, -1.0]));
        let mut b = sample_of(&[2.0, -1.0, -1.0]);
        b.merge(sample_of(&[f64::NAN, 3.0]));
        let bytes = sheaf_learn_core::program::encode(&a);
        assert_eq!(bytes, sheaf_learn_core::program::encode(&b));
        let decoded: ColumnSample = sheaf_learn_core::program::decode("keys", &bytes).unwrap();
        assert_eq!(decoded.missing, 1);
        assert_eq!(decoded.sorted(), b.sorted());
    }

    #[test]
    fn keys_preserve_order_and_f32_values_encode_compactly() {
        let values = [f64::from(f32::MIN), -3.5, -0.1, -1e-300, 0.0, 5e-324, 0.1, 1.0, 1.0f64.next_up(), f64::from(f32::MAX)];
        assert!(values.windows(2).all(|pair| key_of(pair[0]) < key_of(pair[1])));
        assert!(values.iter().all(|&x| value_of(key_of(x)) == x) && key_of(-0.0) == key_of(0.0));
        let encoded_size = |step: f64| {
            let mut sample = ColumnSample::default();
            (0..1_000).for_each(|i| sample.add(f64::from(i) * step - 30.0));
            let bytes = sheaf_learn_core::program::encode(&sample);
            assert_eq!(sheaf_learn_core::program::decode::<ColumnSample>("keys", &bytes).unwrap().sorted(), sample.sorted());
            bytes.len()
        };
        assert!(encoded_size(0.25) < 2_000 && encoded_size(0.1) > 4_000, "{} {}", encoded_size(0.25), encoded_size(0.1));
    }

    #[test]
    fn radix_sort_equals_comparison_sort() {
        let values =
            generate_bits(RandomStream::new(1, "values", 0, 0), 9_000).into_iter().map(|bits| f32::from_bits(bits as u32));
        let mut keys: Vec<u64> = values.filter(|x| x.is_finite()).map(|x| key_of(x.into())).collect();
        let sorted = sort_float_keys(keys.clone(), 29);
        keys.sort_unstable();
        assert_eq!(sorted, keys);
    }

    #[test]
    fn sample_size_is_near_target() {
        assert_eq!(sample_rows(1, 0, 5, threshold(100)), [0, 1, 2, 3, 4]);
        let threshold = threshold(SAMPLE_ROWS * 4);
        let count: usize = (0..16).map(|shard| sample_rows(7, shard, 10_000, threshold).len()).sum();
        assert!((39_000..41_000).contains(&count), "{count}");
    }
}
