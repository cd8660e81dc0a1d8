//! Float parsing for string columns, with a word-at-a-time (SWAR) path for decimals of up to 16 characters.
//!
//! Such a number with a point has at most 15 digits, so its digits and its power of ten are exact as `f64`, and one division
//! rounds correctly (Clinger's fast path). Arrow parses all other values.

use arrow::array::{Array, Float64Array, NullBufferBuilder, StringArray};
use arrow::compute::kernels::cast_utils::Parser;
use arrow::datatypes::Float64Type;

use super::byte_masks::{digit_mask, equal_mask};

const POWERS_OF_TEN: [f64; 16] = [1e0, 1e1, 1e2, 1e3, 1e4, 1e5, 1e6, 1e7, 1e8, 1e9, 1e10, 1e11, 1e12, 1e13, 1e14, 1e15];

/// Entry `n` selects the values of the last `n` ASCII digits in 16 little-endian bytes.
static LAST_DIGITS: [u128; 17] = {
    let (mut masks, mut count) = ([0; 17], 1);
    while count <= 16 {
        masks[count] = u128::from_le_bytes([0x0f; 16]) << (128 - 8 * count);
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
    for (row, (value, ends)) in values.iter_mut().zip(offsets.windows(2)).enumerate() {
        let short = parse_short_decimal(bytes, ends[0] as usize, ends[1] as usize);
        if !matches!(short, Some((_, true))) {
            other_rows.push(row);
        }
        if let Some((parsed, _)) = short {
            *value = parsed;
        } else if strings.is_valid(row) {
            match Float64Type::parse(strings.value(row)) {
                Some(parsed) => *value = parsed,
                None => nulls.set_bit(row, false),
            }
        }
    }
    (Float64Array::new(values.into(), nulls.finish()), other_rows)
}

/// Parses `bytes[start..end]` if it is a short number such as `-12.5` or `12`, and `end` is at least 16. Also returns whether
/// it is plain.
#[inline(always)]
fn parse_short_decimal(bytes: &[u8], start: usize, end: usize) -> Option<(f64, bool)> {
    let bytes = bytes.get(..end)?;
    let is_negative = *bytes.get(start)? == b'-';
    let length = end - start - usize::from(is_negative);
    if !(1..=16).contains(&length) {
        return None;
    }
    let window = bytes.last_chunk::<16>()?;
    let word = u128::from_le_bytes(*window);
    let non_digits = (digit_mask(window) ^ 0xffff) & (0xffff_0000 >> length);
    let (digits, scale) = if non_digits == 0 {
        (word & LAST_DIGITS[length], 0)
    } else {
        let point = non_digits.trailing_zeros() as usize % 16;
        if non_digits & (non_digits - 1) != 0 || window[point] != b'.' || length == 1 {
            return None;
        }
        // Remove the point by moving the integer part one byte towards the end.
        let fraction = LAST_DIGITS[15 - point];
        ((word & fraction) | ((word << 8) & (LAST_DIGITS[length - 1] ^ fraction)), 15 - point)
    };
    let mantissa = combine_digits(digits as u64) * 100_000_000 + combine_digits((digits >> 64) as u64);
    let magnitude = mantissa as i64 as f64 / POWERS_OF_TEN[scale];
    // These are masks of bytes, because a branch on the first digit would be unpredictable.
    let first = 0x1_0000_u64 >> length;
    let padded = ((equal_mask(window, b'0') & first) << 1) & (non_digits ^ 0xffff);
    let outer_point = non_digits & (first | 0x8000);
    Some((f64::from_bits(magnitude.to_bits() | u64::from(is_negative) << 63), padded | outer_point == 0))
}

/// Returns the number whose eight decimal digits are the bytes of `digits`, with the first digit in the lowest byte.
#[inline(always)]
fn combine_digits(digits: u64) -> u64 {
    let pairs = (digits.wrapping_mul(10 << 8 | 1) >> 8) & 0x00ff_00ff_00ff_00ff;
    let quads = (pairs.wrapping_mul(100 << 16 | 1) >> 16) & 0x0000_ffff_0000_ffff;
    quads.wrapping_mul(10_000 << 32 | 1) >> 32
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
