//! Session statements: the analysis of one statement of `spark.sql`, for the Spark Connect server.
//!
//! The server has the temporary views, settings, caches and UDFs. It runs the statements that concern only those, and binds
//! them in any other statement before the cluster runs it.

use std::ops::Range;

use serde::Serialize;
use sheaf_sql_spec::SqlQuery;
use sheaf_sql_spec::error::SqlResult;

use super::printed_tree::PrintedNode;
use crate::references::list_references;
use crate::spark;
use crate::statement::catalog::{CatalogStatement, ExistingObjectRule, ObjectKind, ShowStatement};
use crate::statement::session::SessionCommand;
use crate::statement::{SqlStatement, StatementKind};
use crate::tree::{NodeKind, SqlFragment, SyntaxNode};

/// A statement, as far as a session has to understand it.
#[derive(Debug, Serialize)]
pub struct SessionStatement {
    action: SessionAction,
    /// The statement, without the query whose rows it writes.
    tree: PrintedNode,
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
    /// Any other statement that the cluster runs. It changes no table.
    Other,
    Unsupported,
    #[serde(untagged)]
    Command(SessionCommand),
}

/// Analyzes one statement in Spark's dialect, whose parameters are bound.
pub fn analyze_statement(sql: &SqlQuery) -> SqlResult<SessionStatement> {
    let statement = SqlStatement::parse(sql)?;
    let root = find_printed_span(&statement);
    let nodes = list_bindings(&statement);
    let has_query = statement.tree.child(NodeKind::Query).is_some();
    let action = match statement.kind {
        StatementKind::Query => SessionAction::Query,
        StatementKind::Explain { analyzes: false, query } if has_query => SessionAction::Explain { query },
        StatementKind::History { table, .. } => SessionAction::Describe { name: table, is_plain: false },
        StatementKind::Catalog(statement) => classify(*statement),
        StatementKind::CreateModel(_) => SessionAction::Other,
        StatementKind::Use(name) => SessionAction::Use { name },
        StatementKind::Session(command) => SessionAction::Command(command),
        StatementKind::Explain { .. } | StatementKind::Unsupported => SessionAction::Unsupported,
    };

    let tokens = spark::open(sql.text(), sql.session())?.tokens.iter().map(|token| token.span.clone()).collect();
    Ok(SessionStatement { action, tree: PrintedNode::print(sql.text(), tokens, root, nodes) })
}

/// Returns the bytes of a statement without the query whose rows it writes, and without the CTEs of that.
fn find_printed_span(statement: &SqlStatement) -> Range<usize> {
    let SqlStatement { kind, tree, .. } = statement;
    let has_query = matches!(kind, StatementKind::Catalog(statement) if match &**statement {
        CatalogStatement::CreateTable(_, table) => table.query.is_some(),
        CatalogStatement::Insert(insertion) => insertion.query.is_some(),
        _ => false,
    });
    match tree.children.last().filter(|_| has_query) {
        Some(query) => tree.children(NodeKind::Cte).next_back().map_or(tree.span.start, |cte| cte.span.end)..query.span.start,
        None => tree.span.clone(),
    }
}

/// Returns the nodes that the session may have to replace: tables, paths, locations and calls.
fn list_bindings(statement: &SqlStatement) -> Vec<SyntaxNode> {
    let sql = statement.sql.text();
    let references = list_references(&statement.tree, statement.sql.dialect()).into_iter();
    let mut nodes: Vec<_> = references.map(|table| SyntaxNode::leaf(NodeKind::TableName, vec![table.name], table.span)).collect();

    for node in statement.tree.descendants() {
        if matches!(node.kind, NodeKind::Location | NodeKind::Version) {
            nodes.push(SyntaxNode::leaf(node.kind, node.names.clone(), node.span.clone()));
        } else if let (NodeKind::Call, Some(arguments)) = (node.kind, node.child(NodeKind::Arguments)) {
            let end = if arguments.children.is_empty() { arguments.span.end } else { arguments.span.start + 1 };
            nodes.push(SyntaxNode::leaf(NodeKind::CallStart, node.names.clone(), node.span.start..end));
        }
        for [format, path] in node.children.array_windows() {
            let is_qualified = [format, path].iter().all(|part| part.kind == NodeKind::NamePart)
                && sql[format.span.end..path.span.start].trim() == ".";
            if is_qualified && spark::is_listed("delta parquet", format.text(sql)) && path.text(sql).starts_with('`') {
                nodes.push(SyntaxNode::leaf(NodeKind::Path, path.names.clone(), path.span.clone()));
            }
        }
    }
    nodes
}

fn classify(statement: CatalogStatement) -> SessionAction {
    let to_text = |query: SqlFragment| query.sql.as_written();
    match statement {
        CatalogStatement::CreateView(creation, query) if creation.is_temporary => {
            let may_replace = creation.if_exists == ExistingObjectRule::Replace;
            SessionAction::CreateTemporaryView { name: creation.name, query: query.as_written(), may_replace }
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
        CatalogStatement::Change(change) => SessionAction::Write { name: change.table, query: None },
        CatalogStatement::Maintain(name, _) => SessionAction::Write { name, query: None },
        CatalogStatement::RenameTable(name, _) => SessionAction::Drop { name, is_view: false, may_be_absent: false },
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
