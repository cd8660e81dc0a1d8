//! Parses literals and gives them Spark's types: `1` is an INT, `1.5` a DECIMAL(2,1) and `1e0` a DOUBLE.

use arrow_schema::DataType;
use sheaf_sql_spec::SqlQuery;
use sheaf_sql_spec::error::{SqlError, SqlResult, reject, unsupported};
use sheaf_table_spec::SqlDialect;

use super::ast::Literal;
use super::{Parser, types};
use crate::parser::TokenKind;

const MICROS_PER_DAY: i64 = 86_400_000_000;

/// The interval units, with their length in months or in microseconds.
const UNITS: [(&str, i64); 9] = [
    ("year", 12),
    ("month", 1),
    ("week", 7 * MICROS_PER_DAY),
    ("day", MICROS_PER_DAY),
    ("hour", 3_600_000_000),
    ("minute", 60_000_000),
    ("second", 1_000_000),
    ("millisecond", 1_000),
    ("microsecond", 1),
];
/// Positions in [`UNITS`].
const MONTH: usize = 1;
const DAY: usize = 3;
const SECOND: usize = 6;

impl Parser<'_> {
    /// Parses a literal if one comes next.
    pub(super) fn literal(&mut self) -> SqlResult<Option<Literal>> {
        // The sign is part of a number, so that the smallest INT is an INT.
        let sign_length = usize::from(self.is_at("-"));
        if let TokenKind::Number(digits, suffix) = self.peek(sign_length) {
            let text = format!("{}{digits}", "-".repeat(sign_length));
            let Some(number) = parse_number(&text, suffix) else {
                return reject(format!("the number {text}{suffix} does not fit its type"), "the suffix D makes it a DOUBLE");
            };
            self.position += sign_length + 1;
            return Ok(Some(number));
        }
        if matches!(self.peek(0), TokenKind::String(_)) {
            return Ok(Some(Literal::String(self.string()?)));
        }
        if let Some(word) = self.eat_any("null true false") {
            return Ok(Some(if word == "null" { Literal::Null } else { Literal::Boolean(word == "true") }));
        }
        if self.is_at("interval") && self.peek_interval_part(1).is_some() {
            self.position += 1;
            return self.interval().map(Some);
        }
        if !matches!(self.peek(1), TokenKind::String(_)) {
            return Ok(None);
        }
        let Some(keyword) = self.eat_any("x interval time date timestamp timestamp_ltz timestamp_ntz") else { return Ok(None) };
        let text = self.string()?;
        Ok(Some(match (keyword, types::find_simple_type(keyword)) {
            (_, Some(data_type)) => Literal::Temporal(text, data_type),
            ("interval", _) => parse_interval(&text)?,
            ("time", _) => return unsupported("the type TIME", "use a TIMESTAMP or a string"),
            _ if text.bytes().all(|byte| byte.is_ascii_hexdigit()) => {
                Literal::Binary(format!("{}{text}", "0".repeat(text.len() % 2)))
            }
            _ => return reject(format!("X'{text}' is not a binary literal"), "write hexadecimal digits"),
        }))
    }

    /// Parses adjacent string literals as one.
    pub(super) fn string(&mut self) -> SqlResult<String> {
        let (start, mut text) = (self.position, String::new());
        while let TokenKind::String(part) = self.peek(0) {
            text.push_str(part);
            self.position += 1;
        }
        if self.position == start { Err(self.unexpected("a string")) } else { Ok(text) }
    }

    fn peek_unit(&self, ahead: usize) -> Option<usize> {
        let TokenKind::Word(word) = self.peek(ahead) else { return None };
        UNITS.iter().position(|(unit, _)| unit.eq_ignore_ascii_case(word.strip_suffix(['s', 'S']).unwrap_or(word)))
    }

    /// Returns the part of an interval that starts at a distance, and its number of tokens.
    fn peek_interval_part(&self, ahead: usize) -> Option<(IntervalPart, usize)> {
        let sign_length = usize::from(self.is_any_at(ahead, "- +"));
        let (TokenKind::Number(text, _) | TokenKind::String(text)) = self.peek(ahead + sign_length) else { return None };
        let (text, unit) = (text.trim(), self.peek_unit(ahead + sign_length + 1)?);
        let sign = if self.is_any_at(ahead, "-") == text.starts_with('-') { 1 } else { -1 };
        Some((IntervalPart { sign, amount: text.strip_prefix(['-', '+']).unwrap_or(text).to_owned(), unit }, sign_length + 2))
    }

    /// Parses what follows INTERVAL: `1 DAY 2 HOURS` or `'1 02' DAY TO HOUR`.
    fn interval(&mut self) -> SqlResult<Literal> {
        let (start, mut parts) = (self.offset(), Vec::new());
        while let Some((part, length)) = self.peek_interval_part(0) {
            self.position += length;
            parts.push(part);
        }
        if parts.len() == 1 && self.eat("to") {
            let last_unit = self.peek_unit(0).ok_or_else(|| self.unexpected("an interval unit"))?;
            self.position += 1;
            parts = parts[0].split_fields(last_unit).unwrap_or_default();
        }
        add_parts(&parts).ok_or_else(|| invalid_interval(&self.sql[start..self.end_offset()]))
    }
}

/// An amount of one unit, such as `-2 HOURS`.
struct IntervalPart {
    sign: i64,
    amount: String,
    /// A position in [`UNITS`].
    unit: usize,
}

impl IntervalPart {
    /// Splits an amount such as `1 02:03` into one part for each unit up to `last_unit`.
    fn split_fields(&self, last_unit: usize) -> Option<Vec<Self>> {
        let fields = self.amount.split(if last_unit == MONTH { &['-'][..] } else { &[' ', ':'][..] });
        let parts: Vec<Self> =
            fields.zip(self.unit..).map(|(amount, unit)| Self { sign: self.sign, amount: amount.to_owned(), unit }).collect();
        let is_in_range = |part: &Self| part.length().is_some_and(|length| length.abs() < UNITS[part.unit - 1].1);
        (parts.last()?.unit == last_unit && parts[1..].iter().all(is_in_range)).then_some(parts)
    }

    /// Returns the length in months or microseconds. Only seconds can have a fraction.
    fn length(&self) -> Option<i64> {
        let (whole, fraction) = self.amount.split_once('.').filter(|_| self.unit == SECOND).unwrap_or((&self.amount, ""));
        let micros = format!("0{fraction:0<6}").get(..7)?.parse::<i64>().ok()?;
        let whole = format!("0{whole}").parse::<i64>().ok().filter(|_| !self.amount.is_empty())?;
        Some(whole.checked_mul(UNITS[self.unit].1)?.checked_add(micros)? * self.sign)
    }
}

fn add_parts(parts: &[IntervalPart]) -> Option<Literal> {
    let total = parts.iter().try_fold(0_i64, |total, part| total.checked_add(part.length()?))?;
    let units = || parts.iter().map(|part| part.unit);
    match (units().min()?, units().max()?) {
        (_, 0..=MONTH) => i32::try_from(total).is_ok().then_some(Literal::Interval(total, "months")),
        (0..=MONTH, _) => None,
        (_, 0..=DAY) => Some(Literal::Interval(total / MICROS_PER_DAY, "days")),
        _ => Some(Literal::Interval(total, "microseconds")),
    }
}

fn invalid_interval(text: &str) -> SqlError {
    SqlError::new(
        format!("`{text}` is not a valid interval"),
        "write either years and months, or days and smaller units, such as 1 DAY 2 HOURS",
    )
}

/// Parses an interval in a string, such as `1 day 2 hours`.
pub fn parse_interval(text: &str) -> SqlResult<Literal> {
    let parse = || -> Option<Literal> {
        let sql = SqlQuery::new(SqlDialect::Spark, text);
        let mut parser = super::open_checked(&sql).ok()?;
        parser.eat("interval");
        parser.peek_interval_part(0)?;
        let interval = parser.interval().ok()?;
        parser.expect_end().is_ok().then_some(interval)
    };
    parse().ok_or_else(|| invalid_interval(text))
}

fn parse_number(text: &str, suffix: &str) -> Option<Literal> {
    let integer = |data_type: DataType, bits: u32| {
        let value = text.parse::<i64>().ok().filter(|value| matches!(*value >> (bits - 1), 0 | -1))?;
        Some(Literal::Number(value.to_string(), data_type))
    };
    match suffix {
        "Y" => integer(DataType::Int8, 8),
        "S" => integer(DataType::Int16, 16),
        "L" => integer(DataType::Int64, 64),
        "BD" => parse_decimal(text),
        "F" => text.parse::<f32>().ok().filter(|x| x.is_finite()).map(|x| Literal::Number(format!("{x:?}"), DataType::Float32)),
        _ if suffix == "D" || text.contains(['e', 'E']) => {
            text.parse::<f64>().ok().filter(|x| x.is_finite()).map(|x| Literal::Number(format!("{x:?}"), DataType::Float64))
        }
        _ => integer(DataType::Int32, 32).or_else(|| integer(DataType::Int64, 64)).or_else(|| parse_decimal(text)),
    }
}

/// Parses a decimal with the smallest precision that holds its digits.
fn parse_decimal(text: &str) -> Option<Literal> {
    let (mantissa, exponent) = text.split_once(['e', 'E']).unwrap_or((text, "0"));
    let (whole, fraction) = mantissa.split_once('.').unwrap_or((mantissa, ""));
    let scale = i64::try_from(fraction.len()).ok()? - i64::from(exponent.parse::<i8>().ok()?);
    let unscaled = format!("{whole}{fraction}{}", "0".repeat(usize::try_from(-scale).unwrap_or(0))).parse::<i128>().ok()?;
    let (digits, scale) = (unscaled.unsigned_abs().to_string(), usize::try_from(scale).unwrap_or(0));
    let precision = u8::try_from(digits.len().max(scale)).ok().filter(|precision| *precision <= 38)?;
    let mut plain = format!("{}{digits:0>width$}", if unscaled < 0 { "-" } else { "" }, width = scale + 1);
    if scale > 0 {
        plain.insert(plain.len() - scale, '.');
    }
    Some(Literal::Number(plain, DataType::Decimal128(precision, i8::try_from(scale).ok()?)))
}
