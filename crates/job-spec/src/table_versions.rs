//! Pinned table versions: the versions of the Delta and Iceberg tables that an accepted job reads.

use std::collections::BTreeMap;

use sheaf_errors::JobError;
use sheaf_sql_spec::table_copies::is_version_of;
use sheaf_sql_syntax::time_travel;
use sheaf_table_spec::TableSpec;
use sheaf_table_spec::table_version::TableVersion;

use crate::Job;

/// The start of the names of the tables in the `predict` section, among those of all pinned versions.
pub const PREDICT_TABLES: &str = "predict.tables.";

impl Job {
    /// Returns the tables that any phase may read, with the copies that time travel reads, by the names of their versions.
    pub fn list_tables_to_pin(&self) -> Result<BTreeMap<String, TableSpec>, JobError> {
        let mut tables = self.expand_sql()?.tables.clone();
        // These sections may read the current version of a table that the query reads only with time travel.
        if !self.checks.is_empty() || self.monitor.is_some() {
            tables.extend_from_slice(&self.tables);
        }
        for (index, check) in self.checks.iter().enumerate() {
            if let Some(sql) = check.rule.args["text"].as_str() {
                tables.extend(self.expand_tables(&self.tables, sql, &format!("checks[{index}]"))?);
            }
        }
        let mut by_name: BTreeMap<String, TableSpec> = tables.into_iter().map(|table| (table.name.clone(), table)).collect();

        if let Some(section) = &self.predict {
            let find_replacement = |name: &str| section.tables.iter().find(|other| is_version_of(name, &other.name));
            let replace =
                |table: &TableSpec| find_replacement(&table.name).map_or_else(|| table.clone(), |other| table.replaced_by(other));
            let scored: Vec<TableSpec> = self.tables.iter().map(replace).collect();
            let prepare = self.prepare.as_deref().filter(|_| section.from.is_none());
            let copies = self.expand_tables(&scored, prepare.unwrap_or_default(), "prepare")?;
            let filter_copies = self.expand_tables(&scored, section.filter.as_deref().unwrap_or_default(), "predict.where")?;
            for table in [scored, copies, filter_copies].concat() {
                let prefix = find_replacement(&table.name).map_or("", |_| PREDICT_TABLES);
                by_name.insert(format!("{prefix}{}", table.name), table);
            }
        }
        by_name.retain(|_, table| table.sql.is_none());
        Ok(by_name)
    }

    /// Returns `tables` with the time travel of their views and of `sql` expanded.
    fn expand_tables(&self, tables: &[TableSpec], sql: &str, path: &str) -> Result<Vec<TableSpec>, JobError> {
        let mut tables = tables.to_vec();
        time_travel::expand(&mut tables, vec![&mut sql.to_owned()], &self.params, path)?;
        Ok(tables)
    }

    /// Returns the pinned versions by table name.
    pub fn list_table_versions(&self) -> BTreeMap<String, TableVersion> {
        let mut versions = BTreeMap::new();
        for (index, table) in self.all_tables().enumerate() {
            let prefix = if index < self.tables.len() { "" } else { PREDICT_TABLES };
            let pins = table.pinned.iter().map(|version| (&table.name, version)).chain(&table.pinned_copies);
            versions.extend(pins.map(|(name, version)| (format!("{prefix}{name}"), version.clone())));
        }
        versions
    }

    /// Replaces all pinned versions by a result of [`Job::list_table_versions`].
    pub fn set_table_versions(&mut self, versions: &BTreeMap<String, TableVersion>) {
        let scored = self.predict.iter_mut().flat_map(|section| &mut section.tables).map(|table| (PREDICT_TABLES, table));
        for (prefix, table) in self.tables.iter_mut().map(|table| ("", table)).chain(scored) {
            table.pinned_copies.clear();
            for (name, version) in versions {
                if let Some(name) =
                    name.strip_prefix(prefix).filter(|name| table.sql.is_none() && is_version_of(name, &table.name))
                {
                    table.pinned_copies.insert(name.to_owned(), version.clone());
                }
            }
            table.pinned = table.pinned_copies.remove(&table.name);
        }
    }
}
