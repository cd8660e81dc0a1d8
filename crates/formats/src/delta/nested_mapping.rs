//! Column mapping for the fields of structs, which have physical names and field ids like top-level columns.
//!
//! The mapping of a column is the list of the logical names of all fields nested in the file's type, in depth-first order.

use arrow::datatypes::{DataType, Field};
use delta_kernel::schema::{DataType as DeltaType, StructField};
use delta_kernel::table_features::ColumnMappingMode;
use parquet::arrow::PARQUET_FIELD_ID_META_KEY;

use crate::nested::rewrite_children;

/// The name of a field that the table no longer has. Its old name may belong to another field by now.
const DROPPED_FIELD: &str = "__sheaf_dropped_field";

/// Returns the mapping of a file's column, or `None` if its fields already have their logical names.
pub(super) fn map_fields(file_type: &DataType, table_type: &DeltaType, mode: ColumnMappingMode) -> Option<Vec<String>> {
    if mode == ColumnMappingMode::None {
        return None;
    }
    let mut names = Vec::new();
    collect_names(file_type, Some(table_type), mode, &mut names);
    let is_renamed = rename_fields(file_type, &mut names.iter()) != *file_type;
    is_renamed.then_some(names)
}

/// Applies a mapping to the type of a file's column.
pub(super) fn rename_fields(file_type: &DataType, names: &mut std::slice::Iter<'_, String>) -> DataType {
    rewrite_children(file_type, &mut |field| {
        let name = names.next().unwrap_or(field.name()).clone();
        field.clone().with_name(name).with_data_type(rename_fields(field.data_type(), names))
    })
}

fn list_children(data_type: &DataType) -> Vec<Field> {
    let mut children = Vec::new();
    rewrite_children(data_type, &mut |field| {
        children.push(field.clone());
        field.clone()
    });
    children
}

fn collect_names(file_type: &DataType, table_type: Option<&DeltaType>, mode: ColumnMappingMode, names: &mut Vec<String>) {
    for (position, field) in list_children(file_type).iter().enumerate() {
        let (name, child_type): (&str, Option<&DeltaType>) = match (file_type, table_type) {
            (DataType::Struct(_), Some(DeltaType::Struct(table))) => {
                match table.fields().find(|other| is_same_field(field, other, mode)) {
                    Some(logical) => (logical.name().as_str(), Some(logical.data_type())),
                    None => (DROPPED_FIELD, None),
                }
            }
            // Arrow has a struct of entries between a map and its keys and values.
            (DataType::Map(..), _) => (field.name().as_str(), table_type),
            (_, Some(DeltaType::Map(map))) => {
                (field.name().as_str(), Some(if position == 0 { &map.key_type } else { &map.value_type }))
            }
            (_, Some(DeltaType::Array(array))) => (field.name().as_str(), Some(&array.element_type)),
            _ => (field.name().as_str(), None),
        };
        names.push(name.to_owned());
        collect_names(field.data_type(), child_type, mode, names);
    }
}

fn is_same_field(file_field: &Field, table_field: &StructField, mode: ColumnMappingMode) -> bool {
    match file_field.metadata().get(PARQUET_FIELD_ID_META_KEY).and_then(|id| id.parse::<i64>().ok()) {
        Some(id) if mode == ColumnMappingMode::Id => table_field.column_mapping_id() == Some(id),
        _ => table_field.physical_name(mode) == file_field.name().as_str(),
    }
}
