//! Compares the `prepare` SQL of two jobs, to detect columns that are computed differently. `prepare` is the query that
//! produces a job's rows from its input tables.

use datafusion::sql::sqlparser::ast::{Expr, Query, Select, SelectItem, SetExpr, Statement};
use sheaf_sql_spec::{JobSql, SqlQuery};
use sheaf_sql_syntax::spark::outline::ColumnDefinitions;

use super::{parse, select_all_sql};

fn parse_query(sql: &str) -> Option<Box<Query>> {
    let Ok(Statement::Query(query)) = parse::parse(sql, "prepare") else { return None };
    Some(query)
}

fn outermost_select(query: &mut Query) -> Option<&mut Select> {
    let SetExpr::Select(select) = &mut *query.body else { return None };
    Some(select)
}

fn is_column(expr: &Expr, name: &str) -> bool {
    match expr {
        Expr::Identifier(ident) => ident.value.eq_ignore_ascii_case(name),
        Expr::CompoundIdentifier(path) => path.last().is_some_and(|ident| ident.value.eq_ignore_ascii_case(name)),
        _ => false,
    }
}

/// Returns the first of `columns` that job `new` may compute differently from job `old`.
///
/// Differences in the outermost WHERE clause, in other columns, in paths and in parameter values are ignored.
pub fn first_changed_column<'a>(
    old: JobSql<'_>,
    new: JobSql<'_>,
    mut columns: impl Iterator<Item = &'a String>,
) -> Option<&'a String> {
    let view_sql = |job: JobSql<'_>, name: &String| {
        let table = job.tables.iter().find(|table| table.name == *name)?;
        let sql = table.sql.as_ref()?;
        Some((parse_query(sql).map_or_else(|| sql.clone(), |query| query.to_string()), table.python.clone()))
    };
    let same_views = old.tables.iter().all(|table| view_sql(old, &table.name) == view_sql(new, &table.name));
    let same_functions = old.functions.iter().all(|(name, call)| new.functions.get(name) == Some(call));
    let parse_spark = |job: JobSql<'_>| ColumnDefinitions::parse(&SqlQuery::decode(job.prepare?));
    if let (Some(old), Some(new)) = (parse_spark(old), parse_spark(new)) {
        return columns.find(|column| !same_views || !same_functions || old.differs(&new, column));
    }
    // An imported model has no SQL to compare.
    let (old, new) = (PrepareQueryParts::from_job(old)?, PrepareQueryParts::from_job(new)?);
    columns.find(|column| {
        !same_views
            || !same_functions
            || old.remaining_sql != new.remaining_sql
            || old.column_definition(column) != new.column_definition(column)
    })
}

/// A `prepare` query, split into its outermost SELECT list and the rest, without the outermost WHERE clause.
struct PrepareQueryParts {
    select_list: Vec<SelectItem>,
    remaining_sql: String,
}

impl PrepareQueryParts {
    fn from_job(job: JobSql<'_>) -> Option<Self> {
        let sql = job.prepare.map(str::to_owned).or_else(|| Some(select_all_sql(&job.tables.last()?.name)))?;
        let Some(mut query) = parse_query(&sql) else { return Some(Self { select_list: Vec::new(), remaining_sql: sql }) };
        let list = outermost_select(&mut query).map(|select| {
            select.selection = None;
            std::mem::take(&mut select.projection)
        });
        Some(Self { select_list: list.unwrap_or_default(), remaining_sql: query.to_string().replace('"', "") })
    }

    /// Returns the expressions and renames that define a column. The result is empty if the column is passed through
    /// unchanged.
    fn column_definition(&self, name: &str) -> Vec<String> {
        let mut definitions = Vec::new();
        for item in &self.select_list {
            match item {
                SelectItem::ExprWithAlias { expr, alias } if alias.value.eq_ignore_ascii_case(name) => {
                    definitions.push(expr.to_string())
                }
                SelectItem::UnnamedExpr(expr @ Expr::CompoundIdentifier(_)) if is_column(expr, name) => {
                    definitions.push(expr.to_string())
                }
                SelectItem::Wildcard(options) | SelectItem::QualifiedWildcard(_, options) => {
                    let replacements = options.opt_replace.iter().flat_map(|replace| &replace.items);
                    definitions.extend(
                        replacements
                            .filter(|item| item.column_name.value.eq_ignore_ascii_case(name))
                            .map(|item| item.expr.to_string()),
                    );
                    definitions.extend(options.opt_rename.iter().map(ToString::to_string));
                }
                _ => {}
            }
        }
        definitions
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use sheaf_table_spec::ColumnRoles;

    use super::*;

    /// Returns the first of `columns` that differs between two jobs without views or functions.
    fn find_changed_column<'a>(old: &str, new: &str, columns: &'a [String]) -> Option<&'a str> {
        let old = JobSql {
            tables: &[],
            prepare: Some(old),
            params: &BTreeMap::new(),
            functions: &BTreeMap::new(),
            sql_models: &BTreeMap::new(),
            columns: &ColumnRoles { target: Some("y".into()), ..ColumnRoles::default() },
            scoring: None,
        };
        first_changed_column(old, JobSql { prepare: Some(new), ..old }, columns.iter()).map(String::as_str)
    }

    #[test]
    fn spark_columns_change_with_the_aliases_that_they_use() {
        let (old, columns) = ("SET dialect = spark; SELECT a + 1 AS b, b / 2 AS c FROM t", ["a", "c"].map(String::from));
        let changed_column = |sql| find_changed_column(old, sql, &columns);
        assert_eq!(changed_column("SET dialect = spark; select A+1 b, b / 2 c, 1 d from T where a > 0"), None);
        assert_eq!(changed_column("SET dialect = spark; SELECT a + 2 AS b, b / 2 AS c FROM t"), Some("c"));
        assert_eq!(changed_column("SELECT a + 1 AS b, b / 2 AS c FROM t"), Some("a"));
    }

    #[test]
    fn extra_columns_and_filters_do_not_change_a_column() {
        let (old, columns) = ("SELECT *, ln(a) AS b FROM t", ["a", "b"].map(String::from));
        let changed_column = |sql| find_changed_column(old, sql, &columns);
        assert_eq!(changed_column("select a, ln(a) b, a * a AS c from t where a > 0"), None);
        assert_eq!(changed_column("SELECT *, ln(a + 1) AS b FROM t"), Some("b"));
        assert_eq!(changed_column("SELECT * REPLACE (a * 2 AS a), ln(a) AS b FROM t"), Some("a"));
        assert_eq!(changed_column("SELECT *, ln(a) AS b FROM (SELECT 2 * a AS a FROM t) t"), Some("a"));
    }
}
