//! Column mapping: matches the columns and nested fields of a data file to those of a snapshot.
//!
//! They are matched by Parquet field ID or by physical name. They cannot be matched by their current names: a dropped
//! column stays in old files, possibly under the name that another column has today.

use std::collections::{HashMap, HashSet};
use std::sync::Arc;

use arrow::datatypes::{DataType, Field, Fields};
use parquet::arrow::{PARQUET_FIELD_ID_META_KEY, parquet_to_arrow_schema};
use sheaf_data_storage::read_transform::ParquetRewrite;

use crate::lake::snapshot::SnapshotField;
use crate::parquet_file::{ParquetFile, name_dropped_field};
use crate::types;

/// The mapping of the files that have one Parquet schema.
#[derive(Debug, Clone, Default)]
pub(super) struct FileMapping {
    /// The renamed and the excluded columns.
    pub(super) rewrite: ParquetRewrite,
    /// The indexes of the table's columns that the files lack.
    pub(super) missing_columns: Vec<usize>,
    /// Whether DataFusion cannot adapt a struct to the table's type.
    pub(super) needs_conversion: bool,
    /// The field IDs of the files' columns and of the fields of their structs.
    pub(super) stored_ids: Arc<HashSet<i32>>,
}

impl FileMapping {
    /// Leaves out the stored column that has this name in the table.
    pub(super) fn exclude_column(&mut self, name: &str) {
        let stored_name =
            self.rewrite.column_mapping.iter().find(|(_, current)| *current == name).map(|(stored, _)| stored.clone());
        let stored_name = stored_name.unwrap_or_else(|| name.to_owned());
        self.rewrite.column_mapping.remove(&stored_name);
        self.rewrite.excluded_columns.insert(stored_name);
    }
}

/// Maps the columns of a file to the stored columns of a table, or explains why that is not possible.
pub(super) fn map_file(file: &ParquetFile, columns: &[SnapshotField]) -> Result<FileMapping, String> {
    // An embedded Arrow schema need not have the field IDs.
    let schema = parquet_to_arrow_schema(file.metadata().file_metadata().schema_descr(), None).map_err(|e| e.to_string())?;
    let named_fields = schema.fields().iter().zip(file.unique_column_names());
    let fields: Fields = named_fields.map(|(field, name)| Field::clone(field).with_name(name)).collect();
    let matches = match_fields(&fields, columns);
    let lacks_ids = columns.iter().any(|column| column.id.is_some()) && fields.iter().all(|field| find_id(field).is_none());
    if lacks_ids && matches.iter().all(Option::is_none) {
        return Err("the table uses column mapping by id, but this file has no Parquet field ids; remove it from the table and \
                    write its rows again, or give an Iceberg table a name mapping that matches its schema"
            .to_owned());
    }

    let current_names: HashSet<&String> = columns.iter().map(|column| &column.name).collect();
    let mut mapping = FileMapping {
        missing_columns: find_missing(&matches, columns),
        stored_ids: Arc::new(list_ids(&fields)),
        ..FileMapping::default()
    };
    for ((field, declared), index) in fields.iter().zip(file.schema().fields()).zip(matches) {
        let name = field.name();
        let Some(column) = index.map(|index| &columns[index]) else {
            mapping.rewrite.excluded_columns.extend(current_names.contains(name).then(|| name.clone()));
            continue;
        };
        if column.name != *name {
            mapping.rewrite.column_mapping.insert(name.clone(), column.name.clone());
        }
        let mut nested = NestedMapping::default();
        let has_large_list = types::contains_type(declared.data_type(), &|inner| matches!(inner, DataType::LargeList(_)));
        nested.add_children(field.data_type(), &column.children, has_large_list)?;
        mapping.needs_conversion |= nested.needs_conversion;
        if nested.is_renamed {
            mapping.rewrite.nested_names.insert(name.clone(), nested.names);
        }
    }
    Ok(mapping)
}

fn find_id(field: &Field) -> Option<i32> {
    field.metadata().get(PARQUET_FIELD_ID_META_KEY)?.parse().ok()
}

fn list_ids(fields: &Fields) -> HashSet<i32> {
    let mut ids = HashSet::new();
    for field in fields {
        ids.extend(find_id(field));
        if let DataType::Struct(children) = field.data_type() {
            ids.extend(list_ids(children));
        }
    }
    ids
}

/// Returns the index among the table's fields of each field of a file.
fn match_fields(in_file: &Fields, in_table: &[SnapshotField]) -> Vec<Option<usize>> {
    let by_id: HashMap<i32, usize> = in_table.iter().enumerate().filter_map(|(index, field)| Some((field.id?, index))).collect();
    let file_has_ids = in_file.iter().any(|field| find_id(field).is_some());
    // The hidden columns of a Delta table have no IDs, even if its other columns do.
    let mut by_name: HashMap<&String, usize> = HashMap::new();
    for (index, field) in in_table.iter().enumerate().filter(|(_, field)| !file_has_ids || field.id.is_none()) {
        by_name.extend(field.physical_names.iter().map(|name| (name, index)));
    }
    in_file.iter().map(|field| find_id(field).and_then(|id| by_id.get(&id)).or(by_name.get(field.name())).copied()).collect()
}

fn find_missing(matches: &[Option<usize>], in_table: &[SnapshotField]) -> Vec<usize> {
    let found: HashSet<&usize> = matches.iter().flatten().collect();
    (0..in_table.len()).filter(|index| !found.contains(index)).collect()
}

/// The mapping of the fields that are nested in one column.
#[derive(Default)]
struct NestedMapping {
    /// The name in the table of each field of the file's Arrow type, in depth-first order.
    names: Vec<String>,
    is_renamed: bool,
    needs_conversion: bool,
}

impl NestedMapping {
    /// Adds the descendants of a type. In maps and large lists, DataFusion matches the fields of structs `by_position`.
    fn add_children(&mut self, in_file: &DataType, in_table: &[SnapshotField], by_position: bool) -> Result<(), String> {
        match in_file {
            DataType::List(element) => self.add_field(element, element.name(), in_table.first(), by_position),
            DataType::Map(entries, _) => {
                self.names.push(entries.name().clone());
                let DataType::Struct(pair) = entries.data_type() else { return Ok(()) };
                pair.iter()
                    .enumerate()
                    .try_for_each(|(index, field)| self.add_field(field, field.name(), in_table.get(index), true))
            }
            DataType::Struct(fields) => self.add_struct(fields, in_table, by_position),
            _ => Ok(()),
        }
    }

    fn add_struct(&mut self, fields: &Fields, in_table: &[SnapshotField], by_position: bool) -> Result<(), String> {
        let matches = match_fields(fields, in_table);
        let missing = find_missing(&matches, in_table);
        let has_default = |field: &&SnapshotField| field.initial_default.as_ref().is_some_and(|value| !value.is_null());
        if let Some(SnapshotField { name, .. }) = missing.iter().map(|index| &in_table[*index]).find(has_default) {
            return Err(format!("the `initial-default` of the nested field `{name}` is not supported; compact the table"));
        }
        // DataFusion also refuses to cast between structs without a common field.
        let has_evolved = !matches.iter().copied().eq((0..in_table.len()).map(Some));
        self.needs_conversion |= !in_table.is_empty() && has_evolved && (by_position || missing.len() == in_table.len());

        for (position, (field, index)) in fields.iter().zip(matches).enumerate() {
            let current = index.map(|index| &in_table[index]);
            let name = match current {
                Some(current) => current.name.clone(),
                None if in_table.iter().any(|other| other.name == *field.name()) => name_dropped_field(position),
                None => field.name().clone(),
            };
            self.add_field(field, &name, current, by_position)?;
        }
        Ok(())
    }

    fn add_field(&mut self, field: &Field, name: &str, current: Option<&SnapshotField>, by_position: bool) -> Result<(), String> {
        self.is_renamed |= field.name() != name;
        self.names.push(name.to_owned());
        self.add_children(field.data_type(), current.map(|current| current.children.as_slice()).unwrap_or_default(), by_position)
    }
}
