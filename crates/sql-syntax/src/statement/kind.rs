//! The kinds of statements, by the part of Sheaf that runs them.

use super::catalog::CatalogStatement;
use super::create_model::ModelDeclaration;
use super::session::SessionCommand;

/// The meaning of a statement.
#[derive(Debug, Clone)]
pub enum StatementKind {
    /// A query.
    Query,
    /// `EXPLAIN`.
    Explain {
        /// Whether it has `ANALYZE`.
        analyzes: bool,
        /// The text of the statement with spaces in place of the keywords, so that errors keep their positions.
        query: String,
    },
    /// `DESCRIBE HISTORY`, which is planned as a query over the log.
    History {
        /// The name of the table.
        table: String,
        /// The number after `LIMIT`.
        limit: Option<usize>,
    },
    /// A statement that defines, changes or lists tables. The coordinator runs it.
    Catalog(Box<CatalogStatement>),
    /// `CREATE MODEL`, which the client turns into a job.
    CreateModel(Box<ModelDeclaration>),
    /// `USE`, with the qualifier that later statements may omit.
    Use(String),
    /// A command that only the sessions of PySpark programs run.
    Session(SessionCommand),
    /// Any other statement. The planner rejects it by name.
    Unsupported,
}

impl From<CatalogStatement> for StatementKind {
    fn from(statement: CatalogStatement) -> Self {
        Self::Catalog(Box::new(statement))
    }
}
