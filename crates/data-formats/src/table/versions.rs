//! Versioned tables: resolves the version that a table selects, and reads its snapshot with the reader of its format.

use std::collections::BTreeMap;

use arrow::array::RecordBatch;
use futures::FutureExt;
use sheaf_data_storage::error::DataError;
use sheaf_data_storage::stores::StoreRegistry;
use sheaf_errors::JobError;
use sheaf_table_spec::table_version::{TableVersion, VersionSelector};
use sheaf_table_spec::{TableFormat, TableSpec};

use super::discovery::{LocatedTable, TableFiles, is_in_catalog, locate_table};
use crate::inference::schema_workers::InferenceContext;
use crate::lake::snapshot::{FilterPlanner, TableSnapshot};
use crate::lake::{delta, iceberg};

/// The location of a table and the version that it selects, which all of its names share.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct VersionKey {
    location: Option<String>,
    connection: Option<(String, String)>,
    version: Option<i64>,
    as_of: Option<String>,
}

impl VersionKey {
    fn new(stores: &StoreRegistry, table: &TableSpec) -> Self {
        let TableSpec { path, connection, table, version, as_of, .. } = table.clone();
        Self { location: stores.canonical(path.trim_end_matches('/')).ok(), connection: connection.zip(table), version, as_of }
    }
}

/// Resolves the versions of the tables of one job or query. All names of a table get the same one, even if a writer commits
/// in between.
#[derive(Default)]
pub struct VersionResolver(BTreeMap<VersionKey, TableVersion>);

impl VersionResolver {
    /// Returns the version to pin, or `None` if the table has no versions. A version that is already pinned is kept.
    ///
    /// This lists the table's directory, so `stores` should keep the listing for opening the table.
    pub async fn resolve(
        &mut self,
        stores: &StoreRegistry,
        table: &TableSpec,
        job_path: &str,
    ) -> Result<Option<TableVersion>, DataError> {
        // Opening the table reports an invalid connection or path, together with the job's other errors.
        if table.connection.is_some() && !is_in_catalog(stores, table).unwrap_or(false) {
            return Ok(None);
        }
        let found = match locate_table(stores, table, job_path).boxed().await {
            Ok(LocatedTable::Versioned(found)) => found,
            Ok(LocatedTable::Listed { .. }) | Err(DataError::Job(_)) => return Ok(None),
            Err(error) => return Err(error),
        };

        let key = VersionKey::new(stores, table);
        if let Some(known) = table.pinned.as_ref().or(self.0.get(&key)) {
            return Ok(Some(known.clone()));
        }
        let version = match found.format {
            TableFormat::Iceberg => iceberg::resolve_version(stores, table, job_path).boxed().await?,
            _ => delta::resolve_version(stores, &found.root, table.select_version()?, job_path).boxed().await?,
        };
        self.0.insert(key, version.clone());
        Ok(Some(version))
    }
}

/// Returns the tables of a query, with a pinned version for those that it reads under several names.
pub async fn pin_aliases(stores: &StoreRegistry, tables: &[&TableSpec]) -> Result<Vec<TableSpec>, DataError> {
    let keys: Vec<VersionKey> = tables.iter().map(|table| VersionKey::new(stores, table)).collect();
    let mut tables: Vec<TableSpec> = tables.iter().copied().cloned().collect();
    let mut resolver = VersionResolver::default();
    for (table, key) in tables.iter_mut().zip(&keys) {
        let names = keys.iter().filter(|other| *other == key).count();
        if table.pinned.is_none() && names > 1 {
            table.pinned = resolver.resolve(stores, table, &format!("tables.{}", table.name)).await?;
        }
    }
    Ok(tables)
}

/// Returns the newest `limit` versions of a table, and whether their numbers ascend. Returns `None` if it has no versions.
pub async fn read_history(
    stores: &StoreRegistry,
    table: &TableSpec,
    limit: usize,
    job_path: &str,
) -> Result<Option<(RecordBatch, bool)>, DataError> {
    if table.connection.is_none()
        && let Some(commits) = delta::history::read_history(stores, &stores.canonical(&table.path)?, limit).await?
    {
        return Ok(Some((commits, true)));
    }
    if table.connection.is_some() && !is_in_catalog(stores, table)? {
        return Ok(None);
    }
    match locate_table(stores, table, job_path).boxed().await? {
        LocatedTable::Versioned(_) => Ok(Some((iceberg::read_history(stores, table, limit, job_path).await?, false))),
        LocatedTable::Listed { .. } => Ok(None),
    }
}

/// Reads the snapshot that a table selects. Returns `None` if its format has no versions.
pub async fn read_snapshot(
    context: InferenceContext<'_>,
    found: &TableFiles,
    table: &TableSpec,
    planner: Option<&dyn FilterPlanner>,
    job_path: &str,
) -> Result<Option<TableSnapshot>, DataError> {
    let selector = table.select_version()?;
    let format = found.format.title();
    if table.changes_from.is_some() && found.format != TableFormat::Delta {
        let error =
            JobError::at(job_path, format!("only a Delta table has a change data feed, but this one's format is {format}"));
        return Err(error.hint("read the table itself").into());
    }
    if !found.format.has_versions() {
        if selector == VersionSelector::Latest {
            return Ok(None);
        }
        let error = JobError::at(job_path, format!("{} has no versions, because its format is {format}", table.path));
        return Err(error.hint("only Delta and Iceberg tables take `version`, `as_of` and AS OF").into());
    }
    if !table.schema.is_empty() {
        let message = format!("`schema` cannot be set for a {format} table, because its log defines the column types");
        return Err(JobError::at(format!("{job_path}.schema"), message)
            .hint("use CAST in `prepare` to change a column's type")
            .into());
    }

    let snapshot = match found.format {
        TableFormat::Iceberg => iceberg::read_snapshot(context, table, planner, job_path).boxed().await?,
        _ => delta::read_table(context.stores, &found.root, table, job_path).await?,
    };
    if let Some(pinned) = table.pinned.as_ref().filter(|pinned| pinned.table_id != snapshot.version.table_id) {
        let version = pinned.version.map_or_else(String::new, |version| format!("version {version} of "));
        let message = format!(
            "the job reads {version}the table with the ID {}, but {} is another table, with the ID {}",
            pinned.table_id, snapshot.root, snapshot.version.table_id
        );
        return Err(JobError::at(job_path, message)
            .hint("restore the table, or choose a version with --table NAME@VERSION=PATH")
            .into());
    }
    Ok(Some(snapshot))
}
