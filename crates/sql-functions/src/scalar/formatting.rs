//! Number and string formatting, as Java's `DecimalFormat` and `Formatter` do it in the US locale.

use std::sync::LazyLock;

use arrow::datatypes::DataType;
use datafusion::common::Result;
use regex::Regex;

use super::entry::Parameter::{Any, Int, Number, Text};
use super::entry::{ScalarEntry, null_aware, strict};
use super::rounding::{RoundingMode, ScaledNumber};
use super::row::{Row, RowResult, value};
use crate::polymorphic::CallTypes;
use crate::values::cast::format_java_value;
use crate::values::datum::Datum;

/// The most fractional digits that Java's `DecimalFormat` prints for a double.
const MAX_FRACTION_DIGITS: usize = 340;

/// A format specifier, whose groups are the argument, the flags, the width, the precision and the conversion.
static SPECIFIER: LazyLock<Regex> = LazyLock::new(|| {
    Regex::new(r"^(?:([1-9][0-9]{0,3})\$)?([-+ 0,(<]*)([0-9]{1,4})?(?:\.([0-9]{1,4}))?([sSbBdoxXfeE%n])")
        .expect("the pattern is valid")
});

pub(super) static FUNCTIONS: &[ScalarEntry] = &[
    strict("format_number(x, digits_or_pattern)", &[Number, Any], resolve_format_number, format_number)
        .described("Formats a number with thousands separators and a number of decimals, or with a pattern such as '#,##0.0'."),
    null_aware("format_string(format[, x, ...])", &[Text, Any], resolve_format_string, format_string)
        .aliased(&["printf"])
        .described("Formats the arguments with Java's printf specifiers, such as %s, %05d and %.2f."),
];

fn is_negative(number: &Datum<'_>) -> bool {
    match number {
        Datum::Float(x) => x.is_sign_negative(),
        other => matches!(other, Datum::Integer(..0) | Datum::Decimal(..0)),
    }
}

/// Puts commas between groups of `size` digits before the point. A size of zero puts none.
fn group_digits(number: &str, size: usize) -> String {
    let whole = number.find('.').unwrap_or(number.len());
    let starts_group = |index: usize| (1..whole).contains(&index) && (whole - index).is_multiple_of(size);
    number.char_indices().flat_map(|(index, c)| starts_group(index).then_some(',').into_iter().chain([c])).collect()
}

fn resolve_format_number(call: &mut CallTypes<'_>) -> Result<DataType> {
    if call.types[1] != DataType::Utf8 {
        Int.coerce(call, 1)?;
    }
    Ok(DataType::Utf8)
}

struct NumberLayout {
    group_size: usize,
    least_whole: usize,
    least_fraction: usize,
    most_fraction: usize,
}

impl NumberLayout {
    /// Parses a pattern of the form `#,##0.00##`.
    fn parse(pattern: &str) -> Option<Self> {
        let (whole, fraction) = pattern.split_once('.').unwrap_or((pattern, ""));
        let is_valid = whole.ends_with(['#', '0'])
            && !pattern.ends_with('.')
            && pattern.len() <= 300
            && whole.trim_start_matches(['#', ',']).trim_start_matches(['0', ',']).is_empty()
            && fraction.trim_start_matches('0').trim_start_matches('#').is_empty();
        is_valid.then(|| Self {
            group_size: whole.rsplit_once(',').map_or(0, |(_, group)| group.len()),
            least_whole: if pattern.contains('0') { whole.matches('0').count() } else { 1 },
            least_fraction: fraction.matches('0').count(),
            most_fraction: fraction.len(),
        })
    }
}

fn format_number<'a>(r: &Row<'a>) -> RowResult<'a> {
    let layout = match r.values[1] {
        Datum::Integer(..0) => return Ok(Datum::Null),
        Datum::Integer(_) => {
            NumberLayout { group_size: 3, least_whole: 1, least_fraction: r.count(1), most_fraction: r.count(1) }
        }
        _ => {
            r.require(NumberLayout::parse(r.text(1)), "only patterns like '#,##0.0#' are supported; add other text with concat")?
        }
    };
    let digits = layout.most_fraction;
    if digits > MAX_FRACTION_DIGITS {
        return r.fail(format!("the limit is {MAX_FRACTION_DIGITS} digits"));
    }
    let sign = if is_negative(&r.values[0]) { "-" } else { "" };
    let magnitude = match r.values[0] {
        Datum::Float(x) if x.is_nan() => return value("NaN"),
        Datum::Float(x) if x.is_infinite() => return value(format!("{sign}∞")),
        // Unlike `round`, this function rounds the exact binary value. Java treats only 5e-4, 5e-5, … as ties.
        Datum::Float(_) if matches!(ScaledNumber::read(r, 0), ScaledNumber { unscaled: 5 | -5, scale: 4.. }) => {
            ScaledNumber::read(r, 0).format_magnitude(digits, RoundingMode::HalfEven)
        }
        Datum::Float(x) if ScaledNumber::read(r, 0).scale > digits as i64 => format!("{:.digits$}", x.abs()),
        _ => ScaledNumber::read(r, 0).format_magnitude(digits, RoundingMode::HalfEven),
    };
    let (whole, fraction) = magnitude.split_once('.').unwrap_or((magnitude.as_str(), ""));
    let whole = format!("{:0>width$}", whole.trim_start_matches('0'), width = layout.least_whole);
    let fraction = &fraction[..fraction.trim_end_matches('0').len().max(layout.least_fraction)];
    let point = if fraction.is_empty() { "" } else { "." };
    value(format!("{sign}{}{point}{fraction}", group_digits(&whole, layout.group_size)))
}

fn resolve_format_string(call: &mut CallTypes<'_>) -> Result<DataType> {
    // Spark prints other types in its internal representation, such as a date as a number.
    match call.types.iter().position(|x| !x.is_numeric() && !matches!(x, DataType::Utf8 | DataType::Boolean | DataType::Null)) {
        Some(index) => call.reject(index, "a number, a Boolean or a string (cast it to STRING)"),
        None => Ok(DataType::Utf8),
    }
}

struct FormatSpecifier<'a> {
    flags: &'a str,
    width: usize,
    precision: Option<usize>,
    /// The conversion letter in lower case.
    conversion: u8,
}

fn format_string<'a>(r: &Row<'a>) -> RowResult<'a> {
    let (mut rest, mut result) = (r.text(0), String::new());
    let (mut index, mut consumed) = (0_usize, 0_usize);
    while let Some((literal, after)) = rest.split_once('%') {
        let parts = r.require(
            SPECIFIER.captures(after),
            "only %s, %b, %d, %o, %x, %f, %e, %n and %% are supported, up to a width of 9999",
        )?;
        let number = |group: usize| parts.get(group).and_then(|digits| digits.as_str().parse::<usize>().ok());
        let (flags, width, letter) = (&parts[2], number(3).unwrap_or(0), parts[5].as_bytes()[0]);
        let text = match letter {
            b'%' => "%".to_owned(),
            b'n' => "\n".to_owned(),
            _ => {
                if !flags.contains('<') {
                    consumed += usize::from(number(1).is_none());
                    index = number(1).unwrap_or(consumed);
                }
                if index == 0 || !r.has(index) {
                    return r.fail(format!("%{} has no argument", &parts[0]));
                }
                FormatSpecifier { flags, width, precision: number(4), conversion: letter.to_ascii_lowercase() }.apply(r, index)?
            }
        };
        let text = if letter.is_ascii_uppercase() { text.to_uppercase() } else { text };
        let padding = " ".repeat(width.saturating_sub(text.encode_utf16().count()));
        let (left, right) = if flags.contains('-') { (text, padding) } else { (padding, text) };
        result.extend([literal, left.as_str(), right.as_str()]);
        r.check_size(result.len())?;
        rest = &after[parts[0].len()..];
    }
    result += rest;
    value((!r.values[0].is_null()).then_some(result))
}

impl FormatSpecifier<'_> {
    fn apply(&self, r: &Row<'_>, index: usize) -> Result<String> {
        let (argument, digits) = (&r.values[index], self.precision.unwrap_or(6));
        let truncate = |text: &str| {
            let units = text.encode_utf16().take(self.precision.unwrap_or(usize::MAX));
            char::decode_utf16(units).map(|decoded| decoded.unwrap_or('?')).collect::<String>()
        };
        let group = |number: String| group_digits(&number, if self.flags.contains(',') { 3 } else { 0 });
        let signed = |magnitude: String| self.add_sign(&magnitude, is_negative(argument));
        let unsigned = |x: i64| x as u64 & (u64::MAX >> (64 - 8 * r.data_type(index).primitive_width().unwrap_or(8)));
        Ok(match (self.conversion, argument) {
            (b'b', Datum::Null | Datum::Boolean(false)) => truncate("false"),
            (b'b', _) => truncate("true"),
            (_, Datum::Null) => truncate("null"),
            (b's', _) => truncate(&format_java_value(argument, r.data_type(index))?),
            (b'd', Datum::Integer(x)) => signed(group(x.unsigned_abs().to_string())),
            (b'o', Datum::Integer(x)) => self.add_sign(&format!("{:o}", unsigned(*x)), false),
            (b'x', Datum::Integer(x)) => self.add_sign(&format!("{:x}", unsigned(*x)), false),
            (b'f' | b'e', Datum::Float(x)) if x.is_nan() => "NaN".to_owned(),
            (b'f' | b'e', Datum::Float(x)) if x.is_infinite() => Self { width: 0, ..*self }.add_sign("Infinity", *x < 0.0),
            (b'f', Datum::Float(_)) => signed(group(ScaledNumber::read(r, index).format_magnitude(digits, RoundingMode::HalfUp))),
            (b'e', Datum::Float(_)) => signed(format_scientific(ScaledNumber::read(r, index), digits)),
            (letter, _) => return r.fail(format!("%{} cannot format argument {index}; cast it, or use %s", char::from(letter))),
        })
    }

    /// Adds the sign, and the zeros that fill the width.
    fn add_sign(&self, magnitude: &str, negative: bool) -> String {
        let (prefix, suffix) = match negative {
            true if self.flags.contains('(') => ("(", ")"),
            true => ("-", ""),
            false => (self.flags.matches(['+', ' ']).next().unwrap_or_default(), ""),
        };
        let width = if self.flags.contains('0') { self.width.saturating_sub(prefix.len() + suffix.len()) } else { 0 };
        format!("{prefix}{magnitude:0>width$}{suffix}")
    }
}

fn format_scientific(number: ScaledNumber, digits: usize) -> String {
    let exponent = |x: ScaledNumber| x.unscaled.unsigned_abs().checked_ilog10().map_or(0, |log| i64::from(log) - x.scale);
    // Rounding can carry into the next power of ten.
    let rounded = number.round(digits as i64 - exponent(number), RoundingMode::HalfUp);
    let mantissa = ScaledNumber { scale: rounded.scale + exponent(rounded), ..rounded };
    format!("{}e{:+03}", mantissa.format_magnitude(digits, RoundingMode::HalfUp), exponent(rounded))
}
