//! Schema helpers for column bundles, the struct columns that stand for many columns of a wide table in a plan.
//!
//! See [`crate::sql::bundles`] for how bundles are chosen and expanded.

use arrow::datatypes::{DataType, Field, FieldRef, Fields, Schema};

/// The name of every bundle starts with this. SQL that contains it is planned without bundles.
pub(crate) const PREFIX: &str = "__sheaf_columns";

/// Returns the columns in a bundle, or `None` for an ordinary column.
pub(crate) fn members(field: &Field) -> Option<&Fields> {
    match field.data_type() {
        DataType::Struct(fields) if field.name().starts_with(PREFIX) => Some(fields),
        _ => None,
    }
}

/// Returns the columns of a schema, with each bundle replaced by its columns.
pub(crate) fn flat_fields(schema: &Schema) -> impl Iterator<Item = &FieldRef> {
    schema.fields().iter().flat_map(columns_of)
}

/// Returns the columns in a bundle, or an ordinary column by itself.
pub(crate) fn columns_of(field: &FieldRef) -> &[FieldRef] {
    members(field).map_or(std::slice::from_ref(field), |fields| &fields[..])
}
