//! Delta table features: detects the ones that Sheaf cannot write, and names them in an error.
//!
//! A protocol version or a feature list only states what a table may use. Writer version 6, for example, allows identity
//! columns, but a table without any can be written by a writer that does not fill them. The kernel rejects such a table
//! outright, so this module looks at what the table actually uses.

use delta_kernel::Snapshot;
use delta_kernel::schema::{DataType, StructField, StructType};
use delta_kernel::table_features::TableFeature;
use sheaf_errors::JobError;
use sheaf_sql_spec::table_change::ChangeOperation;

use super::layout::DeltaLayout;
use super::statement_rows::{CHANGE_TYPE, find_row_tracking_names};

/// The newest writer version of the protocol.
const MAX_WRITER_VERSION: i32 = 7;

/// Writer features that both Sheaf and the kernel implement, or that put no requirement on Sheaf's writes.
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

/// The writer features about the values of rows. The kernel rejects them, because they need a SQL engine.
pub(super) const VALUE_FEATURES: [&str; 4] = ["checkConstraints", "generatedColumns", "identityColumns", "invariants"];

/// The property that enables the change data feed, and the columns that the feed adds beside [`CHANGE_TYPE`].
pub(super) const FEED_PROPERTY: &str = "delta.enableChangeDataFeed";
pub(super) const COMMIT_VERSION: &str = "_commit_version";
pub(super) const COMMIT_TIMESTAMP: &str = "_commit_timestamp";

/// Rejects a table that has one of the change data feed's own columns.
pub(super) fn check_feed_columns(schema: &StructType) -> Result<(), JobError> {
    let is_reserved = |name: &&String| [CHANGE_TYPE, COMMIT_VERSION, COMMIT_TIMESTAMP].contains(&name.to_lowercase().as_str());
    match schema.fields().map(StructField::name).find(is_reserved) {
        Some(name) => {
            Err(JobError::at("", format!("a table with a change data feed cannot have a column `{name}`")).hint("rename it"))
        }
        None => Ok(()),
    }
}

/// Rejects a protocol with a version or a feature that Sheaf does not know.
pub(super) fn check_protocol(snapshot: &Snapshot) -> Result<(), JobError> {
    let configuration = snapshot.table_configuration();
    let version = configuration.protocol().min_writer_version();
    if version > MAX_WRITER_VERSION {
        return Err(unsupported_feature_error(&format!("writer version {version}")));
    }
    for feature in configuration.protocol().writer_features().unwrap_or_default() {
        let name = feature.to_string();
        if !SUPPORTED.contains(&name.as_str()) && !VALUE_FEATURES.contains(&name.as_str()) {
            return Err(unsupported_feature_error(&format!("the feature `{name}`")));
        }
    }
    Ok(())
}

/// The features of a table that decide how a statement changes it.
#[derive(Debug)]
pub struct ChangeFeatures {
    /// The layout of the table's files.
    pub layout: DeltaLayout,
    /// Whether changed rows are recorded in change files.
    pub has_change_feed: bool,
    /// Whether rows are removed by deletion vectors.
    pub has_deletion_vectors: bool,
    /// Whether rows have IDs, which copies and updates preserve.
    pub tracks_rows: bool,
    /// Whether the table has clustering columns.
    pub is_clustered: bool,
    /// The columns whose values a sequence generates.
    pub identity_columns: Vec<String>,
}

impl ChangeFeatures {
    /// Returns the features of a table, or the reason why the operation `rewriter` cannot remove its rows or files.
    pub(super) fn new(snapshot: &Snapshot, rewriter: Option<ChangeOperation>) -> Result<Self, JobError> {
        let table = snapshot.table_configuration();
        if let Some(operation) = rewriter {
            check_rewritable(snapshot, operation)?;
        }
        let has_change_feed = table.is_feature_enabled(&TableFeature::ChangeDataFeed);
        if has_change_feed {
            check_feed_columns(&snapshot.schema())?;
        }
        Ok(Self {
            layout: DeltaLayout::from_snapshot(snapshot),
            has_change_feed,
            has_deletion_vectors: table.is_feature_enabled(&TableFeature::DeletionVectors),
            tracks_rows: find_row_tracking_names(snapshot).is_some(),
            is_clustered: table.is_feature_supported(&TableFeature::ClusteredTable),
            identity_columns: list_identity_columns(snapshot),
        })
    }
}

fn list_identity_columns(snapshot: &Snapshot) -> Vec<String> {
    let schema = snapshot.schema();
    schema
        .fields()
        .filter(|column| column.metadata.contains_key("delta.identity.start"))
        .map(|column| column.name().clone())
        .collect()
}

/// Returns the error for a write that needs a new value of an identity column.
pub fn identity_column_error(name: &str) -> JobError {
    unsupported_feature_error(&format!("the feature `identityColumns` (column `{name}` is an identity column)"))
}

/// Returns an error that names the first feature of the table that Sheaf cannot write. A statement checks its own new rows.
pub(super) fn check_writable(snapshot: &Snapshot, is_statement: bool) -> Result<(), JobError> {
    check_protocol(snapshot)?;
    match list_identity_columns(snapshot).first().filter(|_| !is_statement) {
        Some(name) => Err(identity_column_error(name)),
        None => Ok(()),
    }
}

fn check_rewritable(snapshot: &Snapshot, operation: ChangeOperation) -> Result<(), JobError> {
    let table = snapshot.table_configuration();
    let features = table.protocol().writer_features().unwrap_or_default();
    let may_be_shredded = features.iter().any(|feature| feature.to_string().starts_with("variantShredding"));
    let (feature, reason) = match operation {
        ChangeOperation::AddConstraint => return Ok(()),
        _ if may_be_shredded && snapshot.schema().fields().any(|column| has_variant(column.data_type())) => {
            ("variantShredding", "copied rows would lose their shredded fields")
        }
        ChangeOperation::Optimize => return Ok(()),
        _ if table.is_feature_enabled(&TableFeature::AppendOnly) => ("appendOnly", "its rows cannot be changed"),
        _ => return Ok(()),
    };
    let message = format!("this Delta table uses the feature `{feature}`, which {} does not support: {reason}", operation.name());
    Err(JobError::at("", message).hint("turn the feature off, or run the statement with a tool that supports it"))
}

fn has_variant(data_type: &DataType) -> bool {
    match data_type {
        DataType::Struct(fields) => fields.fields().any(|field| has_variant(field.data_type())),
        DataType::Array(array) => has_variant(&array.element_type),
        DataType::Map(map) => has_variant(&map.key_type) || has_variant(&map.value_type),
        other => matches!(other, DataType::Variant(_)),
    }
}

fn unsupported_feature_error(feature: &str) -> JobError {
    JobError::at("", format!("this Delta table uses {feature}, which is not supported for writing"))
        .hint("write to another table or directory, and copy the rows from there with a tool that supports it")
}
