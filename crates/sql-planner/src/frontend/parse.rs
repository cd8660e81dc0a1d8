//! Parses SQL, which must be a single SELECT within the limits on length and nesting.

use std::convert::Infallible;
use std::ops::ControlFlow;

use datafusion::sql::parser::{DFParser, DFParserBuilder, Statement};
use datafusion::sql::sqlparser::ast::{self, Ident, ObjectName, TableAlias, TableFactor, VisitorMut};
use sheaf_errors::{ErrorCode, JobError};
use sheaf_sql_syntax::default_dialect::distinct_from_precedence;
use sheaf_sql_syntax::default_dialect::nesting_limit::{self, MAX_SQL_BYTES};
use sheaf_sql_syntax::default_dialect::walk::walk;

use super::error_messages::message;

/// Returns a parser for `sql`. Its output must pass through [`distinct_from_precedence::restore`].
pub(crate) fn parser(sql: &str) -> datafusion::common::Result<DFParser<'static>> {
    DFParserBuilder::new(distinct_from_precedence::tokenize(sql)?).with_recursion_limit(nesting_limit::MAX_SQL_DEPTH).build()
}

/// Parses `sql`, which must be exactly one SELECT statement.
pub(super) fn parse(sql: &str, path: &str) -> Result<ast::Statement, JobError> {
    if sql.len() > MAX_SQL_BYTES {
        return Err(JobError::at(
            path,
            format!("the SQL is {} bytes long, which exceeds the limit of {MAX_SQL_BYTES} bytes", sql.len()),
        ));
    }
    nesting_limit::check(sql, path)?;
    let mut parser = parser(sql).map_err(|e| JobError::at(path, message(&e)))?;
    let mut statements = parser.parse_statements().map_err(|e| syntax_error(sql, message(&e), path))?;
    let statement = statements.pop_front().ok_or_else(|| JobError::at(path, "the SQL is empty"))?;
    if !statements.is_empty() {
        return Err(JobError::at(path, "more than one SQL statement").hint("use a single SELECT"));
    }
    match statement {
        Statement::Statement(mut inner) if matches!(*inner, ast::Statement::Query(_)) => {
            distinct_from_precedence::restore(inner.as_mut());
            let ControlFlow::Continue(()) = walk(inner.as_mut(), &mut QualifiedNames);
            Ok(*inner)
        }
        other => {
            let keyword = other.to_string().split_whitespace().next().unwrap_or("this").to_ascii_uppercase();
            Err(JobError::at(path, format!("{keyword} is not allowed")).hint("the SQL must be one SELECT"))
        }
    }
}

/// Turns `sales.orders` into `"sales.orders" AS orders`. There are no databases, but a table's name may contain dots.
/// As in DuckDB, the alias of `'data/sales.csv'` is `sales`.
struct QualifiedNames;

impl VisitorMut for QualifiedNames {
    type Break = Infallible;

    fn pre_visit_table_factor(&mut self, table: &mut TableFactor) -> ControlFlow<Infallible> {
        let TableFactor::Table { name, alias, args: None, .. } = table else { return ControlFlow::Continue(()) };
        let to_alias =
            |name: &str| TableAlias { explicit: true, name: Ident::with_quote('"', name), columns: Vec::new(), at: None };
        let parts: Vec<&str> = name.0.iter().filter_map(|part| Some(part.as_ident()?.value.as_str())).collect();
        let path = name.0[0].as_ident().filter(|path| path.quote_style == Some('\'') && parts.len() == 1);
        let stem = path.and_then(|path| path.value.trim_end_matches('/').rsplit('/').next()?.split('.').next());
        if let Some(stem) = stem.filter(|stem| !stem.is_empty() && !stem.contains(['*', '?', '['])) {
            alias.get_or_insert(to_alias(stem));
        }
        // DataFusion resolves its own default schema.
        if let [qualifier @ .., last] = parts.as_slice()
            && !matches!(qualifier, [] | ["public"] | ["datafusion", "public"])
        {
            alias.get_or_insert(to_alias(last));
            *name = ObjectName::from(vec![Ident::with_quote('"', parts.join("."))]);
        }
        ControlFlow::Continue(())
    }
}

/// Returns the error for a syntax error. If the SQL contains `#`, a YAML-style comment is the likely cause, so a hint
/// is added.
fn syntax_error(sql: &str, message: String, path: &str) -> JobError {
    let error = JobError::at(path, message).with_code(ErrorCode::SyntaxError);
    match sql.contains('#') {
        true => error.hint("a comment in SQL begins with `--`, not with `#`"),
        false => error,
    }
}
