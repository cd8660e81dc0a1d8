//! Distinct value counting: exact counts for low-cardinality columns, and a 1 KiB HyperLogLog sketch for all others.

use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::xxh3_64;

use super::FEW;
use super::Runs;
use crate::algorithm::Merge;
use crate::kernels::Number;
use crate::kernels::level::{Kernel, Level, Vector};
use crate::math::ln;
use crate::statistics::merge_runs;
use crate::statistics::order::key;

/// The number of HyperLogLog registers, a power of two.
const REGISTERS: usize = 1 << 10;
/// The number of low hash bits that determine the rank. The remaining bits select the register.
const RANK_BITS: u32 = u64::BITS - REGISTERS.trailing_zeros();
/// The size of the hash table for a shard's distinct values. It is a power of two, and most slots stay empty.
const PLACES: usize = 4 * FEW;

/// A value that can be counted: the sort key of a number, or the bytes of a string.
pub(super) trait Valued: Ord {
    /// Returns a uniformly distributed 64-bit hash.
    fn bits(&self) -> u64;
}

impl Valued for u64 {
    /// Source: the finalizer of MurmurHash3 x64 by Austin Appleby, public domain.
    #[inline(always)]
    fn bits(&self) -> u64 {
        let mut hash = *self;
        hash = (hash ^ hash >> 33).wrapping_mul(0xff51_afd7_ed55_8ccd);
        hash = (hash ^ hash >> 33).wrapping_mul(0xc4ce_b9fe_1a85_ec53);
        hash ^ hash >> 33
    }
}

impl Valued for Vec<u8> {
    fn bits(&self) -> u64 {
        xxh3_64(self)
    }
}

/// The distinct values of a column, either exact or approximated.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub(super) enum Distinct<V> {
    /// Every distinct value with its row count.
    Few(Runs<V, u64>),
    /// A sketch, because there are too many values to store.
    Many(Sketch),
}

/// A HyperLogLog cardinality sketch.
///
/// Source: Flajolet, Fusy, Gandouet and Meunier (2007), "HyperLogLog: the analysis of a near-optimal cardinality
/// estimation algorithm".
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub(super) struct Sketch(Vec<u8>);

impl Sketch {
    fn of<'a, V: Valued + 'a>(values: impl IntoIterator<Item = &'a V>) -> Self {
        let mut out = Self(vec![0; REGISTERS]);
        values.into_iter().for_each(|value| out.see(value.bits()));
        out
    }

    #[inline(always)]
    fn see(&mut self, bits: u64) {
        let rank = (bits | 1 << RANK_BITS).trailing_zeros() as u8 + 1;
        let register = &mut self.0[(bits >> RANK_BITS) as usize];
        if rank > *register {
            *register = rank;
        }
    }

    /// Returns the estimated number of distinct values.
    pub(super) fn estimate(&self) -> u64 {
        let size = REGISTERS as f64;
        // The sum uses integers, so it is exact.
        let sum = self.0.iter().map(|rank| u128::from(1u64 << (63 - rank))).sum::<u128>() as f64 / (1u64 << 63) as f64;
        let raw = 0.7213 / (1.0 + 1.079 / size) * size * size / sum;
        let free = self.0.iter().filter(|rank| **rank == 0).count();
        // Use linear counting for small cardinalities.
        let estimate = if raw <= 2.5 * size && free > 0 { size * ln(size / free as f64) } else { raw };
        estimate.round() as u64
    }
}

impl<V: Valued> Distinct<V> {
    /// Builds a sketch from the hashes of the values if the first hashes already show that there are too many distinct
    /// values. Otherwise returns `None`.
    pub(super) fn of_many(bits: impl Iterator<Item = u64> + Clone) -> Option<Self> {
        let mut first: Vec<u64> = bits.clone().take(2 * FEW).collect();
        first.sort_unstable();
        first.dedup();
        (first.len() > FEW).then(|| {
            let mut sketch = Sketch(vec![0; REGISTERS]);
            bits.for_each(|bits| sketch.see(bits));
            Self::Many(sketch)
        })
    }

    /// Builds the distinct values from the counts of all values.
    pub(super) fn of_runs(runs: Runs<V, u64>) -> Self {
        if runs.len() <= FEW { Self::Few(runs) } else { Self::Many(Sketch::of(runs.iter().map(|(value, _)| value))) }
    }
}

impl<V: Valued> Merge for Distinct<V> {
    fn merge(&mut self, right: Self) {
        match (&mut *self, right) {
            (Self::Few(left), Self::Few(right)) => {
                merge_runs(left, right);
                *self = Self::of_runs(std::mem::take(left));
            }
            (Self::Many(left), Self::Many(right)) => {
                left.0.iter_mut().zip(right.0).for_each(|(left, right)| *left = right.max(*left));
            }
            (Self::Many(sketch), Self::Few(few)) => few.iter().for_each(|(value, _)| sketch.see(value.bits())),
            (Self::Few(few), Self::Many(mut sketch)) => {
                few.iter().for_each(|(value, _)| sketch.see(value.bits()));
                *self = Self::Many(sketch);
            }
        }
    }
}

/// An open-addressing hash table that counts a small number of distinct keys.
struct Table {
    keys: [u64; PLACES],
    rows: [u32; PLACES],
    len: usize,
}

impl Table {
    /// Counts a key. Returns false if the key is new and the table is at its limit.
    #[inline(always)]
    fn add(&mut self, key: u64) -> bool {
        let mut at = key.bits() as usize % PLACES;
        while self.rows[at] > 0 && self.keys[at] != key {
            at = (at + 1) % PLACES;
        }
        if self.rows[at] == 0 {
            if self.len == FEW {
                return false;
            }
            self.len += 1;
            self.keys[at] = key;
        }
        self.rows[at] += 1;
        true
    }

    fn runs(&self) -> Runs<u64, u64> {
        let taken = self.keys.iter().zip(&self.rows).filter(|(_, rows)| **rows > 0);
        let mut runs: Runs<u64, u64> = taken.map(|(key, rows)| (*key, u64::from(*rows))).collect();
        runs.sort_unstable_by_key(|(key, _)| *key);
        runs
    }
}

/// Returns the distinct finite numbers of a shard.
pub(super) fn of_numbers<T: Number>(values: &[T]) -> Distinct<u64> {
    let mut table = Table { keys: [0; PLACES], rows: [0; PLACES], len: 0 };
    let finite = |value: &T| Some(value.number()).filter(|number| number.is_finite()).map(key);
    let Some(more) = values.iter().position(|value| finite(value).is_some_and(|key| !table.add(key))) else {
        return Distinct::Few(table.runs());
    };
    let mut all = Distinct::Many(Level::detect().run(Sketching(&values[more..])));
    all.merge(Distinct::Few(table.runs()));
    all
}

/// A branch-free SIMD kernel that sketches the keys of the finite numbers. The first number must be finite, and is
/// substituted for non-finite ones.
struct Sketching<'a, T>(&'a [T]);

impl<T: Number> Kernel for Sketching<'_, T> {
    type Output = Sketch;

    #[inline(always)]
    fn run<V: Vector>(self) -> Sketch {
        // Each register has one bit for every rank that it has seen.
        let (mut ranks, mut hashes, first) = ([0_u64; REGISTERS], [0_u64; 256], self.0[0].number());
        for values in self.0.chunks(hashes.len()) {
            for (hash, value) in hashes.iter_mut().zip(values) {
                *hash = key(if value.number().is_finite() { value.number() } else { first }).bits();
            }
            for hash in &hashes[..values.len()] {
                let bits = hash | 1 << RANK_BITS;
                ranks[(hash >> RANK_BITS) as usize] |= bits & bits.wrapping_neg();
            }
        }
        Sketch(ranks.iter().map(|seen| (u64::BITS - seen.leading_zeros()) as u8).collect())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn few_values_are_exact_and_many_are_about_right() {
        let numbers = |n: u32| (0..50_000u32).map(|i| f64::from(i % n) / 7.0 - 100.0).collect::<Vec<_>>();
        match of_numbers(&numbers(FEW as u32)) {
            Distinct::Few(runs) => assert_eq!((runs.len(), runs.iter().map(|(_, rows)| rows).sum()), (FEW, 50_000)),
            Distinct::Many(_) => panic!("expected exact counts"),
        }
        for n in [257, 1_000, 3_000, 10_000, 50_000] {
            let Distinct::Many(sketch) = of_numbers(&numbers(n)) else { panic!("expected a sketch") };
            let (found, expected) = (sketch.estimate() as f64, f64::from(n));
            assert!((found / expected - 1.0).abs() < 0.1, "{found} of {expected}");
        }
    }

    #[test]
    fn numbers_give_the_sketch_of_their_keys_at_every_level() {
        let odd = [1.5, f64::NAN, -0.0, f64::NEG_INFINITY, 0.0];
        let numbers: Vec<f64> = odd.into_iter().chain((0..5_000).map(|i| f64::from(i) / 7.0 - 100.0)).collect();
        let keys: Vec<u64> = numbers.iter().copied().filter(|x| x.is_finite()).map(key).collect();
        assert!(Level::available().into_iter().all(|level| level.run(Sketching(&numbers)) == Sketch::of(&keys)));
        assert_eq!(of_numbers(&numbers), Distinct::Many(Sketch::of(&keys)));
    }

    #[test]
    fn a_merge_knows_no_order_and_no_grouping() {
        let all: Vec<f64> = (0..9_000).map(|i| f64::from(i * i % 1_009)).collect();
        let parts: Vec<Distinct<u64>> = all.chunks(100).map(of_numbers).collect();
        let merged = |order: &mut dyn Iterator<Item = &Distinct<u64>>| {
            order.cloned().reduce(|mut left, right| {
                left.merge(right);
                left
            })
        };
        let whole = Some(of_numbers(&all));
        assert_eq!(merged(&mut parts.iter()), whole);
        assert_eq!(merged(&mut parts.iter().rev()), whole);
    }
}
