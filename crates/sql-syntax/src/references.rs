//! Table references: the names that a statement reads or changes, in either dialect. A CTE that is in scope hides a table.

use std::ops::Range;

use sheaf_sql_spec::SqlQuery;
use sheaf_table_spec::SqlDialect;

use crate::parser::with_stack;
use crate::statement::parse_tree;
use crate::tree::{NodeKind, SyntaxNode, replace_spans};

/// A name at the position of a table.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TableReference {
    /// The parts without their quotes, joined by dots.
    pub name: String,
    /// Whether a quoted part after the first has a dot of its own.
    pub has_quoted_dot: bool,
    /// Whether it is a string, as in `FROM 'sales.csv'`.
    pub is_string: bool,
    /// Whether the statement acts on the table, instead of reading it.
    pub is_target: bool,
    /// The bytes of the name.
    pub span: Range<usize>,
}

impl TableReference {
    /// Returns whether this may read a table, under the same or another qualifier.
    pub fn may_read(&self, table: &str) -> bool {
        let last_part = |name: &str| name.rsplit('.').next().map(str::to_lowercase);
        !self.is_target && last_part(&self.name) == last_part(table)
    }
}

/// Returns whether a dialect takes two names for the same.
pub fn is_same_name(dialect: SqlDialect, left: &str, right: &str) -> bool {
    left == right || (dialect == SqlDialect::Spark && left.to_lowercase() == right.to_lowercase())
}

/// Returns the references of a statement or an expression. One with a syntax error has none, and the planner rejects it.
pub fn find_references(sql: &SqlQuery) -> Vec<TableReference> {
    parse_tree(sql).map(|tree| list_references(&tree, sql.dialect())).unwrap_or_default()
}

/// Returns the references in a tree, in the order of the text.
pub fn list_references(tree: &SyntaxNode, dialect: SqlDialect) -> Vec<TableReference> {
    let mut collector = ReferenceCollector { dialect, ctes: Vec::new(), references: Vec::new() };
    collector.visit(tree);
    collector.references.sort_by_key(|reference| reference.span.start);
    collector.references
}

struct ReferenceCollector {
    dialect: SqlDialect,
    /// The CTEs in scope, in lower case if the dialect ignores case.
    ctes: Vec<String>,
    references: Vec<TableReference>,
}

impl ReferenceCollector {
    fn normalize(&self, name: &str) -> String {
        if self.dialect == SqlDialect::Spark { name.to_lowercase() } else { name.to_owned() }
    }

    fn visit(&mut self, node: &SyntaxNode) {
        let outer_count = self.ctes.len();
        let is_recursive = node.name() == "recursive";
        for child in &node.children {
            if child.kind == NodeKind::TableName {
                self.add_reference(child, node.kind == NodeKind::Target);
                continue;
            }

            // A CTE is in scope for the rest of its query, and after WITH RECURSIVE also within itself.
            let mut cte = (child.kind == NodeKind::Cte).then(|| self.normalize(child.name()));
            self.ctes.extend(cte.take_if(|_| is_recursive));
            with_stack(|| self.visit(child));
            self.ctes.extend(cte);
        }
        self.ctes.truncate(outer_count);
    }

    fn add_reference(&mut self, node: &SyntaxNode, is_target: bool) {
        let name = node.names.join(".");
        if is_target || !self.ctes.contains(&self.normalize(&name)) {
            self.references.push(TableReference {
                name,
                has_quoted_dot: node.names.iter().skip(1).any(|part| part.contains('.')),
                is_string: node.child(NodeKind::String).is_some(),
                is_target,
                span: node.span.clone(),
            });
        }
    }
}

/// Replaces the qualifier of each name for which `qualifier` returns one. The last part remains the table's alias.
pub fn qualify_references(sql: &SqlQuery, qualifier: impl Fn(&str) -> Option<String>) -> SqlQuery {
    let qualify = |TableReference { name, span, .. }| {
        let qualifier = qualifier(&name)?;
        let parts: Vec<String> =
            qualifier.split('.').chain(name.rsplit('.').next()).map(|part| sql.dialect().quote(part)).collect();
        Some((span, parts.join(".")))
    };
    replace_spans(sql, find_references(sql).into_iter().filter_map(qualify).collect())
}
