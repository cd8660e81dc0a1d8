//! Catalog references: the settings and the locations by which a job or a statement names tables.

use serde::{Deserialize, Serialize};
use sheaf_table_spec::{AppTransaction, TableFormat, WriteOptions};

/// The start of a location that names a table or view of the catalog, as in `table://sales.orders`.
pub const TABLE_SCHEME: &str = "table://";

/// The database that always exists.
pub const DEFAULT_DATABASE: &str = "default";

/// The `catalog` section of a job, and the state of a SQL session.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct CatalogSettings {
    /// The directory of the catalog and its managed tables, unless it is the one in the store.
    pub warehouse: Option<String>,
    /// The database of names that have none.
    pub database: Option<String>,
    /// The format of new tables that specify none. The default is Delta.
    pub format: Option<TableFormat>,
    /// Whether `INSERT OVERWRITE` replaces only the partitions that it writes.
    pub dynamic_overwrite: bool,
    /// Whether each `INSERT` and `MERGE` of a Delta table acts as if it had `WITH SCHEMA EVOLUTION`.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub schema_evolution: bool,
    /// The directory at which a relative path in a statement starts. A job file cannot set it.
    pub working_directory: Option<String>,
    /// The settings of Delta Lake that the PySpark server passes on.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub delta: Option<Box<DeltaSettings>>,
}

/// Settings for statements on Delta tables.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct DeltaSettings {
    /// The `userMetadata` of commits.
    pub user_metadata: Option<String>,
    /// The transaction of a write.
    pub transaction: Option<AppTransaction>,
    /// Whether `VACUUM` accepts a shorter retention period than that of the table.
    pub allows_short_retention: bool,
}

impl CatalogSettings {
    /// Returns the database of names that have none.
    pub fn current_database(&self) -> &str {
        self.database.as_deref().unwrap_or(DEFAULT_DATABASE)
    }

    /// Completes the options of a statement's commit to a Delta table.
    pub fn label_commit(&self, options: &mut WriteOptions) {
        let Some(delta) = &self.delta else { return };
        options.user_metadata = options.user_metadata.take().or_else(|| delta.user_metadata.clone());
        options.transaction = options.transaction.take().or_else(|| delta.transaction.clone());
    }

    /// Returns the location that a path in a statement stands for.
    pub fn locate(&self, path: &str) -> String {
        match &self.working_directory {
            Some(directory) if !path.starts_with('/') && !path.contains("://") => {
                format!("{directory}/{}", path.trim_start_matches("./"))
            }
            _ => path.to_owned(),
        }
    }
}
