//! Finds the views that a query reads, directly or indirectly. These views must be stored with the query.

use std::collections::BTreeSet;
use std::ops::ControlFlow;

use datafusion::sql::sqlparser::ast::{ObjectName, VisitorMut};
use sheaf_sql_spec::SqlQuery;
use sheaf_sql_syntax::default_dialect::walk::walk;
use sheaf_sql_syntax::spark::is_same_name;
use sheaf_sql_syntax::spark::outline::QueryOutline;

use super::{SqlView, parse};

/// Returns the views that a successfully planned query depends on, in their original order. A CTE with the name of a
/// view counts as a use of that view.
pub fn view_dependencies(views: &[SqlView], sql: &SqlQuery) -> Vec<SqlView> {
    let mut pending_names = referenced_names(sql, views);
    let mut dependencies = Vec::new();
    // A view can read only earlier views, so a single backward pass finds them all.
    for view in views.iter().rev() {
        if pending_names.remove(&view.name) {
            pending_names.extend(referenced_names(&view.sql, views));
            dependencies.push(view.clone());
        }
    }
    dependencies.reverse();
    dependencies
}

/// Returns the table and view names in `sql`. Their case is preserved, because Sheaf's DataFusion sessions treat names
/// as case-sensitive. Returns no names if the SQL does not parse.
fn referenced_names(sql: &SqlQuery, views: &[SqlView]) -> BTreeSet<String> {
    // Spark's dialect ignores case, so its names are spelled like the views that they match.
    if let Some(outline) = QueryOutline::parse(sql) {
        let is_read = |view: &&SqlView| outline.table_names.iter().any(|name| is_same_name(name, &view.name));
        return views.iter().filter(is_read).map(|view| view.name.clone()).collect();
    }
    let mut names = RelationNames::default();
    if let Ok(mut statement) = parse::parse(sql.text(), "") {
        let _ = walk(&mut statement, &mut names);
    }
    names.0
}

/// A visitor that collects the names of the tables and views that a statement reads.
#[derive(Default)]
struct RelationNames(BTreeSet<String>);

impl VisitorMut for RelationNames {
    type Break = std::convert::Infallible;

    fn pre_visit_relation(&mut self, name: &mut ObjectName) -> ControlFlow<Self::Break> {
        let ident = name.0.last().and_then(|part| part.as_ident());
        self.0.extend(ident.map(|i| i.value.clone()));
        ControlFlow::Continue(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn finds_transitive_dependencies_only() {
        let view = |name: &str, sql: &str| SqlView {
            name: name.into(),
            sql: SqlQuery::plain(sql),
            path: String::new(),
            replaces_existing: false,
            python: None,
        };
        let views = [
            view("a", "SELECT * FROM t"),
            view("b", "SELECT * FROM a"),
            view("c", "SELECT * FROM t"),
            view("d", "SELECT * FROM b JOIN u USING (id)"),
            view("Cheap", "SELECT * FROM c"),
        ];
        let names = |sql: &str| view_dependencies(&views, &SqlQuery::decode(sql)).into_iter().map(|v| v.name).collect::<Vec<_>>();
        assert_eq!(names("SELECT * FROM d"), ["a", "b", "d"]);
        assert_eq!(names("SELECT * FROM \"c\" WHERE x IN (SELECT x FROM a)"), ["a", "c"]);
        assert_eq!(names("SELECT * FROM t"), [""; 0]);
        assert_eq!(names("SET dialect = spark; SELECT * FROM `CHEAP`"), ["c", "Cheap"]);
        // Names are case-sensitive, with or without quotes.
        assert_eq!(names("SELECT * FROM Cheap"), ["c", "Cheap"]);
        assert_eq!(names("SELECT * FROM \"Cheap\""), ["c", "Cheap"]);
        assert_eq!(names("SELECT * FROM cheap JOIN A USING (id)"), [""; 0]);
    }
}
