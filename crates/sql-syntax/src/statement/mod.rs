//! Statements: the one type that SQL of either dialect is parsed into.
//!
//! To add a statement, give it a variant of [`StatementKind`] or [`CatalogStatement`], write its rule, and register the rule in
//! `list_rules`. The rule serves both dialects, and the names of tables in it become [references](crate::references).

pub mod catalog;
mod clauses;
pub mod create_model;
mod definition;
mod grants;
mod insertion;
mod kind;
mod listing;
mod maintenance;
pub mod session;
pub mod table_change;

use std::borrow::Cow;

use sheaf_sql_spec::SqlQuery;
use sheaf_sql_spec::error::{SqlError, SqlResult, reject};
use sheaf_sql_spec::scanner::{LexemeKind, scan};
use sheaf_sql_spec::spark_settings::SessionHints;
use sheaf_sql_spec::stored_form::SESSION_HINT;
use sheaf_sql_spec::table_change::ChangeOperation;
use sheaf_table_spec::SqlDialect;

use self::catalog::{CatalogStatement, ExistingObjectRule};
pub use self::kind::StatementKind;
use crate::default_dialect::{self, Purpose};
use crate::parser::{DialectRule, Grammar, Parser, TokenKind};
use crate::spark;
use crate::tree::{NodeKind, SqlFragment, SyntaxNode};

/// A parsed statement.
#[derive(Debug, Clone)]
pub struct SqlStatement {
    /// The SQL.
    pub sql: SqlQuery,
    /// The session settings at the first keyword. The SQL that is generated from the statement needs them.
    pub session: SessionHints,
    /// The meaning.
    pub kind: StatementKind,
    /// The syntax tree, whose spans refer to the text of `sql`.
    pub tree: SyntaxNode,
}

/// The rule for the rest of a statement.
type StatementRule<G> = fn(&mut Parser<'_, G>) -> SqlResult<StatementKind>;

/// Returns the first keywords of each statement other than a query, with its rule. The first entry that matches applies.
fn list_rules<G: Grammar>() -> Vec<(&'static str, StatementRule<G>)> {
    vec![
        ("create model if not exists", |parser| parse_create_model(parser, ExistingObjectRule::Keep)),
        ("create model", |parser| parse_create_model(parser, ExistingObjectRule::Fail)),
        ("create or replace model", |parser| parse_create_model(parser, ExistingObjectRule::Replace)),
        ("create", definition::parse_create),
        ("drop", definition::parse_drop),
        ("undrop table", definition::parse_undrop),
        ("alter catalog", definition::parse_alter_catalog),
        ("grant", |parser| grants::parse_change(parser, /* is_granted */ true)),
        ("revoke", |parser| grants::parse_change(parser, /* is_granted */ false)),
        ("show grants", grants::parse_show),
        ("alter table", maintenance::parse_alter_table),
        ("vacuum", maintenance::parse_vacuum),
        ("restore", maintenance::parse_restore),
        ("insert", insertion::parse_insert),
        ("truncate", insertion::parse_truncate),
        ("merge", |parser| parse_change(parser, ChangeOperation::Merge)),
        ("update", |parser| parse_change(parser, ChangeOperation::Update)),
        ("delete", |parser| parse_change(parser, ChangeOperation::Delete)),
        ("optimize", |parser| parse_change(parser, ChangeOperation::Optimize)),
        ("describe", listing::parse_describe),
        ("desc", listing::parse_describe),
        ("show", listing::parse_show),
        ("explain", listing::parse_explain),
        ("use", definition::parse_use),
        ("set", |parser| parse_command(parser, session::parse_set)),
        ("reset", |parser| parse_command(parser, session::parse_reset)),
        ("cache", |parser| parse_command(parser, session::parse_cache)),
        ("uncache table", |parser| parse_command(parser, session::parse_uncache)),
        ("clear cache", |parser| parse_command(parser, |_| Ok(session::SessionCommand::ClearCache))),
        ("refresh table", |parser| parse_command(parser, session::parse_refresh_table)),
        ("repair table", |parser| parse_command(parser, session::parse_refresh_table)),
        ("msck repair table", |parser| parse_command(parser, session::parse_refresh_table)),
        ("refresh", |parser| parse_command(parser, session::parse_refresh_path)),
        ("analyze table", |parser| parse_command(parser, session::parse_analyze)),
    ]
}

impl SqlStatement {
    /// Parses exactly one statement. Whatever query the planner accepts is accepted here too.
    pub fn parse(sql: &SqlQuery) -> SqlResult<Self> {
        let text = blank_hash_comments(sql);
        match sql.dialect() {
            SqlDialect::Sheaf => default_dialect::run(&text, Purpose::Analysis, |parser| parse_statement(parser, sql)),
            SqlDialect::Spark => parse_statement(&mut spark::open(&text, sql.session())?, sql),
        }
    }

    /// Returns whether the only effect of the statement is its result, or the planner's error.
    pub fn is_query(&self) -> bool {
        match &self.kind {
            StatementKind::Catalog(statement) => matches!(**statement, CatalogStatement::Show(_)),
            StatementKind::CreateModel(_) | StatementKind::Use(_) => false,
            _ => true,
        }
    }

    /// Returns the statement if it is a `MERGE`, `UPDATE`, `DELETE` or `OPTIMIZE`.
    pub fn as_change(&self) -> Option<&table_change::TableChange> {
        let StatementKind::Catalog(statement) = &self.kind else { return None };
        if let CatalogStatement::Change(change) = &**statement { Some(change) } else { None }
    }
}

/// Returns the tree of any SQL in a job, which is a statement or an expression.
///
/// Returns `None` if it is neither. The planner then reports the syntax error, with the path of the SQL in the job.
pub fn parse_tree(sql: &SqlQuery) -> Option<SyntaxNode> {
    match (SqlStatement::parse(sql), sql.dialect()) {
        (Ok(statement), _) if !matches!(statement.kind, StatementKind::Unsupported) => Some(statement.tree),
        (_, SqlDialect::Sheaf) => default_dialect::run(sql.text(), Purpose::Analysis, |parser| parser.whole_expression()).ok(),
        (_, SqlDialect::Spark) => spark::open(sql.text(), sql.session()).ok()?.whole_expression().ok(),
    }
}

/// Replaces BigQuery's `#` comments around a statement by spaces, because no lexer knows them.
fn blank_hash_comments(sql: &SqlQuery) -> Cow<'_, str> {
    let mut text = Cow::Borrowed(sql.text());
    if text.contains('#') {
        let comments = scan(sql.text(), sql.dialect()).filter(|lexeme| lexeme.kind == LexemeKind::Comment);
        for comment in comments.filter(|comment| comment.text.starts_with('#')) {
            text.to_mut().replace_range(comment.span, &" ".repeat(comment.text.len()));
        }
    }
    text
}

fn parse_statement<G: Grammar>(parser: &mut Parser<'_, G>, sql: &SqlQuery) -> SqlResult<SqlStatement> {
    while parser.eat(";") {}
    let start = parser.offset();
    if G::DIALECT == SqlDialect::Spark {
        parser.session = sql.session().followed_by(&parser.sql[..start])?;
    }

    // The WITH clause of a query is left to its dialect.
    let with_clause = (parser.find_verb() > 0).then(|| parse_with_clause(parser)).transpose()?;
    let names = with_clause.as_ref().map(|clause| clause.tree.names.clone()).unwrap_or_default();
    let mut kind = match list_rules().into_iter().find(|(keywords, _)| parser.eat(keywords)) {
        Some((_, rule)) => rule(parser)?,
        None if matches!(parser.peek(0), TokenKind::Word(_)) && !parser.is_at_query() && !parser.is_any_at(0, "table value") => {
            StatementKind::Unsupported
        }
        None => parser.apply_query(DialectRule::Query).map(|()| StatementKind::Query)?,
    };
    if matches!(kind, StatementKind::Unsupported) {
        parser.skip_until(&[]);
    }
    if !parser.is_end_at(0) {
        return Err(parser.unexpected("the end of the statement"));
    }

    if let StatementKind::Catalog(statement) = &mut kind {
        match (&mut **statement, with_clause) {
            (CatalogStatement::Change(change), with_clause) => {
                change.with_clause = with_clause;
                change.check()?;
            }
            (CatalogStatement::Insert(insert), Some(with_clause)) => {
                insert.query = insert.query.take().map(|rows| insertion::prepend_ctes(with_clause, rows, &parser.session));
            }
            _ => {}
        }
    }

    let tree = parser.take_root(start, names);
    if G::DIALECT == SqlDialect::Spark
        && matches!(&kind, StatementKind::Catalog(statement) if matches!(**statement, CatalogStatement::Change(_)))
    {
        check_session_hints(parser.sql, &tree)?;
    }
    while parser.eat(";") {}
    match parser.peek(0) {
        TokenKind::End => Ok(SqlStatement { sql: sql.clone(), session: parser.session.clone(), kind, tree }),
        TokenKind::Invalid(error) => Err(SqlError::clone(error)),
        _ => reject("more than one SQL statement", "run them one by one"),
    }
}

/// Rejects a `SESSION` hint between the parts of a table change, because only those parts reach its queries.
fn check_session_hints(sql: &str, statement: &SyntaxNode) -> SqlResult<()> {
    if !sql.contains(SESSION_HINT) {
        return Ok(());
    }
    let is_lost = |offset: &usize| {
        let preceding = statement.children.partition_point(|part| part.span.start <= *offset);
        statement.span.contains(offset) && statement.children[..preceding].last().is_none_or(|part| part.span.end <= *offset)
    };
    let hints = scan(sql, SqlDialect::Spark).filter(|lexeme| lexeme.text.starts_with(SESSION_HINT));
    match hints.map(|hint| hint.span.start).find(is_lost) {
        Some(offset) => {
            let hint = "put it before the statement, or in parentheses together with its expression";
            Err(SqlError::unsupported("a SESSION hint in this position", hint).at(offset))
        }
        None => Ok(()),
    }
}

/// Parses the CTEs before a statement that is no query. They become children of the root, so that they are in scope below it.
fn parse_with_clause(parser: &mut Parser<'_, impl Grammar>) -> SqlResult<SqlFragment> {
    let start = parser.offset();
    parser.expect("with")?;
    let names = Vec::from_iter(parser.eat("recursive").then(|| "recursive".to_owned()));
    let children = parser.list(|parser| parser.apply(DialectRule::Cte).cloned())?;
    if !parser.is_any_at(0, "insert merge update delete") {
        return Err(parser.unexpected("INSERT, MERGE, UPDATE or DELETE"));
    }
    Ok(parser.cut(SyntaxNode { kind: NodeKind::Query, names, span: start..parser.end_offset(), children }))
}

fn parse_create_model(parser: &mut Parser<'_, impl Grammar>, if_exists: ExistingObjectRule) -> SqlResult<StatementKind> {
    create_model::parse(parser, if_exists).map(|model| StatementKind::CreateModel(Box::new(model)))
}

fn parse_change(parser: &mut Parser<'_, impl Grammar>, operation: ChangeOperation) -> SqlResult<StatementKind> {
    table_change::parse(parser, operation).map(|change| CatalogStatement::Change(Box::new(change)).into())
}

/// Applies the rule of a session's command. Spark has more variants of each, so any other is unsupported and not malformed.
fn parse_command<G: Grammar>(
    parser: &mut Parser<'_, G>,
    rule: fn(&mut Parser<'_, G>) -> SqlResult<session::SessionCommand>,
) -> SqlResult<StatementKind> {
    parser.usage = Some("");
    match rule(parser) {
        Ok(command) if parser.is_end_at(0) || parser.usage.is_none() => Ok(StatementKind::Session(command)),
        // The rule has reached a part that it knows to be SQL.
        Err(error) if parser.usage.is_none() => Err(error),
        _ => Ok(StatementKind::Unsupported),
    }
}

#[cfg(test)]
mod tests;
