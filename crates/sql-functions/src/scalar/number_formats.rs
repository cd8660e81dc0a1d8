//! Number formats such as `$9,999.99`, for `to_number` and `to_char`.

use std::rc::Rc;

use arrow::datatypes::DataType;
use datafusion::common::{Result, plan_err};

use super::entry::Parameter::{Number, Text};
use super::entry::{ScalarEntry, strict};
use super::patterns::PatternCache;
use super::row::{Row, RowResult, value};
use crate::polymorphic::CallTypes;
use crate::values::datum::Datum;

pub(super) static FUNCTIONS: &[ScalarEntry] = &[
    strict("to_number(s, format)", &[Text, Text], resolve_parsing, |r| {
        r.require(compile(r.text(1))?.parse(r.text(0)), "the string does not match; use try_to_number to get null instead")
            .map(Datum::Decimal)
    })
    .described("Parses a decimal with a format such as '$9,999.99'."),
    strict("try_to_number(s, format)", &[Text, Text], resolve_parsing, |r| {
        Ok(compile(r.text(1))?.parse(r.text(0)).map_or(Datum::Null, Datum::Decimal))
    })
    .described("The same as to_number, but null if the string does not match."),
    strict("number_to_char(x, format)", &[Number, Text], resolve_printing, print),
];

thread_local! {
    static FORMATS: PatternCache<NumberFormat> = const { PatternCache::new() };
}

fn compile(format: &str) -> Result<Rc<NumberFormat>> {
    FORMATS.with(|cache| cache.get(format, NumberFormat::new))
}

fn resolve_parsing(call: &mut CallTypes<'_>) -> Result<DataType> {
    let format = compile(call.string_literal(1)?)?;
    Ok(DataType::Decimal128((format.count_integer_digits() + format.scale) as u8, format.scale as i8))
}

fn resolve_printing(call: &mut CallTypes<'_>) -> Result<DataType> {
    compile(call.string_literal(1)?)?;
    call.types[0] = match call.types[0] {
        DataType::Decimal128(precision, scale) => DataType::Decimal128(precision, scale),
        DataType::Float32 => DataType::Decimal128(14, 7),
        DataType::Float64 => DataType::Decimal128(30, 15),
        _ => DataType::Decimal128(20, 0),
    };
    Ok(DataType::Utf8)
}

fn print<'a>(r: &Row<'a>) -> RowResult<'a> {
    let (Datum::Decimal(unscaled), DataType::Decimal128(_, scale @ 0..)) = (&r.values[0], r.data_type(0)) else {
        return r.fail("a negative scale is not supported");
    };
    value(compile(r.text(1))?.print(*unscaled, *scale as usize))
}

/// A format: `[S | MI] [$] digits [. digits] [$] [S | MI | PR]`.
struct NumberFormat {
    /// The signs before and after the number, each of which may be empty. `PR` is on both sides.
    signs: [&'static str; 2],
    currencies: [&'static str; 2],
    /// The width of each group before the point, and whether it is padded with zeros.
    groups: Vec<(usize, bool)>,
    has_point: bool,
    scale: usize,
}

impl NumberFormat {
    fn new(format: &str) -> Result<Self> {
        let text = format.to_uppercase().replace('G', ",").replace('D', ".");
        let before = ["S", "MI"].into_iter().find(|sign| text.starts_with(*sign)).unwrap_or_default();
        let after = ["S", "MI", "PR"].into_iter().find(|sign| before.is_empty() && text.ends_with(*sign)).unwrap_or_default();
        let unsigned = &text[before.len()..text.len() - after.len()];
        let (currencies, digits) = match (unsigned.strip_prefix('$'), unsigned.strip_suffix('$')) {
            (Some(digits), _) => (["$", ""], digits),
            (_, Some(digits)) => (["", "$"], digits),
            _ => (["", ""], unsigned),
        };
        let (integer, fraction) = digits.split_once('.').unwrap_or((digits, ""));
        let groups: Vec<&str> = integer.split(',').filter(|_| !integer.is_empty()).collect();
        let places = groups.concat() + fraction;
        if groups.contains(&"") || !(1..=38).contains(&places.len()) || places.contains(|c: char| c != '0' && c != '9') {
            return plan_err!("'{format:.60}' is not a number format with one sign and up to 38 digits, such as 'S$9,999.00'");
        }
        Ok(Self {
            signs: [if after == "PR" { after } else { before }, after],
            currencies,
            groups: groups.iter().map(|group| (group.len(), group.starts_with('0'))).collect(),
            has_point: digits.contains('.'),
            scale: fraction.len(),
        })
    }

    fn count_integer_digits(&self) -> usize {
        self.groups.iter().map(|(width, _)| width).sum()
    }

    /// Returns the unscaled value of a string that matches.
    fn parse(&self, text: &str) -> Option<i128> {
        let (negative, positive) = match self.signs {
            ["PR", _] => (text.strip_prefix('<').and_then(|rest| rest.strip_suffix('>')), None),
            ["", ""] => (None, None),
            ["", sign] => (text.strip_suffix('-'), text.strip_suffix('+').filter(|_| sign == "S")),
            [sign, _] => (text.strip_prefix('-'), text.strip_prefix('+').filter(|_| sign == "S")),
        };
        let digits = negative.or(positive).unwrap_or(text).strip_prefix(self.currencies[0])?.strip_suffix(self.currencies[1])?;
        let digits = digits.replace(char::is_whitespace, "");
        let (integer, fraction) = digits.split_once('.').filter(|_| self.has_point).unwrap_or((digits.as_str(), ""));
        let mut lengths = integer.rsplit(',').filter(|_| !integer.is_empty()).map(str::len);
        let groups_match = self.groups.iter().rev().all(|&(width, is_padded)| {
            let length = lengths.next().unwrap_or(0);
            length == width || (length < width && !is_padded)
        });
        let number = integer.replace(',', "") + fraction;
        if !groups_match || lengths.next().is_some() || !number.bytes().all(|byte| byte.is_ascii_digit()) {
            return None;
        }
        let magnitude = 10_i128.pow(self.scale.checked_sub(fraction.len())? as u32) * number.parse::<i128>().ok()?;
        Some(if negative.is_some() { -magnitude } else { magnitude })
    }

    fn print(&self, unscaled: i128, scale: usize) -> String {
        let text = [self.currencies[0], &self.print_digits(unscaled.unsigned_abs(), scale), self.currencies[1]].concat();
        let sign = if unscaled < 0 { '-' } else { '+' };
        // A sign stands next to the digits, inside the padding.
        let start = text.len() - text.trim_start().len();
        let end = text.trim_end().len();
        match (self.signs, unscaled < 0) {
            (["", ""], _) => text,
            (["PR", _], true) => format!("{}<{}>{}", &text[..start], text.trim(), &text[end..]),
            (["PR", _], false) => format!("{text}  "),
            (["MI", _], false) => format!(" {text}"),
            ([_, "MI"], false) => format!("{text} "),
            (["", _], _) => format!("{}{sign}{}", &text[..end], &text[end..]),
            _ => format!("{}{sign}{}", &text[..start], &text[start..]),
        }
    }

    /// Prints the groups, the point and the fraction. Spark does not round, but fills them with `#` if a digit has no place.
    fn print_digits(&self, magnitude: u128, scale: usize) -> String {
        let digits = format!("{magnitude:0scale$}");
        let (integer, fraction) = digits.split_at(digits.len() - scale);
        let width = self.count_integer_digits();
        let mut places = format!(
            "{:>width$}{:0<fraction_width$}",
            integer.trim_start_matches('0'),
            fraction.trim_end_matches('0'),
            fraction_width = self.scale
        );
        if places.len() > width + self.scale {
            places = "#".repeat(width + self.scale);
        }
        let mut rest = places.chars();
        let mut text = String::new();
        for &(width, is_padded) in &self.groups {
            if let Some(last) = text.chars().last() {
                text.push(if last.is_ascii_digit() { ',' } else { ' ' });
            }
            text.extend(rest.by_ref().take(width).map(|c| if c == ' ' && is_padded { '0' } else { c }));
        }
        if self.has_point {
            if text.ends_with(' ') {
                text.pop();
                text.push('0');
            }
            text.push(if self.scale == 0 { ' ' } else { '.' });
        }
        text + rest.as_str()
    }
}
