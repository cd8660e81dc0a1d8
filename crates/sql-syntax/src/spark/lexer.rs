//! The lexer of Spark SQL: backtick identifiers, strings with backslash escapes, and numbers with type suffixes.

use std::ops::Range;
use std::sync::Arc;

use sheaf_sql_spec::error::{SqlError, SqlResult, reject, unsupported};
use sheaf_sql_spec::spark_settings::SparkSettings;
use sheaf_sql_spec::sql_tokens::SESSION_HINT;

use crate::spark::quotes::unquote;

/// Longer symbols come before their prefixes. `>>` is two tokens, because it may close two types.
const SYMBOLS: &str = "<=> <> <= << >= == => != !< !> -> :: || |> ( ) [ ] , . ; : + - * / % & | ^ ~ ! = < > @";

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum TokenKind {
    /// A keyword or an identifier.
    Word(String),
    /// An identifier in backticks.
    Quoted(String),
    String(String),
    /// The digits, and the suffix in upper case.
    Number(String, String),
    Parameter(String),
    Symbol(&'static str),
    End,
}

pub(super) struct Token {
    pub kind: TokenKind,
    pub span: Range<usize>,
    pub settings: Arc<SparkSettings>,
}

/// Returns the tokens of `sql`, followed by [`TokenKind::End`]. Hints other than `SESSION` count as comments.
pub(super) fn tokenize(sql: &str) -> SqlResult<Vec<Token>> {
    let (mut tokens, mut rest) = (Vec::new(), sql.trim_start());
    let mut settings = Arc::new(SparkSettings::default());
    let mut enclosing_settings = Vec::new();
    while !rest.is_empty() {
        let start = sql.len() - rest.len();
        let length = if rest.starts_with("--") {
            let is_end = |at: &usize| !(rest[..*at].ends_with('\\') && rest[*at..].starts_with('\n'));
            rest.match_indices(['\n', '\r']).map(|(at, _)| at).find(is_end).unwrap_or(rest.len())
        } else if rest.starts_with("/*") {
            let length = measure_comment(rest).map_err(|e| e.at(start))?;
            if rest.starts_with(SESSION_HINT) {
                settings = Arc::new(apply_hint(&settings, &rest[..length]).map_err(|e| e.at(start))?);
            }
            length
        } else {
            let (kind, length) = read_token(rest).map_err(|e| e.at(start))?;
            if matches!(kind, TokenKind::String(_) | TokenKind::Quoted(_)) {
                check_no_variable(&rest[..length]).map_err(|e| e.at(start))?;
            }
            match kind {
                TokenKind::Symbol("(") => enclosing_settings.push(Arc::clone(&settings)),
                TokenKind::Symbol(")") => settings = enclosing_settings.pop().unwrap_or(settings),
                _ => {}
            }
            tokens.push(Token { kind, span: start..start + length, settings: Arc::clone(&settings) });
            length
        };
        rest = rest[length..].trim_start();
    }
    tokens.push(Token { kind: TokenKind::End, span: sql.len()..sql.len(), settings });
    Ok(tokens)
}

fn apply_hint(settings: &SparkSettings, comment: &str) -> SqlResult<SparkSettings> {
    let usage = "write /*+ SESSION(ansi = false, time_zone = 'Europe/Paris') */";
    settings.apply_hint(comment).ok_or_else(|| SqlError::new(format!("the hint `{comment:.100}` is not valid"), usage))
}

/// Rejects `${name}` in quotes, where Spark would substitute text.
fn check_no_variable(quoted: &str) -> SqlResult<()> {
    let mut names = quoted.split("${").skip(1).filter_map(|rest| Some(rest.split_once('}')?.0));
    match names.find(|name| !name.is_empty() && !name.contains(char::is_whitespace)) {
        Some(name) => unsupported(
            &format!("the variable `${{{name}}}` in quotes"),
            r"write a parameter without quotes, or `$\{` for these characters",
        ),
        None => Ok(()),
    }
}

/// Returns the length of a block comment, which may contain others.
fn measure_comment(text: &str) -> SqlResult<usize> {
    let (mut depth, mut at) = (1, 2);
    while depth > 0 {
        (depth, at) = match &text.as_bytes()[at..] {
            [] => return reject("the comment is not closed", "add `*/`"),
            [b'/', b'*', next, ..] if *next != b'+' => (depth + 1, at + 2),
            [b'*', b'/', ..] => (depth - 1, at + 2),
            _ => (depth, at + 1),
        };
    }
    Ok(at)
}

fn leading_word(text: &str) -> &str {
    &text[..text.find(|c: char| !c.is_alphanumeric() && c != '_').unwrap_or(text.len())]
}

/// Returns the first token of `text` and its length.
fn read_token(text: &str) -> SqlResult<(TokenKind, usize)> {
    match text.as_bytes() {
        [quote @ (b'\'' | b'"'), ..] => {
            return read_quoted(text, char::from(*quote)).map(|(value, length)| (TokenKind::String(value), length));
        }
        [b'`', ..] => return read_quoted(text, '`').map(|(value, length)| (TokenKind::Quoted(value), length)),
        [b'r' | b'R', quote @ (b'\'' | b'"'), ..] => {
            let (raw, _) = text[2..].split_once(char::from(*quote)).ok_or_else(|| unclosed(char::from(*quote)))?;
            return Ok((TokenKind::String(raw.to_owned()), raw.len() + 3));
        }
        [b'$', next, ..] => {
            let braces = usize::from(*next == b'{');
            let name = leading_word(&text[1 + braces..]);
            if !name.is_empty() && (braces == 0 || text[2 + name.len()..].starts_with('}')) {
                return Ok((TokenKind::Parameter(name.to_owned()), 1 + name.len() + 2 * braces));
            }
        }
        _ => {}
    }
    if let Some(number) = read_number(text) {
        return Ok(number);
    }
    let word = leading_word(text);
    if !word.is_empty() {
        return Ok((TokenKind::Word(word.to_owned()), word.len()));
    }
    match SYMBOLS.split(' ').find(|symbol| text.starts_with(symbol)) {
        Some(symbol) => Ok((TokenKind::Symbol(symbol), symbol.len())),
        None => reject(
            format!("unexpected character `{}`", text.chars().next().unwrap_or_default()),
            "put a name with special characters in backticks; a comment begins with `--`",
        ),
    }
}

/// Reads a number. Returns `None` for an identifier that starts with digits, such as `7days`.
fn read_number(text: &str) -> Option<(TokenKind, usize)> {
    let skip_digits = |from: usize| from + text[from..].bytes().take_while(u8::is_ascii_digit).count();
    let mut end = skip_digits(0);
    if text[end..].starts_with('.') {
        end = skip_digits(end + 1);
    }
    if matches!(&text[..end], "" | ".") {
        return None;
    }
    if text[end..].starts_with(['e', 'E']) {
        let exponent = end + 1 + usize::from(text[end + 1..].starts_with(['+', '-']));
        if skip_digits(exponent) > exponent {
            end = skip_digits(exponent);
        }
    }
    let suffix = leading_word(&text[end..]).to_ascii_uppercase();
    let length = end + suffix.len();
    matches!(suffix.as_str(), "" | "Y" | "S" | "L" | "F" | "D" | "BD")
        .then(|| (TokenKind::Number(text[..end].to_owned(), suffix), length))
}

fn unclosed(quote: char) -> SqlError {
    SqlError::new(format!("the quote {quote} is not closed"), "in a string, write a backslash as \\\\ and a quote as \\'")
}

fn read_quoted(text: &str, quote: char) -> SqlResult<(String, usize)> {
    unquote(text).ok_or_else(|| unclosed(quote))
}
