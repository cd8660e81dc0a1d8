//! Read access to the tables that other namespaces have granted.
//!
//! A handle with grants reaches the files of those tables, because plans refer to them. A grant is still no access to a
//! location: each table is opened through [`StoreRegistry::for_table`], and outputs must be in the namespace's own locations.

use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::{RegistryState, StoreRegistry};

/// A table of a query or a job that belongs to another namespace.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct GrantedTable {
    /// Its name in the query or job.
    pub name: String,
    /// Its path, which may be a glob pattern.
    pub path: String,
    /// The canonical location that contains all its files.
    pub root: String,
}

#[derive(Debug)]
pub(super) struct GrantedAccess {
    own: Arc<RegistryState>,
    tables: Vec<(GrantedTable, Arc<RegistryState>)>,
}

impl StoreRegistry {
    /// Returns a handle that can also read `tables`, as far as `cluster` can.
    #[must_use]
    pub fn with_grants(&self, cluster: &Self, tables: Vec<GrantedTable>) -> Self {
        let own = self.without_grants();
        if tables.is_empty() || !own.is_narrowed() {
            return own;
        }
        let narrow = |locations: &[String], remedy: &str| cluster.narrow_to(locations, remedy.to_owned()).inner;

        let mut locations = own.list_allowed_locations();
        locations.extend(tables.iter().map(|table| table.root.clone()));
        let inner = narrow(&locations, own.remedy());

        let confine = |table: GrantedTable| {
            let state = narrow(std::slice::from_ref(&table.root), "a grant covers only the files in the table's directory");
            (table, state)
        };
        let grants = GrantedAccess { own: Arc::clone(&own.inner), tables: tables.into_iter().map(confine).collect() };
        Self { inner, grants: Some(Arc::new(grants)), ..own }
    }

    /// Returns the handle through which a table is opened: one for its files if it is granted, and otherwise one without grants.
    #[must_use]
    pub fn for_table(&self, name: &str, path: &str) -> Self {
        let Some(grants) = &self.grants else { return self.clone() };
        // The copy that time travel reads is named `table@version`, with colons for dots.
        let normalize = |name: &str| name.split('@').next().unwrap_or_default().replace(':', ".");
        let granted = grants.tables.iter().find(|(table, _)| table.path == path && normalize(&table.name) == normalize(name));
        Self { inner: Arc::clone(granted.map_or(&grants.own, |(_, state)| state)), grants: None, ..self.clone() }
    }

    pub(super) fn without_grants(&self) -> Self {
        Self { inner: Arc::clone(self.grants.as_ref().map_or(&self.inner, |grants| &grants.own)), grants: None, ..self.clone() }
    }
}

#[cfg(test)]
#[expect(clippy::unwrap_used, reason = "tests")]
mod tests {
    use super::*;
    use crate::stores::{RemoteStoreConfig, StoreOptions, StoreSettings};

    #[test]
    fn a_granted_table_is_opened_only_by_its_name_and_is_not_writable() {
        let remote = RemoteStoreConfig { prefix: "s3://lake".to_owned(), settings: StoreSettings::default() };
        let cluster = StoreRegistry::new(StoreOptions { remotes: vec![remote], ..StoreOptions::default() }).unwrap();
        let (own, shared) = ("s3://lake/b", "s3://lake/a/t");
        let table = GrantedTable { name: "a.db.t".to_owned(), path: shared.to_owned(), root: shared.to_owned() };
        let stores = cluster.narrow_to(&[own.to_owned()], String::new()).with_grants(&cluster, vec![table]);

        let reach = |stores: &StoreRegistry| [own, shared, "s3://lake/a/other"].map(|location| stores.resolve(location).is_ok());
        assert_eq!(reach(&stores), [true, true, false]);
        assert_eq!(reach(&stores.for_table("a.db.t", shared)), [false, true, false]);
        assert_eq!(reach(&stores.for_table("a:db:t@v3", shared)), [false, true, false]);
        assert_eq!(reach(&stores.for_table("mine", shared)), [true, false, false]);
        assert_eq!(reach(&stores.for_table("a.db.t", own)), [true, false, false]);
        assert_eq!([own, shared].map(|location| stores.check_writable(location).is_ok()), [true, false]);
    }
}
