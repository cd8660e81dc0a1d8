//! Catalog statements: those that define, change and list tables. Names have no quotes, and dots between their parts.

use std::collections::BTreeMap;
use std::time::Duration;

use sheaf_sql_spec::SqlQuery;
use sheaf_table_spec::{CsvOptions, TableFormat};

use super::table_change::TableChange;
use crate::tree::SqlFragment;

/// A statement that concerns the catalog.
#[derive(Debug, Clone)]
pub enum CatalogStatement {
    /// `CREATE DATABASE`, with the comment.
    CreateDatabase(CreateTarget, Option<String>),
    /// `CREATE TABLE`.
    CreateTable(CreateTarget, Box<TableDeclaration>),
    /// `CREATE VIEW`.
    CreateView(CreateTarget, SqlQuery),
    /// `DROP`.
    Drop(DropStatement),
    /// `UNDROP TABLE`, with the name after `AS`.
    Undrop(String, Option<String>),
    /// `ALTER CATALOG SET RETAIN DROPPED TO`, with the number of days.
    RetainDropped(u16),
    /// `GRANT` or `REVOKE`.
    Grant(GrantStatement),
    /// `INSERT` or `TRUNCATE`.
    Insert(Box<InsertStatement>),
    /// `MERGE`, `UPDATE`, `DELETE`, `OPTIMIZE` or `ALTER TABLE … ADD CONSTRAINT`.
    Change(Box<TableChange>),
    /// `SHOW` or `DESCRIBE`.
    Show(ShowStatement),
    /// A change of the named Delta table that writes no rows.
    Maintain(String, TableMaintenance),
    /// `ALTER TABLE … RENAME TO`.
    RenameTable(String, String),
}

impl CatalogStatement {
    /// Returns the name of the table or view that the statement creates, changes or drops.
    pub fn target(&self) -> Option<&str> {
        match self {
            Self::CreateTable(target, _) | Self::CreateView(target, _) => Some(&target.name),
            Self::Drop(removal) => (removal.kind != ObjectKind::Database).then_some(&removal.name),
            Self::Insert(insertion) => Some(&insertion.table),
            Self::Change(change) => Some(&change.table),
            Self::Maintain(name, _) | Self::RenameTable(name, _) => Some(name),
            Self::CreateDatabase(..) | Self::Undrop(..) | Self::RetainDropped(_) | Self::Grant(_) | Self::Show(_) => None,
        }
    }
}

/// A change of a Delta table that needs no job.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum TableMaintenance {
    /// `ALTER TABLE … SET TBLPROPERTIES`, or `UNSET TBLPROPERTIES`, which has no values.
    Properties(BTreeMap<String, Option<String>>),
    /// `ALTER TABLE` for columns.
    Columns(ColumnChange),
    /// `ALTER TABLE … DROP CONSTRAINT`, and whether it has `IF EXISTS`.
    DropConstraint(String, bool),
    /// `RESTORE … VERSION AS OF`.
    RestoreVersion(i64),
    /// `RESTORE … TIMESTAMP AS OF`.
    RestoreTime(String),
    /// `VACUUM`, with the period after `RETAIN`.
    Vacuum(Option<Duration>),
}

/// A change of a table's columns. A path is a column followed by the fields of structs.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ColumnChange {
    /// `ADD COLUMNS`, each with the path of its struct, which is empty for a column of the table.
    Add(Vec<(Vec<String>, ColumnDeclaration)>),
    /// `RENAME COLUMN`, with the new name of the last part of the path.
    Rename(Vec<String>, String),
    /// `DROP COLUMNS`, and whether it has `IF EXISTS`.
    Drop(Vec<Vec<String>>, bool),
}

/// The parts that all `CREATE` statements have.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CreateTarget {
    /// The name of the object.
    pub name: String,
    /// The rule for an existing object of that name.
    pub if_exists: ExistingObjectRule,
    /// Whether it has `TEMPORARY`.
    pub is_temporary: bool,
}

/// The effect of `CREATE` on an existing object.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ExistingObjectRule {
    /// The statement fails.
    Fail,
    /// `IF NOT EXISTS`.
    Keep,
    /// `OR REPLACE`.
    Replace,
}

/// The clauses of `CREATE TABLE`.
#[derive(Debug, Clone, Default)]
pub struct TableDeclaration {
    /// The columns, unless the query or the files define them.
    pub columns: Vec<ColumnDeclaration>,
    /// The table after `LIKE`.
    pub like: Option<String>,
    /// `USING`.
    pub format: Option<TableFormat>,
    /// The `OPTIONS` of CSV files.
    pub csv: CsvOptions,
    /// The option `partitionOverwriteMode`.
    pub overwrite_mode: Option<String>,
    /// `PARTITIONED BY`.
    pub partition_by: Vec<String>,
    /// `LOCATION`, which makes the table external.
    pub location: Option<String>,
    /// `COMMENT`.
    pub comment: Option<String>,
    /// `TBLPROPERTIES`. Each has a value.
    pub properties: BTreeMap<String, Option<String>>,
    /// The properties of the table after `LIKE`, once they are known.
    pub inherited_properties: BTreeMap<String, String>,
    /// The query after `AS`.
    pub query: Option<SqlFragment>,
}

/// A column of `CREATE TABLE`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ColumnDeclaration {
    /// The name.
    pub name: String,
    /// The type in the statement's dialect.
    pub type_sql: String,
    /// Whether it has `NOT NULL`.
    pub is_required: bool,
    /// `COMMENT`.
    pub comment: Option<String>,
}

/// A kind of object in the catalog.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ObjectKind {
    /// A database.
    Database,
    /// A table.
    Table,
    /// A view.
    View,
}

impl ObjectKind {
    /// Returns the keyword.
    pub fn keyword(self) -> &'static str {
        match self {
            Self::Database => "DATABASE",
            Self::Table => "TABLE",
            Self::View => "VIEW",
        }
    }
}

/// `DROP`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DropStatement {
    /// The kind of the object.
    pub kind: ObjectKind,
    /// The name of the object.
    pub name: String,
    /// Whether it has `IF EXISTS`.
    pub may_be_absent: bool,
    /// Whether a database is dropped with its tables and views.
    pub cascades: bool,
    /// Whether it has `PURGE`, which deletes the files of managed tables at once.
    pub purges: bool,
}

/// `GRANT SELECT` or `REVOKE SELECT`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct GrantStatement {
    /// Whether it is `GRANT`.
    pub is_granted: bool,
    /// The kind of the object. Tables include views.
    pub kind: ObjectKind,
    /// The name of the object.
    pub name: String,
    /// The namespace that may read it.
    pub grantee: String,
}

/// `INSERT`, or `TRUNCATE`, which overwrites with no rows.
#[derive(Debug, Clone, Default)]
pub struct InsertStatement {
    /// The name of the table.
    pub table: String,
    /// Whether existing rows are replaced.
    pub overwrites: bool,
    /// The columns of `PARTITION`, each with the SQL of its value if it has one.
    pub partition: Vec<(String, Option<String>)>,
    /// The columns that the query fills, if they are listed.
    pub columns: Vec<String>,
    /// Whether it has `BY NAME`.
    pub by_name: bool,
    /// Whether it has `WITH SCHEMA EVOLUTION`.
    pub evolves_schema: bool,
    /// The condition of `REPLACE WHERE`.
    pub replace_where: Option<SqlFragment>,
    /// The rows, or `None` for `TRUNCATE`.
    pub query: Option<SqlFragment>,
}

/// `SHOW` or `DESCRIBE`.
#[derive(Debug, Clone, PartialEq)]
pub enum ShowStatement {
    /// `SHOW DATABASES`, `SHOW TABLES` or `SHOW VIEWS`.
    Objects {
        /// The kind of the objects. Tables include views.
        kind: ObjectKind,
        /// The name after `IN`.
        database: Option<String>,
        /// The pattern after `LIKE`.
        pattern: Option<String>,
    },
    /// `SHOW ALL TABLES`.
    AllTables,
    /// `SHOW TABLES DROPPED`.
    DroppedTables,
    /// `SHOW GRANTS`, with the object after `ON`.
    Grants(Option<(ObjectKind, String)>),
    /// `SHOW COLUMNS IN`.
    Columns(String),
    /// `SHOW PARTITIONS`.
    Partitions(String),
    /// `DESCRIBE DATABASE`.
    Database(String),
    /// `DESCRIBE TABLE`, and whether it has `EXTENDED`.
    Table(String, bool),
    /// `DESCRIBE DETAIL`.
    Detail(String),
    /// `SHOW TBLPROPERTIES`, with the key if it asks for one.
    Properties(String, Option<String>),
    /// `VACUUM … DRY RUN`, with the period after `RETAIN`.
    ExpiredFiles(String, Option<Duration>),
    /// `DESCRIBE QUERY`.
    Query(SqlQuery),
}
