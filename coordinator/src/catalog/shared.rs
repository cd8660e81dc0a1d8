//! Shared tables: the objects of other namespaces' catalogs that a query or a job may read, as `namespace.database.name`.

use serde::{Deserialize, Serialize};
use sheaf_data_storage::stores::GrantedTable;
use sheaf_errors::ExecutionError;
use sheaf_table_spec::TableSpec;

use super::warehouse::Warehouse;

/// The catalog of another namespace, with that namespace's access to files.
pub struct SharedCatalog {
    pub owner: String,
    pub warehouse: Warehouse,
    /// The databases, and the qualified tables and views, that may be read.
    pub granted: Vec<String>,
}

/// A use of a grant.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SharedRead {
    pub owner: String,
    /// `database.name`.
    pub object: String,
    /// The table itself, or the tables below the view.
    pub tables: Vec<GrantedTable>,
}

/// A write to the files of another namespace's table, at a location that both may access.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct ForeignChange {
    pub owner: String,
    /// `database.name`.
    pub table: String,
}

/// Returns the catalog that has granted `namespace.database.name`, and the name within that catalog.
pub fn find_shared<'a>(catalogs: &'a [SharedCatalog], name: &str) -> Option<(&'a SharedCatalog, String)> {
    // Only the name of a namespace can have a dot.
    let name = name.to_lowercase();
    let (qualifier, _) = name.rsplit_once('.')?;
    let (owner, database) = qualifier.rsplit_once('.')?;
    let object = &name[owner.len() + 1..];

    let catalog = catalogs.iter().find(|catalog| catalog.owner == owner)?;
    let is_granted = catalog.granted.iter().any(|granted| granted == object || granted == database);
    is_granted.then(|| (catalog, object.to_owned()))
}

impl SharedCatalog {
    /// Describes the read of an object that has been resolved to `tables`. Fails if the owner may no longer read them itself.
    pub fn describe_read<'a>(
        &self,
        object: String,
        tables: impl Iterator<Item = &'a TableSpec>,
    ) -> Result<SharedRead, ExecutionError> {
        let mut granted = Vec::new();
        for TableSpec { name, path, .. } in tables.filter(|table| table.sql.is_none()) {
            // A glob pattern and an Iceberg metadata file name other files than themselves.
            let root = match path.find(['*', '?', '[']) {
                Some(position) => path[..position].rsplit_once('/').map(|(directory, _)| directory),
                None => path.rsplit_once("/metadata/").filter(|_| path.ends_with(".json")).map(|(directory, _)| directory),
            };
            let root = self.warehouse.files.stores.canonical(root.unwrap_or(path))?;
            granted.push(GrantedTable { name: name.clone(), path: path.clone(), root });
        }
        Ok(SharedRead { owner: self.owner.clone(), object, tables: granted })
    }
}
