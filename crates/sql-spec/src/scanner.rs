//! A lexical scanner for SQL that is not parsed: scripts before they are split, and the queries of other databases.
//!
//! It knows only quotes, comments and parameters, and never fails. Everything else comes from a statement's syntax tree.

use std::ops::Range;

use sheaf_table_spec::SqlDialect;

/// The kind of a lexeme.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum LexemeKind {
    /// A keyword, a name without quotes, or digits.
    Word,
    /// A string or a quoted identifier.
    Quoted,
    /// `$name`, or `${name}` in Spark's dialect.
    Parameter,
    /// A comment, without the line break that ends it.
    Comment,
    /// Any other character.
    Symbol,
}

/// A piece of SQL other than white space.
#[derive(Debug, Clone)]
pub struct Lexeme<'a> {
    /// The kind.
    pub kind: LexemeKind,
    /// The text, with any quotes.
    pub text: &'a str,
    /// The bytes of the text.
    pub span: Range<usize>,
}

/// Returns the lexemes of `sql`.
pub fn scan(sql: &str, dialect: SqlDialect) -> impl Iterator<Item = Lexeme<'_>> {
    let mut rest = sql;
    let mut is_between_statements = true;
    std::iter::from_fn(move || {
        rest = rest.trim_start();
        let start = sql.len() - rest.len();
        // BigQuery's `#` starts a comment between statements. Elsewhere it is an operator.
        let (kind, length) = match rest.chars().next()? {
            '#' if is_between_statements => (LexemeKind::Comment, measure_line(rest)),
            first => measure_lexeme(rest, first, dialect == SqlDialect::Spark),
        };

        let text = &rest[..length];
        rest = &rest[length..];
        if kind != LexemeKind::Comment {
            is_between_statements = text == ";";
        }
        Some(Lexeme { kind, text, span: start..start + length })
    })
}

/// Returns the bytes of each statement of a script, without the comments and semicolons around it.
pub fn split_statements(script: &str, dialect: SqlDialect) -> Vec<Range<usize>> {
    let mut statements = Vec::new();
    let mut current: Option<Range<usize>> = None;
    for lexeme in scan(script, dialect).filter(|lexeme| lexeme.kind != LexemeKind::Comment) {
        if lexeme.text == ";" {
            statements.extend(current.take());
        } else {
            current.get_or_insert(lexeme.span.clone()).end = lexeme.span.end;
        }
    }
    statements.extend(current);
    statements
}

/// Returns the `$name` parameters in the query of another database.
pub fn list_foreign_parameters(sql: &str) -> impl Iterator<Item = Lexeme<'_>> {
    // A name such as `v$session` has no parameter.
    let continues_name = |lexeme: &Lexeme<'_>| sql[..lexeme.span.start].ends_with(is_letter);
    scan(sql, SqlDialect::Sheaf).filter(move |lexeme| lexeme.kind == LexemeKind::Parameter && !continues_name(lexeme))
}

fn is_letter(character: char) -> bool {
    character.is_alphanumeric() || character == '_'
}

/// Returns the kind and the length in bytes of the lexeme that `text` starts with.
fn measure_lexeme(text: &str, first: char, is_spark: bool) -> (LexemeKind, usize) {
    use LexemeKind as K;
    let word_end = |from: usize| text[from..].find(|c: char| !is_letter(c)).map_or(text.len(), |length| from + length);
    let end_of = |from: usize, closer: &str| text[from..].find(closer).map_or(text.len(), |length| from + length + closer.len());
    match text.as_bytes() {
        [b'-', b'-', ..] => (K::Comment, measure_line(text)),
        [b'/', b'*', ..] => (K::Comment, measure_comment(text.as_bytes())),
        [b'\'' | b'"', ..] if is_spark => (K::Quoted, measure_quoted(text, true)),
        [b'r' | b'R', b'\'' | b'"', ..] if is_spark => (K::Quoted, 1 + measure_quoted(&text[1..], false)),
        [b'e' | b'E', b'\'', ..] => (K::Quoted, 1 + measure_quoted(&text[1..], true)),
        [b'\'' | b'"' | b'`', ..] => (K::Quoted, measure_quoted(text, false)),
        [b'$', b'{', ..] if is_spark => (K::Parameter, end_of(2, "}")),
        // A string in dollar quotes, such as `$tag$…$tag$`.
        [b'$', ..] if text[word_end(1)..].starts_with('$') => (K::Quoted, end_of(word_end(1) + 1, &text[..=word_end(1)])),
        [b'$', ..] if word_end(1) > 1 => (K::Parameter, word_end(1)),
        _ if is_letter(first) => (K::Word, word_end(0)),
        _ => (K::Symbol, first.len_utf8()),
    }
}

fn measure_line(text: &str) -> usize {
    text.find('\n').unwrap_or(text.len())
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_script_is_split_outside_quotes_and_comments() {
        let script = "# it's;\nSELECT ';' /* /* ; */ ; */ AS a; ; -- ;\n #;\n SELECT 1 # 2";
        let statements: Vec<&str> = split_statements(script, SqlDialect::Sheaf).into_iter().map(|span| &script[span]).collect();
        assert_eq!(statements, ["SELECT ';' /* /* ; */ ; */ AS a", "SELECT 1 # 2"]);
    }

    #[test]
    fn parameters_are_found_outside_quotes_comments_and_names() {
        let sql = "SELECT '$a', \"$b\", $c -- $d\n/* $e */ FROM v$session WHERE x < $f_1 AND $$ $g $$";
        let parameters: Vec<&str> = list_foreign_parameters(sql).map(|parameter| parameter.text).collect();
        assert_eq!(parameters, ["$c", "$f_1"]);
    }
}
