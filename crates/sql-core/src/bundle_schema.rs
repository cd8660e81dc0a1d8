//! Helpers for column bundles.
//!
//! A *bundle* is a struct column that stands for many columns of a wide table in a query plan, so that the planner has
//! fewer columns to process. See `sheaf_sql_planner::frontend::bundles` for how bundles are chosen and expanded.

use arrow::array::{Array, ArrayRef, AsArray};
use arrow::compute::{is_null, nullif};
use arrow::datatypes::{DataType, Field, FieldRef, Fields, Schema};
use datafusion::common::{DataFusionError, Result, internal_err};

/// The prefix of every bundle's name. SQL that contains it is planned without bundles.
pub const BUNDLE_PREFIX: &str = "__sheaf_columns";
/// The name of the function that combines columns and bundles into one sort key.
pub const TIE_BREAKER: &str = "tie_breaker";

/// Returns the columns in a bundle, or `None` for an ordinary column.
pub fn bundle_members(field: &Field) -> Option<&Fields> {
    match field.data_type() {
        DataType::Struct(fields) if field.name().starts_with(BUNDLE_PREFIX) => Some(fields),
        _ => None,
    }
}

/// Returns the columns of a schema, with each bundle replaced by its columns.
pub fn flat_fields(schema: &Schema) -> impl Iterator<Item = &FieldRef> {
    schema.fields().iter().flat_map(expand_bundle)
}

/// Returns the columns in a bundle, or an ordinary column by itself.
pub fn expand_bundle(field: &FieldRef) -> &[FieldRef] {
    bundle_members(field).map_or(std::slice::from_ref(field), |fields| &fields[..])
}

/// Returns the columns in a bundle. They are null where an outer join made the bundle null.
pub fn expand_array(bundle: &ArrayRef) -> Result<Vec<ArrayRef>> {
    let Some(bundle) = bundle.as_struct_opt() else { return internal_err!("a bundle has the type {}", bundle.data_type()) };
    if bundle.null_count() == 0 {
        return Ok(bundle.columns().to_vec());
    }
    let null_mask = is_null(bundle)?;
    bundle.columns().iter().map(|column| nullif(column.as_ref(), &null_mask).map_err(DataFusionError::from)).collect()
}
