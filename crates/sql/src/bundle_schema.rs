//! Schema helpers for column bundles.
//!
//! A *bundle* is a struct column that stands for many columns of a wide table in a query plan, so that the planner has
//! fewer columns to process. See [`crate::sql::bundles`] for how bundles are chosen and expanded.

use arrow::datatypes::{DataType, Field, FieldRef, Fields, Schema};

/// The prefix of every bundle's name. SQL that contains it is planned without bundles.
pub(crate) const BUNDLE_PREFIX: &str = "__sheaf_columns";

/// Returns the columns in a bundle, or `None` for an ordinary column.
pub(crate) fn bundle_members(field: &Field) -> Option<&Fields> {
    match field.data_type() {
        DataType::Struct(fields) if field.name().starts_with(BUNDLE_PREFIX) => Some(fields),
        _ => None,
    }
}

/// Returns the columns of a schema, with each bundle replaced by its columns.
pub(crate) fn flat_fields(schema: &Schema) -> impl Iterator<Item = &FieldRef> {
    schema.fields().iter().flat_map(expand_bundle)
}

/// Returns the columns in a bundle, or an ordinary column by itself.
pub(crate) fn expand_bundle(field: &FieldRef) -> &[FieldRef] {
    bundle_members(field).map_or(std::slice::from_ref(field), |fields| &fields[..])
}
