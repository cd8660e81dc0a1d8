//! Parses `IS [NOT] DISTINCT FROM` with the precedence that SQL gives it.
//!
//! sqlparser 0.62 takes everything that follows for the right operand, including AND and OR
//! (<https://github.com/apache/datafusion/issues/23692>). The keywords are therefore replaced by a custom operator before
//! parsing, because custom operators bind more tightly than NOT and less tightly than comparisons. The operator is turned
//! back into the standard expression afterwards.

use sqlparser::ast::{BinaryOperator, Expr, Value};
use sqlparser::keywords::Keyword;
use sqlparser::tokenizer::{Token, TokenWithSpan};

const DISTINCT: &str = "IS DISTINCT FROM";
const NOT_DISTINCT: &str = "IS NOT DISTINCT FROM";

/// The name of each custom operator, and the keywords that it replaces.
const OPERATORS: [(&str, &[Keyword]); 2] = [
    (DISTINCT, &[Keyword::IS, Keyword::DISTINCT, Keyword::FROM]),
    (NOT_DISTINCT, &[Keyword::IS, Keyword::NOT, Keyword::DISTINCT, Keyword::FROM]),
];

/// Replaces the keywords by the custom operators.
pub(super) fn rewrite_tokens(tokens: &[TokenWithSpan]) -> Vec<TokenWithSpan> {
    let mut rewritten_tokens = Vec::with_capacity(tokens.len());
    let mut rest = tokens;
    while let Some(first) = rest.first() {
        let operator = OPERATORS.iter().find_map(|(name, keywords)| Some((*name, matched_length(rest, keywords)?)));
        rewritten_tokens.push(match operator {
            Some((name, _)) => TokenWithSpan::new(Token::CustomBinaryOperator(name.to_owned()), first.span),
            None => first.clone(),
        });
        rest = &rest[operator.map_or(1, |(_, length)| length)..];
    }
    rewritten_tokens
}

/// Returns how many tokens the keywords take at the start of `tokens`, with the spaces and comments between them.
fn matched_length(tokens: &[TokenWithSpan], keywords: &[Keyword]) -> Option<usize> {
    let mut significant_tokens =
        tokens.iter().enumerate().filter(|(index, token)| *index == 0 || !matches!(token.token, Token::Whitespace(_)));
    keywords.iter().try_fold(0, |_, keyword| match significant_tokens.next()? {
        (index, TokenWithSpan { token: Token::Word(word), .. }) if word.keyword == *keyword => Some(index + 1),
        _ => None,
    })
}

/// Turns a custom operator into the standard expression.
pub(super) fn restore(expr: &mut Expr) {
    if let Expr::BinaryOp { left, op: BinaryOperator::Custom(name), right } = expr
        && (name == DISTINCT || name == NOT_DISTINCT)
    {
        let [left, right] = [left, right].map(|side| std::mem::replace(side, Box::new(Expr::value(Value::Null))));
        *expr = if name == DISTINCT { Expr::IsDistinctFrom(left, right) } else { Expr::IsNotDistinctFrom(left, right) };
    }
}
