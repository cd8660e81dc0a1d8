//! SIMD field splitting: finds the fields and records of delimited text, 64 bytes at a time.
//!
//! As in simdjson, the prefix XOR of a bit mask of the quotes marks the bytes inside quoted fields. That is correct only for
//! *regular* text: valid UTF-8 with RFC 4180 quoting, records of equal width, and no escape character or comment. The index
//! rejects any other text.

use sheaf_table_spec::CsvOptions;

use super::byte_masks::equal_mask;
use super::field_decoder::is_blank;

/// The number of bytes that are classified at once.
const BLOCK_BYTES: usize = 64;

/// The text needs the general decoder.
pub(super) struct IrregularText;

/// The positions of the fields of all complete records in a window of text.
#[derive(Default)]
pub(super) struct FieldIndex {
    /// The offset 0, followed by the offset after each separator. A field ends one byte before the next one starts. Stale
    /// entries follow the last field.
    pub(super) field_starts: Vec<u32>,
    /// The index in `field_starts` of each record's first field. Empty and [blank](is_blank) lines are not records.
    pub(super) records: Vec<u32>,
    /// The offset after the last line break outside quotes.
    pub(super) complete_bytes: usize,
    /// The quote character, if it occurs in the text.
    pub(super) quote: Option<u8>,
    /// Whether a quoted field contains a literal quote.
    pub(super) has_doubled_quotes: bool,
}

impl FieldIndex {
    /// Indexes text that begins at the start of a record, and is shorter than 4 GiB.
    pub(super) fn rebuild(&mut self, text: &[u8], columns: usize, options: &CsvOptions) -> Result<(), IrregularText> {
        let delimiter = options.delimiter.map_or(b',', |delimiter| delimiter as u8);
        let quote = options.quote.map_or(b'"', |quote| quote as u8);
        let comment = options.comment.map(|comment| comment as u8);
        let is_supported = |byte: u8| byte.is_ascii() && !matches!(byte, 0 | b'\n' | b'\r');
        let occurs = |byte: u8| memchr::memchr(byte, text).is_some();
        let has_escapes = options.escape.is_some_and(|escape| occurs(escape as u8));
        if delimiter == quote || !is_supported(delimiter) || !is_supported(quote) || has_escapes {
            return Err(IrregularText);
        }
        let has_quotes = occurs(quote);
        self.records.clear();
        if self.field_starts.is_empty() {
            self.field_starts = vec![0; text.len() / 8 + 2 * BLOCK_BYTES];
        }
        let mut starts = &mut self.field_starts[..];
        let (blocks, tail) = text.as_chunks::<BLOCK_BYTES>();
        let mut last_block = [0; BLOCK_BYTES];
        last_block[..tail.len()].copy_from_slice(tail);
        let mut quoting = QuotingState { follows_separator: 1, ..QuotingState::default() };
        // The number of fields that have ended, and the first field of the current record.
        let (mut fields, mut first_field) = (0, 0);
        for index in 0..=blocks.len() {
            let (block, valid) = blocks.get(index).map_or((&last_block, (1 << tail.len()) - 1), |block| (block, u64::MAX));
            let mut line_breaks = equal_mask(block, b'\n') | equal_mask(block, b'\r');
            let mut separators = line_breaks | equal_mask(block, delimiter);
            if has_quotes {
                separators = quoting.unquoted_separators(equal_mask(block, quote), separators, valid)?;
                line_breaks &= separators;
            }
            // Room for a field at every byte would take longer to clear than a small file takes to index.
            if starts.len() <= fields + BLOCK_BYTES {
                self.field_starts.extend_from_within(..);
                starts = &mut self.field_starts[..];
            }
            write_positions(&mut starts[fields + 1..], separators, (index * BLOCK_BYTES + 1) as u32);
            while line_breaks != 0 {
                // The mask selects the bits up to and including the first remaining line break.
                let next_field = fields + (separators & (line_breaks ^ (line_breaks - 1))).count_ones() as usize;
                let line = starts[first_field] as usize..starts[next_field] as usize - 1;
                if next_field - first_field != columns {
                    if !is_blank(&text[line], delimiter) {
                        return Err(IrregularText);
                    }
                } else if !line.is_empty() {
                    if Some(text[line.start]) == comment {
                        return Err(IrregularText);
                    }
                    self.records.push(first_field as u32);
                }
                first_field = next_field;
                line_breaks &= line_breaks - 1;
            }
            fields += separators.count_ones() as usize;
        }
        self.complete_bytes = starts[first_field] as usize;
        (self.quote, self.has_doubled_quotes) = (has_quotes.then_some(quote), quoting.has_doubled_quotes);
        let complete = &text[..self.complete_bytes];
        if complete.is_ascii() || std::str::from_utf8(complete).is_ok() { Ok(()) } else { Err(IrregularText) }
    }
}

/// Writes `base` plus the position of each set bit. It writes eight entries at a time, so that the loop is predictable.
#[inline(always)]
fn write_positions(output: &mut [u32], mut mask: u64, base: u32) {
    for group in output.as_chunks_mut::<8>().0 {
        for position in group {
            *position = base + mask.trailing_zeros();
            mask &= mask.wrapping_sub(1);
        }
        if mask == 0 {
            break;
        }
    }
}

/// The quoting state between two blocks. Each integer is 0 or 1.
#[derive(Default)]
struct QuotingState {
    in_quotes: u64,
    follows_separator: u64,
    follows_closing_quote: u64,
    has_doubled_quotes: bool,
}

impl QuotingState {
    /// Returns the separators of the next block that are outside quotes. `valid` marks the bytes that belong to the text.
    #[inline(always)]
    fn unquoted_separators(&mut self, quotes: u64, separators: u64, valid: u64) -> Result<u64, IrregularText> {
        let quoted =
            [1, 2, 4, 8, 16, 32].iter().fold(quotes, |mask, shift| mask ^ (mask << shift)) ^ self.in_quotes.wrapping_neg();
        let (opening, closing, separators) = (quotes & quoted, quotes & !quoted, separators & !quoted);
        let after_separator = separators << 1 | self.follows_separator;
        let after_closing = closing << 1 | self.follows_closing_quote;
        (self.in_quotes, self.follows_separator, self.follows_closing_quote) = (quoted >> 63, separators >> 63, closing >> 63);
        // A doubled quote closes the field and opens it again. Any other quote must be at an end of its field.
        self.has_doubled_quotes |= opening & after_closing != 0;
        let misplaced = (opening & !(after_separator | after_closing)) | (after_closing & !(separators | opening));
        if misplaced & valid == 0 { Ok(separators) } else { Err(IrregularText) }
    }
}
