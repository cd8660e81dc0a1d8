//! Quote scanning: follows the quoting state of delimited text as arrow-csv does, without splitting it into fields.
//!
//! The scanner finds the line breaks that end records. It also records every quote that RFC 4180 does not allow, because
//! arrow-csv accepts any text, and merges the rows that follow a quote that is never closed.

use serde::{Deserialize, Serialize};
use sheaf_data_storage::read_transform::QuoteStyle;
use sheaf_table_spec::CsvOptions;

/// The maximum number of bytes of a field that a message shows.
const MAX_EXCERPT_BYTES: usize = 40;

/// The result of scanning a text. It does not depend on how the text is divided into chunks.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub(super) struct QuoteEvidence {
    /// The number of quotes that neither begin nor end a field.
    pub(super) misplaced_quotes: u64,
    /// The start of the first field that spans lines and does not end with its closing quote.
    pub(super) unterminated_field: Option<String>,
    /// The start of the first field of one line that does not end with its closing quote.
    pub(super) malformed_field: Option<String>,
    /// Whether a field begins with spaces and then a quote.
    pub(super) has_padded_quotes: bool,
    /// Whether a quoted field contains `""`.
    pub(super) has_doubled_quotes: bool,
    /// Whether a quoted field contains `\"`.
    pub(super) has_escaped_quotes: bool,
    /// Whether a quoted field contains `\\`.
    pub(super) has_doubled_backslashes: bool,
    /// Whether a quoted field contains any other backslash.
    pub(super) has_lone_backslashes: bool,
    /// The number of empty lines outside quotes, if they are counted.
    pub(super) empty_lines: u64,
}

impl QuoteEvidence {
    /// Appends the evidence of the text that follows.
    pub(super) fn merge(&mut self, next: Self) {
        self.misplaced_quotes += next.misplaced_quotes;
        self.unterminated_field = self.unterminated_field.take().or(next.unterminated_field);
        self.malformed_field = self.malformed_field.take().or(next.malformed_field);
        self.has_padded_quotes |= next.has_padded_quotes;
        self.has_doubled_quotes |= next.has_doubled_quotes;
        self.has_escaped_quotes |= next.has_escaped_quotes;
        self.has_doubled_backslashes |= next.has_doubled_backslashes;
        self.has_lone_backslashes |= next.has_lone_backslashes;
        self.empty_lines += next.empty_lines;
    }

    /// Returns a measure of how badly the text fits the dialect of the scan.
    pub(super) fn irregularity(&self) -> (bool, u64) {
        (self.unterminated_field.is_some(), self.misplaced_quotes)
    }

    /// Fails if reading the text would merge rows.
    pub(super) fn check_terminated(&self) -> Result<(), String> {
        let Some(text) = &self.unterminated_field else { return Ok(()) };
        Err(format!(
            "unterminated quoted field starting with `{text}`; it would include the rows that follow; add the closing quote"
        ))
    }
}

/// Checks that every field of an RFC 4180 text that spans lines ends with a closing quote.
pub fn check_quotes(text: &[u8], delimiter: u8) -> Result<(), String> {
    let mut scanner = QuoteScanner::new(&CsvOptions { delimiter: Some(delimiter.into()), ..CsvOptions::default() });
    scanner.scan(text.strip_prefix(super::BOM).unwrap_or(text));
    scanner.finish();
    scanner.evidence.check_terminated()
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum ScanState {
    Unquoted,
    Comment,
    Quoted,
    /// After a backslash or the escape character in a quoted field.
    AfterBackslash,
    /// After a quote in a quoted field. The next byte determines whether the field ends.
    AfterQuote,
    /// In the blanks after a closing quote.
    AfterField,
}

/// Tracks the quoting state across the chunks of a text.
pub(super) struct QuoteScanner {
    quote: u8,
    delimiter: u8,
    escape: Option<u8>,
    comment: Option<u8>,
    /// Whether a quoted field may begin after spaces.
    allows_padding: bool,
    counts_empty_lines: bool,
    state: ScanState,
    /// The last byte of the earlier chunks, and the last one that is not a space.
    previous_byte: u8,
    previous_non_space: u8,
    /// The offset at which the current quoted field began, or 0 if that was in an earlier chunk.
    field_start: usize,
    /// The first bytes that the current quoted field had in earlier chunks.
    field_prefix: Vec<u8>,
    /// Whether the current quoted field had a line break in an earlier chunk.
    spans_lines: bool,
    pub(super) evidence: QuoteEvidence,
}

impl QuoteScanner {
    pub(super) fn new(options: &CsvOptions) -> Self {
        let quote = options.quote.map_or(b'"', |quote| quote as u8);
        Self {
            quote,
            delimiter: options.delimiter.map_or(b',', |delimiter| delimiter as u8),
            escape: options.escape.map(|escape| escape as u8).filter(|escape| *escape != quote),
            comment: options.comment.map(|comment| comment as u8),
            allows_padding: false,
            counts_empty_lines: false,
            state: ScanState::Unquoted,
            previous_byte: b'\n',
            previous_non_space: b'\n',
            field_start: 0,
            field_prefix: Vec::new(),
            spans_lines: false,
            evidence: QuoteEvidence::default(),
        }
    }

    pub(super) fn with_style(self, style: QuoteStyle) -> Self {
        Self { escape: style.backslash_escapes.then_some(b'\\').or(self.escape), allows_padding: style.padded, ..self }
    }

    pub(super) fn with_empty_line_count(self, counts_empty_lines: bool) -> Self {
        Self { counts_empty_lines, ..self }
    }

    /// Makes the scanner assume that the text begins inside a quoted field.
    pub(super) fn starting_in_quotes(self) -> Self {
        Self { state: ScanState::Quoted, ..self }
    }

    /// Scans the next chunk, and returns the offset of its last line break that ends a record.
    pub(super) fn scan(&mut self, chunk: &[u8]) -> Option<usize> {
        let backslash = self.escape.unwrap_or(b'\\');
        let mut record_end = None;
        let mut position = 0;
        while let Some(&byte) = chunk.get(position) {
            let rest = &chunk[position..];
            let (state, consumed) = match self.state {
                ScanState::Unquoted => {
                    let length = memchr::memchr2(self.quote, self.comment.unwrap_or(self.quote), rest);
                    let unquoted = &rest[..length.unwrap_or(rest.len())];
                    record_end = memchr::memrchr(b'\n', unquoted).map(|offset| position + offset).or(record_end);
                    if self.counts_empty_lines {
                        let breaks = memchr::memchr2_iter(b'\n', b'\r', unquoted);
                        let count = breaks.filter(|offset| self.byte_before(chunk, position + offset) == b'\n').count();
                        self.evidence.empty_lines += count as u64;
                    }
                    let Some(length) = length else { break };
                    (self.begin_field_or_comment(chunk, position + length), length + 1)
                }
                ScanState::Comment => {
                    let Some(length) = memchr::memchr(b'\n', rest) else { break };
                    (ScanState::Unquoted, length)
                }
                ScanState::Quoted => {
                    let Some(length) = memchr::memchr2(self.quote, backslash, rest) else { break };
                    (if rest[length] == self.quote { ScanState::AfterQuote } else { ScanState::AfterBackslash }, length + 1)
                }
                ScanState::AfterBackslash if byte == self.quote => {
                    self.evidence.has_escaped_quotes = true;
                    (ScanState::Quoted, usize::from(self.escape.is_some()))
                }
                ScanState::AfterBackslash => {
                    self.evidence.has_doubled_backslashes |= byte == backslash;
                    self.evidence.has_lone_backslashes |= byte != backslash;
                    (ScanState::Quoted, 1)
                }
                ScanState::AfterQuote if byte == self.quote => {
                    self.evidence.has_doubled_quotes = true;
                    (ScanState::Quoted, 1)
                }
                ScanState::AfterQuote | ScanState::AfterField => match byte {
                    _ if self.is_field_boundary(byte) => (ScanState::Unquoted, 0),
                    b' ' | b'\t' => (ScanState::AfterField, 1),
                    _ => {
                        self.record_unclosed_field(&chunk[..position]);
                        (ScanState::Unquoted, 0)
                    }
                },
            };
            self.state = state;
            position += consumed;
        }

        if !matches!(self.state, ScanState::Unquoted | ScanState::Comment) {
            self.save_field(chunk);
        }
        self.previous_byte = self.byte_before(chunk, chunk.len());
        self.previous_non_space = self.non_space_before(chunk, chunk.len());
        record_end
    }

    /// Returns whether the text so far ends with a record, or is empty.
    pub(super) fn is_at_record_start(&self) -> bool {
        self.state == ScanState::Unquoted && matches!(self.previous_byte, b'\n' | b'\r')
    }

    /// Marks the end of the text.
    pub(super) fn finish(&mut self) {
        if matches!(self.state, ScanState::Quoted | ScanState::AfterBackslash) {
            self.record_unclosed_field(&[]);
        }
    }

    fn is_field_boundary(&self, byte: u8) -> bool {
        byte == self.delimiter || matches!(byte, b'\n' | b'\r')
    }

    fn byte_before(&self, chunk: &[u8], offset: usize) -> u8 {
        chunk[..offset].last().copied().unwrap_or(self.previous_byte)
    }

    fn non_space_before(&self, chunk: &[u8], offset: usize) -> u8 {
        chunk[..offset].iter().copied().rfind(|byte| *byte != b' ').unwrap_or(self.previous_non_space)
    }

    /// Returns the state after a quote or comment character that is outside quotes.
    fn begin_field_or_comment(&mut self, chunk: &[u8], offset: usize) -> ScanState {
        let previous = self.byte_before(chunk, offset);
        if chunk[offset] != self.quote {
            return if matches!(previous, b'\n' | b'\r') { ScanState::Comment } else { ScanState::Unquoted };
        }
        if !self.is_field_boundary(previous) {
            let is_padded = self.is_field_boundary(self.non_space_before(chunk, offset));
            self.evidence.has_padded_quotes |= is_padded;
            if !(is_padded && self.allows_padding) {
                self.evidence.misplaced_quotes += 1;
                return ScanState::Unquoted;
            }
        }
        self.field_start = offset + 1;
        self.field_prefix.clear();
        self.spans_lines = false;
        ScanState::Quoted
    }

    /// Keeps what a message needs of the quoted field with which `text`, the start of the current chunk, ends.
    fn save_field(&mut self, text: &[u8]) {
        let content = &text[std::mem::take(&mut self.field_start)..];
        self.spans_lines = self.spans_lines || memchr::memchr2(b'\n', b'\r', content).is_some();
        let room = MAX_EXCERPT_BYTES - self.field_prefix.len();
        self.field_prefix.extend(content.iter().take(room));
    }

    fn record_unclosed_field(&mut self, text: &[u8]) {
        self.save_field(text);
        self.evidence.misplaced_quotes += 1;
        let line = self.field_prefix.split(|byte| matches!(byte, b'\n' | b'\r')).next().unwrap_or_default();
        let example = if self.spans_lines { &mut self.evidence.unterminated_field } else { &mut self.evidence.malformed_field };
        example.get_or_insert_with(|| String::from_utf8_lossy(line).into_owned());
    }
}

#[cfg(test)]
mod tests {
    use sheaf_numeric::philox::RandomStream;

    use super::*;

    #[test]
    fn record_ends_match_the_csv_crate_for_any_chunk_boundary() {
        for seed in 0..400 {
            let stream = RandomStream::new(seed, "quotes", 0, 0);
            let text: Vec<u8> = (0..24).map(|index| b"a,,\"\"\"\\ #\n\n\r"[stream.bits(index) as usize % 12]).collect();
            let escape = (seed % 2 == 0).then_some('\\');
            let options = CsvOptions { escape, comment: (seed % 3 == 0).then_some('#'), ..CsvOptions::default() };
            let scan = |cut: usize| {
                let mut scanner = QuoteScanner::new(&options).with_empty_line_count(true);
                let first = scanner.scan(&text[..cut]);
                let end = scanner.scan(&text[cut..]).map(|end| cut + end).or(first);
                scanner.finish();
                (end, scanner.evidence)
            };
            // A line break ends a record if a word after it is a record of its own.
            let ends_record = |end: &usize| {
                let probe = [&text[..=*end], b"probe\n"].concat();
                let mut builder = csv::ReaderBuilder::new();
                builder
                    .has_headers(false)
                    .flexible(true)
                    .escape(escape.map(|c| c as u8))
                    .comment(options.comment.map(|c| c as u8));
                let last = builder.from_reader(&probe[..]).into_byte_records().flatten().last();
                last.is_some_and(|record| record.as_slice() == b"probe")
            };
            let expected = (memchr::memrchr_iter(b'\n', &text).find(ends_record), scan(0).1);
            for cut in 0..=text.len() {
                assert_eq!(scan(cut), expected, "{} cut at {cut}", text.escape_ascii());
            }
        }
    }
}
