//! Exact statistics of a few floats of similar magnitude, in machine integers.
//!
//! Each result is rounded once from its exact value, so it has the same bits as with the general sums.

/// The most values. A quotient by the square of this number still has 56 bits, which is enough to round it.
const MAX_VALUES: usize = 16;
/// The largest binary exponent, far from any overflow or underflow of the squares.
const MAX_EXPONENT: i32 = 300;

/// `u64::MAX` divided by each possible divisor.
static RECIPROCALS: [u64; MAX_VALUES * MAX_VALUES + 1] = {
    let mut table = [0; MAX_VALUES * MAX_VALUES + 1];
    let mut divisor = 1;
    while divisor < table.len() {
        table[divisor] = u64::MAX / divisor as u64;
        divisor += 1;
    }
    table
};

/// The sums of values that are integers times 2^exponent.
pub(super) struct SmallGroup {
    count: u64,
    exponent: i32,
    sum: i64,
    squares: u128,
}

impl SmallGroup {
    /// Returns `None` if the sums could be inexact, or if there is no value other than zero.
    #[inline]
    pub(super) fn try_new(values: &[f64]) -> Option<Self> {
        if values.len() > MAX_VALUES {
            return None;
        }
        let largest = (values.iter().map(|value| value.abs().to_bits()).max()? >> 52) as i32 - 1023;
        if largest.abs() > MAX_EXPONENT {
            return None;
        }
        // Each integer is below 2^63 divided by the count.
        let exponent = largest - 62 + values.len().next_power_of_two().ilog2() as i32;
        let mut group = Self { count: values.len() as u64, exponent, sum: 0, squares: 0 };
        let mut is_exact = true;
        for value in values {
            let integer = (value * power_of_two(-exponent)) as i64;
            is_exact &= integer as f64 * power_of_two(exponent) == *value;
            group.sum += integer;
            group.squares += square(integer);
        }
        is_exact.then_some(group)
    }

    #[inline]
    pub(super) fn sum(&self) -> f64 {
        self.sum as f64 * power_of_two(self.exponent)
    }

    #[inline]
    pub(super) fn mean(&self) -> f64 {
        divide(self.sum.unsigned_abs().into(), self.exponent, self.count).copysign(self.sum as f64)
    }

    #[inline]
    pub(super) fn variance(&self, sample: bool) -> Option<f64> {
        let divisor = self.count * (self.count - u64::from(sample));
        (divisor > 0).then(|| divide(u128::from(self.count) * self.squares - square(self.sum), 2 * self.exponent, divisor))
    }
}

#[inline]
fn square(integer: i64) -> u128 {
    (i128::from(integer) * i128::from(integer)) as u128
}

#[inline]
fn power_of_two(exponent: i32) -> f64 {
    f64::from_bits(((exponent + 1023) as u64) << 52)
}

/// Returns dividend · 2^exponent / divisor, correctly rounded.
#[inline]
fn divide(dividend: u128, exponent: i32, divisor: u64) -> f64 {
    let zeros = (dividend | 1).leading_zeros();
    let normalized = dividend << zeros;
    let leading = (normalized >> 64) as u64;
    // The estimate is at most one too small.
    let estimate = ((u128::from(leading) * u128::from(RECIPROCALS[divisor as usize])) >> 64) as u64;
    let quotient = estimate + u64::from(leading - estimate * divisor >= divisor);
    let sticky_bit = u64::from((leading - quotient * divisor) | normalized as u64 != 0);
    (quotient | sticky_bit) as f64 * power_of_two(exponent + 64 - zeros as i32)
}
