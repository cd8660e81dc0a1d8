//! Delta table features: detects the ones that Sheaf cannot write, and names them in an error.
//!
//! A protocol version or a feature list only states what a table may use. Writer version 4, for example, allows CHECK
//! constraints, but a table without any can be written by a writer that does not evaluate them. The kernel rejects such
//! a table outright, so this module looks at what the table actually uses.

use delta_kernel::Snapshot;
use delta_kernel::schema::{DataType, StructField};
use delta_kernel::table_features::TableFeature;
use sheaf_errors::JobError;
use sheaf_sql_spec::table_change::ChangeOperation;

/// The newest writer version of the protocol.
const MAX_WRITER_VERSION: i32 = 7;

/// Writer features that Sheaf implements, or that put no requirement on a writer that only adds and removes whole
/// files.
const SUPPORTED: [&str; 19] = [
    "allowColumnDefaults",
    "appendOnly",
    "changeDataFeed",
    "clustering",
    "columnMapping",
    "deletionVectors",
    "domainMetadata",
    "inCommitTimestamp",
    "materializePartitionColumns",
    "rowTracking",
    "timestampNtz",
    "typeWidening",
    "typeWidening-preview",
    "v2Checkpoint",
    "vacuumProtocolCheck",
    "variantShredding",
    "variantShredding-preview",
    "variantType",
    "variantType-preview",
];

/// Writer features that are accepted as long as no column and no constraint uses them.
pub(super) const SUPPORTED_IF_UNUSED: [&str; 4] = ["checkConstraints", "generatedColumns", "identityColumns", "invariants"];

/// Column metadata keys, each with the feature that it belongs to and a description of the column.
const COLUMN_FEATURES: [(&str, &str, &str); 3] = [
    ("delta.generationExpression", "generatedColumns", "is a generated column"),
    ("delta.identity.start", "identityColumns", "is an identity column"),
    ("delta.invariants", "invariants", "has an invariant"),
];

/// Rejects a protocol with a version or a feature that Sheaf does not know.
pub(super) fn check_protocol(snapshot: &Snapshot) -> Result<(), JobError> {
    let configuration = snapshot.table_configuration();
    let version = configuration.protocol().min_writer_version();
    if version > MAX_WRITER_VERSION {
        return Err(unsupported_feature_error(&format!("writer version {version}")));
    }
    for feature in configuration.protocol().writer_features().unwrap_or_default() {
        let name = feature.to_string();
        if !SUPPORTED.contains(&name.as_str()) && !SUPPORTED_IF_UNUSED.contains(&name.as_str()) {
            return Err(unsupported_feature_error(&format!("the feature `{name}`")));
        }
    }
    Ok(())
}

/// Returns an error that names the first feature of the table that Sheaf cannot write.
pub(super) fn check_writable(snapshot: &Snapshot) -> Result<(), JobError> {
    check_protocol(snapshot)?;
    let properties = snapshot.table_configuration().metadata().configuration().iter();
    let constraints = properties.filter_map(|(key, condition)| Some((key.strip_prefix("delta.constraints.")?, condition)));
    if let Some((name, condition)) = constraints.min() {
        return Err(unsupported_feature_error(&format!("the feature `checkConstraints` (constraint `{name}`: {condition})")));
    }
    snapshot.schema().fields().try_for_each(check_column)
}

/// Rejects a table whose files a statement cannot rewrite.
pub(super) fn check_rewritable(snapshot: &Snapshot, operation: ChangeOperation) -> Result<(), JobError> {
    let table = snapshot.table_configuration();
    let changes_rows = operation != ChangeOperation::Optimize;
    let (feature, reason) = if changes_rows && table.is_feature_enabled(&TableFeature::AppendOnly) {
        ("appendOnly", "its rows cannot be changed")
    } else if changes_rows && table.is_feature_enabled(&TableFeature::ChangeDataFeed) {
        ("changeDataFeed", "Sheaf writes no change data files")
    } else if table.is_feature_enabled(&TableFeature::RowTracking) {
        ("rowTracking", "copied rows would lose their IDs")
    } else if !changes_rows && table.is_feature_supported(&TableFeature::ClusteredTable) {
        ("clustering", "the new files would not be clustered")
    } else {
        return Ok(());
    };
    let message = format!("this Delta table uses the feature `{feature}`, which {} does not support: {reason}", operation.name());
    Err(JobError::at("", message).hint("turn the feature off, or run the statement with a tool that supports it"))
}

/// Rejects a column if it, or a field nested in it, uses one of the [`COLUMN_FEATURES`].
fn check_column(column: &StructField) -> Result<(), JobError> {
    match COLUMN_FEATURES.iter().find(|(key, _, _)| column.metadata.contains_key(*key)) {
        Some((_, feature, description)) => {
            Err(unsupported_feature_error(&format!("the feature `{feature}` (column `{}` {description})", column.name())))
        }
        None => check_nested_columns(column.data_type()),
    }
}

fn check_nested_columns(data_type: &DataType) -> Result<(), JobError> {
    match data_type {
        DataType::Struct(fields) => fields.fields().try_for_each(check_column),
        DataType::Array(array) => check_nested_columns(&array.element_type),
        DataType::Map(map) => check_nested_columns(&map.key_type).and_then(|()| check_nested_columns(&map.value_type)),
        _ => Ok(()),
    }
}

fn unsupported_feature_error(feature: &str) -> JobError {
    JobError::at("", format!("this Delta table uses {feature}, which is not supported for writing"))
        .hint("write to another table or directory, and copy the rows from there with a tool that supports it")
}
