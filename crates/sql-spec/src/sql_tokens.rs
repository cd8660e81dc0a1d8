//! A lexer for both SQL dialects, which finds parameters and model calls without parsing the query.
//!
//! It never fails. The SQL parser reports malformed text later.

use std::ops::Range;

use sheaf_table_spec::SqlDialect;
pub use sheaf_table_spec::sql_dialect::SESSION_HINT;

use crate::SqlQuery;

/// The kind of a token.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum TokenKind {
    /// A keyword, a name without quotes, or digits.
    Word,
    /// A quoted identifier.
    QuotedName,
    /// A string literal.
    Text,
    /// `$name`, or `${name}` in Spark's dialect.
    Parameter,
    /// Any other character.
    Symbol,
}

struct SqlToken {
    kind: TokenKind,
    bytes: Range<usize>,
    /// For an opening bracket, the index of the token that closes it.
    closer: Option<usize>,
}

/// The tokens of a query, without comments. Methods accept indexes beyond the last token.
pub struct SqlTokens<'a> {
    /// The text of the query.
    pub sql: &'a str,
    /// The dialect of the query.
    pub dialect: SqlDialect,
    tokens: Vec<SqlToken>,
}

impl<'a> SqlTokens<'a> {
    /// Splits a query into tokens.
    pub fn new(query: &'a SqlQuery) -> Self {
        let sql = query.text();
        let dialect = query.dialect();
        let (mut tokens, mut openers) = (Vec::<SqlToken>::new(), Vec::new());
        let mut start = 0;
        while let Some(first) = sql[start..].chars().next() {
            // BigQuery's `#` starts a comment between statements. Elsewhere it is an operator.
            if first == '#' && tokens.last().is_none_or(|last| &sql[last.bytes.clone()] == ";") {
                start = sql[start..].find('\n').map_or(sql.len(), |length| start + length);
                continue;
            }
            let (kind, length) = scan(&sql[start..], first, dialect == SqlDialect::Spark);
            let index = tokens.len();
            if matches!(first, '(' | '[' | '{') {
                openers.push(index);
            } else if matches!(first, ')' | ']' | '}')
                && let Some(opener) = openers.pop()
            {
                tokens[opener].closer = Some(index);
            }
            tokens.extend(kind.map(|kind| SqlToken { kind, bytes: start..start + length, closer: None }));
            start += length;
        }
        Self { sql, dialect, tokens }
    }

    /// Returns the number of tokens.
    pub fn count(&self) -> usize {
        self.tokens.len()
    }

    /// Returns the kind of the token at `index`.
    pub fn kind(&self, index: usize) -> Option<TokenKind> {
        Some(self.tokens.get(index)?.kind)
    }

    /// Returns the index of the bracket that closes the one at `index`.
    pub fn closer(&self, index: usize) -> Option<usize> {
        self.tokens.get(index)?.closer
    }

    /// Returns the bytes from the first token of a range to its last.
    pub fn bytes(&self, range: Range<usize>) -> Range<usize> {
        let tokens = self.tokens.get(range).unwrap_or_default();
        tokens.first().zip(tokens.last()).map_or(0..0, |(first, last)| first.bytes.start..last.bytes.end)
    }

    /// Returns the text from the first token of a range to its last.
    pub fn text(&self, range: Range<usize>) -> &'a str {
        &self.sql[self.bytes(range)]
    }

    /// Returns each [`SESSION_HINT`] before the token at `index`, and before its statement. SQL that is cut
    /// out at this token must start with them.
    pub fn session_hint(&self, index: usize) -> String {
        let first = (0..index).rfind(|at| self.matches(*at, ";")).map_or(0, |at| at + 1);
        std::iter::once(first).chain((index > first).then_some(index)).flat_map(|at| self.list_hints(at)).collect()
    }

    /// Appends to the time of an `AS OF` clause the zone that the hints give to the token at `index`, unless it is UTC.
    pub fn qualify_time(&self, index: usize, time: &str) -> String {
        let mut zone: Option<&str> = None;
        let mut at = 0;
        while at <= index {
            let settings = self.list_hints(at).into_iter().flat_map(|hint| hint.split(['(', ',', ')']));
            for (_, name) in settings.filter_map(|setting| setting.split_once('=')).filter(|(key, _)| key.trim() == "time_zone") {
                zone = Some(name.trim().trim_matches('\''));
            }
            // A hint ends with its statement, or with its parentheses.
            zone = zone.filter(|_| !self.matches(at, ";"));
            at = self.closer(at).filter(|closer| *closer < index).unwrap_or(at) + 1;
        }
        zone.filter(|name| *name != "UTC").map_or_else(|| time.to_owned(), |name| format!("{time}[{name}]"))
    }

    /// Returns the `SESSION` hints directly before a token, without those inside other comments.
    fn list_hints(&self, index: usize) -> Vec<&'a str> {
        let mut hints = Vec::new();
        let token = self.tokens.get(index).filter(|_| self.dialect == SqlDialect::Spark);
        let mut rest = token.map_or("", |token| &self.sql[self.bytes(0..index).end..token.bytes.start]);
        while let Some(first) = rest.chars().next() {
            let length = if first == '#' { rest.find('\n').unwrap_or(rest.len()) } else { scan(rest, first, true).1 };
            hints.extend(rest.starts_with(SESSION_HINT).then_some(&rest[..length]));
            rest = &rest[length..];
        }
        hints
    }

    /// Returns whether the tokens from `index` on are `words`, which are separated by spaces. Case is ignored.
    pub fn matches(&self, index: usize, words: &str) -> bool {
        (index..).zip(words.split(' ')).all(|(index, word)| self.text(index..index + 1).eq_ignore_ascii_case(word))
    }

    /// Returns a token without its quotes, or the name of a parameter.
    pub fn value(&self, index: usize) -> String {
        let text = self.text(index..index + 1);
        if self.kind(index) == Some(TokenKind::Parameter) {
            return text.trim_matches(['$', '{', '}']).to_owned();
        }
        let unquote = |quote: &str| Some(text.strip_prefix(quote)?.strip_suffix(quote)?.replace(&quote.repeat(2), quote));
        ["'", "\"", "`"].into_iter().find_map(unquote).unwrap_or_else(|| text.to_owned())
    }

    /// Returns the identifier at `index`.
    pub fn name(&self, index: usize) -> Option<String> {
        let is_number = self.text(index..index + 1).starts_with(|c: char| c.is_ascii_digit());
        (matches!(self.kind(index)?, TokenKind::Word | TokenKind::QuotedName) && !is_number).then(|| self.value(index))
    }

    /// Returns the comma-separated items in the brackets that open at `opener`, or `None` if they are not closed.
    pub fn split_list(&self, opener: usize) -> Option<Vec<Range<usize>>> {
        let (end, mut items) = (self.closer(opener)?, Vec::new());
        let (mut start, mut index) = (opener + 1, opener + 1);
        while index < end {
            if self.matches(index, ",") {
                items.push(start..index);
                start = index + 1;
            }
            index = self.closer(index).unwrap_or(index) + 1;
        }
        items.extend((start < end).then_some(start..end));
        Some(items)
    }

    /// Returns the names of the `$name` parameters.
    pub fn list_parameters(&self) -> Vec<String> {
        (0..self.count()).filter(|index| self.kind(*index) == Some(TokenKind::Parameter)).map(|index| self.value(index)).collect()
    }
}

/// Returns the kind and the length in bytes of the token that `text` starts with. Spaces and comments have no kind.
fn scan(text: &str, first: char, is_spark: bool) -> (Option<TokenKind>, usize) {
    let is_letter = |c: char| c.is_alphanumeric() || c == '_';
    let word_end = |from: usize| text[from..].find(|c: char| !is_letter(c)).map_or(text.len(), |length| from + length);
    let end_of = |from: usize, closer: &str| text[from..].find(closer).map_or(text.len(), |length| from + length + closer.len());
    let (kind, length) = match text.as_bytes() {
        [b'-', b'-', ..] => return (None, end_of(2, "\n")),
        [b'/', b'*', ..] => return (None, measure_comment(text.as_bytes())),
        _ if first.is_whitespace() => return (None, first.len_utf8()),
        [b'\'' | b'"', ..] if is_spark => (TokenKind::Text, measure_quoted(text, true)),
        [b'r' | b'R', b'\'' | b'"', ..] if is_spark => (TokenKind::Text, 1 + measure_quoted(&text[1..], false)),
        [b'e' | b'E', b'\'', ..] => (TokenKind::Text, 1 + measure_quoted(&text[1..], true)),
        [b'\'', ..] => (TokenKind::Text, measure_quoted(text, false)),
        [b'"' | b'`', ..] => (TokenKind::QuotedName, measure_quoted(text, false)),
        [b'$', b'{', ..] if is_spark => (TokenKind::Parameter, end_of(2, "}")),
        // A string in dollar quotes, such as `$tag$…$tag$`.
        [b'$', ..] if text[word_end(1)..].starts_with('$') => (TokenKind::Text, end_of(word_end(1) + 1, &text[..=word_end(1)])),
        [b'$', ..] if word_end(1) > 1 => (TokenKind::Parameter, word_end(1)),
        _ if is_letter(first) => (TokenKind::Word, word_end(0)),
        _ => (TokenKind::Symbol, first.len_utf8()),
    };
    (Some(kind), length)
}

/// Returns the length of the quoted text at the start. A doubled quote does not end it.
fn measure_quoted(text: &str, has_escapes: bool) -> usize {
    let (bytes, mut index) = (text.as_bytes(), 1);
    while index < bytes.len() {
        let is_quote = bytes[index] == bytes[0];
        if is_quote && bytes.get(index + 1) != Some(&bytes[0]) {
            return index + 1;
        }
        index += if is_quote || (has_escapes && bytes[index] == b'\\') { 2 } else { 1 };
    }
    bytes.len()
}

/// Returns the length of the block comment at the start. Comments nest.
fn measure_comment(bytes: &[u8]) -> usize {
    let (mut depth, mut index) = (1, 2);
    while depth > 0 && index < bytes.len() {
        (depth, index) = match &bytes[index..] {
            [b'/', b'*', ..] => (depth + 1, index + 2),
            [b'*', b'/', ..] => (depth - 1, index + 2),
            _ => (depth, index + 1),
        };
    }
    index
}
