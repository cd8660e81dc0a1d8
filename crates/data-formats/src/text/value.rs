//! Value parsing for text formats: missing-value markers, locale-specific numbers, dates and times.
//!
//! Type inference and reading use the same rules, so every value can be parsed as the type that was inferred for it.

use std::borrow::Cow;
use std::sync::Arc;

use arrow::array::{Array, ArrayRef, AsArray, StringArray};
use arrow::compute::{CastOptions, cast_with_options};
use arrow::datatypes::{DataType, Float32Type, Float64Type, TimeUnit};
use arrow::error::ArrowError;
use sheaf_table_spec::{CsvOptions, DateOrder};

use super::float_parser::parse_floats;
use super::timestamp_parser::parse_plain_timestamps;
use crate::columns::vectors;

/// Common missing-value markers, in lower case.
const MISSING_MARKERS: [&str; 16] =
    ["nan", "-nan", "na", "n/a", "#n/a", "#na", "<na>", "null", "(null)", "none", "nil", "missing", "\\n", "-", "?", "."];

/// Returns whether a trimmed value is a missing-value marker.
#[inline]
pub(super) fn is_missing_marker(value: &str) -> bool {
    // Most values do not begin like any marker.
    matches!(value.as_bytes(), [b'n' | b'N' | b'm' | b'M' | b'-' | b'#' | b'<' | b'(' | b'\\' | b'?' | b'.', ..])
        && MISSING_MARKERS.iter().any(|marker| marker.eq_ignore_ascii_case(value))
}

/// Trims a value and normalizes the digits and separators of a number. Returns `None` if it is empty or a missing-value
/// marker.
pub(super) fn normalize_value(value: &str) -> Option<Cow<'_, str>> {
    let value = value.trim();
    let is_missing = is_missing_marker(value);
    (!value.is_empty() && !is_missing).then(|| if value.is_ascii() { remove_group_spaces(value) } else { to_ascii_number(value) })
}

/// Converts full-width digits and punctuation, the Unicode minus sign and special spaces to ASCII, if the result looks
/// like a number or a date.
fn to_ascii_number(value: &str) -> Cow<'_, str> {
    let to_ascii = |c: char| match c {
        // Full-width forms are offset from ASCII by 0xfee0.
        '\u{ff0b}'..='\u{ff0f}' | '\u{ff10}'..='\u{ff19}' => char::from_u32(u32::from(c) - 0xfee0).unwrap_or(c),
        '\u{2212}' => '-',
        // No-break and thin spaces, and the typographic apostrophe, all separate thousands.
        '\u{a0}' | '\u{202f}' | '\u{2009}' | '\u{2019}' => ' ',
        other => other,
    };
    let text: String = value.chars().map(to_ascii).collect();
    match text.is_ascii() && text.bytes().all(|b| b.is_ascii_digit() || b" .,-+/:".contains(&b)) {
        true => Cow::Owned(remove_group_spaces(&text).into_owned()),
        false => Cow::Borrowed(value),
    }
}

/// Removes spaces and apostrophes that separate thousands, so `1 483,64` becomes `1483,64`. A value without a fraction
/// is unchanged, because it may be a code.
fn remove_group_spaces(value: &str) -> Cow<'_, str> {
    if !value.contains([' ', '\'']) {
        return Cow::Borrowed(value);
    }
    let Some((integer_part, fraction)) = value.rsplit_once([',', '.']) else { return Cow::Borrowed(value) };
    let digits = integer_part.strip_prefix(['-', '+']).unwrap_or(integer_part);
    let mut groups = digits.split([' ', '\'']);
    let is_digits = |text: &str| text.bytes().all(|b| b.is_ascii_digit());
    let first_group_is_valid =
        groups.next().is_some_and(|first_group| (1..=3).contains(&first_group.len()) && is_digits(first_group));
    let is_grouped_number = first_group_is_valid
        && !fraction.is_empty()
        && is_digits(fraction)
        && groups.all(|group| group.len() == 3 && is_digits(group));
    if is_grouped_number { Cow::Owned(value.replace([' ', '\''], "")) } else { Cow::Borrowed(value) }
}

/// Strips a fraction of zeros, so `3.0` becomes `3`.
pub(super) fn strip_zero_fraction(value: &str) -> &str {
    match value.split_once('.') {
        Some((digits, zeros)) if !zeros.is_empty() && zeros.bytes().all(|b| b == b'0') => digits,
        _ => value,
    }
}

/// The result of matching a value against a pair of thousands and decimal separators.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct SeparatorMatch {
    /// Whether the value is a valid number with these separators.
    pub(super) is_valid: bool,
    /// Whether it would be invalid with the two separators swapped.
    pub(super) is_unambiguous: bool,
    /// Whether it also cannot be a comma-separated list of integers.
    pub(super) is_not_list: bool,
}

/// Matches a value against a thousands separator and a decimal separator.
pub(super) fn match_separators(value: &str, thousands_separator: char, decimal_separator: char) -> SeparatorMatch {
    let mismatch = SeparatorMatch { is_valid: false, is_unambiguous: false, is_not_list: false };
    let digits = value.strip_prefix(['-', '+']).unwrap_or(value);
    let (integer_part, fraction) = match digits.split_once(decimal_separator) {
        Some((integer_part, fraction)) => (integer_part, Some(fraction)),
        None => (digits, None),
    };
    let is_digits = |text: &str| text.bytes().all(|b| b.is_ascii_digit());
    let mut groups = integer_part.split(thousands_separator);
    let first = groups.next().unwrap_or_default();
    let (mut separator_count, mut groups_are_valid) = (0, true);
    for digit_group in groups {
        (separator_count, groups_are_valid) =
            (separator_count + 1, groups_are_valid && digit_group.len() == 3 && is_digits(digit_group));
    }
    let first_is_valid =
        is_digits(first) && if separator_count > 0 { (1..=3).contains(&first.len()) && first != "0" } else { true };
    let is_valid = groups_are_valid
        && first_is_valid
        && fraction.is_none_or(is_digits)
        && (!first.is_empty() || fraction.is_some_and(|f| !f.is_empty()));
    if !is_valid {
        return mismatch;
    }
    // The comma in `1,200` may be either separator. `1,2`, `1,200,300` and `1.200,5` are unambiguous.
    let is_unambiguous = separator_count > 1
        || (separator_count > 0 && fraction.is_some())
        || (separator_count == 0 && fraction.is_some_and(|f| f.len() != 3 || first.len() > 3 || first == "0"));
    // `1,200.5` is not a list, and `1,234,567` is unlikely to be one, because the first item of a list of three-digit
    // numbers would have three digits too.
    let is_not_list = separator_count > 0 && (fraction.is_some() || (separator_count > 1 && first.len() < 3));
    SeparatorMatch { is_valid, is_unambiguous, is_not_list }
}

/// Rewrites a number with a decimal point and without thousands separators.
fn normalize_number<'a>(value: &'a str, options: &CsvOptions) -> Cow<'a, str> {
    let decimal_separator = options.decimal.unwrap_or('.');
    let thousands_separator = options.thousands.or_else(|| (decimal_separator == ',').then_some('.'));
    if !value.contains(decimal_separator)
        && thousands_separator.is_none_or(|thousands_separator| !value.contains(thousands_separator))
    {
        return Cow::Borrowed(value);
    }
    match thousands_separator {
        Some(thousands_separator) if match_separators(value, thousands_separator, decimal_separator).is_valid => {
            Cow::Owned(value.replace(thousands_separator, "").replace(decimal_separator, "."))
        }
        _ => Cow::Borrowed(value),
    }
}

/// A parsed date with an optional time, and the orders of day and month in which it is valid.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct DateCandidate<'a> {
    /// The three numbers of the date, in the order in which they were written.
    parts: [u32; 3],
    /// Whether it begins with the year.
    pub(super) is_year_first: bool,
    /// Whether it can be read with the day first.
    pub(super) dmy: bool,
    /// Whether it can be read with the month first.
    pub(super) mdy: bool,
    /// The time of day, with its offset if it has one.
    pub(super) time: Option<&'a str>,
}

/// Parses a date of three numbers with the same separator, of which the first or last is a four-digit year. A time may
/// follow.
pub(super) fn parse_date(value: &str) -> Option<DateCandidate<'_>> {
    if !value.as_bytes().first()?.is_ascii_digit() || value.len() > 40 {
        return None;
    }
    let (day, time) = match value.find([' ', 'T']) {
        Some(index) => (&value[..index], Some(value[index + 1..].trim_start())),
        None => (value, None),
    };
    let separator = day.chars().find(|c| !c.is_ascii_digit()).filter(|c| matches!(c, '-' | '/' | '.'))?;
    let mut parts = [0; 3];
    let (mut fields, mut widths) = (day.split(separator), [0; 3]);
    for (part, width) in parts.iter_mut().zip(&mut widths) {
        let text = fields.next()?;
        *width = text.len();
        *part = text.parse().ok().filter(|_| (1..=4).contains(&text.len()) && text.bytes().all(|b| b.is_ascii_digit()))?;
    }
    if fields.next().is_some() || time.is_some_and(|time| normalize_time(time).is_none()) {
        return None;
    }
    let is_valid_date =
        |year: u32, month: u32, day: u32| chrono::NaiveDate::from_ymd_opt(year as i32, month, day).is_some() && year > 0;
    let [a, b, c] = parts;
    let (is_year_first, dmy, mdy) = match widths {
        [4, 1..=2, 1..=2] => (is_valid_date(a, b, c), is_valid_date(a, b, c), is_valid_date(a, b, c)),
        // Dates with dots are never written month-first.
        [1..=2, 1..=2, 4] => (false, is_valid_date(c, b, a), separator != '.' && is_valid_date(c, a, b)),
        _ => return None,
    };
    (dmy || mdy).then_some(DateCandidate { parts, is_year_first, dmy, mdy, time })
}

impl DateCandidate<'_> {
    /// Formats the value as ISO 8601. Returns `None` if it is ambiguous without an order, or invalid in the given one.
    pub(super) fn format_iso(&self, order: Option<DateOrder>) -> Option<String> {
        let [a, b, c] = self.parts;
        let [year, month, day] = match order {
            _ if self.is_year_first => [a, b, c],
            Some(DateOrder::Dmy) if self.dmy => [c, b, a],
            Some(DateOrder::Mdy) if self.mdy => [c, a, b],
            // Only one order gives a valid date.
            None if self.dmy && !self.mdy => [c, b, a],
            None if self.mdy && !self.dmy => [c, a, b],
            _ => return None,
        };
        let time = self.time.and_then(normalize_time).map_or_else(String::new, |time| format!("T{time}"));
        Some(format!("{year:04}-{month:02}-{day:02}{time}"))
    }
}

/// Normalizes a time such as `9:30`, `09:30:15.5` or `9:30 PM` to `HH:MM:SS`, followed by its fraction and UTC offset
/// if it has them.
fn normalize_time(time: &str) -> Option<String> {
    let upper = time.to_ascii_uppercase();
    let (rest, meridiem_hours) = match (upper.strip_suffix("AM"), upper.strip_suffix("PM")) {
        (Some(rest), _) => (rest.trim_end(), Some(0)),
        (_, Some(rest)) => (rest.trim_end(), Some(12)),
        _ => (upper.as_str(), None),
    };
    let end = rest.find(['Z', '+', '-', ' ']).unwrap_or(rest.len());
    let (digits, offset) = (&rest[..end], rest[end..].trim());
    let mut parts = digits.splitn(3, ':');
    let number =
        |text: Option<&str>, max: u32| text.filter(|t| (1..=2).contains(&t.len()))?.parse::<u32>().ok().filter(|n| *n <= max);
    let (hour, minute) = (number(parts.next(), 23)?, number(parts.next(), 59)?);
    let second = parts.next().unwrap_or("00");
    let (seconds, fraction) = second.split_once('.').unwrap_or((second, ""));
    number(Some(seconds), 59)
        .filter(|_| seconds.len() == 2 && fraction.len() <= 9 && fraction.bytes().all(|b| b.is_ascii_digit()))?;
    let hour = match meridiem_hours {
        None => hour,
        Some(meridiem_hours) if (1..=12).contains(&hour) => hour % 12 + meridiem_hours,
        Some(_) => return None,
    };
    let offset = match offset {
        "" | "Z" | "UTC" | "GMT" => offset.get(..1).map_or("", |_| "Z").to_owned(),
        _ => normalize_offset(offset)?,
    };
    let point = if fraction.is_empty() { "" } else { "." };
    Some(format!("{hour:02}:{minute:02}:{seconds}{point}{fraction}{offset}"))
}

/// Normalizes a UTC offset such as `+02`, `+0200` or `+02:00` to `+02:00`.
fn normalize_offset(offset: &str) -> Option<String> {
    let (sign, digits) = offset.split_at_checked(1).filter(|(sign, _)| matches!(*sign, "+" | "-"))?;
    let digits = digits.replace(':', "");
    let is_valid = matches!(digits.len(), 2 | 4) && digits.bytes().all(|b| b.is_ascii_digit());
    is_valid.then(|| format!("{sign}{}:{}", &digits[..2], digits.get(2..).filter(|m| !m.is_empty()).unwrap_or("00")))
}

/// Rewrites a value in the form that Arrow's cast accepts for `target_type`. Returns `None` if the value is missing.
pub(super) fn normalize_for_cast<'a>(value: &'a str, target_type: &DataType, options: &CsvOptions) -> Option<Cow<'a, str>> {
    let value = if options.lenient { normalize_value(value)? } else { Cow::Borrowed(value) };
    let rewritten = match target_type {
        data_type if data_type.is_integer() => match normalize_number(&value, options) {
            Cow::Borrowed(number) => {
                (number.len() != strip_zero_fraction(number).len()).then(|| strip_zero_fraction(number).to_owned())
            }
            Cow::Owned(number) => Some(strip_zero_fraction(&number).to_owned()),
        },
        data_type if data_type.is_numeric() => match normalize_number(&value, options) {
            Cow::Borrowed(_) => None,
            Cow::Owned(number) => Some(number),
        },
        DataType::Date32 | DataType::Timestamp(_, _) if options.lenient => {
            parse_date(&value).and_then(|date| date.format_iso(options.dates))
        }
        _ => None,
    };
    Some(rewritten.map_or(value, Cow::Owned))
}

/// A value that cannot be parsed as its column's type.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct InvalidValue {
    /// The row index in the batch.
    pub(super) row: usize,
    /// The original string.
    pub(super) value: String,
}

/// Parses strings as scalars or vectors of `target_type`. Null markers become null.
///
/// The inner error is the first value that cannot be parsed. The outer error is a failure of Arrow's cast itself.
pub(super) fn parse_strings(
    strings: &ArrayRef,
    target_type: &DataType,
    options: &CsvOptions,
) -> Result<Result<ArrayRef, InvalidValue>, ArrowError> {
    let strings = apply_null_markers(strings, &options.null);
    if *target_type == DataType::Utf8 {
        return Ok(Ok(strings));
    }
    complete_cast(&strings, cast_or_null(&strings, target_type)?, options)
}

/// Like [`parse_strings`], for strings without null markers that a plain cast has already turned into `typed`.
pub(super) fn complete_cast(
    strings: &ArrayRef,
    typed: ArrayRef,
    options: &CsvOptions,
) -> Result<Result<ArrayRef, InvalidValue>, ArrowError> {
    let target_type = &typed.data_type().clone();
    let has_separators =
        target_type.is_numeric() && (options.decimal.is_some_and(|point| point != '.') || options.thousands.is_some());
    // Fast path: use Arrow's cast directly if it accepts every value and no value needs normalizing.
    if !has_separators && typed.null_count() == strings.null_count() && !(options.lenient && has_nan(&typed)) {
        return Ok(Ok(typed));
    }
    let normalized: StringArray =
        strings.as_string::<i32>().iter().map(|value| normalize_for_cast(value?, target_type, options)).collect();
    let normalized: ArrayRef = Arc::new(normalized);
    let typed = cast_or_null(&normalized, target_type)?;
    if typed.null_count() == normalized.null_count() {
        return Ok(Ok(typed));
    }
    // The first value that the cast turned into null is the invalid one.
    let row = (0..normalized.len()).find(|i| typed.is_null(*i) && normalized.is_valid(*i)).unwrap_or_default();
    Ok(Err(InvalidValue { row, value: strings.as_string::<i32>().value(row).to_owned() }))
}

/// Returns whether any float is NaN. In text, `NaN` marks a missing value and must become null.
fn has_nan(values: &ArrayRef) -> bool {
    match values.data_type() {
        DataType::Float32 => values.as_primitive::<Float32Type>().values().iter().any(|value| value.is_nan()),
        DataType::Float64 => values.as_primitive::<Float64Type>().values().iter().any(|value| value.is_nan()),
        _ => false,
    }
}

/// Replaces the strings that equal one of the null markers with nulls.
pub(super) fn apply_null_markers(strings: &ArrayRef, null_markers: &[String]) -> ArrayRef {
    if null_markers.is_empty() {
        return Arc::clone(strings);
    }
    let is_value = |value: &&str| !null_markers.iter().any(|marker| marker == value);
    Arc::new(strings.as_string::<i32>().iter().map(|value| value.filter(is_value)).collect::<StringArray>())
}

/// Casts strings to a type. Values that cannot be parsed become null.
fn cast_or_null(strings: &ArrayRef, target_type: &DataType) -> Result<ArrayRef, ArrowError> {
    if let DataType::Timestamp(TimeUnit::Nanosecond, zone) = target_type
        && zone.as_deref().is_none_or(|zone| zone == crate::types::UTC)
        && let Some(times) = strings.as_string_opt().and_then(parse_plain_timestamps)
    {
        return Ok(Arc::new(times.with_timezone_opt(zone.clone())));
    }
    let options = CastOptions { safe: true, ..Default::default() };
    match target_type {
        // A timestamp without an offset is UTC.
        DataType::Timestamp(unit, Some(_)) => {
            let naive = cast_with_options(strings, &DataType::Timestamp(*unit, None), &options)?;
            cast_with_options(&naive, target_type, &options)
        }
        DataType::Float64 if *strings.data_type() == DataType::Utf8 => Ok(Arc::new(parse_floats(strings.as_string()).0)),
        DataType::List(item) if *item.data_type() == DataType::Int64 => {
            cast_with_options(&vectors::parse_integer_lists(strings.as_string::<i32>()), target_type, &options)
        }
        DataType::List(_) => cast_with_options(&vectors::parse_vectors(strings.as_string::<i32>()), target_type, &options),
        _ => cast_with_options(strings, target_type, &options),
    }
}

#[cfg(test)]
mod tests {
    #![expect(clippy::unwrap_used, reason = "tests")]
    use arrow::util::display::{ArrayFormatter, FormatOptions};

    use super::*;
    use crate::types;

    fn parse_and_format(values: &[&str], type_name: &str, options: &CsvOptions) -> Result<Vec<String>, InvalidValue> {
        let strings: ArrayRef = Arc::new(StringArray::from(values.to_vec()));
        let typed = parse_strings(&strings, &types::parse(type_name).unwrap(), options).unwrap()?;
        let format = FormatOptions::default().with_null("∅");
        let formatter = ArrayFormatter::try_new(&typed, &format).unwrap();
        Ok((0..typed.len()).map(|i| formatter.value(i).to_string()).collect())
    }

    fn lenient() -> CsvOptions {
        CsvOptions { lenient: true, ..CsvOptions::default() }
    }

    #[test]
    fn every_marker_is_recognized() {
        assert!(MISSING_MARKERS.iter().all(|marker| is_missing_marker(marker) && is_missing_marker(&marker.to_uppercase())));
    }

    #[test]
    fn parses_locale_specific_numbers() {
        let german = CsvOptions { decimal: Some(','), ..lenient() };
        let english = CsvOptions { thousands: Some(','), ..lenient() };
        assert_eq!(parse_and_format(&[" 1.5", "NA", "- ", "2"], "float64", &lenient()).unwrap(), ["1.5", "∅", "∅", "2.0"]);
        assert_eq!(
            parse_and_format(&["1.200,5", "1.200", "0,5", "?"], "float64", &german).unwrap(),
            ["1200.5", "1200.0", "0.5", "∅"]
        );
        assert_eq!(
            parse_and_format(&["1,200.5", "1,200", ".5", "1,234,567"], "float64", &english).unwrap(),
            ["1200.5", "1200.0", "0.5", "1234567.0"]
        );
        assert_eq!(
            parse_and_format(&["1 483,64", "1\u{a0}200\u{a0}483,5", "1'000,5"], "float64", &german).unwrap(),
            ["1483.64", "1200483.5", "1000.5"]
        );
        assert_eq!(
            parse_and_format(&["\u{2212}1.5", "１４．５", "-2"], "float64", &lenient()).unwrap(),
            ["-1.5", "14.5", "-2.0"]
        );
        assert_eq!(parse_and_format(&["3.0", " 4 ", "5"], "int64", &lenient()).unwrap(), ["3", "4", "5"]);
        assert_eq!(parse_and_format(&["1", "1,200", "x"], "int64", &english), Err(InvalidValue { row: 2, value: "x".into() }));
        assert_eq!(
            parse_and_format(&["1", "NA"], "int64", &CsvOptions::default()),
            Err(InvalidValue { row: 1, value: "NA".into() })
        );
    }

    #[test]
    fn parses_common_date_formats() {
        let american = CsvOptions { dates: Some(DateOrder::Mdy), ..lenient() };
        assert_eq!(parse_and_format(&["2026/1/5", "2026-01-05"], "date", &lenient()).unwrap(), ["2026-01-05"; 2]);
        assert_eq!(parse_and_format(&["05.01.2026", "31/01/2026"], "date", &lenient()).unwrap(), ["2026-01-05", "2026-01-31"]);
        assert_eq!(parse_and_format(&["1/5/2026"], "date", &american).unwrap(), ["2026-01-05"]);
        assert!(parse_and_format(&["1/5/2026"], "date", &lenient()).is_err());
        let times = ["2026-01-31 09:30", "1/31/2026 9:30 PM", "2026-01-31T09:30:15.25+02", "2026-01-31 09:30:00 UTC"];
        let expected = ["2026-01-31T09:30:00Z", "2026-01-31T21:30:00Z", "2026-01-31T07:30:15.250Z", "2026-01-31T09:30:00Z"];
        assert_eq!(parse_and_format(&times, "timestamp", &american).unwrap(), expected);
    }

    #[test]
    fn separator_matches_report_ambiguity() {
        let classify = |value: &str, group, point| {
            let SeparatorMatch { is_valid, is_unambiguous, .. } = match_separators(value, group, point);
            (is_valid, is_unambiguous)
        };
        // Each pair is `(is_valid, is_unambiguous)`.
        for (value, english, german) in [
            ("1,200", (true, false), (true, false)),
            ("1,200,300", (true, true), (false, false)),
            ("1,5", (false, false), (true, true)),
            ("1.200,5", (false, false), (true, true)),
            ("12", (true, false), (true, false)),
            ("0,250", (false, false), (true, true)),
            ("1200,250", (false, false), (true, true)),
            ("", (false, false), (false, false)),
            (",", (false, false), (false, false)),
            ("1,2,3", (false, false), (false, false)),
        ] {
            assert_eq!((classify(value, ',', '.'), classify(value, '.', ',')), (english, german), "{value}");
        }
    }

    #[test]
    fn invalid_dates_are_rejected() {
        for value in
            ["1.5", "10115", "1.2.3", "2026-13-01", "31.02.2026", "1/2/26", "2026-01-31 noon", "192.168.1.2026", "2026-1/2", ""]
        {
            assert_eq!(parse_date(value), None, "{value}");
        }
        let (ambiguous, iso) = (parse_date("1/5/2026").unwrap(), parse_date("2026-01-05").unwrap());
        assert!(
            ambiguous.dmy
                && ambiguous.mdy
                && !ambiguous.is_year_first
                && iso.is_year_first
                && ambiguous.format_iso(None).is_none()
        );
    }
}
