//! Parses a query of the default dialect, and gives its tables the names under which they are registered.

use std::convert::Infallible;
use std::ops::ControlFlow;

use datafusion::sql::sqlparser::ast::{self, Ident, ObjectName, TableAlias, TableFactor, VisitorMut};
use sheaf_errors::JobError;
use sheaf_sql_syntax::default_dialect::parse_query;
use sheaf_sql_syntax::default_dialect::walk::walk;

/// Parses `sql`, which must be exactly one SELECT statement.
pub(super) fn parse(sql: &str, path: &str) -> Result<ast::Statement, JobError> {
    let mut statement = parse_query(sql).map_err(|error| error.into_job_error(path))?;
    let ControlFlow::Continue(()) = walk(&mut statement, &mut QualifiedNames);
    Ok(statement)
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
