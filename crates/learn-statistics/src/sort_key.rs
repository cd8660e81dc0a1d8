//! Order-preserving integer keys for floats, used for exact quantiles and exact ranks.

/// Returns a key whose unsigned order matches the numeric order. −0.0 and 0.0 have the same key. `value` must not be
/// NaN.
#[inline(always)]
pub fn to_sort_key(value: f64) -> u64 {
    // Adding 0.0 changes only −0.0.
    let bits = (value + 0.0).to_bits();
    // Inverting a negative number reverses its order, and setting the sign bit puts a positive one above all negatives.
    bits ^ ((bits as i64 >> 63) as u64 | 1 << 63)
}

/// Returns the number that a key represents.
#[inline]
pub fn from_sort_key(key: u64) -> f64 {
    f64::from_bits(key ^ ((!key as i64 >> 63) as u64 | 1 << 63))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_are_ordered_and_invertible() {
        let numbers = [f64::NEG_INFINITY, f64::MIN, -1.5, -5e-324, 0.0, 5e-324, 1.0, 1.5, f64::MAX, f64::INFINITY];
        for pair in numbers.windows(2) {
            assert!(to_sort_key(pair[0]) < to_sort_key(pair[1]));
        }
        for number in numbers {
            assert_eq!(from_sort_key(to_sort_key(number)), number);
        }
        assert_eq!(to_sort_key(-0.0), to_sort_key(0.0));
    }
}
