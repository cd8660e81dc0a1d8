//! Strict, case-insensitive parsing with a datetime pattern. Missing fields are those of 1970-01-01 00:00:00.

use datafusion::common::{Result, exec_err};

use super::{DateTimePattern, PatternItem, abbreviate};
use crate::values::calendar::{CalendarDate, MONTH_NAMES};
use crate::values::cast::to_epoch_days;
use crate::values::datum::MICROS_PER_SECOND;
use crate::values::time_zones::ZoneRules;

/// The letters under which parsed values are kept. `X` is the offset in seconds.
const FIELDS: &str = "yMdDHKamsSX";
/// The most digits that a field of variable width takes.
const MAX_DIGITS: usize = 19;

impl DateTimePattern {
    /// Returns microseconds since 1970, or `None` if the text does not match. A zone in the text replaces `default_zone`.
    /// Without a default, the result is the local time.
    pub(crate) fn parse_in(&self, text: &str, default_zone: Option<ZoneRules>) -> Result<Option<i64>> {
        // The state is `None` after a mismatch, until the end of an optional section restores the state from its start.
        let mut state = Some(ParseState { rest: text, values: [None; FIELDS.len()], zone: None });
        let mut saved = Vec::new();
        for (index, item) in self.items.iter().enumerate() {
            let matched = match (*item, &mut state) {
                (PatternItem::OptionalStart, current) => {
                    saved.push(*current);
                    true
                }
                (PatternItem::OptionalEnd, current) => {
                    let before = saved.pop().flatten();
                    *current = current.or(before);
                    true
                }
                (_, None) => false,
                (PatternItem::Literal(c), Some(current)) => current.eat(c.encode_utf8(&mut [0; 4])),
                (PatternItem::Field(letter @ ('z' | 'V'), _), Some(current)) => current.parse_zone(letter)?,
                (PatternItem::Field(letter, count), Some(current)) => {
                    current.parse_field(letter, count, &self.items[index + 1..]).is_some()
                }
            };
            if !matched {
                state = None;
            }
        }
        Ok(state.filter(|state| state.rest.is_empty()).and_then(|state| state.resolve(default_zone)))
    }
}

/// Returns the least and the most digits of a numeric field.
fn digit_range(item: PatternItem) -> Option<(usize, usize)> {
    let PatternItem::Field(letter, count) = item else { return None };
    match (letter, count) {
        ('S', _) => Some((1, count)),
        ('D', 2..) => Some((count, 3)),
        ('y' | 'M' | 'L' | 'd' | 'H' | 'h' | 'K' | 'k' | 'm' | 's', 2) => Some((2, 2)),
        ('y', _) | ('M' | 'L' | 'd' | 'D' | 'H' | 'h' | 'K' | 'k' | 'm' | 's', 1) => Some((count, MAX_DIGITS)),
        _ => None,
    }
}

/// Returns the digits that a field leaves to the fixed-width fields directly after it, as the year does in `yyyyMMdd`.
fn count_reserved_digits(following: &[PatternItem]) -> usize {
    let mut reserved = 0;
    for item in following {
        match digit_range(*item) {
            Some((least, most)) if least == most => reserved += least,
            Some(_) if !matches!(item, PatternItem::Field('S', _)) => return 0,
            _ => break,
        }
    }
    reserved
}

#[derive(Clone, Copy)]
struct ParseState<'a> {
    rest: &'a str,
    values: [Option<i64>; FIELDS.len()],
    zone: Option<ZoneRules>,
}

impl ParseState<'_> {
    fn eat(&mut self, expected: &str) -> bool {
        let found = self.rest.get(..expected.len()).is_some_and(|start| {
            start.eq_ignore_ascii_case(expected) || (!start.is_ascii() && start.to_lowercase() == expected.to_lowercase())
        });
        if found {
            self.rest = &self.rest[expected.len()..];
        }
        found
    }

    fn get(&self, field: char) -> Option<i64> {
        self.values[FIELDS.find(field)?]
    }

    /// Stores a value. A field that occurs twice must have the same value both times.
    fn set(&mut self, field: char, value: i64) -> Option<()> {
        (*self.values[FIELDS.find(field)?].get_or_insert(value) == value).then_some(())
    }

    fn parse_field(&mut self, letter: char, count: usize, following: &[PatternItem]) -> Option<()> {
        let (field, value) = match (letter, digit_range(PatternItem::Field(letter, count))) {
            (_, Some(range)) => return self.parse_number(letter, range, following),
            ('a', _) => ('a', ["AM", "PM"].into_iter().position(|name| self.eat(name))? as i64),
            ('M' | 'L', _) => ('M', MONTH_NAMES.into_iter().position(|name| self.eat(abbreviate(name, count)))? as i64 + 1),
            ('Z', _) if count < 5 => ('X', self.parse_offset(2)?),
            _ => ('X', if letter != 'x' && self.eat("Z") { 0 } else { self.parse_offset(count)? }),
        };
        self.set(field, value)
    }

    fn parse_number(&mut self, letter: char, (least, most): (usize, usize), following: &[PatternItem]) -> Option<()> {
        let has_plus = least >= 4 && self.eat("+");
        let has_minus = most == MAX_DIGITS && !has_plus && self.eat("-");
        let available = self.rest.bytes().take_while(u8::is_ascii_digit).count();
        let reserved = if letter == 'S' { 0 } else { count_reserved_digits(following) };
        let width = available.saturating_sub(reserved).clamp(least, most);
        // A year has a plus sign exactly if it is wider than its pattern.
        if width > available || (least >= 4 && !has_minus && has_plus != (width > least)) {
            return None;
        }
        let (digits, rest) = self.rest.split_at(width);
        self.rest = rest;
        let number = i64::from(digits.parse::<i32>().ok()?);
        match letter {
            'y' if has_minus && number > 0 => self.set('y', -number),
            _ if has_minus => None,
            'y' if most == 2 => self.set('y', 2000 + number),
            'S' => self.set('S', number * 10_i64.pow(9 - width as u32) / 1000),
            'L' => self.set('M', number),
            'h' if (1..=12).contains(&number) => self.set('K', number % 12),
            'k' if (1..=24).contains(&number) => self.set('H', number % 24),
            'h' | 'k' => None,
            _ => self.set(letter, number),
        }
    }

    fn parse_offset_part(&mut self, separator: &str) -> Option<i64> {
        let (digits, rest) = self.rest.strip_prefix(separator)?.split_at_checked(2)?;
        let number = digits.parse::<i64>().ok().filter(|number| *number < 60 && !digits.starts_with(['+', '-']))?;
        self.rest = rest;
        Some(number)
    }

    /// Parses `+HH[mm]`, `+HHmm`, `+HH:mm`, `+HHmm[ss]` or `+HH:mm[:ss]`, for one to five pattern letters.
    fn parse_offset(&mut self, count: usize) -> Option<i64> {
        let sign: i64 = if self.eat("-") { -1 } else { self.eat("+").then_some(1)? };
        let separator = if matches!(count, 3 | 5) { ":" } else { "" };
        let hours = self.parse_offset_part("")?;
        let minutes = self.parse_offset_part(separator).or((count == 1).then_some(0))?;
        let seconds = if count >= 4 { self.parse_offset_part(separator).unwrap_or(0) } else { 0 };
        Some(sign * (hours * 3600 + minutes * 60 + seconds)).filter(|offset| offset.abs() <= 18 * 3600)
    }

    fn parse_zone(&mut self, letter: char) -> Result<bool> {
        let text = self.rest;
        let name = text.split(|c: char| !c.is_ascii_alphanumeric() && !"/_+-".contains(c)).next().unwrap_or_default();
        let prefix = name.split(['+', '-']).next().unwrap_or_default();
        let is_utc = ["UTC", "GMT", "UT", "Z"].into_iter().any(|utc| utc.len() == prefix.len() && self.eat(utc));
        if is_utc || !name.starts_with(char::is_alphabetic) {
            let offset = if is_utc && !self.rest.starts_with(['+', '-']) { Some(0) } else { self.parse_offset(5) };
            self.zone = offset.map(ZoneRules::Fixed);
            return Ok(offset.is_some());
        }
        // Java resolves other names with locale data. A null here could silently differ from Spark's answer.
        self.zone = ZoneRules::parse(name).filter(|_| name.contains('/'));
        if self.zone.is_none() {
            return exec_err!(
                "the pattern letter {letter} cannot read the time zone '{name:.100}'; \
                 use UTC, an offset such as -08:00, or a region such as Europe/Paris"
            );
        }
        Ok(self.eat(name))
    }

    fn resolve(mut self, default_zone: Option<ZoneRules>) -> Option<i64> {
        let year = self.get('y').unwrap_or(1970);
        if let Some(day_of_year) = self.get('D') {
            let date = CalendarDate::new(to_epoch_days(year, 1, 1)? + day_of_year - 1);
            (date.year == year).then_some(())?;
            self.set('M', date.month)?;
            self.set('d', date.day)?;
        }
        if let Some(hour) = self.get('H') {
            self.set('a', hour / 12)?;
            self.set('K', hour % 12)?;
        }
        let mut local = to_epoch_days(year, self.get('M').unwrap_or(1), self.get('d').unwrap_or(1))?;
        for (field, limit) in [('a', 2_i64), ('K', 12), ('m', 60), ('s', 60)] {
            local = local * limit + Some(self.get(field).unwrap_or(0)).filter(|value| *value < limit)?;
        }
        let zone = default_zone.map(|zone| self.zone.or(self.get('X').map(ZoneRules::Fixed)).unwrap_or(zone));
        let seconds = local - zone.map_or(0, |zone| zone.offset_at_local(local));
        seconds.checked_mul(MICROS_PER_SECOND)?.checked_add(self.get('S').unwrap_or(0))
    }
}
