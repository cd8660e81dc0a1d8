//! Session statements: the analysis of one statement of `spark.sql`, for the Spark Connect server.
//!
//! The server has the temporary views, settings, caches and UDFs. It runs the statements that concern only those, and binds
//! them in any other statement before the cluster runs it.

use std::collections::BTreeMap;
use std::ops::Range;

use serde::Serialize;
use sheaf_errors::{ErrorCode, JobError};
use sheaf_sql_spec::SqlQuery;
use sheaf_sql_spec::sql_models::STATEMENT_PATH;
use sheaf_sql_spec::sql_tokens::{SqlTokens, TokenKind};

use super::parser::StatementParser;
use super::references::find_references;
use super::statements::{CatalogStatement, ExistingObjectRule, ObjectKind, ShowStatement};
use super::{ScriptStatement, parse_script};
use crate::spark::quotes::unquote;
use crate::syntax_tree::{NodeKind, NodeMark, SyntaxNode};
use crate::table_change::{changed_table, history_request};

/// A statement, as far as a session has to understand it.
#[derive(Debug, Serialize)]
pub struct SessionStatement {
    action: SessionAction,
    /// The statement, without the query whose rows it writes.
    tree: SyntaxNode,
}

#[derive(Debug, Serialize)]
#[serde(tag = "kind", rename_all = "snake_case")]
enum SessionAction {
    Query,
    CreateTemporaryView {
        name: String,
        query: String,
        may_replace: bool,
    },
    /// CREATE TEMPORARY VIEW … USING. The schema is empty if it is to be inferred.
    CreateSourceView {
        name: String,
        schema: String,
        format: String,
        options: BTreeMap<String, Option<String>>,
        may_replace: bool,
    },
    Explain {
        query: String,
    },
    CreateView {
        name: String,
        may_replace: bool,
    },
    CreateTable {
        name: String,
        query: Option<String>,
        may_replace: bool,
    },
    /// INSERT, TRUNCATE, MERGE, UPDATE, DELETE, OPTIMIZE, ALTER, RESTORE or VACUUM.
    Write {
        name: String,
        query: Option<String>,
    },
    Drop {
        name: String,
        is_view: bool,
        may_be_absent: bool,
    },
    DropDatabase {
        name: String,
    },
    /// ANALYZE TABLE. The engine keeps no statistics, so the table only has to exist.
    Analyze {
        name: String,
    },
    /// A statement that shows something about a table. The plain one is DESCRIBE TABLE.
    Describe {
        name: String,
        is_plain: bool,
    },
    ShowTables {
        pattern: Option<String>,
    },
    Use {
        name: String,
    },
    Refresh {
        name: String,
    },
    RefreshPath {
        path: String,
    },
    Cache {
        name: String,
        query: Option<String>,
        is_lazy: bool,
    },
    Uncache {
        name: String,
        may_be_absent: bool,
    },
    ClearCache,
    Set {
        key: String,
        value: Option<String>,
    },
    Reset {
        key: String,
    },
    /// Any other statement that the cluster runs. It changes no table.
    Other,
    Unsupported,
}

/// Analyzes one statement, whose parameters are bound.
pub fn analyze_statement(sql: &SqlQuery) -> Result<SessionStatement, JobError> {
    let tokens = SqlTokens::new(sql);
    let end = (0..tokens.count()).rfind(|index| !tokens.matches(*index, ";")).map_or(0, |last| last + 1);
    let mut parser = StatementParser::new(&tokens, 0..end);
    let action = match parser.parse_session_command().filter(|_| parser.rest.start == end) {
        Some(action) => action,
        None if tokens.matches(0, "set") && tokens.kind(parser.rest.start) == Some(TokenKind::Symbol) => {
            let error = JobError::at(STATEMENT_PATH, "syntax error: expected SET key = value").with_code(ErrorCode::SyntaxError);
            return Err(error.hint("put a key with special characters, or a value with a semicolon, in backticks"));
        }
        None => match &parse_script(sql)?[..] {
            [statement] => classify(statement, &tokens),
            _ => return Err(JobError::at(STATEMENT_PATH, "more than one SQL statement").hint("run them one by one")),
        },
    };

    // Only the parser knows where the location and the query are.
    let mut marks = find_bindings(sql, &tokens);
    let mut root = 0..end;
    let has_query =
        matches!(action, SessionAction::CreateTable { query: Some(_), .. } | SessionAction::Write { query: Some(_), .. });
    let mut parser = StatementParser::new(&tokens, 0..end);
    if parser.parse().is_some() && has_query {
        root = parser.head;
    }
    marks.extend(parser.location.map(|index| mark_token(&tokens, index, NodeKind::Location)));
    Ok(SessionStatement { action, tree: build_tree(&tokens, root, marks) })
}

/// Returns a statement in which only the parameters `?` and `:name` are nodes.
pub fn find_parameters(sql: &SqlQuery) -> SyntaxNode {
    let tokens = SqlTokens::new(sql);
    let mut marks = Vec::new();
    for index in 1..tokens.count() {
        // Directly after an operand, a colon starts a JSON path or a type.
        let is_attached = tokens.bytes(index - 1..index).end == tokens.bytes(index..index + 1).start;
        let follows_operand = tokens.name(index - 1).is_some() || matches!(tokens.text(index - 1..index), ")" | "]" | ":");
        if tokens.matches(index, "?") {
            marks.push(NodeMark { kind: NodeKind::Parameter, names: Vec::new(), tokens: index..index + 1 });
        } else if tokens.matches(index, ":") && !(is_attached && follows_operand) {
            let name = tokens.name(index + 1);
            marks.extend(name.map(|name| NodeMark { kind: NodeKind::Parameter, names: vec![name], tokens: index..index + 2 }));
        }
    }
    build_tree(&tokens, 0..tokens.count(), marks)
}

fn build_tree(tokens: &SqlTokens<'_>, root: Range<usize>, marks: Vec<NodeMark>) -> SyntaxNode {
    let spans: Vec<_> = (0..tokens.count()).map(|index| tokens.bytes(index..index + 1)).collect();
    SyntaxNode::build(tokens.sql, &spans, root, marks)
}

fn mark_token(tokens: &SqlTokens<'_>, index: usize, kind: NodeKind) -> NodeMark {
    let value = unquote(tokens.text(index..index + 1)).unwrap_or_default().0;
    NodeMark { kind, names: vec![value], tokens: index..index + 1 }
}

/// Marks the paths, the calls and the tables of a statement.
fn find_bindings(sql: &SqlQuery, tokens: &SqlTokens<'_>) -> Vec<NodeMark> {
    let mut marks = Vec::new();
    for index in 2..tokens.count() {
        let has_format = tokens.matches(index - 2, "delta .") || tokens.matches(index - 2, "parquet .");
        if has_format && tokens.kind(index) == Some(TokenKind::QuotedName) {
            marks.push(mark_token(tokens, index, NodeKind::Path));
        } else if let Some(name) = tokens.name(index)
            && is_call(tokens, index)
        {
            let end = index + 2 + usize::from(tokens.matches(index + 2, ")"));
            marks.push(NodeMark { kind: NodeKind::CallStart, names: vec![name.to_lowercase()], tokens: index..end });
        }
    }
    let references = find_references(sql).into_iter();
    marks.extend(references.map(|found| NodeMark { kind: NodeKind::TableName, names: vec![found.name], tokens: found.tokens }));
    marks
}

/// Returns whether a name starts a call, and is not a table, an alias or a CTE with a list of columns.
fn is_call(tokens: &SqlTokens<'_>, index: usize) -> bool {
    let is_table = [".", ")", "as", "into", "overwrite", "table"].iter().any(|word| tokens.matches(index - 1, word));
    let is_cte = tokens.closer(index + 1).is_some_and(|end| tokens.matches(end + 1, "as ("));
    tokens.matches(index + 1, "(") && !is_table && !is_cte
}

fn classify(statement: &ScriptStatement, tokens: &SqlTokens<'_>) -> SessionAction {
    let is_query = ["(", "select", "with", "values", "table", "from", ""].iter().any(|word| tokens.matches(0, word));
    match statement {
        ScriptStatement::Query(_) if is_query => SessionAction::Query,
        ScriptStatement::Query(sql) => match history_request(sql) {
            Some((name, _)) => SessionAction::Describe { name, is_plain: false },
            None => SessionAction::Unsupported,
        },
        ScriptStatement::CreateModel(_) => SessionAction::Other,
        ScriptStatement::Use(name) => SessionAction::Use { name: name.clone() },
        ScriptStatement::Catalog(sql, statement) => classify_catalog_statement(sql, CatalogStatement::clone(statement)),
    }
}

fn classify_catalog_statement(sql: &SqlQuery, statement: CatalogStatement) -> SessionAction {
    let to_text = |query: SqlQuery| query.text().to_owned();
    match statement {
        CatalogStatement::CreateView(creation, query) if creation.is_temporary => {
            let may_replace = creation.if_exists == ExistingObjectRule::Replace;
            SessionAction::CreateTemporaryView { name: creation.name, query: to_text(query), may_replace }
        }
        CatalogStatement::CreateView(creation, _) => {
            SessionAction::CreateView { may_replace: creation.if_exists == ExistingObjectRule::Replace, name: creation.name }
        }
        CatalogStatement::CreateTable(creation, table) => {
            let may_replace = creation.if_exists == ExistingObjectRule::Replace;
            SessionAction::CreateTable { name: creation.name, query: table.query.map(to_text), may_replace }
        }
        CatalogStatement::Insert(insertion) => {
            SessionAction::Write { name: insertion.table, query: insertion.query.map(to_text) }
        }
        CatalogStatement::Change => SessionAction::Write { name: changed_table(sql).unwrap_or_default(), query: None },
        CatalogStatement::Maintain(name, _) => SessionAction::Write { name, query: None },
        CatalogStatement::Drop(removal) if removal.kind == ObjectKind::Database => {
            SessionAction::DropDatabase { name: removal.name }
        }
        CatalogStatement::Drop(removal) => SessionAction::Drop {
            name: removal.name,
            is_view: removal.kind == ObjectKind::View,
            may_be_absent: removal.may_be_absent,
        },
        CatalogStatement::Show(ShowStatement::Table(name, is_extended)) => {
            SessionAction::Describe { name, is_plain: !is_extended }
        }
        CatalogStatement::Show(
            ShowStatement::Columns(name)
            | ShowStatement::Partitions(name)
            | ShowStatement::Detail(name)
            | ShowStatement::Properties(name, _)
            | ShowStatement::ExpiredFiles(name, _),
        ) => SessionAction::Describe { name, is_plain: false },
        CatalogStatement::Show(ShowStatement::Objects { kind: ObjectKind::Table | ObjectKind::View, pattern, .. }) => {
            SessionAction::ShowTables { pattern }
        }
        _ => SessionAction::Other,
    }
}

impl StatementParser<'_> {
    /// Parses `[OR REPLACE] [GLOBAL] TEMPORARY VIEW name [(columns)] USING format OPTIONS (…)`.
    fn parse_source_view(&mut self) -> Option<SessionAction> {
        let may_replace = self.eat("or replace");
        let prefix = if self.eat("global") { "global_temp." } else { "" };
        if !self.eat_any(&["temporary view", "temp view"]) {
            return None;
        }
        let name = format!("{prefix}{}", self.take_name()?);
        let schema = if self.eat("(") { self.take_until(&[")"]) } else { String::new() };
        if !self.eat(if schema.is_empty() { "using" } else { ") using" }) {
            return None;
        }
        let format = self.take_name()?;
        let options = if self.eat("options") { self.take_properties()? } else { BTreeMap::new() };
        Some(SessionAction::CreateSourceView { name, schema, format, options, may_replace })
    }

    /// Parses `name RECOVER PARTITIONS`, or `name ADD PARTITION (…) …` without a location. A table has all partitions in its
    /// directory, so both only refresh it.
    fn parse_partition_discovery(&mut self) -> Option<SessionAction> {
        let name = self.take_name()?;
        if self.eat_any(&["add if not exists partition", "add partition"]) {
            self.take_until(&["location", ";"]);
        } else if !self.eat("recover partitions") {
            return None;
        }
        Some(SessionAction::Refresh { name })
    }

    /// Reads the text after the `=` of SET. It keeps its quotes and comments, unless it is one name in backticks.
    fn take_setting(&mut self) -> String {
        let first = self.rest.start;
        self.take_until(&[";"]);
        if self.rest.start == first + 1 && self.tokens.kind(first) == Some(TokenKind::QuotedName) {
            return self.tokens.value(first);
        }
        self.tokens.sql[self.tokens.bytes(0..first).end..].trim().trim_end_matches(';').trim().to_owned()
    }

    /// Parses a statement that only Spark's sessions have.
    fn parse_session_command(&mut self) -> Option<SessionAction> {
        let is_lazy = self.eat("cache lazy table");
        Some(if is_lazy || self.eat("cache table") {
            let name = self.take_name()?;
            let query = (self.eat("as") || self.is_at_query()).then(|| self.take_until(&[]));
            SessionAction::Cache { name, query, is_lazy }
        } else if self.eat("uncache table") {
            SessionAction::Uncache { may_be_absent: self.eat("if exists"), name: self.take_name()? }
        } else if self.eat("clear cache") {
            SessionAction::ClearCache
        } else if self.eat_any(&["refresh table", "repair table", "msck repair table"]) {
            SessionAction::Refresh { name: self.take_name()? }
        } else if self.eat("alter table") {
            self.parse_partition_discovery()?
        } else if self.eat("analyze table") {
            let name = self.take_name()?;
            self.take_until(&["compute statistics"]);
            self.eat("compute statistics").then(|| self.take_until(&[";"]))?;
            SessionAction::Analyze { name }
        } else if self.eat("refresh") {
            SessionAction::RefreshPath { path: self.take_text()? }
        } else if self.eat("set time zone") {
            SessionAction::Set { key: "spark.sql.session.timeZone".to_owned(), value: Some(self.take_text()?) }
        } else if self.eat("set") {
            SessionAction::Set { key: self.take_name()?, value: self.eat("=").then(|| self.take_setting()) }
        } else if self.eat("create") {
            self.parse_source_view()?
        } else if self.eat("explain") {
            self.eat_any(&["extended", "formatted", "cost"]);
            SessionAction::Explain { query: self.is_at_query().then(|| self.take_until(&[]))? }
        } else if self.eat("reset") {
            SessionAction::Reset { key: self.take_name()? }
        } else {
            return None;
        })
    }
}
