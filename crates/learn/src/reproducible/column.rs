//! Vectorized exact summation of columns. Each term is split into two integers, which are summed in SIMD registers.

use super::exact::ExactAccumulator;
use crate::kernels::simd::SimdKernel;
use crate::kernels::{SimdLevel, SimdVector};
use crate::math::two_product;

/// The number of terms per block. The sum of this many 51-bit integers fits in 64 bits.
const BLOCK_TERMS: usize = 1024;
/// Blocks shorter than this are added term by term.
const MIN_SIMD_TERMS: usize = 48;
/// The number of bits of a term that each of its two integers captures.
const SPLIT_BITS: i32 = 51;

/// Adds all values of a column to `sum`, and returns the number of newly allocated heap bytes. The instruction set only
/// affects speed.
pub fn add_column(level: SimdLevel, column: &[f64], sum: &mut ExactAccumulator<2>) -> usize {
    let mut allocated = 0;
    for block in column.chunks(BLOCK_TERMS) {
        let total = if block.len() < MIN_SIMD_TERMS { None } else { level.run(BlockSumKernel(block)) };
        allocated += match total {
            Some(total) => total.add_to(sum),
            None => block.iter().map(|x| sum.add(*x)).sum(),
        };
    }
    allocated
}

/// Adds the elementwise products of two equally long columns to `sum`, and returns the number of newly allocated heap
/// bytes.
pub fn add_products(level: SimdLevel, x: &[f64], y: &[f64], sum: &mut ExactAccumulator<4>) -> usize {
    let mut allocated = 0;
    for (x, y) in x.chunks(BLOCK_TERMS).zip(y.chunks(BLOCK_TERMS)) {
        let totals = if x.len() < MIN_SIMD_TERMS { None } else { level.run(BlockProductKernel { x, y }) };
        allocated += match totals {
            Some([upper, lower]) => upper.add_to(sum) + lower.add_to(sum),
            None => x.iter().zip(y).map(|(x, y)| sum.add(*x, *y)).sum(),
        };
    }
    allocated
}

/// An exact total: integer · 2^exponent.
struct BlockTotal {
    integer: i128,
    exponent: i32,
}

impl BlockTotal {
    fn add_to<const N: usize>(self, sum: &mut ExactAccumulator<N>) -> usize {
        let magnitude = self.integer.unsigned_abs();
        sum.add_limbs(&[magnitude as u64, (magnitude >> 64) as u64], self.exponent, self.integer < 0)
    }
}

/// Sums at most [`BLOCK_TERMS`] terms exactly.
///
/// Adding 1.5 · 2^(52 + q) to a term rounds it to a multiple of 2^q, which can be read from the mantissa bits. The
/// remainder is exact and is extracted in the same way with a smaller q. The output is `None` if a term is not finite,
/// has bits below both parts, or has an extreme magnitude. The caller must then add the block term by term.
///
/// Only integers are carried between iterations, so the compiler is free to vectorize the loop.
struct BlockSumKernel<'a>(&'a [f64]);

impl SimdKernel for BlockSumKernel<'_> {
    type Output = Option<BlockTotal>;

    #[inline(always)]
    fn run<V: SimdVector>(self) -> Self::Output {
        sum_block(self.0, largest_exponent(self.0))
    }
}

/// Sums at most [`BLOCK_TERMS`] products exactly.
///
/// Dekker's algorithm splits each product into two `f64` values, which are summed separately. The output is `None` if a
/// product cannot be split exactly or either sum fails.
struct BlockProductKernel<'a> {
    x: &'a [f64],
    y: &'a [f64],
}

impl SimdKernel for BlockProductKernel<'_> {
    type Output = Option<[BlockTotal; 2]>;

    #[inline(always)]
    fn run<V: SimdVector>(self) -> Self::Output {
        // Factors below 2^500 cannot overflow. This check also rejects NaN and infinity.
        if largest_exponent(self.x) >= 500 || largest_exponent(self.y) >= 500 {
            return None;
        }
        let (mut upper, mut lower) = ([0.0; BLOCK_TERMS], [0.0; BLOCK_TERMS]);
        let mut underflowed = 0;
        for (((x, y), upper), lower) in self.x.iter().zip(self.y).zip(&mut upper).zip(&mut lower) {
            (*upper, *lower) = two_product(*x, *y);
            underflowed |= u64::from((*upper == 0.0) & (*x != 0.0) & (*y != 0.0));
        }
        let (upper, lower) = (&upper[..self.x.len()], &lower[..self.x.len()]);
        let largest = largest_exponent(upper);
        // Past this check, every product that the block total can represent is above 2^-500, so its low part is exact.
        if underflowed != 0 || largest != -1023 && largest < -399 {
            return None;
        }
        Some([sum_block(upper, largest)?, sum_block(lower, largest_exponent(lower))?])
    }
}

/// Returns the exact total of a block, given its largest exponent, or `None` if two integers per term are not enough.
#[inline(always)]
fn sum_block(terms: &[f64], largest: i32) -> Option<BlockTotal> {
    if largest == -1023 {
        let zeros = terms.iter().all(|x| *x == 0.0);
        return zeros.then_some(BlockTotal { integer: 0, exponent: 0 });
    }
    if !(-960..1018).contains(&largest) {
        return None;
    }
    // Every term is less than 2^(largest + 1), which is 2^50 · 2^upper.
    let upper = largest - (SPLIT_BITS - 2);
    let lower = upper - SPLIT_BITS;
    let [high, low, lost] = split_and_sum(terms, magic(upper), magic(lower));
    let integer = (i128::from(high as i64) << SPLIT_BITS) + i128::from(low as i64);
    (lost == 0).then_some(BlockTotal { integer, exponent: lower })
}

/// 1.5 · 2^(52 + q).
#[inline(always)]
fn magic(q: i32) -> f64 {
    f64::from_bits((((52 + q + 1023) as u64) << 52) | 1 << 51)
}

/// Returns the exponent of the largest magnitude. It is 1024 if there is an infinity or NaN, and −1023 if all terms are
/// zero or subnormal.
#[inline(always)]
fn largest_exponent(terms: &[f64]) -> i32 {
    let mut largest = 0;
    for x in terms {
        largest = largest.max((x.to_bits() >> 32) as i32 & 0x7fff_ffff);
    }
    (largest >> 20) - 1023
}

/// Returns the sums of the terms' upper and lower integers, and the bitwise OR of the remainders that neither captures.
#[inline(always)]
fn split_and_sum(terms: &[f64], upper: f64, lower: f64) -> [u64; 3] {
    let (mut highs, mut lows, mut lost) = (0u64, 0u64, 0u64);
    for x in terms {
        let high = x + upper;
        let rest = x - (high - upper);
        let low = rest + lower;
        highs = highs.wrapping_add(high.to_bits());
        lows = lows.wrapping_add(low.to_bits());
        lost |= (rest - (low - lower)).to_bits() << 1;
    }
    let total_bias = |magic: f64| magic.to_bits().wrapping_mul(terms.len() as u64);
    [highs.wrapping_sub(total_bias(upper)), lows.wrapping_sub(total_bias(lower)), lost]
}
