//! Column mapping for reads: matches the columns of a data file to the columns of the Delta table.
//!
//! A file's columns are matched by physical name, or by Parquet field id in `id` mode. They cannot be matched by
//! logical name: a dropped column stays in old files, possibly under the name that another column has today.

use std::collections::{BTreeMap, BTreeSet, HashMap};

use super::log::{DeltaColumn, DeltaTableState};
use super::nested_mapping::map_fields;
use crate::parquet_file::ParquetFile;
use crate::types::ColumnSpec;

/// Finds the table's columns in its data files.
pub(crate) struct ColumnMapper<'l> {
    by_physical_name: HashMap<&'l str, &'l DeltaColumn>,
    /// Empty unless the table is in `id` mode.
    by_id: HashMap<i64, &'l DeltaColumn>,
    logical_names: BTreeSet<&'l str>,
}

/// The mapping from the columns of one data file to those of the table.
#[derive(Debug, Default)]
pub(crate) struct FileMapping {
    /// Maps names in the file to logical names, where they differ.
    pub(super) renamed: BTreeMap<String, String>,
    /// Columns of the file that share a name with a table column but are a different column, such as a dropped one.
    /// They must not be read.
    pub(super) excluded: BTreeSet<String>,
    /// The logical names of nested fields, for each column of the file in which any differs.
    pub(super) nested_names: BTreeMap<String, Vec<String>>,
}

impl FileMapping {
    /// Returns whether matching the file's top-level columns by name gives the right result.
    pub(crate) fn is_identity(&self) -> bool {
        self.renamed.is_empty() && self.excluded.is_empty()
    }

    /// Returns whether a nested field has another name in the table.
    pub(crate) fn renames_nested_fields(&self) -> bool {
        !self.nested_names.is_empty()
    }
}

impl<'l> ColumnMapper<'l> {
    pub(crate) fn new(log: &'l DeltaTableState) -> Self {
        Self {
            by_physical_name: log.columns.iter().map(|column| (column.physical_name.as_str(), column)).collect(),
            by_id: log.columns.iter().filter_map(|column| Some((column.field_id?, column))).collect(),
            logical_names: log.columns.iter().map(|column| column.spec.name.as_str()).collect(),
        }
    }

    /// Maps the columns of a file, or explains why they cannot be identified.
    pub(crate) fn map_file(&self, file: &ParquetFile) -> Result<FileMapping, &'static str> {
        let fields = file.metadata().file_metadata().schema_descr().root_schema().get_fields();
        let infos = fields.iter().map(|field| field.get_basic_info());
        let ids: Vec<Option<i64>> = infos.map(|info| info.has_id().then(|| info.id().into())).collect();
        let (names, is_id_mode) = (file.unique_column_names(), !self.by_id.is_empty());
        let uses_ids = is_id_mode && ids.iter().any(Option::is_some);
        // A file without any field id is matched by physical names, as the Delta kernel does.
        if is_id_mode && !uses_ids && !names.iter().any(|name| self.by_physical_name.contains_key(name.as_str())) {
            return Err("the Delta table uses column mapping by id, but this file has no Parquet field ids; remove it from the \
                        table and write its rows again");
        }
        let mut mapping = FileMapping::default();
        for ((name, id), field) in names.into_iter().zip(ids).zip(file.schema().fields()) {
            let column = if uses_ids { id.and_then(|id| self.by_id.get(&id)) } else { self.by_physical_name.get(name.as_str()) };
            if let Some(names) = column.and_then(|column| map_fields(field.data_type(), &column.delta_type, column.mapping)) {
                mapping.nested_names.insert(name.clone(), names);
            }
            match column.map(|column| &column.spec) {
                Some(ColumnSpec { name: logical, .. }) if *logical != name => {
                    mapping.renamed.insert(name, logical.clone());
                }
                None if self.logical_names.contains(name.as_str()) => {
                    mapping.excluded.insert(name);
                }
                _ => {}
            }
        }
        Ok(mapping)
    }
}
