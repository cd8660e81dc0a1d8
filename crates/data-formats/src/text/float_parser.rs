//! Float parsing for string columns, with a vectorized path for plain decimals of up to 16 characters.
//!
//! Such a number with a point has at most 15 digits, so its digits and its power of ten are exact as `f64`, and one division
//! rounds correctly (Clinger's fast path). Arrow parses all other values.

use arrow::array::{Array, Float64Array, NullBufferBuilder, StringArray};
use arrow::compute::kernels::cast_utils::Parser;
use arrow::datatypes::Float64Type;

use super::byte_masks::{digit_mask, equal_mask};

const POWERS_OF_TEN: [f64; 16] = [1e0, 1e1, 1e2, 1e3, 1e4, 1e5, 1e6, 1e7, 1e8, 1e9, 1e10, 1e11, 1e12, 1e13, 1e14, 1e15];
/// The number of values whose digits are extracted before they are converted together.
const BLOCK_VALUES: usize = 64;

/// The values of 16 decimal digits, the most significant first.
type Digits = [u8; 16];

/// Entry `n` selects the values of the last `n` of 16 ASCII digits.
static LAST_DIGITS: [Digits; 17] = {
    let (mut masks, mut count) = ([[0; 16]; 17], 1);
    while count <= 16 {
        masks[count] = masks[count - 1];
        masks[count][16 - count] = 0x0f;
        count += 1;
    }
    masks
};

/// Returns the same array as Arrow's cast to `Float64`. Values that cannot be parsed become null.
///
/// Also returns the rows that may not be *plain*: a number without leading zeros, and with digits on both sides of any point.
pub(super) fn parse_floats(strings: &StringArray) -> (Float64Array, Vec<usize>) {
    let mut other_rows = Vec::new();
    let (bytes, offsets) = (strings.value_data(), strings.value_offsets());
    let (mut values, mut nulls) = (vec![0.0; strings.len()], NullBufferBuilder::new(strings.len()));
    match strings.nulls() {
        Some(existing) => nulls.append_buffer(existing),
        None => nulls.append_n_non_nulls(strings.len()),
    }
    let mut digits = [[0; 16]; BLOCK_VALUES];
    for (first_row, values) in (0..).step_by(BLOCK_VALUES).zip(values.chunks_mut(BLOCK_VALUES)) {
        let fields = offsets[first_row..].iter().zip(&offsets[first_row + 1..]);
        for (index, ((divisor, digits), (start, end))) in values.iter_mut().zip(&mut digits).zip(fields).enumerate() {
            match extract_digits(bytes, *start as usize, *end as usize, digits) {
                Some(power_of_ten) => *divisor = power_of_ten,
                None => other_rows.push(first_row + index),
            }
        }
        divide_digits(&digits[..values.len()], values);
    }
    // The block has left arbitrary values in these rows.
    for &row in &other_rows {
        let parsed = strings.is_valid(row).then(|| Float64Type::parse(strings.value(row))).flatten();
        values[row] = parsed.unwrap_or(0.0);
        if parsed.is_none() {
            nulls.set_bit(row, false);
        }
    }
    (Float64Array::new(values.into(), nulls.finish()), other_rows)
}

/// Writes the digits of `bytes[start..end]` if it is a short, plain number such as `-12.5` or `12`, and `end` is above 16.
/// Returns the signed power of ten by which they must be divided.
#[inline(always)]
fn extract_digits(bytes: &[u8], start: usize, end: usize, digits: &mut Digits) -> Option<f64> {
    let bytes = bytes.get(..end)?;
    let is_negative = *bytes.get(start)? == b'-';
    let length = end - start - usize::from(is_negative);
    if !(1..=16).contains(&length) {
        return None;
    }
    let shifted: Digits = *bytes.last_chunk::<17>()?.first_chunk()?;
    let window: Digits = *bytes.last_chunk()?;
    // These are masks of bytes, because a branch on the first digit or on the point would be unpredictable.
    let first = 0x1_0000_u64 >> length;
    let digit_bytes = digit_mask(&window);
    let point = !digit_bytes & (0x1_0000 - first);
    let leading_zero = (equal_mask(&window, b'0') & first) << 1 & digit_bytes;
    let invalid_point = point & (point.wrapping_sub(1) | !equal_mask(&window, b'.') | first | 0x8000);
    // Type inference must see an integer that may exceed 2^53.
    let is_long_integer = (length == 16) & (point == 0) & (window[0] == b'9');
    if leading_zero | invalid_point | u64::from(is_long_integer) != 0 {
        return None;
    }
    // Remove the point by moving the integer part one byte towards the end.
    let scale = 15 - (point | 0x8000).trailing_zeros() as usize;
    let unmoved = LAST_DIGITS[if point == 0 { length } else { scale }];
    let moved = LAST_DIGITS[length - 1];
    for index in 0..16 {
        digits[index] = window[index] & unmoved[index] | shifted[index] & moved[index] & !unmoved[index];
    }
    Some(f64::from_bits(POWERS_OF_TEN[scale].to_bits() | u64::from(is_negative) << 63))
}

/// Replaces each divisor with its quotient. Each loop doubles the digits per number, and is vectorized by the compiler.
fn divide_digits(digits: &[Digits], divisors: &mut [f64]) {
    let mut pairs = [0u8; 8 * BLOCK_VALUES];
    for (pair, digits) in pairs.iter_mut().zip(digits.as_flattened().as_chunks().0) {
        *pair = (u16::from_le_bytes(*digits).wrapping_mul(10 << 8 | 1) >> 8) as u8;
    }
    let mut quads = [0u16; 4 * BLOCK_VALUES];
    for (quad, pairs) in quads.iter_mut().zip(pairs.as_chunks().0) {
        let pairs = u16::from_le_bytes(*pairs);
        *quad = (pairs & 0xff) * 100 + (pairs >> 8);
    }
    let mut halves = [0i32; 2 * BLOCK_VALUES];
    for (half, &[high, low]) in halves.iter_mut().zip(quads.as_chunks().0) {
        *half = i32::from(high as i16) * 10_000 + i32::from(low as i16);
    }
    for (divisor, &[high, low]) in divisors.iter_mut().zip(halves.as_chunks().0) {
        // The product is exact. The sum is rounded only for an integer of 16 digits, whose divisor is ±1.
        *divisor = (f64::from(high) * 1e8 + f64::from(low)) / *divisor;
    }
}

#[cfg(test)]
#[expect(clippy::unwrap_used, reason = "tests")]
mod tests {
    use arrow::array::AsArray;
    use arrow::datatypes::DataType;
    use sheaf_numeric::philox::RandomStream;

    use super::*;

    #[test]
    fn floats_have_the_same_bits_as_with_arrow_and_the_standard_library() {
        let (stream, mut counter) = (RandomStream::new(1, "floats", 0, 0), 0..);
        let mut below = |limit: usize| stream.bits(counter.next().unwrap()) as usize % limit;
        let random = (0..200_000).map(|_| {
            let mut text: String = (0..below(20)).map(|_| char::from(b"00123456789999"[below(14)])).collect();
            for _ in 0..below(3) {
                text.insert(below(text.len() + 1), char::from(b"..........-+e ,/:"[below(17)]));
            }
            (below(50) > 0).then(|| format!("{}{text}", ["", "-"][below(2)]))
        });
        let special = ["9007199254740993", "-0", "-0.0", "-", ".", "-.", "5.", "-.5", "inf", "NaN", "１.5", ""];
        let strings: StringArray = random.chain(special.map(|text| Some(text.to_owned()))).collect();
        for strings in [strings.slice(3, 1000), strings] {
            let expected = arrow::compute::cast(&strings, &DataType::Float64).unwrap();
            for ((text, found), expected) in
                strings.iter().zip(&parse_floats(&strings).0).zip(expected.as_primitive::<Float64Type>())
            {
                assert_eq!(found.map(f64::to_bits), expected.map(f64::to_bits), "{text:?}");
                if let Some(expected) = text.and_then(|text| text.parse::<f64>().ok()) {
                    assert_eq!(found.map(f64::to_bits), Some(expected.to_bits()), "{text:?}");
                }
            }
        }
    }
}
