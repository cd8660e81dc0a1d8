//! Timestamp parsing for string columns, with a fast path for the *plain* forms of ISO 8601. Arrow parses all others.
//!
//! A plain value is `YYYY-MM-DD`, optionally followed by a space or `T` and `HH:MM:SS`. The time may have a fraction of up
//! to nine digits, and end with `Z` or an offset such as `+02:00`. All its years fit a timestamp in nanoseconds.

use arrow::array::{Array, StringArray, TimestampNanosecondArray};
use arrow::datatypes::Date32Type;
use chrono::NaiveDate;

/// The length of a value without a time.
pub(super) const DATE_BYTES: usize = 10;
/// The nanoseconds in the last digit of a fraction, by its length.
const FRACTION_UNITS: [u32; 10] = [0, 100_000_000, 10_000_000, 1_000_000, 100_000, 10_000, 1000, 100, 10, 1];

/// Parses a column, or returns `None` unless all its values are plain.
pub(super) fn parse_plain_timestamps(strings: &StringArray) -> Option<TimestampNanosecondArray> {
    let mut times = vec![0; strings.len()];
    for (time, value) in times.iter_mut().zip(strings) {
        *time = value.map_or(Some(0), parse_plain_timestamp)?;
    }
    Some(TimestampNanosecondArray::new(times.into(), strings.nulls().cloned()))
}

/// Returns the nanoseconds since the epoch. A value without an offset is UTC.
pub(super) fn parse_plain_timestamp(value: &str) -> Option<i64> {
    let &[y0, y1, y2, y3, b'-', m0, m1, b'-', d0, d1, ref time @ ..] = value.as_bytes() else { return None };
    let year = parse_number(&[y0, y1, y2, y3], 2261).filter(|year| *year >= 1678)?;
    let date = NaiveDate::from_ymd_opt(year as i32, parse_number(&[m0, m1], 12)?, parse_number(&[d0, d1], 31)?)?;
    let time_of_day = if time.is_empty() { 0 } else { parse_time(time)? };
    Some(i64::from(Date32Type::from_naive_date(date)) * 86_400_000_000_000 + time_of_day)
}

#[inline]
fn parse_time(time: &[u8]) -> Option<i64> {
    let &[b' ' | b'T', h0, h1, b':', m0, m1, b':', s0, s1, ref rest @ ..] = time else { return None };
    let seconds = parse_clock([h0, h1], [m0, m1])? + i64::from(parse_number(&[s0, s1], 59)?);
    let (fraction, offset) = match *rest {
        [ref fraction @ .., b'Z'] => (fraction, 0),
        [ref fraction @ .., b'+', h0, h1, b':', m0, m1] => (fraction, parse_clock([h0, h1], [m0, m1])?),
        [ref fraction @ .., b'-', h0, h1, b':', m0, m1] => (fraction, -parse_clock([h0, h1], [m0, m1])?),
        _ => (rest, 0),
    };
    let nanoseconds = match fraction {
        [] => 0,
        [b'.', digits @ ..] if !digits.is_empty() => *FRACTION_UNITS.get(digits.len())? * parse_number(digits, u32::MAX)?,
        _ => return None,
    };
    Some((seconds - offset) * 1_000_000_000 + i64::from(nanoseconds))
}

/// Returns hours and minutes as seconds.
#[inline(always)]
fn parse_clock(hours: [u8; 2], minutes: [u8; 2]) -> Option<i64> {
    Some(i64::from(parse_number(&hours, 23)? * 3600 + parse_number(&minutes, 59)? * 60))
}

#[inline(always)]
fn parse_number(digits: &[u8], max: u32) -> Option<u32> {
    let mut number = 0;
    for digit in digits {
        number = number * 10 + char::from(*digit).to_digit(10)?;
    }
    (number <= max).then_some(number)
}

#[cfg(test)]
mod tests {
    use arrow::compute::kernels::cast_utils::string_to_timestamp_nanos;

    use super::*;

    #[test]
    fn plain_values_agree_with_arrow_after_any_edit() {
        for original in
            ["2024-02-29", "1678-01-01 00:00:00+23:59", "2261-12-31T23:59:59.123456789-02:30", "1969-10-30 10:20:30.5Z"]
        {
            assert!(parse_plain_timestamp(original).is_some(), "{original}");
            for start in 0..original.len() {
                for edit in ["", "0", "00", "1", "3", "4", "6", "9", ".", ":", "-", "+", " ", "Z", "é"] {
                    let value = format!("{}{edit}{}", &original[..start], &original[start + 1..]);
                    let found = parse_plain_timestamp(&value);
                    assert!(found.is_none() || found == string_to_timestamp_nanos(&value).ok(), "{value}");
                }
            }
        }
    }
}
