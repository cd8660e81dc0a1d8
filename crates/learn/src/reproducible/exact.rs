//! Exact accumulator for floating-point sums: a sliding fixed-point window that falls back to a superaccumulator.

use super::limbs::Limbs;
use super::number::{Leading, Number};
use super::wide::Wide;

/// The number of bits in an `f64` significand.
const SIGNIFICAND: u32 = 53;
/// The exponent of an empty window. No term fits it, so the first term positions the window.
const UNSET: i32 = 1 << 20;

/// An exact sum of `f64` values (`N` = 2) or of products of two `f64` values (`N` = 4).
///
/// The usual representation is a window: a two's complement integer of `N` 64-bit limbs, times a power of two. The
/// window is centered on the first term and moves when necessary. Both representations are exact, so equal multisets of
/// terms give equal results and equal bytes regardless of which one is in use.
#[derive(Debug, Clone)]
pub struct Exact<const N: usize>(Form<N>);

#[derive(Debug, Clone)]
enum Form<const N: usize> {
    Narrow { exponent: i32, limbs: [u64; N] },
    Wide(Box<Wide>),
}

impl<const N: usize> Default for Exact<N> {
    fn default() -> Self {
        Self(Form::Narrow { exponent: UNSET, limbs: [0; N] })
    }
}

/// A finite `f64` decomposed as ± significand · 2^exponent.
#[derive(Clone, Copy)]
struct Parts {
    negative: bool,
    significand: u64,
    exponent: i32,
}

impl Parts {
    /// Decomposes `x`, or returns `None` if it is not finite.
    #[inline(always)]
    fn of(x: f64) -> Option<Self> {
        let bits = x.to_bits();
        let biased = (bits >> 52) as i32 & 0x7ff;
        if biased == 0x7ff {
            return None;
        }
        let fraction = bits & ((1 << 52) - 1);
        let significand = if biased == 0 { fraction } else { fraction | 1 << 52 };
        Some(Self { negative: bits >> 63 == 1, significand, exponent: biased.max(1) - 1075 })
    }
}

impl Exact<2> {
    /// Adds a term, and returns the number of newly allocated heap bytes.
    #[inline(always)]
    pub fn add(&mut self, x: f64) -> usize {
        match Parts::of(x) {
            Some(p) => self.put(p.significand.into(), p.exponent, p.negative),
            None => self.count(x, 1),
        }
    }

    /// Removes a term; the inverse of [`Self::add`]. Returns the number of newly allocated heap bytes.
    #[inline(always)]
    pub fn retract(&mut self, x: f64) -> usize {
        match Parts::of(x) {
            Some(p) => self.put(p.significand.into(), p.exponent, !p.negative),
            None => self.count(x, u64::MAX),
        }
    }

    #[cold]
    #[inline(never)]
    fn count(&mut self, x: f64, by: u64) -> usize {
        let grown = self.widen();
        if let Form::Wide(wide) = &mut self.0 {
            wide.count(x, by);
        }
        grown
    }

    /// Returns the sum, correctly rounded (ties to even). A zero sum is +0.
    pub fn value(&self) -> f64 {
        match &self.0 {
            Form::Narrow { exponent, limbs } => {
                let window = joined(limbs);
                Leading::of(window < 0, window.unsigned_abs(), *exponent).nearest()
            }
            Form::Wide(wide) => wide.special().unwrap_or_else(|| self.number().nearest()),
        }
    }

    /// Returns the sum divided by `count`, correctly rounded (ties to even).
    pub fn over(&self, count: u64) -> f64 {
        match &self.0 {
            Form::Narrow { exponent, limbs } => {
                let window = joined(limbs);
                Leading::quotient(window < 0, window.unsigned_abs(), *exponent, count).nearest()
            }
            Form::Wide(wide) => wide.special().unwrap_or_else(|| self.number().over(&Number::count(count)).nearest()),
        }
    }
}

impl Exact<4> {
    /// Adds the product `x * y`, and returns the number of newly allocated heap bytes.
    ///
    /// A product with a non-finite factor is skipped. Callers detect those from the sums of the factors.
    #[inline(always)]
    pub fn add(&mut self, x: f64, y: f64) -> usize {
        self.put_product(x, y, false)
    }

    /// Removes a product; the inverse of [`Self::add`]. Returns the number of newly allocated heap bytes.
    #[inline(always)]
    pub fn retract(&mut self, x: f64, y: f64) -> usize {
        self.put_product(x, y, true)
    }

    #[inline(always)]
    fn put_product(&mut self, x: f64, y: f64, away: bool) -> usize {
        let (Some(x), Some(y)) = (Parts::of(x), Parts::of(y)) else { return 0 };
        let product = u128::from(x.significand) * u128::from(y.significand);
        self.put(product, x.exponent + y.exponent, x.negative ^ y.negative ^ away)
    }
}

impl<const N: usize> Exact<N> {
    /// The number of factors in a term.
    const FACTORS: usize = N / 2;
    /// The width of the window in bits.
    const BITS: i32 = 64 * N as i32;
    /// The largest left shift of a term that leaves the top two bits of the window free.
    const REACH: u32 = 64 * N as u32 - 2 - SIGNIFICAND * Self::FACTORS as u32;
    /// The exponent of the lowest bit that a term can have.
    pub(super) const LOWEST: i32 = -1074 * Self::FACTORS as i32;

    /// Adds a single term ± magnitude · 2^exponent, with a fast path for terms that fit the current window.
    #[inline(always)]
    fn put(&mut self, magnitude: u128, exponent: i32, negative: bool) -> usize {
        if let Form::Narrow { exponent: at, limbs } = &mut self.0 {
            let shift = (exponent - *at) as u32;
            if shift <= Self::REACH && add_shifted(limbs, magnitude, shift, negative) {
                return 0;
            }
        }
        self.put_any(&[magnitude as u64, (magnitude >> 64) as u64], exponent, negative)
    }

    /// Adds ± magnitude · 2^exponent, moving or widening the window if necessary. Returns the number of newly allocated
    /// heap bytes.
    ///
    /// The value must be in the range of this kind of sum and have no bit below [`Self::MIN_EXPONENT`].
    #[cold]
    #[inline(never)]
    pub(super) fn put_any(&mut self, magnitude: &[u64], exponent: i32, negative: bool) -> usize {
        let Some((low, high)) = span(magnitude) else { return 0 };
        let high = exponent + high;
        // Prefer a window that also covers the term's trailing zeros, so that similar terms fit without moving it
        // again.
        if self.fit(exponent, high) || self.fit(exponent + low, high) {
            let Form::Narrow { exponent: at, limbs } = &mut self.0 else { unreachable!("`fit_window` only succeeds for the narrow representation") };
            let term = signed(shifted(magnitude, exponent - *at, 0), negative);
            let added = add_checked(limbs, &term);
            assert!(added, "the window must have space for the term");
            return 0;
        }
        let grown = self.widen();
        let Form::Wide(wide) = &mut self.0 else { unreachable!("the sum was just widened") };
        wide.add(magnitude, (exponent - Self::LOWEST) as usize, negative);
        grown
    }

    /// Moves the window so that it covers both bits `low..high` and the current value, with one bit to spare. Returns
    /// `false` if that is impossible.
    fn fit(&mut self, low: i32, high: i32) -> bool {
        let Form::Narrow { exponent, limbs } = &mut self.0 else { return false };
        let own = signed_span(limbs).map_or((low, high), |(l, h)| (*exponent + l, *exponent + h));
        let (low, high) = (low.min(own.0), high.max(own.1));
        let spare = Self::BITS - (high - low) - 2;
        if spare < 0 {
            return false;
        }
        if low < *exponent || high + 2 > *exponent + Self::BITS {
            let to = low - spare / 2;
            *limbs = shifted(limbs.as_slice(), *exponent - to, fill(limbs));
            *exponent = to;
        }
        true
    }

    /// Switches to the superaccumulator, and returns the number of newly allocated heap bytes.
    fn widen(&mut self) -> usize {
        if matches!(self.0, Form::Wide(_)) {
            return 0;
        }
        let number = self.number();
        let mut wide = Wide::new(Self::FACTORS);
        if !number.is_zero() {
            wide.add(number.limbs(), (number.exponent() - Self::LOWEST) as usize, number.negative());
        }
        let heap = wide.heap();
        self.0 = Form::Wide(Box::new(wide));
        heap
    }

    /// Adds another sum, and returns the number of newly allocated heap bytes.
    pub fn merge(&mut self, other: &Self) -> usize {
        match &other.0 {
            Form::Narrow { .. } => {
                let number = other.number();
                self.put_any(number.limbs(), number.exponent(), number.negative())
            }
            Form::Wide(theirs) => {
                let grown = self.widen();
                if let Form::Wide(ours) = &mut self.0 {
                    ours.merge(theirs);
                }
                grown
            }
        }
    }

    /// Returns the heap size in bytes.
    pub fn heap(&self) -> usize {
        match &self.0 {
            Form::Narrow { .. } => 0,
            Form::Wide(wide) => wide.heap(),
        }
    }

    /// Returns the NaN or infinity that the non-finite terms sum to, or `None` if there are none.
    #[inline]
    pub fn special(&self) -> Option<f64> {
        match &self.0 {
            Form::Narrow { .. } => None,
            Form::Wide(wide) => wide.special(),
        }
    }

    /// Returns the counts of NaN, +∞ and −∞ terms.
    pub(super) fn specials(&self) -> [u64; 3] {
        match &self.0 {
            Form::Narrow { .. } => [0; 3],
            Form::Wide(wide) => [wide.nan, wide.plus, wide.minus],
        }
    }

    /// Adds counts of NaN, +∞ and −∞ terms.
    pub(super) fn put_specials(&mut self, counts: [u64; 3]) -> usize {
        let mut terms = Wide::new(Self::FACTORS);
        [terms.nan, terms.plus, terms.minus] = counts;
        self.merge(&Self(Form::Wide(Box::new(terms))))
    }

    /// Returns the exact sum of the finite terms.
    pub(super) fn number(&self) -> Number {
        match &self.0 {
            Form::Narrow { exponent, limbs } => of_signed(limbs, *exponent),
            Form::Wide(wide) => of_signed(&wide.limbs, Self::LOWEST),
        }
    }
}

/// Converts a two's complement integer times 2^exponent to a [`BigFloat`].
fn of_signed(limbs: &[u64], exponent: i32) -> Number {
    let negative = limbs.last().is_some_and(|top| top >> 63 == 1);
    let mut magnitude: Limbs = limbs.iter().copied().collect();
    if negative {
        let mut carry = true;
        for limb in magnitude.iter_mut() {
            (*limb, carry) = (!*limb).carrying_add(0, carry);
        }
    }
    Number::new(negative, magnitude, exponent)
}

/// Adds ± magnitude · 2^shift. On overflow, returns `false` and leaves the limbs unchanged.
#[inline(always)]
fn add_shifted<const N: usize>(limbs: &mut [u64; N], magnitude: u128, shift: u32, negative: bool) -> bool {
    if N == 2 {
        let window = joined(limbs);
        let term = (magnitude << shift) as i128;
        let Some(sum) = window.checked_add(if negative { -term } else { term }) else { return false };
        *limbs = std::array::from_fn(|i| (sum >> (64 * i)) as u64);
        return true;
    }
    let bit = shift % 64;
    let (low, high) = (magnitude << bit, ((magnitude >> 64) >> (64 - bit)) as u64);
    let words = [low as u64, (low >> 64) as u64, high, 0];
    let [a, b, c, _] = words;
    let placed = match shift / 64 {
        0 => words,
        1 => [0, a, b, c],
        _ => [0, 0, a, b],
    };
    let flip = if negative { u64::MAX } else { 0 };
    let mut carry = negative;
    let mut sum = *limbs;
    for i in 0..N {
        (sum[i], carry) = limbs[i].carrying_add(placed[i] ^ flip, carry);
    }
    let top = N - 1;
    let fits = ((limbs[top] ^ sum[top]) & (placed[top] ^ flip ^ sum[top])) >> 63 == 0;
    if fits {
        *limbs = sum;
    }
    fits
}

/// Combines two limbs into an `i128`.
#[inline(always)]
fn joined(limbs: &[u64]) -> i128 {
    (u128::from(limbs[1]) << 64 | u128::from(limbs[0])) as i128
}

/// Adds a two's complement integer. On overflow, returns `false` and leaves the limbs unchanged.
fn add_checked<const N: usize>(limbs: &mut [u64; N], term: &[u64; N]) -> bool {
    let mut carry = false;
    let mut sum = *limbs;
    for i in 0..N {
        (sum[i], carry) = limbs[i].carrying_add(term[i], carry);
    }
    let top = N - 1;
    let fits = ((limbs[top] ^ sum[top]) & (term[top] ^ sum[top])) >> 63 == 0;
    if fits {
        *limbs = sum;
    }
    fits
}

/// Converts a sign and magnitude to two's complement.
fn signed<const N: usize>(mut limbs: [u64; N], negative: bool) -> [u64; N] {
    if negative {
        let mut carry = true;
        for limb in &mut limbs {
            (*limb, carry) = (!*limb).carrying_add(0, carry);
        }
    }
    limbs
}

/// Returns the 64 bits starting at bit `from`. Bits below 0 are zero, and limbs above the top are `fill`.
fn word_at(limbs: &[u64], from: i32, fill: u64) -> u64 {
    let get = |i: i32| if i < 0 { 0 } else { limbs.get(i as usize).copied().unwrap_or(fill) };
    let (word, bit) = (from.div_euclid(64), from.rem_euclid(64));
    let above = if bit == 0 { 0 } else { get(word + 1) << (64 - bit) };
    get(word) >> bit | above
}

/// Returns `limbs` times 2^shift, truncated or extended to `N` limbs.
fn shifted<const N: usize>(limbs: &[u64], shift: i32, fill: u64) -> [u64; N] {
    std::array::from_fn(|i| word_at(limbs, 64 * i as i32 - shift, fill))
}

/// Returns the limb that sign-extends a two's complement integer.
fn fill(limbs: &[u64]) -> u64 {
    if limbs.last().is_some_and(|top| top >> 63 == 1) { u64::MAX } else { 0 }
}

/// Returns the half-open range of bit positions from the lowest to the highest set bit, or `None` for zero.
fn span(limbs: &[u64]) -> Option<(i32, i32)> {
    let first = limbs.iter().position(|l| *l != 0)?;
    let last = limbs.iter().rposition(|l| *l != 0)?;
    let low = 64 * first as u32 + limbs[first].trailing_zeros();
    let high = 64 * last as u32 + 64 - limbs[last].leading_zeros();
    Some((low as i32, high as i32))
}

/// Like [`bit_span`], but for a two's complement integer. The range of a negative value may be one bit wider than
/// necessary.
fn signed_span<const N: usize>(limbs: &[u64; N]) -> Option<(i32, i32)> {
    let (low, high) = span(limbs)?;
    if fill(limbs) == 0 {
        return Some((low, high));
    }
    let above = span(&limbs.map(|l| !l)).map_or(0, |(_, high)| high);
    Some((low, above + 1))
}
