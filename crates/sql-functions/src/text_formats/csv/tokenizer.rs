//! CSV tokenizer with Spark's treatment of irregular quotes. A field is borrowed unless it has escapes.
//!
//! The escape character applies only inside quotes, and only to a quote or to itself. If text follows the closing quote, the
//! field keeps its quotes and ends at the next separator. A quote that is not closed takes the rest of the text.
//!
//! With a separator of several characters, Spark's parser has three more quirks: a field with a space and text after its
//! closing quote takes the rest of the line, the last field is not trimmed, and a quote at the end of that field is doubled.

use std::borrow::Cow;

/// The syntax of records. The quote and the escape are ASCII characters.
#[derive(Debug)]
pub(crate) struct CsvDialect {
    /// At least one character.
    pub(crate) separator: String,
    pub(crate) quote: u8,
    pub(crate) escape: u8,
    pub(crate) trims_start: bool,
    pub(crate) trims_end: bool,
    /// Whether a quote that text follows is a part of the value, which goes on to its closing quote.
    pub(crate) keeps_inner_quotes: bool,
    /// Whether the text has several records, so that a line break outside quotes ends one.
    pub(crate) is_multiline: bool,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Quoting {
    Bare,
    Quoted,
    /// The closing quote is missing, or something follows it.
    Irregular,
}

pub(crate) struct CsvField<'a> {
    pub(crate) text: Cow<'a, str>,
    pub(crate) quoting: Quoting,
}

impl CsvDialect {
    /// Replaces `fields` by those of the first record, and returns its length without the line break.
    pub(crate) fn split<'a>(&self, text: &'a str, fields: &mut Vec<CsvField<'a>>) -> usize {
        fields.clear();
        let bytes = text.as_bytes();
        let mut position = 0;
        loop {
            let start = if self.trims_start { self.skip_spaces(bytes, position) } else { position };
            let (field, end) = if bytes.get(start) == Some(&self.quote) {
                self.read_quoted(text, start)
            } else {
                let (value, end) = self.read_bare(text, start);
                let value = match end == text.len() && self.has_long_separator() {
                    true if start < end && bytes[end - 1] == self.quote => Cow::Owned([value, &text[end - 1..]].concat()),
                    true => Cow::Borrowed(&text[start..]),
                    false => Cow::Borrowed(value),
                };
                (CsvField { text: value, quoting: Quoting::Bare }, end)
            };
            fields.push(field);
            if bytes.get(end) != self.separator.as_bytes().first() {
                return end;
            }
            position = end + self.separator.len();
        }
    }

    fn has_long_separator(&self) -> bool {
        self.separator.chars().nth(1).is_some()
    }

    #[inline]
    fn ends_field(&self, bytes: &[u8], position: usize) -> bool {
        let separator = self.separator.as_bytes();
        match bytes.get(position) {
            None => true,
            Some(byte) if *byte == separator[0] => separator.len() == 1 || bytes[position..].starts_with(separator),
            Some(byte) => self.is_multiline && matches!(byte, b'\n' | b'\r'),
        }
    }

    fn skip_spaces(&self, bytes: &[u8], mut position: usize) -> usize {
        while !self.ends_field(bytes, position) && bytes[position] <= b' ' {
            position += 1;
        }
        position
    }

    #[inline]
    fn read_bare<'a>(&self, text: &'a str, start: usize) -> (&'a str, usize) {
        let bytes = text.as_bytes();
        let mut end = start;
        if !self.is_multiline {
            end += skip_words_without(self.separator.as_bytes()[0], &bytes[start..]);
        }
        while !self.ends_field(bytes, end) {
            end += 1;
        }
        let value = &text[start..end];
        (if self.trims_end { value.trim_end_matches(|c: char| c <= ' ') } else { value }, end)
    }

    fn read_quoted<'a>(&self, text: &'a str, opening: usize) -> (CsvField<'a>, usize) {
        let bytes = text.as_bytes();
        let mut value = Cow::Borrowed("");
        let mut position = opening + 1;
        while let Some(distance) = memchr::memchr2(self.quote, self.escape, &bytes[position..]) {
            let mark = position + distance;
            value += &text[position..mark];
            let next = bytes.get(mark + 1).copied();
            if bytes[mark] == self.escape && (next == Some(self.quote) || next == Some(self.escape)) {
                value += &text[mark + 1..mark + 2];
                position = mark + 2;
            } else if bytes[mark] != self.quote && next.is_none() {
                position = mark + 1;
            } else if bytes[mark] != self.quote || next == Some(self.quote) {
                // Only the last of a run of quotes can close the field.
                value += &text[mark..=mark];
                position = mark + 1;
            } else {
                let end = self.skip_spaces(bytes, mark + 1);
                if self.ends_field(bytes, end) {
                    let quoting = if end == mark + 1 { Quoting::Quoted } else { Quoting::Irregular };
                    return (CsvField { text: value, quoting }, end);
                }
                if self.keeps_inner_quotes {
                    value += &text[mark..end];
                    position = end;
                    continue;
                }
                let (tail, end) = if end > mark + 1 && self.has_long_separator() {
                    let line = text[mark..].lines().next().unwrap_or_default();
                    (line, mark + line.len())
                } else {
                    self.read_bare(text, mark)
                };
                let written = format!("{}{value}{tail}", char::from(self.quote));
                return (CsvField { text: written.into(), quoting: Quoting::Irregular }, end);
            }
        }
        // A quote at the very end stands for itself.
        value += if opening + 1 == text.len() { &text[opening..] } else { &text[position..] };
        (CsvField { text: value, quoting: Quoting::Irregular }, text.len())
    }
}

/// Returns the position of `byte`, or else the end of the last whole word. Most fields are too short for `memchr`.
#[inline]
fn skip_words_without(byte: u8, bytes: &[u8]) -> usize {
    const ONES: u64 = u64::MAX / 255;
    let (words, _) = bytes.as_chunks::<8>();
    for (index, word) in words.iter().enumerate() {
        let differences = u64::from_le_bytes(*word) ^ (ONES * u64::from(byte));
        let zeros = differences.wrapping_sub(ONES) & !differences & (ONES << 7);
        if zeros != 0 {
            return 8 * index + zeros.trailing_zeros() as usize / 8;
        }
    }
    8 * words.len()
}
