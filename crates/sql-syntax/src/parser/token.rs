//! Tokens, in the form in which the lexers of both dialects hand them to the [parser](super::Parser).

use std::ops::Range;
use std::rc::Rc;
use std::sync::Arc;

use sheaf_sql_spec::error::SqlError;
use sheaf_sql_spec::spark_settings::SparkSettings;

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum TokenKind {
    /// A keyword or an identifier.
    Word(String),
    /// A quoted identifier.
    Quoted(String),
    String(String),
    /// The digits, and the suffix in upper case.
    Number(String, String),
    Parameter(String),
    Symbol(&'static str),
    /// A token that only sqlparser reads.
    Other,
    /// Text that is no token. It is an error unless the statement takes any text there, as SET does.
    Invalid(Box<SqlError>),
    End,
}

#[derive(Debug)]
pub(crate) struct Token {
    pub kind: TokenKind,
    pub span: Range<usize>,
    pub settings: Arc<SparkSettings>,
    /// For a `(` that is closed, the number of tokens up to and including its `)`.
    pub group_length: usize,
}

impl Token {
    pub fn new(kind: TokenKind, span: Range<usize>, settings: &Arc<SparkSettings>) -> Self {
        Self { kind, span, settings: Arc::clone(settings), group_length: 0 }
    }
}

/// Completes the tokens of a text with the lengths of their groups.
pub(crate) fn match_parentheses(mut tokens: Vec<Token>) -> Rc<[Token]> {
    let mut open = Vec::new();
    for index in 0..tokens.len() {
        if tokens[index].kind == TokenKind::Symbol("(") {
            open.push(index);
        } else if tokens[index].kind == TokenKind::Symbol(")")
            && let Some(start) = open.pop()
        {
            tokens[start].group_length = index + 1 - start;
        }
    }
    tokens.into()
}
