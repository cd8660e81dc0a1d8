//! Vectorized exact summation of columns. Each term is split into two integers, which are summed in SIMD registers.

use super::accumulator::ExactAccumulator;
use crate::math::two_product;
use crate::simd::{SimdKernel, SimdLevel, SimdVector};

/// The number of terms per block. The sum of this many 51-bit integers fits in 64 bits.
const BLOCK_TERMS: usize = 1024;
/// Blocks shorter than this are added term by term.
const MIN_SIMD_TERMS: usize = 48;
/// The number of bits of a term that each of its two integers captures.
const SPLIT_BITS: i32 = 51;

/// Adds all values of a column to `sum`, and returns the number of newly allocated heap bytes. The instruction set only
/// affects speed.
pub fn add_column(simd: SimdLevel, column: &[f64], sum: &mut ExactAccumulator<2>) -> usize {
    let mut allocated = 0;
    for block in column.chunks(BLOCK_TERMS) {
        let total = if block.len() < MIN_SIMD_TERMS { None } else { simd.run(BlockSumKernel(block)) };
        allocated += match total {
            Some(total) => total.add_to(sum),
            None => block.iter().map(|x| sum.add(*x)).sum(),
        };
    }
    allocated
}

/// Adds the elementwise products of two equally long columns to `sum`, and returns the number of newly allocated heap
/// bytes.
pub fn add_products(simd: SimdLevel, x: &[f64], y: &[f64], sum: &mut ExactAccumulator<4>) -> usize {
    let mut allocated = 0;
    for (x, y) in x.chunks(BLOCK_TERMS).zip(y.chunks(BLOCK_TERMS)) {
        let totals = if x.len() < MIN_SIMD_TERMS { None } else { simd.run(BlockProductKernel { x, y }) };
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
        let mut underflow_flag = 0;
        for (((x, y), upper), lower) in self.x.iter().zip(self.y).zip(&mut upper).zip(&mut lower) {
            (*upper, *lower) = two_product(*x, *y);
            underflow_flag |= u64::from((*upper == 0.0) & (*x != 0.0) & (*y != 0.0));
        }
        let (upper, lower) = (&upper[..self.x.len()], &lower[..self.x.len()]);
        let max_exponent = largest_exponent(upper);
        // Past this check, every product that the block total can represent is above 2^-500, so its low part is exact.
        // An exponent of −1023 means that all products are zero or subnormal, which `sum_block` handles.
        if underflow_flag != 0 || max_exponent != -1023 && max_exponent < -399 {
            return None;
        }
        Some([sum_block(upper, max_exponent)?, sum_block(lower, largest_exponent(lower))?])
    }
}

/// Returns the exact total of a block, given its largest exponent, or `None` if two integers per term are not enough.
#[inline(always)]
fn sum_block(terms: &[f64], max_exponent: i32) -> Option<BlockTotal> {
    // All terms are zero or subnormal, and this kernel handles only zeros.
    if max_exponent == -1023 {
        let all_zero = terms.iter().all(|x| *x == 0.0);
        return all_zero.then_some(BlockTotal { integer: 0, exponent: 0 });
    }
    // Outside this range, a rounding constant would not be a normal `f64`.
    if !(-960..1018).contains(&max_exponent) {
        return None;
    }
    // Every term is less than 2^(max_exponent + 1), which is 2^50 · 2^upper_exponent.
    let upper_exponent = max_exponent - (SPLIT_BITS - 2);
    let lower_exponent = upper_exponent - SPLIT_BITS;
    let [high, low, lost_bits] = split_and_sum(terms, rounding_constant(upper_exponent), rounding_constant(lower_exponent));
    let integer = (i128::from(high as i64) << SPLIT_BITS) + i128::from(low as i64);
    (lost_bits == 0).then_some(BlockTotal { integer, exponent: lower_exponent })
}

/// Returns 1.5 · 2^(52 + q). Adding it to a term rounds the term to a multiple of 2^q.
#[inline(always)]
fn rounding_constant(q: i32) -> f64 {
    f64::from_bits((((52 + q + 1023) as u64) << 52) | 1 << 51)
}

/// Returns the exponent of the largest magnitude. It is 1024 if there is an infinity or NaN, and −1023 if all terms are
/// zero or subnormal.
#[inline(always)]
fn largest_exponent(terms: &[f64]) -> i32 {
    // Compare only the upper 32 bits without the sign. They hold the exponent, above 20 mantissa bits.
    let mut max_high_word = 0;
    for x in terms {
        max_high_word = max_high_word.max((x.to_bits() >> 32) as i32 & 0x7fff_ffff);
    }
    (max_high_word >> 20) - 1023
}

/// Returns the sums of the terms' upper and lower integers, and the bitwise OR of the remainders that neither captures.
#[inline(always)]
fn split_and_sum(terms: &[f64], upper: f64, lower: f64) -> [u64; 3] {
    let (mut highs, mut lows, mut lost_bits) = (0u64, 0u64, 0u64);
    for x in terms {
        let high = x + upper;
        let remainder = x - (high - upper);
        let low = remainder + lower;
        highs = highs.wrapping_add(high.to_bits());
        lows = lows.wrapping_add(low.to_bits());
        // Shift out the sign bit, so that −0 does not count as a remainder.
        lost_bits |= (remainder - (low - lower)).to_bits() << 1;
    }
    // Each addend included the bit pattern of its rounding constant, which is subtracted here.
    let total_bias = |constant: f64| constant.to_bits().wrapping_mul(terms.len() as u64);
    [highs.wrapping_sub(total_bias(upper)), lows.wrapping_sub(total_bias(lower)), lost_bits]
}
