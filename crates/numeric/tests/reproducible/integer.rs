//! A simple, slow big integer that serves as the reference for exact sums.

use std::cmp::Ordering;

/// Scaling by 2^`SCALE` turns every `f64`, and the midpoint of any two adjacent ones, into an integer.
pub const SCALE: u32 = 1075;

/// A sign and 32-bit digits, least significant first, without leading zeros.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct BigInteger {
    negative: bool,
    digits: Vec<u32>,
}

impl BigInteger {
    fn new(negative: bool, mut digits: Vec<u32>) -> Self {
        while digits.last() == Some(&0) {
            digits.pop();
        }
        Self { negative: negative && !digits.is_empty(), digits }
    }

    pub fn from_u64(n: u64) -> Self {
        Self::new(false, vec![n as u32, (n >> 32) as u32])
    }

    /// Returns x · 2^[`SCALE`]. The infinities are treated as ±2^1024.
    pub fn scaled(x: f64) -> Self {
        let bits = x.to_bits();
        let biased = (bits >> 52 & 0x7ff) as u32;
        let fraction = bits & ((1 << 52) - 1);
        let significand = if biased == 0 { fraction } else { fraction | 1 << 52 };
        let magnitude = Self::from_u64(significand).shifted(biased.max(1));
        Self { negative: bits >> 63 == 1 && !magnitude.digits.is_empty(), ..magnitude }
    }

    pub fn is_zero(&self) -> bool {
        self.digits.is_empty()
    }

    pub fn is_negative(&self) -> bool {
        self.negative
    }

    pub fn negated(&self) -> Self {
        Self::new(!self.negative, self.digits.clone())
    }

    pub fn shifted(&self, bits: u32) -> Self {
        let mut digits = vec![0; bits as usize / 32];
        let mut carry = 0u64;
        for digit in &self.digits {
            let shifted = u64::from(*digit) << (bits % 32) | carry;
            digits.push(shifted as u32);
            carry = shifted >> 32;
        }
        digits.push(carry as u32);
        Self::new(self.negative, digits)
    }

    pub fn plus(&self, other: &Self) -> Self {
        if self.negative == other.negative {
            let mut digits = Vec::new();
            let mut carry = 0u64;
            for i in 0..=self.digits.len().max(other.digits.len()) {
                carry += u64::from(*self.digits.get(i).unwrap_or(&0)) + u64::from(*other.digits.get(i).unwrap_or(&0));
                digits.push(carry as u32);
                carry >>= 32;
            }
            return Self::new(self.negative, digits);
        }
        if self.magnitude().cmp(&other.magnitude()) == Ordering::Less {
            return other.plus(self);
        }
        let mut digits = Vec::new();
        let mut borrow = 0i64;
        for (i, digit) in self.digits.iter().enumerate() {
            borrow += i64::from(*digit) - i64::from(*other.digits.get(i).unwrap_or(&0));
            digits.push(borrow as u32);
            borrow >>= 32;
        }
        Self::new(self.negative, digits)
    }

    pub fn minus(&self, other: &Self) -> Self {
        self.plus(&other.negated())
    }

    pub fn times(&self, other: &Self) -> Self {
        let mut digits = vec![0u32; self.digits.len() + other.digits.len() + 1];
        for (i, a) in self.digits.iter().enumerate() {
            let mut carry = 0u64;
            for (j, b) in other.digits.iter().enumerate() {
                carry += u64::from(*a) * u64::from(*b) + u64::from(digits[i + j]);
                digits[i + j] = carry as u32;
                carry >>= 32;
            }
            digits[i + other.digits.len()] = carry as u32;
        }
        Self::new(self.negative != other.negative, digits)
    }

    fn magnitude(&self) -> (usize, Vec<u32>) {
        (self.digits.len(), self.digits.iter().rev().copied().collect())
    }

    fn compare(&self, other: &Self) -> Ordering {
        let difference = self.minus(other);
        match (difference.is_zero(), difference.negative) {
            (true, _) => Ordering::Equal,
            (_, true) => Ordering::Less,
            _ => Ordering::Greater,
        }
    }
}

/// Returns true if `x` is the `f64` nearest to numerator / (denominator · 2^`exponent`), with ties to even. The
/// denominator must be positive.
pub fn is_nearest(x: f64, numerator: &BigInteger, denominator: &BigInteger, exponent: u32) -> bool {
    if x.is_nan() {
        return false;
    }
    // Check x + previous ≤ 2 · value ≤ x + next, with all sides multiplied by denominator · 2^exponent · 2^SCALE.
    let value = numerator.shifted(SCALE + 1);
    let side = |neighbour: f64| {
        let neighbour = if neighbour.is_infinite() && x.is_infinite() { -neighbour } else { neighbour };
        BigInteger::scaled(x).plus(&BigInteger::scaled(neighbour)).times(denominator).shifted(exponent)
    };
    let is_even = x.to_bits() & 1 == 0;
    let inside = |order: Ordering, wanted: Ordering| order == wanted || is_even && order == Ordering::Equal;
    let below = x == f64::NEG_INFINITY || inside(value.compare(&side(x.next_down())), Ordering::Greater);
    let above = x == f64::INFINITY || inside(value.compare(&side(x.next_up())), Ordering::Less);
    below && above
}
