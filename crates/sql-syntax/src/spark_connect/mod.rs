//! The parsers' interface for the Spark Connect server, which is written in Python.
//!
//! The server is released with the executable, so the format is not stable.

mod printed_tree;
mod statement;

use sheaf_sql_spec::SqlQuery;
use sheaf_sql_spec::error::SqlResult;
use sheaf_sql_spec::scanner::{LexemeKind, SqlLexeme, scan};
use sheaf_table_spec::SqlDialect;

pub use self::printed_tree::PrintedNode;
pub use self::statement::{SessionStatement, analyze_statement};
use crate::parser::DialectRule;
use crate::spark::{self, Parser};
use crate::tree::{NodeKind, SyntaxNode};

/// Returns the tree of a query, whose macros need not be expanded.
pub fn parse_query(sql: &SqlQuery) -> SqlResult<PrintedNode> {
    print_rule(sql, |parser| parser.apply(DialectRule::Query).map(drop))
}

/// Returns the tree of an item of a select list.
pub fn parse_item(sql: &SqlQuery) -> SqlResult<PrintedNode> {
    print_rule(sql, |parser| parser.select_item().map(drop))
}

/// Returns the tree of a type, or of a list of fields.
pub fn parse_schema(sql: &SqlQuery) -> SqlResult<PrintedNode> {
    print_rule(sql, |parser| parser.schema())
}

fn print_rule(sql: &SqlQuery, rule: fn(&mut Parser<'_>) -> SqlResult<()>) -> SqlResult<PrintedNode> {
    let mut parser = spark::open_checked(sql)?;
    rule(&mut parser)?;
    let root = parser.take_root(0, Vec::new());
    while parser.eat(";") {}
    parser.expect_end()?;

    // To the server, operators and literals are only text.
    let nodes = root.descendants().skip(1).filter(|node| node.kind < NodeKind::Parameter);
    let nodes = nodes.map(|node| SyntaxNode::leaf(node.kind, node.names.clone(), node.span.clone())).collect();
    let tokens = parser.tokens.iter().map(|token| token.span.clone()).collect();
    Ok(PrintedNode::print(sql.text(), tokens, root.span.clone(), nodes))
}

/// Returns a statement in which only the parameters `?` and `:name` are nodes.
///
/// They are replaced before the statement is parsed, because they can stand for any literal, even a table's location.
pub fn find_parameters(sql: &str) -> PrintedNode {
    let lexemes: Vec<SqlLexeme<'_>> = scan(sql, SqlDialect::Spark).filter(|lexeme| lexeme.kind != LexemeKind::Comment).collect();
    let is_name = |lexeme: &SqlLexeme<'_>| match lexeme.kind {
        LexemeKind::Word => !lexeme.text.starts_with(|c: char| c.is_ascii_digit()),
        _ => lexeme.text.starts_with('`'),
    };

    let mut nodes = Vec::new();
    for (index, lexeme) in lexemes.iter().enumerate().skip(1) {
        // Directly after an operand, a colon starts a JSON path or a type.
        let previous = &lexemes[index - 1];
        let follows_operand =
            previous.span.end == lexeme.span.start && (is_name(previous) || matches!(previous.text, ")" | "]" | ":"));
        match (lexeme.text, lexemes.get(index + 1)) {
            ("?", _) => nodes.push(SyntaxNode::leaf(NodeKind::Parameter, Vec::new(), lexeme.span.clone())),
            (":", Some(name)) if !follows_operand && is_name(name) => {
                let names = vec![name.text.trim_matches('`').to_owned()];
                nodes.push(SyntaxNode::leaf(NodeKind::Parameter, names, lexeme.span.start..name.span.end));
            }
            _ => {}
        }
    }
    PrintedNode::print(sql, lexemes.into_iter().map(|lexeme| lexeme.span).collect(), 0..sql.len(), nodes)
}

/// Returns the pieces of SQL, of which those at odd positions are the words outside quotes and comments.
pub fn split_at_words(sql: &str) -> Vec<&str> {
    let mut pieces = Vec::new();
    let mut end = 0;
    for word in scan(sql, SqlDialect::Spark).filter(|lexeme| lexeme.kind == LexemeKind::Word) {
        pieces.extend([&sql[end..word.span.start], word.text]);
        end = word.span.end;
    }
    pieces.push(&sql[end..]);
    pieces
}
