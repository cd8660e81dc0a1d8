//! Quote normalization: rewrites a CSV file with the quotes of RFC 4180 as it is read, so that the files of one table may
//! have different styles.

use sheaf_data_storage::read_transform::QuoteRewrite;

#[derive(Clone, Copy)]
enum RewriteState {
    RecordStart,
    FieldStart,
    Unquoted,
    Comment,
    Quoted,
    AfterBackslash,
    AfterQuote,
}

/// Rewrites the chunks of one text.
pub(super) struct QuoteRewriter {
    dialect: QuoteRewrite,
    state: RewriteState,
    has_started: bool,
    /// The number of spaces that are held back, because they may turn out to surround a quoted field.
    spaces: usize,
}

impl QuoteRewriter {
    pub(super) fn new(dialect: QuoteRewrite) -> Self {
        Self { dialect, state: RewriteState::RecordStart, has_started: false, spaces: 0 }
    }

    /// Returns the rewritten text of the next chunk.
    pub(super) fn rewrite(&mut self, mut chunk: &[u8]) -> Vec<u8> {
        if !chunk.is_empty() && !std::mem::replace(&mut self.has_started, true) {
            chunk = chunk.strip_prefix(super::BOM).unwrap_or(chunk);
        }
        let mut output = Vec::with_capacity(chunk.len());
        for &byte in chunk {
            self.state = self.push(byte, &mut output);
        }
        output
    }

    /// Appends what was held back at the end of the text.
    pub(super) fn finish(&self, output: &mut Vec<u8>) {
        match self.state {
            RewriteState::AfterBackslash => output.push(b'\\'),
            RewriteState::FieldStart => output.resize(output.len() + self.spaces, b' '),
            _ => {}
        }
    }

    /// Appends the output for one byte, and returns the next state.
    fn push(&mut self, byte: u8, output: &mut Vec<u8>) -> RewriteState {
        use RewriteState::{AfterBackslash, AfterQuote, Comment, FieldStart, Quoted, RecordStart, Unquoted};
        let QuoteRewrite { style, delimiter, quote, comment } = self.dialect;
        let next = match self.state {
            Comment if byte == b'\n' => RecordStart,
            Comment => Comment,
            Quoted if byte == quote => AfterQuote,
            Quoted if byte == b'\\' && style.backslash_escapes => return AfterBackslash,
            Quoted => Quoted,
            AfterBackslash => {
                // As in Spark, a backslash escapes only a quote or another backslash.
                output.extend((byte != b'\\').then_some(if byte == quote { quote } else { b'\\' }));
                Quoted
            }
            RecordStart if Some(byte) == comment => Comment,
            _ if byte == delimiter => FieldStart,
            _ if matches!(byte, b'\n' | b'\r') => RecordStart,
            RecordStart | FieldStart | AfterQuote if byte == b' ' && style.padded => {
                self.spaces += 1;
                return if matches!(self.state, AfterQuote) { AfterQuote } else { FieldStart };
            }
            RecordStart | FieldStart | AfterQuote if byte == quote => Quoted,
            _ => Unquoted,
        };
        let spaces = std::mem::take(&mut self.spaces);
        if spaces > 0 && !matches!((self.state, next), (FieldStart, Quoted) | (AfterQuote, FieldStart | RecordStart)) {
            output.resize(output.len() + spaces, b' ');
        }
        output.push(byte);
        next
    }
}
