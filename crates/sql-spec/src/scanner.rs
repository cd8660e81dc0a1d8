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
    /// Any other character, or a comment that is not closed. That belongs to a statement, so that a parser rejects it.
    Symbol,
}

/// A piece of SQL other than white space.
#[derive(Debug, Clone)]
pub struct SqlLexeme<'a> {
    /// The kind.
    pub kind: LexemeKind,
    /// The text, with any quotes.
    pub text: &'a str,
    /// The bytes of the text.
    pub span: Range<usize>,
}

/// Returns the lexemes of `sql`.
pub fn scan(sql: &str, dialect: SqlDialect) -> impl Iterator<Item = SqlLexeme<'_>> {
    let mut rest = sql;
    let mut is_between_statements = true;
    std::iter::from_fn(move || {
        rest = rest.trim_start();
        let start = sql.len() - rest.len();
        // BigQuery's `#` starts a comment between statements. Elsewhere it is an operator.
        let (kind, length) = match rest.chars().next()? {
            '#' if is_between_statements => (LexemeKind::Comment, measure_line(rest)),
            first => measure_lexeme(rest, first, dialect),
        };

        let text = &rest[..length];
        rest = &rest[length..];
        if kind != LexemeKind::Comment {
            is_between_statements = text == ";";
        }
        Some(SqlLexeme { kind, text, span: start..start + length })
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
pub fn list_foreign_parameters(sql: &str) -> impl Iterator<Item = SqlLexeme<'_>> {
    // A name such as `v$session` has no parameter.
    let continues_name = |lexeme: &SqlLexeme<'_>| sql[..lexeme.span.start].ends_with(is_letter);
    scan(sql, SqlDialect::Sheaf).filter(move |lexeme| lexeme.kind == LexemeKind::Parameter && !continues_name(lexeme))
}

fn is_letter(character: char) -> bool {
    character.is_alphanumeric() || character == '_'
}

/// Returns the kind and the length in bytes of the lexeme that `text` starts with.
fn measure_lexeme(text: &str, first: char, dialect: SqlDialect) -> (LexemeKind, usize) {
    use LexemeKind as K;
    let is_spark = dialect == SqlDialect::Spark;
    let word_end = |from: usize| text[from..].find(|c: char| !is_letter(c)).map_or(text.len(), |length| from + length);
    let end_of = |from: usize, closer: &str| text[from..].find(closer).map_or(text.len(), |length| from + length + closer.len());
    match text.as_bytes() {
        [b'-', b'-', ..] | [b'/', b'*', ..] => {
            measure_comment(text, dialect).map_or((K::Symbol, text.len()), |length| (K::Comment, length))
        }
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
    text.find(['\n', '\r']).unwrap_or(text.len())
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

/// Returns the length of the comment that starts with `--` or `/*`, or `None` if it is not closed.
///
/// Block comments nest, and a carriage return ends a line. In Spark's dialect a hint does not nest, and a backslash continues
/// a line.
pub fn measure_comment(text: &str, dialect: SqlDialect) -> Option<usize> {
    let is_spark = dialect == SqlDialect::Spark;
    if text.starts_with("--") {
        let is_end = |at: &usize| !(is_spark && text[..*at].ends_with('\\') && text[*at..].starts_with('\n'));
        return Some(text.match_indices(['\n', '\r']).map(|(at, _)| at).find(is_end).unwrap_or(text.len()));
    }

    let (mut depth, mut index) = (1, 2);
    while depth > 0 {
        (depth, index) = match &text.as_bytes()[index..] {
            [] => return None,
            [b'/', b'*', b'+', ..] if is_spark => (depth, index + 1),
            [b'/', b'*', ..] => (depth + 1, index + 2),
            [b'*', b'/', ..] => (depth - 1, index + 2),
            _ => (depth, index + 1),
        };
    }
    Some(index)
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
    fn a_script_has_the_comments_of_its_dialect() {
        use SqlDialect::{Sheaf, Spark};
        let cases: [(SqlDialect, &str, &[&str]); 8] = [
            (Sheaf, "a; b /* c; d", &["a", "b /* c; d"]),
            (Spark, "a; /* /* b */ c", &["a", "/* /* b */ c"]),
            (Spark, "a; b /* /*+ c */ d", &["a", "b /* /*+ c */ d"]),
            (Spark, "a /* /*+ c */; d", &["a", "d"]),
            (Sheaf, "# a\rb -- c\rd; e", &["b -- c\rd", "e"]),
            (Spark, "a; b -- c\rd", &["a", "b -- c\rd"]),
            (Spark, "a -- b\\\n; c", &["a"]),
            (Sheaf, "a -- b\\\n; c", &["a", "c"]),
        ];
        for (dialect, script, expected) in cases {
            let statements: Vec<&str> = split_statements(script, dialect).into_iter().map(|span| &script[span]).collect();
            assert_eq!(statements, expected, "{script:?}");
        }
    }

    #[test]
    fn parameters_are_found_outside_quotes_comments_and_names() {
        let sql = "SELECT '$a', \"$b\", $c -- $d\n/* $e */ FROM v$session WHERE x < $f_1 AND $$ $g $$";
        let parameters: Vec<&str> = list_foreign_parameters(sql).map(|parameter| parameter.text).collect();
        assert_eq!(parameters, ["$c", "$f_1"]);
    }
}
