//! Lambda syntax for the default dialect: `f(a, x -> body)` and `f(a, (x, y) -> body)`.
//!
//! sqlparser's generic dialect has no lambdas, and its dialects that do reserve the column name `lambda`. The arrow is therefore
//! parsed as a custom operator with the body in parentheses, and turned into a lambda afterwards.

use std::convert::Infallible;
use std::ops::ControlFlow;

use sqlparser::ast::{
    BinaryOperator, Expr, Ident, LambdaFunction, LambdaFunctionParameter, LambdaSyntax, OneOrManyWithParens, Value,
};
use sqlparser::keywords::Keyword;
use sqlparser::tokenizer::{Token, TokenWithSpan};

use crate::default_dialect::syntax_nodes::function_call;
use crate::default_dialect::walk::visit_expressions;

const ARROW: &str = "->";

/// A pair of brackets that is still open.
struct OpenBracket {
    /// The position in the output of the token before the bracket, which may be a function name.
    name: Option<usize>,
    /// The parameters of the lambda that the current argument is, if any.
    parameters: Vec<String>,
}

/// Prepares lambdas for parsing. Also lets `exists(a, x -> …)` and `array(1, 2)` be calls instead of subqueries.
pub(super) fn rewrite_tokens(tokens: Vec<TokenWithSpan>) -> Vec<TokenWithSpan> {
    let mut output: Vec<TokenWithSpan> = Vec::with_capacity(tokens.len());
    let mut brackets: Vec<OpenBracket> = Vec::new();
    // Whether the output ends with a parameter or one of its fields.
    let mut follows_parameter = false;
    let mut input = tokens.iter();
    while let Some(current) = input.next() {
        let here = |token: Token| TokenWithSpan::new(token, current.span);
        let may_access_field = std::mem::take(&mut follows_parameter);
        match &current.token {
            Token::LParen | Token::LBracket | Token::LBrace => {
                let name = output.iter().rposition(is_significant);
                if current.token == Token::LParen && !starts_query(input.as_slice()) {
                    demote_keyword(&mut output, name, Keyword::ARRAY);
                }
                brackets.push(OpenBracket { name, parameters: Vec::new() });
            }
            Token::Comma | Token::RParen | Token::RBracket | Token::RBrace => {
                if brackets.last_mut().is_some_and(|bracket| !std::mem::take(&mut bracket.parameters).is_empty()) {
                    output.push(TokenWithSpan::at(Token::RParen, current.span.start, current.span.start));
                }
                if current.token != Token::Comma {
                    brackets.pop();
                }
            }
            Token::Arrow => {
                if let (Some(bracket), Some(parameters)) = (brackets.last_mut(), find_parameters(&output)) {
                    bracket.parameters = parameters;
                    demote_keyword(&mut output, bracket.name, Keyword::EXISTS);
                    output.extend([Token::CustomBinaryOperator(ARROW.to_owned()), Token::LParen].map(here));
                    continue;
                }
            }
            Token::Word(word) => {
                follows_parameter = output.last().is_none_or(|previous| previous.token != Token::Period)
                    && brackets.iter().any(|bracket| bracket.parameters.contains(&word.value));
            }
            // DataFusion would look for a table called `x` in `x.field`.
            Token::Period if may_access_field => {
                if let Some(Token::Word(field)) = input.as_slice().first().map(|next| &next.token) {
                    output.extend([Token::LBracket, Token::SingleQuotedString(field.value.clone()), Token::RBracket].map(here));
                    input.next();
                    follows_parameter = true;
                    continue;
                }
            }
            _ => {}
        }
        output.push(current.clone());
    }
    output
}

fn is_significant(token: &TokenWithSpan) -> bool {
    !matches!(token.token, Token::Whitespace(_))
}

fn starts_query(tokens: &[TokenWithSpan]) -> bool {
    let first = tokens.iter().find(|token| is_significant(token)).map(|first| &first.token);
    matches!(first, Some(Token::Word(word)) if matches!(word.keyword, Keyword::SELECT | Keyword::WITH))
}

fn demote_keyword(tokens: &mut [TokenWithSpan], position: Option<usize>, keyword: Keyword) {
    if let Some(position) = position
        && let Token::Word(word) = &mut tokens[position].token
        && word.keyword == keyword
    {
        word.keyword = Keyword::NoKeyword;
    }
}

/// Returns the names if `tokens` ends with `, x` or `, (x, y, …)`.
fn find_parameters(tokens: &[TokenWithSpan]) -> Option<Vec<String>> {
    let mut backwards = tokens.iter().rev().filter(|token| is_significant(token)).map(|token| &token.token).peekable();
    let has_parentheses = backwards.next_if_eq(&&Token::RParen).is_some();
    let mut names = Vec::new();
    loop {
        let Token::Word(name) = backwards.next()? else { return None };
        names.push(name.value.clone());
        match (backwards.next()?, has_parentheses) {
            (Token::Comma, true) => {}
            (Token::Comma, false) => return Some(names),
            (Token::LParen, true) => return (backwards.next() == Some(&Token::Comma)).then_some(names),
            _ => return None,
        }
    }
}

/// Turns the custom operator of [`rewrite_tokens`] into a lambda.
pub(super) fn restore(expr: &mut Expr) {
    let Expr::BinaryOp { left, op: BinaryOperator::Custom(operator), right } = expr else { return };
    let (ARROW, Expr::Nested(body)) = (operator.as_str(), right.as_mut()) else { return };
    let parameter = |expr: &Expr| match expr {
        // DataFusion would lowercase an unquoted parameter, but not its uses.
        Expr::Identifier(name) => {
            Some(LambdaFunctionParameter { name: Ident { quote_style: Some('"'), ..name.clone() }, data_type: None })
        }
        _ => None,
    };
    let params = match &**left {
        Expr::Tuple(names) => names.iter().map(parameter).collect::<Option<Vec<_>>>().map(OneOrManyWithParens::Many),
        Expr::Nested(name) => parameter(name).map(OneOrManyWithParens::One),
        name => parameter(name).map(OneOrManyWithParens::One),
    };
    if let Some(params) = params {
        let mut body = std::mem::replace(body, Box::new(Expr::value(Value::Null)));
        // DataFusion plans `[x]` without the variables in scope, and would read a column of that name (unreported).
        let ControlFlow::Continue(()) = visit_expressions::<Infallible>(body.as_mut(), |part| {
            if let Expr::Array(array) = part {
                *part = function_call("make_array", std::mem::take(&mut array.elem));
            }
            ControlFlow::Continue(())
        });
        *expr = Expr::Lambda(LambdaFunction { params, body, syntax: LambdaSyntax::Arrow });
    }
}
