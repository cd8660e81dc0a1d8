//! SQL scripts: splits text into statements, and parses those that concern the catalog.

mod parser;
pub mod references;
pub mod session;
pub mod statements;

use std::ops::Range;

use sheaf_errors::JobError;
use sheaf_sql_spec::SqlQuery;
use sheaf_sql_spec::sql_models::STATEMENT_PATH;
use sheaf_sql_spec::sql_tokens::SqlTokens;

use self::parser::StatementParser;
use self::statements::CatalogStatement;
use crate::table_change::{changed_table, history_request};

/// The maximum size of a script, which is that of one query.
const MAX_SCRIPT_BYTES: usize = 1 << 20;
/// The maximum number of statements.
const MAX_STATEMENTS: usize = 1_000;

/// One statement.
#[derive(Debug, Clone, PartialEq)]
pub enum ScriptStatement {
    /// A query, or anything else, which the planner rejects. It keeps its line and column in the script.
    Query(SqlQuery),
    /// `CREATE MODEL`.
    CreateModel(SqlQuery),
    /// A statement that defines, changes or lists tables, with its text.
    Catalog(SqlQuery, Box<CatalogStatement>),
    /// `USE`, with the qualifier that later statements may omit.
    Use(String),
}

impl ScriptStatement {
    /// Returns whether the only effect of the statement is its result.
    pub fn is_query(&self) -> bool {
        match self {
            Self::Query(_) => true,
            Self::Catalog(_, statement) => matches!(**statement, CatalogStatement::Show(_)),
            Self::CreateModel(_) | Self::Use(_) => false,
        }
    }
}

/// Returns the statements of a script, of which there is at least one.
pub fn parse_script(sql: &SqlQuery) -> Result<Vec<ScriptStatement>, JobError> {
    let tokens = SqlTokens::new(sql);
    let ends = (0..tokens.count()).filter(|index| tokens.matches(*index, ";")).chain([tokens.count()]);
    let ranges = ends.scan(0, |start: &mut usize, end| Some(std::mem::replace(start, end + 1)..end));
    let ranges: Vec<Range<usize>> = ranges.filter(|range| range.start < range.end).collect();
    // The planner reports both.
    if ranges.is_empty() || sql.text().len() > MAX_SCRIPT_BYTES {
        return Ok(vec![ScriptStatement::Query(sql.clone())]);
    }
    if ranges.len() > MAX_STATEMENTS {
        return Err(
            JobError::at(STATEMENT_PATH, format!("the script has more than {MAX_STATEMENTS} statements")).hint("split it")
        );
    }
    let parse = |range: &Range<usize>| parse_statement(&tokens, range, isolate(sql, &tokens, range, ranges.len() == 1));
    ranges.iter().map(parse).collect()
}

fn parse_statement(tokens: &SqlTokens<'_>, range: &Range<usize>, sql: SqlQuery) -> Result<ScriptStatement, JobError> {
    let mut parser = StatementParser::new(tokens, range.clone());
    let (statement, usage) = if parser.eat_any(&["create model", "create or replace model"]) {
        return Ok(ScriptStatement::CreateModel(sql));
    } else if changed_table(&sql).is_some() {
        return Ok(ScriptStatement::Catalog(sql, Box::new(CatalogStatement::Change)));
    } else if parser.eat_any(&["use database", "use schema", "use"]) {
        (parser.take_name().map(ScriptStatement::Use), "write USE name")
    } else if history_request(&sql).is_none()
        && let Some((statement, usage)) = parser.parse()
    {
        (statement.map(|statement| ScriptStatement::Catalog(sql, Box::new(statement))), usage)
    } else {
        return Ok(ScriptStatement::Query(sql));
    };
    statement.filter(|_| parser.rest.start == range.end).ok_or_else(|| {
        let text = tokens.text(range.clone());
        let rest = tokens.text(parser.rest.start - 1..range.end);
        JobError::at(STATEMENT_PATH, format!("the statement `{text:.80}` is not supported, near `{rest:.40}`")).hint(usage)
    })
}

/// Returns a statement with white space in place of the text before it. A single statement keeps its comments.
fn isolate(script: &SqlQuery, tokens: &SqlTokens<'_>, range: &Range<usize>, is_alone: bool) -> SqlQuery {
    let bytes = tokens.bytes(range.clone());
    let hint = tokens.session_hint(range.start);
    let sql = script.text();
    let before = &sql[..bytes.start];
    if is_alone && !before.contains('#') && !sql[bytes.end..].contains('#') {
        return script.clone();
    }
    let lines = "\n".repeat(before.matches('\n').count());
    let column = before.chars().rev().take_while(|c| *c != '\n').count();
    let columns = " ".repeat(if lines.is_empty() { column.saturating_sub(hint.len()) } else { column });
    SqlQuery::new(script.dialect(), format!("{hint}{lines}{columns}{}", &sql[bytes]))
}
