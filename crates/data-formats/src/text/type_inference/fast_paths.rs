//! Fast paths of lenient type inference: once a column's type has settled, most values only need to be counted.

use arrow::array::{Array, Float64Array, StringArray};

use super::super::byte_masks::digit_mask;
use super::super::float_parser::parse_floats;
use super::super::timestamp_parser::{DATE_BYTES, parse_plain_timestamp};
use super::super::value::{is_missing_marker, normalize_value};
use super::TypeInference;
use super::literals::{MAX_EXACT_DIGITS, is_plain_decimal, is_plain_float};

/// The number of digits up to which every integer fits in an `i64`.
const MAX_INTEGER_DIGITS: usize = 18;

impl TypeInference {
    /// Implements [`Self::observe_and_cast`] for the lenient rules.
    pub(super) fn observe_lenient_values(&mut self, values: &StringArray, casts_floats: bool) -> Option<Float64Array> {
        let mut floats = None;
        let mut row = 0;
        while row < values.len() {
            if casts_floats && self.is_float_only() {
                // The cast has checked all rows but these.
                let (_, other_rows) = floats.get_or_insert_with(|| {
                    let (floats, other_rows) = parse_floats(values);
                    (floats, other_rows.into_iter())
                });
                let next = other_rows.find(|other| *other >= row).unwrap_or(values.len());
                self.number_count += (next - row) as u64;
                row = next;
                if let Some(&[start, end]) = values.value_offsets()[row..].first_chunk()
                    && self.is_short_number(values.value_data(), start as usize, end as usize, /* allows_fraction */ true)
                {
                    self.number_count += 1;
                    row += 1;
                    continue;
                }
            } else if self.timestamp && self.datetime_count > 0 {
                // The first value with a time of day changes the type.
                let allows_time = !self.date && self.dates.has_time;
                let count = count_run(values, row, |value| {
                    (allows_time || value.len() == DATE_BYTES) && parse_plain_timestamp(value).is_some()
                });
                self.datetime_count += count as u64;
                self.non_number_count += count as u64;
                row += count;
            } else if self.is_string_only() {
                let is_trimmed = |value: &str| value.as_bytes().last().is_some_and(u8::is_ascii_graphic);
                let count = count_run(values, row, |value| is_word(value) && is_trimmed(value) && !is_missing_marker(value));
                self.non_number_count += count as u64;
                row += count;
            } else {
                row = self.count_plain_numbers(values, row);
            }
            if row < values.len() && values.is_valid(row) {
                self.observe_raw_value(values.value(row));
            }
            row += 1;
        }
        floats.map(|(floats, _)| floats)
    }

    fn observe_raw_value(&mut self, value: &str) {
        if self.is_float_only() && is_plain_decimal(value) {
            self.number_count += 1;
            return;
        }
        match normalize_value(value) {
            None => self.missing_count += 1,
            Some(value) if self.is_string_only() && is_word(&value) => self.non_number_count += 1,
            Some(value) => self.observe_lenient(&value),
        }
    }

    /// Counts the run of numbers from `first_row` that change nothing else in the state. Returns the row after it.
    fn count_plain_numbers(&mut self, values: &StringArray, first_row: usize) -> usize {
        if !self.float || self.may_be_bool_or_time() {
            return first_row;
        }
        let (bytes, allows_fraction, mut row) = (values.value_data(), self.is_float_only(), first_row);
        for ends in values.value_offsets()[first_row..].windows(2) {
            if values.is_null(row) || !self.is_short_number(bytes, ends[0] as usize, ends[1] as usize, allows_fraction) {
                break;
            }
            row += 1;
        }
        self.number_count += (row - first_row) as u64;
        row
    }

    #[inline(always)]
    fn is_short_number(&self, bytes: &[u8], start: usize, end: usize, allows_fraction: bool) -> bool {
        is_short_number(bytes, start, end, allows_fraction, /* allows_long */ self.long_integer.is_some())
    }

    fn may_be_bool_or_time(&self) -> bool {
        self.bool || self.date || self.timestamp || self.dates.dmy || self.dates.mdy
    }

    /// Returns whether a plain decimal number can no longer change anything but the count of numbers.
    fn is_float_only(&self) -> bool {
        let other_type_possible = self.int || self.integral || self.may_be_bool_or_time();
        self.float && self.has_fraction && !other_type_possible && !self.decimal_commas.all_valid
    }

    /// Returns whether a word can no longer change anything but the count of values that are not numbers.
    fn is_string_only(&self) -> bool {
        let may_be_number =
            self.int || self.integral || self.float || self.thousands_commas.all_valid || self.decimal_commas.all_valid;
        !may_be_number && !self.may_be_bool_or_time() && self.non_number_example.is_some() && self.unparsed_example.is_some()
    }
}

/// Returns the number of consecutive values from `first_row` that are accepted.
#[inline]
fn count_run(values: &StringArray, first_row: usize, accepts: impl Fn(&str) -> bool) -> usize {
    (first_row..values.len()).take_while(|row| values.is_valid(*row) && accepts(values.value(*row))).count()
}

/// Returns whether a value begins with a letter, and is not a number such as `inf`.
#[inline]
fn is_word(value: &str) -> bool {
    let first = value.bytes().next().unwrap_or_default();
    first.is_ascii_alphabetic() && !(matches!(first, b'i' | b'I' | b'n' | b'N') && is_plain_float(value))
}

/// Returns whether `bytes[start..end]` is a number such as `-12`, or `-12.5` if fractions are allowed, without leading zeros.
/// Returns false for a very long value, near the end of `bytes`, and without `allows_long` for an integer that may exceed 2^53.
#[inline(always)]
fn is_short_number(bytes: &[u8], start: usize, end: usize, allows_fraction: bool, allows_long: bool) -> bool {
    let start = start + usize::from(bytes.get(start) == Some(&b'-'));
    let length = end.wrapping_sub(start);
    let (Some(window), 1..=32) = (bytes.get(start..).and_then(<[u8]>::first_chunk::<32>), length) else { return false };
    let digits = digit_mask(window);
    let non_digits = !digits & ((1 << length) - 1);
    // The operators do not short-circuit, because a branch on the first digit would be unpredictable.
    let is_padded = (window[0] == b'0') & (length > 1) & (digits & 2 != 0);
    if non_digits == 0 {
        // 2^53 begins with a 9 and has one digit more, as times in microseconds have.
        let max_digits = if allows_long { MAX_INTEGER_DIGITS } else { MAX_EXACT_DIGITS + usize::from(window[0] != b'9') };
        return !is_padded & (length <= max_digits);
    }
    let point = non_digits.trailing_zeros() as usize % 32;
    let is_only_point = (non_digits & (non_digits - 1) == 0) & (window[point] == b'.');
    allows_fraction & is_only_point & !is_padded & (point > 0) & (point + 1 < length)
}

#[cfg(test)]
#[expect(clippy::unwrap_used, reason = "tests")]
mod tests {
    use sheaf_numeric::philox::RandomStream;

    use super::*;

    #[test]
    fn fast_paths_give_the_same_state_as_the_general_rules() {
        let mut values: Vec<&str> =
            "0|-7|123456789012345678|3.0|1.250|-0.5|12.25|word|true|Nil|inf|Infinity |e5|a 1.5|x-|é||-|-0|007|-01.5|\
             00|+1|1.|.5|-.5|1.2.3|1e5|3e123456|1,5|1,200|(1.5)|1-| 1|NA|9007199254740993|9223372036854775808|2026-01-31|1500-01-01|1/5/2026|\
             0.123456789012345678901234567890|0.123456789012345678901234567890x|2026-02-30|2026-01-31 09:30|\
             2026-01-31T09:30:15.25-02:00|2026-01-31T09:30:15Z|2026-01-31 09:30:15.5|2024-02-29"
                .split('|')
                .collect();
        for seed in 0..5000 {
            let (stream, mut counter) = (RandomStream::new(seed, "inference", 0, 0), 0..);
            let mut below = |limit: usize| stream.bits(counter.next().unwrap()) as usize % limit;
            // The dates at the end are the common kinds in half of the columns.
            if seed == 2500 {
                values.reverse();
            }
            // Most values of a column are of a few common kinds, so that its type settles.
            let common_kinds = 1 + below(9);
            let sample = |_| {
                let kinds = if below(20) == 0 { values.len() } else { common_kinds };
                (below(20) > 0).then(|| values[below(kinds)])
            };
            let column = (0..60).map(sample).collect::<StringArray>().slice(1, 58);
            let (mut found, mut expected) = (TypeInference::default(), TypeInference::default());
            found.observe_lenient_values(&column, /* casts_floats */ seed % 2 == 0);
            for value in column.iter().flatten() {
                match normalize_value(value) {
                    Some(value) => expected.observe_lenient(&value),
                    None => expected.missing_count += 1,
                }
            }
            assert_eq!(format!("{found:?}"), format!("{expected:?}"), "seed {seed}");
        }
    }
}
