//! Timestamps without a time zone: the choice between `timestamp_ntz` and `timestamp` for the columns that a write defines.
//!
//! Prepared rows have only timestamps in UTC, so [`WriteOptions::local_times`] names the columns that had no zone. The
//! type `timestamp_ntz` needs a table feature, which older readers lack and which no commit of Sheaf removes.
//!
//! | Table | Type |
//! |---|---|
//! | It has the feature, or the write sets [`TIMESTAMP_NTZ_PROPERTY`] | `timestamp_ntz` |
//! | A new one, with [`WriteOptions::keeps_local_times`] | `timestamp_ntz` |
//! | Any other | `timestamp`, with the same time of day in UTC |

use arrow::datatypes::Schema;
use delta_kernel::Snapshot;
use delta_kernel::schema::{DataType as DeltaType, StructType};
use delta_kernel::table_features::TableFeature;
use sheaf_errors::JobError;
use sheaf_table_spec::{SchemaMode, WriteOptions};

use super::cast::delta_type;
use super::layout::DeltaLayout;
use super::properties::TIMESTAMP_NTZ_PROPERTY;
use crate::types;

/// Returns the names and the type names of the columns of a query that have a local time, also as a nested value.
pub fn list_columns(query: &Schema) -> impl Iterator<Item = (String, String)> {
    query.fields().iter().filter_map(|field| {
        let data_type = types::source_type(field.data_type())?;
        types::contains_type(&data_type, &types::is_local_time).then(|| (field.name().clone(), types::name(&data_type)))
    })
}

/// Gives the layout of some rows the type `timestamp_ntz` for their local times, if the table is to store them as such.
pub(super) fn restore(mut rows: DeltaLayout, table: Option<&Snapshot>, options: &WriteOptions) -> Result<DeltaLayout, JobError> {
    let has_feature =
        |table: &Snapshot| table.table_configuration().is_feature_supported(&TableFeature::TimestampWithoutTimezone);
    if options.properties.contains_key(TIMESTAMP_NTZ_PROPERTY) || table.map_or(options.keeps_local_times, has_feature) {
        let find_type = |name: &String| delta_type(&types::parse(options.local_times.get(name)?)?, types::is_local_time);
        let columns = rows.schema.fields().cloned().map(|mut column| {
            column.data_type = find_type(&column.name).unwrap_or(column.data_type);
            column
        });
        rows.schema = StructType::try_new(columns).map_err(|error| JobError::at("", super::error_text(&error)))?;
    }
    Ok(rows)
}

/// Returns the schema that a new table gets for some rows.
pub(crate) fn infer_schema(rows: &Schema, options: &WriteOptions) -> Result<StructType, JobError> {
    Ok(restore(DeltaLayout::for_new_table(rows, &[], &options.not_null)?, None, options)?.schema)
}

/// Returns whether a type is or contains `timestamp_ntz`.
pub(super) fn needs_feature(data_type: &DeltaType) -> bool {
    match data_type {
        DeltaType::Struct(fields) => fields.fields().any(|field| needs_feature(field.data_type())),
        DeltaType::Array(array) => needs_feature(&array.element_type),
        DeltaType::Map(map) => needs_feature(&map.key_type) || needs_feature(&map.value_type),
        other => *other == DeltaType::TIMESTAMP_NTZ,
    }
}

/// Returns a warning if a write with this layout defines a column of local times as `timestamp`.
pub fn describe_loss(layout: &DeltaLayout, options: &WriteOptions) -> Option<String> {
    // Merging a schema defines only the columns that it changes.
    let unchanged = match (options.schema_mode, &layout.schema_change) {
        (Some(SchemaMode::Merge), Some(change)) => change.previous.parse_schema().ok(),
        (Some(SchemaMode::Merge), None) => return None,
        _ => None,
    };
    let columns = options.local_times.keys().filter_map(|name| layout.schema.field(name));
    let defined = columns.filter(|column| unchanged.as_ref().is_none_or(|schema| schema.field(column.name()) != Some(*column)));
    let names: Vec<&str> =
        defined.filter(|column| !needs_feature(column.data_type())).map(|column| column.name().as_str()).collect();
    (!names.is_empty()).then(|| {
        format!(
            "the Delta table stores the timestamps without a time zone of `{:.200}` as `timestamp` in UTC, so a session in another \
             zone shows another time of day; to store them as `timestamp_ntz`, first give the table TBLPROPERTIES \
             ('{TIMESTAMP_NTZ_PROPERTY}' = 'supported')",
            names.join("`, `")
        )
    })
}
