//! The syntax of `ASOF [LEFT] JOIN … ON` and `… USING`.
//!
//! sqlparser knows only Snowflake's form, with MATCH_CONDITION. In the others, the keyword is replaced before parsing by
//! a marker at the start of the condition. The marker survives when a statement is printed and parsed again.

use sqlparser::ast::{BinaryOperator, Expr, JoinConstraint, JoinOperator};
use sqlparser::keywords::Keyword;
use sqlparser::tokenizer::{Token, TokenWithSpan, Whitespace};

/// The first term of ON, or the first column of USING, in an ASOF join.
pub const MARKER: &str = "__asof_join";

/// Replaces the keyword of each ASOF join by the marker.
pub(super) fn mark_joins(tokens: Vec<TokenWithSpan>) -> Vec<TokenWithSpan> {
    let mut marked: Vec<TokenWithSpan> = Vec::with_capacity(tokens.len());
    // The position in `marked` and the parenthesis depth of each ASOF whose condition has not begun.
    let mut pending: Vec<(usize, usize)> = Vec::new();
    let (mut depth, mut previous) = (0_usize, &Token::Comma);
    for (index, token) in tokens.iter().enumerate() {
        marked.push(token.clone());
        if matches!(token.token, Token::Whitespace(_)) {
            continue;
        }
        let word = if *previous == Token::Period { Keyword::NoKeyword } else { keyword(&token.token) };
        let separator = match (word, &token.token) {
            (Keyword::ON, _) => Some(Token::make_keyword("AND")),
            (_, Token::LParen) if keyword(previous) == Keyword::USING => Some(Token::Comma),
            _ => None,
        };
        // A join without such a condition keeps its keyword, for the parser to accept or report.
        let starts_next_join = word == Keyword::JOIN
            && pending.last().is_some_and(|(start, _)| {
                marked[*start..marked.len() - 1].iter().any(|earlier| keyword(&earlier.token) == Keyword::JOIN)
            });
        let is_abandoned =
            starts_next_join || matches!(word, Keyword::MATCH_CONDITION | Keyword::SELECT) || token.token == Token::RParen;
        let finished = pending.pop_if(|(_, level)| *level == depth && (is_abandoned || separator.is_some()));
        if let (Some((start, _)), Some(separator)) = (finished, separator) {
            marked[start].token = Token::Whitespace(Whitespace::Space);
            marked.extend([Token::make_word(MARKER, None), separator].map(|added| TokenWithSpan::new(added, token.span)));
        }
        if word == Keyword::ASOF && may_precede_join(previous) && starts_join(&tokens[index + 1..]) {
            pending.push((marked.len() - 1, depth));
        }
        depth = (depth + usize::from(token.token == Token::LParen)).saturating_sub(usize::from(token.token == Token::RParen));
        previous = &token.token;
    }
    marked
}

fn keyword(token: &Token) -> Keyword {
    if let Token::Word(word) = token { word.keyword } else { Keyword::NoKeyword }
}

/// Returns whether a token can end a table or a condition. After any other, `asof` is the name of a table or a column.
fn may_precede_join(token: &Token) -> bool {
    use Keyword as K;
    match token {
        Token::Word(word) => {
            ![K::AS, K::ON, K::AND, K::OR, K::NOT, K::FROM, K::JOIN, K::LIKE, K::ILIKE, K::RLIKE].contains(&word.keyword)
        }
        Token::RParen | Token::RBracket | Token::Number(..) | Token::SingleQuotedString(_) | Token::Placeholder(_) => true,
        _ => false,
    }
}

fn starts_join(tokens: &[TokenWithSpan]) -> bool {
    use Keyword as K;
    let next = tokens.iter().find(|token| !matches!(token.token, Token::Whitespace(_)));
    next.is_some_and(|token| [K::JOIN, K::INNER, K::LEFT, K::RIGHT, K::FULL].contains(&keyword(&token.token)))
}

/// Returns whether a parsed join is an ASOF join.
pub fn is_asof(operator: &JoinOperator) -> bool {
    use JoinOperator as J;
    match operator {
        J::AsOf { .. } => true,
        J::Join(on) | J::Inner(on) | J::Left(on) | J::LeftOuter(on) | J::Right(on) | J::RightOuter(on) | J::FullOuter(on) => {
            match on {
                JoinConstraint::On(condition) => starts_with_marker(condition),
                JoinConstraint::Using(names) => names.first().is_some_and(|name| name.to_string() == MARKER),
                _ => false,
            }
        }
        _ => false,
    }
}

fn starts_with_marker(mut condition: &Expr) -> bool {
    while let Expr::BinaryOp { left, .. } | Expr::Nested(left) = condition {
        condition = left;
    }
    matches!(condition, Expr::Identifier(name) if name.value == MARKER)
}

/// Collects the terms that AND combines, without the marker.
pub fn collect_terms(condition: Expr, terms: &mut Vec<Expr>) {
    match condition {
        Expr::BinaryOp { left, op: BinaryOperator::And, right } => {
            collect_terms(*left, terms);
            collect_terms(*right, terms);
        }
        Expr::Nested(inner) => collect_terms(*inner, terms),
        Expr::Identifier(name) if name.value == MARKER => {}
        other => terms.push(other),
    }
}
