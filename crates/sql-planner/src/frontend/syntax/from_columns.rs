//! The columns that a FROM clause makes visible, after USING and NATURAL joins have merged some of them.

use datafusion::sql::sqlparser::ast::{Expr, ObjectName, TableFactor};
use sheaf_table_spec::column_names::match_column;
use sheaf_table_spec::wildcard_table::find_prefix;

use crate::frontend::syntax::SyntaxRejection;
use crate::frontend::syntax::columns::QualifiedColumn;

/// Returns whether a table has a suffix column, which `*` omits.
pub(super) fn is_wildcard_table(table: &TableFactor) -> bool {
    let TableFactor::Table { name, .. } = table else { return false };
    name.0.last().and_then(|part| part.as_ident()).is_some_and(|name| find_prefix(&name.value).is_some())
}

/// A column in the expansion of `*`.
#[derive(Debug, Clone)]
pub(super) struct VisibleColumn {
    pub(super) name: String,
    /// The expression that computes the column.
    pub(super) expr: Expr,
    /// Whether the column was merged from several tables. Its unqualified name then means `expr`.
    pub(super) merged: bool,
}

/// The columns of one or more joined tables.
#[derive(Debug, Clone, Default)]
pub(super) struct FromClauseColumns {
    /// The columns that `*` expands to.
    pub(super) visible: Vec<VisibleColumn>,
    /// The columns of every table, including both sides of merged columns.
    pub(super) qualified: Vec<QualifiedColumn>,
}

impl FromClauseColumns {
    pub(super) fn from_columns(columns: Vec<QualifiedColumn>) -> Self {
        let visible_columns =
            columns.iter().map(|c| VisibleColumn { name: c.name.clone(), expr: c.to_sql_expr(), merged: false }).collect();
        Self { visible: visible_columns, qualified: columns }
    }

    /// Appends the columns of `other`.
    pub(super) fn concat(mut self, other: Self) -> Self {
        self.visible.extend(other.visible);
        self.qualified.extend(other.qualified);
        self
    }

    /// Returns the columns of one table.
    pub(super) fn table_columns(&self, name: &ObjectName) -> impl Iterator<Item = &QualifiedColumn> {
        let name = name.0.last().and_then(|part| part.as_ident()).map(|i| i.value.clone());
        self.qualified.iter().filter(move |c| c.table.as_ref().map(|t| t.table()) == name.as_deref())
    }

    /// Returns the index of the only visible column with this name, or else with this name apart from its case.
    pub(super) fn position(&self, name: &str) -> Result<usize, SyntaxRejection> {
        let spelling = match_column(name, self.visible.iter().map(|column| column.name.as_str()), "");
        let name = spelling.map_err(|error| (error.message, "use ON".to_owned()))?.unwrap_or(name);
        let mut positions = self.visible.iter().enumerate().filter(|(_, c)| c.name == name).map(|(i, _)| i);
        match (positions.next(), positions.next()) {
            (Some(i), None) => Ok(i),
            (None, _) => {
                let column_names: Vec<_> = self.visible.iter().take(40).map(|c| c.name.as_str()).collect();
                let problem = format!("column `{name}` of USING is missing on one side of the join");
                Err((problem, format!("that side has the columns {}; or use ON", column_names.join(", "))))
            }
            (Some(_), Some(_)) => {
                let problem = format!("column `{name}` of USING is ambiguous on one side of the join");
                Err((problem, "use ON, and qualify the column with its table name".to_owned()))
            }
        }
    }
}
