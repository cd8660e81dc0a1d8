//! A JSON parser and printer with the extensions that Spark accepts.
//!
//! serde_json does not fit: Spark reads single-quoted strings, keeps the order and duplicates of keys, and ignores the text
//! after the first value.

use std::borrow::Cow;

use crate::values::cast::format_double;

/// The nesting depth beyond which a document is malformed, as in Spark.
pub(super) const MAX_DEPTH: usize = 1000;

const WHITESPACE: [char; 4] = [' ', '\t', '\n', '\r'];

/// The spellings of infinities and NaN.
pub(super) const NON_FINITE_NUMBERS: [&str; 6] = ["NaN", "Infinity", "+Infinity", "-Infinity", "+INF", "-INF"];

/// The extensions of JSON that a parser accepts.
#[derive(Clone, Copy)]
pub(crate) struct JsonSyntax {
    pub(crate) single_quotes: bool,
    /// Unescaped control characters in strings.
    pub(crate) control_characters: bool,
    /// Unquoted [`NON_FINITE_NUMBERS`].
    pub(crate) non_finite_numbers: bool,
    /// Comments as in Java.
    pub(crate) comments: bool,
    pub(crate) unquoted_keys: bool,
    pub(crate) leading_zeros: bool,
    /// A backslash before any character.
    pub(crate) any_escape: bool,
}

impl JsonSyntax {
    pub(super) const STANDARD: Self = Self {
        single_quotes: false,
        control_characters: false,
        non_finite_numbers: false,
        comments: false,
        unquoted_keys: false,
        leading_zeros: false,
        any_escape: false,
    };
    pub(super) const CONTROL_CHARACTERS: Self = Self { single_quotes: true, control_characters: true, ..Self::STANDARD };
    pub(crate) const NON_FINITE: Self = Self { single_quotes: true, non_finite_numbers: true, ..Self::STANDARD };
}

pub(super) enum JsonValue<'a> {
    Null,
    Boolean(bool),
    Integer(&'a str),
    /// A number with a fraction or an exponent: its text and its value.
    Float(&'a str, f64),
    String(Cow<'a, str>),
    Array(Vec<JsonValue<'a>>),
    Object(Vec<(Cow<'a, str>, JsonValue<'a>)>),
}

/// Runs one level of a recursion over a document, on a new stack segment if necessary.
pub(super) fn descend<T>(level: impl FnOnce() -> T) -> T {
    stacker::maybe_grow(256 << 10, 2 << 20, level)
}

impl<'a> JsonValue<'a> {
    /// Parses the first value of `text`, or returns `None` if it is malformed.
    pub(super) fn parse(text: &'a str, syntax: JsonSyntax) -> Option<Self> {
        let mut parser = JsonParser::new(text, syntax);
        let value = parser.parse_value(0)?;
        let is_delimited = parser.rest.is_empty() || parser.rest.starts_with(WHITESPACE);
        (is_delimited || !matches!(value, Self::Integer(_) | Self::Float(..))).then_some(value)
    }

    /// Returns the value as JSON without whitespace. `escapes_emoji` writes characters beyond U+FFFF as two `\u` escapes.
    pub(super) fn print(&self, escapes_emoji: bool) -> String {
        let mut text = String::new();
        self.write(&mut text);
        if !escapes_emoji || text.is_ascii() {
            return text;
        }
        let mut escaped = String::with_capacity(text.len());
        for character in text.chars() {
            match *character.encode_utf16(&mut [0; 2]) {
                [high, low] => escaped.push_str(&format!("\\u{high:04X}\\u{low:04X}")),
                _ => escaped.push(character),
            }
        }
        escaped
    }

    fn write(&self, out: &mut String) {
        match self {
            Self::Null => out.push_str("null"),
            Self::Boolean(value) => out.push_str(if *value { "true" } else { "false" }),
            Self::Integer("-0") => out.push('0'),
            Self::Integer(digits) => out.push_str(digits),
            Self::Float(_, value) if value.is_finite() => out.push_str(&format_double(*value)),
            Self::Float(_, value) => write_string(&format_double(*value), out),
            Self::String(text) => write_string(text, out),
            Self::Array(items) => {
                out.push('[');
                for item in items {
                    write_separator(out);
                    descend(|| item.write(out));
                }
                out.push(']');
            }
            Self::Object(members) => {
                out.push('{');
                for (key, value) in members {
                    write_key(key, out);
                    descend(|| value.write(out));
                }
                out.push('}');
            }
        }
    }
}

/// Returns the key of the outermost member that has a syntax error inside its value, if Spark's `from_json` might read on.
///
/// Spark catches such an error, and continues from wherever its tokenizer stopped. It is known to give up only at a bad number
/// or word, in a truncated array without objects, and in a string whose rest cannot be taken for the rest of the object.
pub(super) fn find_resumable_error(text: &str) -> Option<Cow<'_, str>> {
    let mut parser = JsonParser::new(text, JsonSyntax::NON_FINITE);
    parser.parse_value(0);
    let (key, value) = parser.damaged_member?;
    let rest = parser.rest.trim_start_matches(WHITESPACE);
    let may_resume = match value.chars().next()? {
        '[' | '{' => value.contains(['{', '}']),
        '"' | '\'' => rest.starts_with([',', '}']) || rest.starts_with("\\u"),
        _ => false,
    };
    may_resume.then_some(key)
}

/// Writes a comma, except at the start of an array or object.
pub(super) fn write_separator(out: &mut String) {
    if !out.ends_with(['[', '{']) {
        out.push(',');
    }
}

pub(super) fn write_key(key: &str, out: &mut String) {
    write_separator(out);
    write_string(key, out);
    out.push(':');
}

pub(super) fn write_string(text: &str, out: &mut String) {
    out.push('"');
    for character in text.chars() {
        match character {
            '"' | '\\' => out.extend(['\\', character]),
            ' '.. => out.push(character),
            '\u{8}' => out.push_str("\\b"),
            '\u{c}' => out.push_str("\\f"),
            '\n' | '\r' | '\t' => out.extend(character.escape_default()),
            _ => out.push_str(&format!("\\u{:04X}", u32::from(character))),
        }
    }
    out.push('"');
}

pub(super) struct JsonParser<'a> {
    pub(super) rest: &'a str,
    syntax: JsonSyntax,
    /// The key of the outermost member whose value is malformed, and the text from that value on.
    damaged_member: Option<(Cow<'a, str>, &'a str)>,
}

impl<'a> JsonParser<'a> {
    pub(super) fn new(text: &'a str, syntax: JsonSyntax) -> Self {
        Self { rest: text, syntax, damaged_member: None }
    }

    /// Skips whitespace, and then takes an ASCII symbol if it comes next.
    #[inline]
    pub(super) fn consume(&mut self, symbol: char) -> bool {
        if matches!(self.rest.as_bytes().first(), Some(..=b' ' | b'/')) {
            self.skip_whitespace();
        }
        let is_next = self.rest.as_bytes().first() == Some(&(symbol as u8));
        if is_next {
            self.rest = &self.rest[1..];
        }
        is_next
    }

    fn skip_whitespace(&mut self) {
        loop {
            self.rest = self.rest.trim_start_matches(WHITESPACE);
            let comment = match self.rest.as_bytes() {
                [b'/', b'/', ..] if self.syntax.comments => self.rest.split_once(['\n', '\r']),
                [b'/', b'*', ..] if self.syntax.comments => self.rest[2..].split_once("*/"),
                _ => return,
            };
            self.rest = comment.map_or("", |(_, rest)| rest);
        }
    }

    /// Parses the key of a member, and the colon after it.
    pub(super) fn parse_key(&mut self) -> Option<Cow<'a, str>> {
        let mut bare_length = 0;
        if self.syntax.unquoted_keys {
            self.skip_whitespace();
            bare_length = self.rest.find(|c: char| c.is_ascii() && !c.is_ascii_alphanumeric() && !"_$@#*+-".contains(c))?;
        }
        let key = if bare_length > 0 { Cow::Borrowed(self.take(bare_length)?) } else { self.parse_string()? };
        self.consume(':').then_some(key)
    }

    fn take(&mut self, length: usize) -> Option<&'a str> {
        let (taken, rest) = self.rest.split_at_checked(length)?;
        self.rest = rest;
        Some(taken)
    }

    pub(super) fn parse_value(&mut self, depth: usize) -> Option<JsonValue<'a>> {
        if self.consume('[') {
            let mut items = Vec::new();
            while !self.consume(']') {
                (depth < MAX_DEPTH && (items.is_empty() || self.consume(','))).then_some(())?;
                items.push(descend(|| self.parse_value(depth + 1))?);
            }
            return Some(JsonValue::Array(items));
        }
        if self.consume('{') {
            let mut members = Vec::new();
            while !self.consume('}') {
                (depth < MAX_DEPTH && (members.is_empty() || self.consume(','))).then_some(())?;
                let key = self.parse_key()?;
                let start = self.rest;
                let Some(value) = descend(|| self.parse_value(depth + 1)) else {
                    self.damaged_member = Some((key, start.trim_start_matches(WHITESPACE)));
                    return None;
                };
                members.push((key, value));
            }
            return Some(JsonValue::Object(members));
        }
        if self.rest.starts_with(['"', '\'']) {
            return self.parse_string().map(JsonValue::String);
        }
        let is_number = !self.rest.starts_with(char::is_alphabetic);
        let length =
            self.rest.bytes().take_while(|byte| byte.is_ascii_alphanumeric() || (is_number && b"+-.".contains(byte))).count();
        match self.take(length)? {
            "null" => Some(JsonValue::Null),
            word @ ("true" | "false") => Some(JsonValue::Boolean(word == "true")),
            word if self.syntax.non_finite_numbers && NON_FINITE_NUMBERS.contains(&word) => {
                Some(JsonValue::Float(word, word.parse().ok()?))
            }
            word => parse_number(word, self.syntax),
        }
    }

    fn parse_string(&mut self) -> Option<Cow<'a, str>> {
        let quote = ['"', '\''].into_iter().find(|&quote| self.consume(quote))?;
        (quote == '"' || self.syntax.single_quotes).then_some(())?;
        let lowest = if self.syntax.control_characters { 0 } else { b' ' };
        let mut text = Cow::Borrowed("");
        loop {
            let length = self.rest.bytes().position(|byte| byte == quote as u8 || byte == b'\\' || byte < lowest);
            text += self.take(length.unwrap_or(self.rest.len()))?;
            if self.rest.starts_with("\\u") {
                self.parse_code_units(text.to_mut())?;
                continue;
            }
            let symbol = self.take(1)?;
            if symbol != "\\" {
                return symbol.starts_with(quote).then_some(text);
            }
            text += match self.take(self.rest.chars().next()?.len_utf8())? {
                "b" => "\u{8}",
                "f" => "\u{c}",
                "n" => "\n",
                "r" => "\r",
                "t" => "\t",
                literal if self.syntax.any_escape => literal,
                "'" if !self.syntax.single_quotes => return None,
                literal @ ("\"" | "'" | "\\" | "/") => literal,
                _ => return None,
            };
        }
    }

    /// Decodes a run of `\uXXXX` escapes. An unpaired surrogate becomes a question mark, as in Java.
    fn parse_code_units(&mut self, out: &mut String) -> Option<()> {
        let mut units = Vec::new();
        while self.rest.starts_with("\\u") {
            let digits = self.rest.get(2..6).filter(|digits| !digits.starts_with('+'))?;
            units.push(u16::from_str_radix(digits, 16).ok()?);
            self.take(6)?;
        }
        out.extend(char::decode_utf16(units).map(|decoded| decoded.unwrap_or('?')));
        Some(())
    }
}

fn parse_number(word: &str, syntax: JsonSyntax) -> Option<JsonValue<'_>> {
    let magnitude = word.strip_prefix('-').unwrap_or(word);
    let (whole, rest) = magnitude.split_at(magnitude.bytes().take_while(u8::is_ascii_digit).count());
    let has_bare_point = rest.strip_prefix('.').is_some_and(|fraction| !fraction.starts_with(|c: char| c.is_ascii_digit()));
    if whole.is_empty() || (whole.len() > 1 && whole.starts_with('0') && !syntax.leading_zeros) || has_bare_point {
        return None;
    }
    Some(if rest.is_empty() { JsonValue::Integer(word) } else { JsonValue::Float(word, word.parse().ok()?) })
}
