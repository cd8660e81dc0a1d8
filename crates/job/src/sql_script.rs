//! SQL scripts: splits text into statements, and parses those that only concern the names of tables and views.

use std::ops::Range;

use sheaf_errors::JobError;
use sheaf_table_spec::sql_models::STATEMENT_PATH;
use sheaf_table_spec::sql_tokens::SqlTokens;
use sheaf_table_spec::{SqlQuery, TableSpec};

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
    /// `CREATE VIEW`.
    CreateView {
        /// The name and the query.
        view: Box<TableSpec>,
        /// Whether it has `OR REPLACE`.
        replaces: bool,
        /// Whether it has `IF NOT EXISTS`.
        keeps_existing: bool,
        /// Whether it has `TEMPORARY`.
        is_temporary: bool,
    },
    /// `DROP VIEW`, with the name and whether it has `IF EXISTS`.
    DropView(String, bool),
    /// `DESCRIBE`, with the query whose columns it lists.
    Describe(SqlQuery),
    /// `SHOW TABLES`.
    ShowTables,
    /// `USE`, with the qualifier that later statements may omit.
    Use(String),
}

impl ScriptStatement {
    /// Returns whether the only effect of the statement is its result.
    pub fn is_query(&self) -> bool {
        matches!(self, Self::Query(_) | Self::Describe(_) | Self::ShowTables)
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
    ranges
        .iter()
        .map(|range| StatementParser { script: sql, tokens: &tokens, rest: range.clone() }.parse(ranges.len() == 1))
        .collect()
}

struct StatementParser<'a> {
    script: &'a SqlQuery,
    tokens: &'a SqlTokens<'a>,
    /// The tokens of the statement that have not been read.
    rest: Range<usize>,
}

impl StatementParser<'_> {
    fn parse(mut self, is_alone: bool) -> Result<ScriptStatement, JobError> {
        let text = self.tokens.text(self.rest.clone());
        let sql = self.isolate(is_alone);
        let (statement, usage) = if self.eat("create") {
            let replaces = self.eat("or replace");
            let is_global = self.eat("global");
            let is_temporary = self.eat("temporary") || self.eat("temp");
            if !self.eat("view") {
                return Ok(if self.eat("model") { ScriptStatement::CreateModel(sql) } else { ScriptStatement::Query(sql) });
            }
            let keeps_existing = self.eat("if not exists");
            let view = self.parse_view(is_global);
            let statement =
                view.map(|view| ScriptStatement::CreateView { view: Box::new(view), replaces, keeps_existing, is_temporary });
            (statement, "write CREATE [OR REPLACE] TEMPORARY VIEW name AS SELECT …; to read files, pass --table NAME=PATH")
        } else if self.eat("drop view") {
            let may_be_absent = self.eat("if exists");
            (self.take_name().map(|name| ScriptStatement::DropView(name, may_be_absent)), "write DROP VIEW [IF EXISTS] name")
        } else if self.eat("describe") || self.eat("desc") {
            (self.parse_description().map(ScriptStatement::Describe), "write DESCRIBE [TABLE] name, or DESCRIBE SELECT …")
        } else if self.eat("show tables") {
            (Some(ScriptStatement::ShowTables), "write only SHOW TABLES")
        } else if self.eat("use database") || self.eat("use schema") || self.eat("use") {
            (self.take_name().map(ScriptStatement::Use), "write USE name")
        } else {
            return Ok(ScriptStatement::Query(sql));
        };
        let unsupported = || JobError::at(STATEMENT_PATH, format!("the statement `{text:.80}` is not supported")).hint(usage);
        statement.filter(|_| self.rest.start == self.rest.end).ok_or_else(unsupported)
    }

    /// Returns the statement with white space in place of the text before it. A single statement keeps its comments.
    fn isolate(&self, is_alone: bool) -> SqlQuery {
        let SqlTokens { sql, dialect, .. } = *self.tokens;
        let bytes = self.tokens.bytes(self.rest.clone());
        let before = &sql[..bytes.start];
        if is_alone && !before.contains('#') && !sql[bytes.end..].contains('#') {
            return self.script.clone();
        }
        let lines = "\n".repeat(before.matches('\n').count());
        let columns = " ".repeat(before.chars().rev().take_while(|c| *c != '\n').count());
        SqlQuery::new(dialect, format!("{lines}{columns}{}", &sql[bytes]))
    }

    fn eat(&mut self, words: &str) -> bool {
        let is_present = self.tokens.matches(self.rest.start, words);
        self.rest.start += if is_present { words.split(' ').count() } else { 0 };
        is_present
    }

    /// Reads a name whose parts are separated by dots.
    fn take_name(&mut self) -> Option<String> {
        let mut parts = Vec::new();
        while parts.is_empty() || self.eat(".") {
            parts.push(self.tokens.name(self.rest.next()?)?);
        }
        Some(parts.join("."))
    }

    fn take_rest(&mut self) -> String {
        let start = std::mem::replace(&mut self.rest.start, self.rest.end);
        self.tokens.text(start..self.rest.end).to_owned()
    }

    /// Parses `name [(columns)] AS query`.
    fn parse_view(&mut self, is_global: bool) -> Option<TableSpec> {
        let name = format!("{}{}", if is_global { "global_temp." } else { "" }, self.take_name()?);
        let end = self
            .tokens
            .closer(self.rest.start)
            .filter(|closer| *closer < self.rest.end)
            .map_or(self.rest.start, |closer| closer + 1);
        let columns = self.tokens.text(self.rest.start..end);
        self.rest.start = end;
        let query = self.eat("as").then(|| self.take_rest())?;
        let query = if columns.is_empty() { query } else { format!("SELECT * FROM ({query}) AS renamed {columns}") };
        Some(TableSpec::view(name, SqlQuery::new(self.tokens.dialect, query).encode()))
    }

    fn parse_description(&mut self) -> Option<SqlQuery> {
        let dialect = self.tokens.dialect;
        if self.eat("query") || ["select", "with", "values", "("].iter().any(|word| self.tokens.matches(self.rest.start, word)) {
            return Some(SqlQuery::new(dialect, self.take_rest()));
        }
        self.eat("table");
        Some(SqlQuery::new(dialect, format!("SELECT * FROM {}", dialect.quote(&self.take_name()?))))
    }
}
