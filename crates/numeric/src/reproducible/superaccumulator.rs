//! Superaccumulator: a fixed-point number that covers the full exponent range.
//! [`ExactAccumulator`](super::ExactAccumulator) falls back to it for sums that do not fit its narrow fixed-point
//! window.

/// A two's complement fixed-point number that can hold any sum of 2^64 terms, plus counts of the non-finite terms.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct SuperAccumulator {
    /// The number of NaN terms. The counts wrap, so removal is the inverse of addition in any order.
    pub nan: u64,
    /// The number of +∞ terms.
    pub pos_infinity: u64,
    /// The number of −∞ terms.
    pub neg_infinity: u64,
    /// The limbs, least significant first. Bit 0 is the lowest bit that a term can have.
    pub limbs: Vec<u64>,
}

impl SuperAccumulator {
    /// Creates a zero sum for terms of `factors` factors (1 or 2). It covers their full range, plus 64 carry bits and a
    /// sign bit.
    pub fn new(factors: usize) -> Self {
        // One factor spans 2,098 bits. With the carry and sign bits, that takes 34 limbs.
        Self { nan: 0, pos_infinity: 0, neg_infinity: 0, limbs: vec![0; 34 * factors] }
    }

    /// Returns the heap size in bytes, including this struct.
    pub fn heap_bytes(&self) -> usize {
        size_of::<Self>() + self.limbs.len() * size_of::<u64>()
    }

    /// Adds ± magnitude · 2^position (positions count from bit 0).
    pub fn add(&mut self, magnitude: &[u64], position: usize, negative: bool) {
        let (first_limb, bit) = (position / 64, position % 64);
        let mut carry = false;
        let mut shifted_out = 0;
        for (i, limb) in self.limbs.iter_mut().skip(first_limb).enumerate() {
            let word = magnitude.get(i).copied().unwrap_or(0);
            let shifted = (word << bit) | shifted_out;
            shifted_out = if bit == 0 { 0 } else { word >> (64 - bit) };
            (*limb, carry) = if negative { limb.borrowing_sub(shifted, carry) } else { limb.carrying_add(shifted, carry) };
            // The higher limbs are unchanged once the term and its carry are used up.
            if i >= magnitude.len() && !carry {
                break;
            }
        }
    }

    /// Adds another sum.
    pub fn merge(&mut self, other: &Self) {
        let mut carry = false;
        for (limb, term) in self.limbs.iter_mut().zip(&other.limbs) {
            (*limb, carry) = limb.carrying_add(*term, carry);
        }
        self.nan = self.nan.wrapping_add(other.nan);
        self.pos_infinity = self.pos_infinity.wrapping_add(other.pos_infinity);
        self.neg_infinity = self.neg_infinity.wrapping_add(other.neg_infinity);
    }

    /// Counts a non-finite term. `delta` is 1 to add it, or `u64::MAX` (a wrapping −1) to remove it.
    pub fn count_non_finite(&mut self, term: f64, delta: u64) {
        let counter = match term {
            f64::INFINITY => &mut self.pos_infinity,
            f64::NEG_INFINITY => &mut self.neg_infinity,
            _ => &mut self.nan,
        };
        *counter = counter.wrapping_add(delta);
    }

    /// Returns the NaN or infinity that the non-finite terms sum to, or `None` if there are none.
    pub fn non_finite_value(&self) -> Option<f64> {
        match (self.nan, self.pos_infinity, self.neg_infinity) {
            (0, 0, 0) => None,
            (0, _, 0) => Some(f64::INFINITY),
            (0, 0, _) => Some(f64::NEG_INFINITY),
            _ => Some(f64::NAN),
        }
    }
}
