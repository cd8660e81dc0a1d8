//! A recursive descent parser for Spark's queries.
//!
//! It has Spark's operator precedence and accepts only syntax that can be translated, so no clause is ever ignored or read
//! with another system's meaning. It never backtracks, and it limits the depth of the tree.

pub mod ast;
mod calls;
mod expressions;
mod lexer;
pub mod literals;
pub mod outline;
mod queries;
pub mod quotes;
mod tables;
pub mod tree;
pub mod types;

use sheaf_errors::ErrorCode;
use sheaf_sql_spec::error::{SqlError, SqlResult, reject};

use crate::syntax_tree::NodeMark;
use ast::{Expr, Query};
use lexer::{Token, TokenKind};
use outline::QueryOutline;

/// The maximum length in bytes of a query, and of its translation.
pub const MAX_SQL_BYTES: usize = 1 << 20;
/// The maximum nesting depth of expressions, queries and types.
const MAX_DEPTH: usize = 50;

/// The functions that have another value in each row, whatever their arguments are.
pub const ROW_FUNCTIONS: &str = "monotonically_increasing_id rand randn random uuid";

/// Keywords that end an expression or a table, and so cannot be an alias without AS.
const CLAUSE_KEYWORDS: &str = "and anti cluster collate cross distribute else except fetch for from full group having inner intersect \
    into join lateral left limit minus natural offset on or order pivot qualify right select semi sort tablesample then union unpivot \
    using when where window with";

/// The first tokens of syntax that has no translation, its name, and what to write instead.
const UNSUPPORTED_SYNTAX: [(&str, &str, &str); 6] = [
    ("|>", "the pipe operator `|>`", "write subqueries or a WITH clause"),
    ("collate", "COLLATE", "to ignore case, compare lower(a) with lower(b)"),
    ("using", "TRANSFORM … USING", "use a Python function or a Python table"),
    ("as of", "AS OF in this position", "write it between the name of a table and its alias"),
    ("for", "AS OF in this position", "write it between the name of a table and its alias"),
    ("with (", "a table option in WITH (…)", "set the option in the table's definition"),
];

/// Returns whether a list of words that are separated by spaces contains `word`, ignoring case.
pub fn is_listed(list: &str, word: &str) -> bool {
    list.split(' ').any(|listed| listed.eq_ignore_ascii_case(word))
}

/// Returns whether two names are equal apart from case.
pub fn is_same_name(a: &str, b: &str) -> bool {
    a.eq_ignore_ascii_case(b) || (!a.is_ascii() && a.to_lowercase() == b.to_lowercase())
}

/// Runs one level of a recursion, on a new stack segment if little stack is left.
pub fn with_stack<T>(step: impl FnOnce() -> T) -> T {
    stacker::maybe_grow(512 << 10, 4 << 20, step)
}

/// Parses exactly one query.
pub fn parse(sql: &str) -> SqlResult<(Query, QueryOutline)> {
    let mut parser = Parser::new(sql)?;
    if let TokenKind::Word(word) = parser.peek(0)
        && !parser.is_query_at(0)
    {
        return reject(format!("{} is not allowed", word.to_uppercase()), "the SQL must be one SELECT");
    }
    let query = parser.query()?;
    while parser.eat(";") {}
    parser.expect_end()?;
    Ok((query, parser.outline))
}

/// Parses exactly one expression.
pub fn parse_expression(sql: &str) -> SqlResult<Expr> {
    let mut parser = Parser::new(sql)?;
    let expr = parser.expression()?;
    parser.expect_end()?;
    Ok(expr)
}

/// Checks that `sql` is exactly one expression, without resolving its names.
pub fn check_expression(sql: &str) -> Result<(), SqlError> {
    parse_expression(sql).map(drop)
}

struct Parser<'a> {
    sql: &'a str,
    tokens: Vec<Token>,
    /// For each `(`, the number of tokens up to and including its `)`.
    group_lengths: Vec<usize>,
    position: usize,
    depth: usize,
    /// The height of the tallest expression in the current subquery.
    max_height: usize,
    outline: QueryOutline,
    /// The nodes so far, if a [concrete tree](tree) is wanted.
    marks: Option<Vec<NodeMark>>,
}

impl<'a> Parser<'a> {
    fn new(sql: &'a str) -> SqlResult<Self> {
        if sql.len() > MAX_SQL_BYTES {
            return reject(
                format!("the SQL is {} bytes long, which exceeds the limit of {MAX_SQL_BYTES} bytes", sql.len()),
                "split it into views",
            );
        }
        let tokens = lexer::tokenize(sql).map_err(|e| e.with_code(ErrorCode::SyntaxError))?;
        let (mut group_lengths, mut open) = (vec![0; tokens.len()], Vec::new());
        for (index, token) in tokens.iter().enumerate() {
            if token.kind == TokenKind::Symbol("(") {
                open.push(index);
            } else if token.kind == TokenKind::Symbol(")")
                && let Some(start) = open.pop()
            {
                group_lengths[start] = index + 1 - start;
            }
            if open.len() > MAX_DEPTH {
                return Err(too_deep().at(token.span.start));
            }
        }
        Ok(Self {
            sql,
            tokens,
            group_lengths,
            position: 0,
            depth: 0,
            max_height: 0,
            outline: QueryOutline::default(),
            marks: None,
        })
    }

    fn token(&self, ahead: usize) -> &Token {
        &self.tokens[(self.position + ahead).min(self.tokens.len() - 1)]
    }

    fn peek(&self, ahead: usize) -> &TokenKind {
        &self.token(ahead).kind
    }

    /// Returns the byte offset of the next token.
    fn offset(&self) -> usize {
        self.token(0).span.start
    }

    /// Returns the byte offset of the end of the last consumed token.
    fn end_offset(&self) -> usize {
        self.tokens[self.position.saturating_sub(1)].span.end
    }

    /// Returns whether the token at a distance is one of the keywords or symbols in `choices`.
    fn is_any_at(&self, ahead: usize, choices: &str) -> bool {
        match self.peek(ahead) {
            TokenKind::Word(word) => is_listed(choices, word),
            TokenKind::Symbol(symbol) => is_listed(choices, symbol),
            _ => false,
        }
    }

    /// Returns whether the next tokens are this sequence of keywords and symbols.
    fn is_at(&self, sequence: &str) -> bool {
        sequence.split(' ').enumerate().all(|(ahead, word)| self.is_any_at(ahead, word))
    }

    /// Returns the distance to the token after the parenthesized group that starts at a distance.
    fn skip_group(&self, ahead: usize) -> usize {
        ahead + self.group_lengths[self.position + ahead]
    }

    /// Consumes a sequence of keywords and symbols if it comes next.
    fn eat(&mut self, sequence: &str) -> bool {
        let is_next = self.is_at(sequence);
        if is_next {
            self.position += sequence.split(' ').count();
        }
        is_next
    }

    /// Consumes one of the keywords or symbols in `choices`, and returns it as it is spelled there.
    fn eat_any(&mut self, choices: &'static str) -> Option<&'static str> {
        choices.split(' ').find(|choice| self.eat(choice))
    }

    fn expect(&mut self, sequence: &str) -> SqlResult<()> {
        if self.eat(sequence) { Ok(()) } else { Err(self.unexpected(&format!("`{}`", sequence.to_uppercase()))) }
    }

    fn expect_end(&self) -> SqlResult<()> {
        if *self.peek(0) == TokenKind::End { Ok(()) } else { Err(self.unexpected("the end of the statement")) }
    }

    /// Returns the error for the next token.
    fn unexpected(&self, expected: &str) -> SqlError {
        if let Some((_, feature, hint)) = UNSUPPORTED_SYNTAX.iter().find(|(start, ..)| self.is_at(start)) {
            return SqlError::unsupported(feature, hint).at(self.offset());
        }
        let text: String = self.sql[self.token(0).span.clone()].chars().take(40).collect();
        let found = if text.is_empty() { "the end of the SQL".to_owned() } else { format!("`{text}`") };
        let mut error = SqlError::without_hint(format!("syntax error: expected {expected}, found {found}"));
        error.hint =
            text.starts_with('"').then(|| "in the Spark dialect, double quotes enclose a string and backticks a name".to_owned());
        error.with_code(ErrorCode::SyntaxError).at(self.offset())
    }

    fn identifier(&mut self) -> SqlResult<String> {
        let (TokenKind::Word(name) | TokenKind::Quoted(name)) = self.peek(0).clone() else {
            return Err(self.unexpected("a name"));
        };
        self.position += 1;
        Ok(name)
    }

    /// Parses names that are separated by dots. Stops before `.*`.
    fn qualified_name(&mut self) -> SqlResult<Vec<String>> {
        let mut parts = vec![self.identifier()?];
        while !self.is_at(". *") && self.eat(".") {
            parts.push(self.identifier()?);
        }
        Ok(parts)
    }

    /// Returns whether the next token can be an alias without AS.
    fn is_at_alias(&self) -> bool {
        matches!(self.peek(0), TokenKind::Word(_) | TokenKind::Quoted(_)) && !self.is_any_at(0, CLAUSE_KEYWORDS)
    }

    /// Parses one or more items that are separated by commas.
    fn list<T>(&mut self, item: fn(&mut Self) -> SqlResult<T>) -> SqlResult<Vec<T>> {
        let mut items = vec![item(self)?];
        while self.eat(",") {
            items.push(item(self)?);
        }
        Ok(items)
    }

    fn parenthesized_list<T>(&mut self, item: fn(&mut Self) -> SqlResult<T>) -> SqlResult<Vec<T>> {
        self.expect("(")?;
        let items = self.list(item)?;
        self.expect(")")?;
        Ok(items)
    }

    /// Parses `a` or `(a, b)`.
    fn identifiers(&mut self) -> SqlResult<Vec<String>> {
        if self.is_at("(") { self.parenthesized_list(Self::identifier) } else { Ok(vec![self.identifier()?]) }
    }

    /// Applies a rule that may recurse.
    fn nested<T>(&mut self, rule: fn(&mut Self) -> SqlResult<T>) -> SqlResult<T> {
        let offset = self.offset();
        if self.depth == MAX_DEPTH {
            return Err(too_deep().at(offset));
        }
        self.depth += 1;
        let result = with_stack(|| rule(self));
        self.depth -= 1;
        result.map_err(|e| e.at(offset))
    }
}

fn too_deep() -> SqlError {
    SqlError::new(format!("the SQL is nested more than {MAX_DEPTH} levels deep"), "move the inner parts into a WITH clause")
}
