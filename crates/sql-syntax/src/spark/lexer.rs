//! The lexer of Spark SQL: backtick identifiers, strings with backslash escapes, and numbers with type suffixes.

use std::rc::Rc;
use std::sync::Arc;

use sheaf_errors::ErrorCode;
use sheaf_sql_spec::error::{SqlError, SqlResult, reject, unsupported};
use sheaf_sql_spec::scanner::measure_comment;
use sheaf_sql_spec::spark_settings::SparkSettings;
use sheaf_sql_spec::stored_form::SESSION_HINT;
use sheaf_table_spec::SqlDialect;

use super::quotes::unquote;
use crate::parser::{MAX_SQL_DEPTH, Token, TokenKind, check_length, match_parentheses};

/// Longer symbols come before their prefixes. `>>` is two tokens, because it may close two types.
const SYMBOLS: &str = "<=> <> <= << >= == => != !< !> -> :: || |> ( ) [ ] , . ; : + - * / % & | ^ ~ ! = < > @";

/// Returns the tokens of `sql`, which starts with `settings`. Hints other than `SESSION` count as comments.
pub(super) fn tokenize(sql: &str, settings: &SparkSettings) -> SqlResult<Rc<[Token]>> {
    check_length(sql)?;
    let mut tokens = Vec::new();
    let mut settings = Arc::new(settings.clone());
    // The settings before each parenthesis that is still open.
    let mut enclosing_settings = Vec::new();
    let mut rest = sql.trim_start();
    while let Some(first) = rest.chars().next() {
        let start = sql.len() - rest.len();
        let (kind, length) = read_next(rest, &mut settings).unwrap_or_else(|error| {
            // A quote or a comment that is not closed extends to the end.
            let is_stray = !first.is_alphabetic() && !matches!(first, '\'' | '"' | '`' | '/');
            let invalid = TokenKind::Invalid(Box::new(error.with_code(ErrorCode::SyntaxError).at(start)));
            (Some(invalid), if is_stray { first.len_utf8() } else { rest.len() })
        });

        match kind {
            Some(TokenKind::Symbol("(")) if enclosing_settings.len() == MAX_SQL_DEPTH => return Err(too_deep().at(start)),
            Some(TokenKind::Symbol("(")) => enclosing_settings.push(Arc::clone(&settings)),
            Some(TokenKind::Symbol(")")) => settings = enclosing_settings.pop().unwrap_or(settings),
            _ => {}
        }
        tokens.extend(kind.map(|kind| Token::new(kind, start..start + length, &settings)));
        rest = rest[length..].trim_start();
    }
    tokens.push(Token::new(TokenKind::End, sql.len()..sql.len(), &settings));
    Ok(match_parentheses(tokens))
}

/// Returns the first token of `text`, or `None` for a comment, and its length.
fn read_next(text: &str, settings: &mut Arc<SparkSettings>) -> SqlResult<(Option<TokenKind>, usize)> {
    if text.starts_with("--") || text.starts_with("/*") {
        let Some(length) = measure_comment(text, SqlDialect::Spark) else {
            return reject("the comment is not closed", "add `*/`");
        };
        if text.starts_with(SESSION_HINT) {
            *settings = Arc::new(settings.apply_hint(&text[..length])?);
        }
        return Ok((None, length));
    }
    read_token(text).map(|(kind, length)| (Some(kind), length))
}

/// Rejects the first token that no query or expression can have.
pub(super) fn check_tokens(sql: &str, tokens: &[Token]) -> SqlResult<()> {
    tokens.iter().try_for_each(|token| match &token.kind {
        TokenKind::Invalid(error) => Err(SqlError::clone(error)),
        TokenKind::String(_) | TokenKind::Quoted(_) => {
            check_no_variable(&sql[token.span.clone()]).map_err(|e| e.with_code(ErrorCode::SyntaxError).at(token.span.start))
        }
        _ => Ok(()),
    })
}

pub(super) fn too_deep() -> SqlError {
    SqlError::new(format!("the SQL is nested more than {MAX_SQL_DEPTH} levels deep"), "move the inner parts into a WITH clause")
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
