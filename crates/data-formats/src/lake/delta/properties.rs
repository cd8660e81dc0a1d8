//! Delta table properties: their validation, and the protocol that they need.
//!
//! Other engines act on the properties that start with `delta.`, so only those that Sheaf's commits honour can be set, and those
//! that merely tune a writer.

use std::collections::BTreeMap;
use std::time::Duration;

use delta_kernel::Snapshot;
use delta_kernel::table_properties::TableProperties;
use serde_json::{Value, json};
use sheaf_errors::JobError;

use super::constraints::CONSTRAINT_PREFIX;
use super::protocol::{add_feature, list_implied_features};

/// The new value of each property, or `None` to remove it.
pub type PropertyChanges = BTreeMap<String, Option<String>>;

/// The property that says for how long `VACUUM` keeps removed files.
pub(super) const FILE_RETENTION: &str = "delta.deletedFileRetentionDuration";

/// The property that says for how long `VACUUM` keeps the files of the log. Without it, they are kept forever.
const LOG_RETENTION: &str = "delta.logRetentionDuration";
const LOG_CLEANUP: &str = "delta.enableExpiredLogCleanup";

/// The property that makes `VACUUM` keep the versions from which the registry's models were trained.
pub const KEEP_MODEL_VERSIONS: &str = "sheaf.keepModelVersions";

/// The property that adds the feature `timestampNtz` to a table's protocol. As in Delta Lake, it is not stored.
pub(super) const TIMESTAMP_NTZ_PROPERTY: &str = "delta.feature.timestampNtz";

/// The property that makes the files of a table identify its columns by something other than their names.
pub(super) const MAPPING_MODE: &str = "delta.columnMapping.mode";
/// The property that stores the highest ID of a mapped column.
pub(super) const MAX_COLUMN_ID: &str = "delta.columnMapping.maxColumnId";
/// The properties that raise a table's protocol. They are not stored either.
const MIN_READER_VERSION: &str = "delta.minReaderVersion";
const MIN_WRITER_VERSION: &str = "delta.minWriterVersion";

#[derive(Clone, Copy)]
enum PropertyKind {
    Flag,
    /// A flag that turns on a table feature.
    Feature(&'static str),
    /// An integer with this minimum.
    Integer(i32),
    Interval,
    Choice(&'static [&'static str]),
}

const SETTABLE: [(&str, PropertyKind); 18] = [
    ("delta.appendOnly", PropertyKind::Feature("appendOnly")),
    ("delta.autoOptimize.autoCompact", PropertyKind::Flag),
    ("delta.autoOptimize.optimizeWrite", PropertyKind::Flag),
    ("delta.checkpointInterval", PropertyKind::Integer(1)),
    (MAPPING_MODE, PropertyKind::Choice(&["none", "name"])),
    ("delta.dataSkippingNumIndexedCols", PropertyKind::Integer(-1)),
    (FILE_RETENTION, PropertyKind::Interval),
    ("delta.enableChangeDataFeed", PropertyKind::Feature("changeDataFeed")),
    ("delta.enableDeletionVectors", PropertyKind::Feature("deletionVectors")),
    (LOG_CLEANUP, PropertyKind::Flag),
    (TIMESTAMP_NTZ_PROPERTY, PropertyKind::Choice(&["supported"])),
    ("delta.isolationLevel", PropertyKind::Choice(&["Serializable", "WriteSerializable"])),
    (LOG_RETENTION, PropertyKind::Interval),
    (MIN_READER_VERSION, PropertyKind::Choice(&["1", "2"])),
    (MIN_WRITER_VERSION, PropertyKind::Choice(&["1", "2", "3", "4", "5", "6"])),
    ("delta.targetFileSize", PropertyKind::Integer(1)),
    ("delta.tuneFileSizesForRewrites", PropertyKind::Flag),
    (KEEP_MODEL_VERSIONS, PropertyKind::Flag),
];

/// Parses `[interval] NUMBER UNIT`. The text that it returns has the only spelling that the kernel reads.
pub(super) fn parse_interval(text: &str) -> Option<(String, Duration)> {
    let text = format!("interval {}", text.to_lowercase().trim().trim_start_matches("interval").trim());
    // The kernel ignores further units.
    let words: Vec<&str> = text.split_whitespace().collect();
    if words.len() != 3 || words[1].parse::<u32>().is_err() {
        return None;
    }
    let duration = TableProperties::from([(FILE_RETENTION, text.as_str())]).deleted_file_retention_duration?;
    Some((text, duration))
}

/// Returns the value of a flag, if a table sets it.
pub(super) fn read_flag(snapshot: &Snapshot, key: &str) -> Option<bool> {
    snapshot.table_configuration().metadata().configuration().get(key)?.to_lowercase().parse().ok()
}

/// Returns the time after which `VACUUM` deletes the files of a table's log, unless it keeps them forever.
pub(super) fn find_log_retention(snapshot: &Snapshot) -> Option<Duration> {
    let text = snapshot.table_configuration().metadata().configuration().get(LOG_RETENTION)?;
    parse_interval(text).map(|(_, duration)| duration).filter(|_| read_flag(snapshot, LOG_CLEANUP) != Some(false))
}

impl PropertyKind {
    /// Returns a value as it is stored, or a description of the valid ones.
    fn normalize(self, value: &str) -> Result<String, String> {
        match self {
            Self::Flag | Self::Feature(..) => Self::Choice(&["true", "false"]).normalize(value),
            Self::Integer(minimum) => match value.parse::<i32>() {
                Ok(number) if number >= minimum => Ok(number.to_string()),
                _ => Err(format!("an integer of at least {minimum}")),
            },
            Self::Interval => {
                parse_interval(value).map(|(text, _)| text).ok_or_else(|| "an interval such as '30 days'".to_owned())
            }
            Self::Choice(choices) => match choices.iter().find(|choice| choice.eq_ignore_ascii_case(value)) {
                Some(choice) => Ok((*choice).to_owned()),
                None => Err(choices.join(" or ")),
            },
        }
    }
}

/// Validates changes, and gives Delta's own keys and values their standard spelling.
pub fn normalize(changes: &PropertyChanges) -> Result<PropertyChanges, JobError> {
    let mut normalized = PropertyChanges::new();
    for (key, value) in changes {
        // A misspelling of Sheaf's own property would silently keep nothing.
        if !["delta.", "sheaf.keep"].iter().any(|prefix| key.to_lowercase().starts_with(prefix)) {
            normalized.insert(key.clone(), value.clone());
            continue;
        }
        let Some((name, kind)) = SETTABLE.into_iter().find(|(name, _)| name.eq_ignore_ascii_case(key)) else {
            let error = JobError::at("", format!("changing the table property `{key}` is not supported"));
            return Err(error.hint("remove it from the statement, or change it with a tool that supports it"));
        };
        let stored = value.as_deref().map(|value| kind.normalize(value)).transpose().map_err(|valid| {
            let message = format!("the table property `{name}` cannot be '{}'", value.as_deref().unwrap_or_default());
            JobError::at("", message).hint(format!("set it to {valid}"))
        })?;
        normalized.insert(name.to_owned(), stored);
    }
    Ok(normalized)
}

/// Returns the properties of a table that a new one with the same columns can have.
pub fn select_inheritable(properties: BTreeMap<String, String>) -> BTreeMap<String, String> {
    let is_inherited = |(key, value): &(String, String)| {
        key.starts_with(CONSTRAINT_PREFIX) || normalize(&PropertyChanges::from([(key.clone(), Some(value.clone()))])).is_ok()
    };
    properties.into_iter().filter(is_inherited).collect()
}

/// Sets a normalized property in the JSON of a table's metadata, and adds its feature to that of the protocol.
pub(super) fn set_property(metadata: &mut Value, protocol: &mut Value, key: &str, value: &str) -> serde_json::Result<()> {
    let features: Vec<&str> = match (key, value) {
        (TIMESTAMP_NTZ_PROPERTY, _) => vec!["timestampNtz"],
        (MAPPING_MODE, "name") | (MIN_READER_VERSION, "2") => vec!["columnMapping"],
        (MIN_WRITER_VERSION, _) => list_implied_features(value.parse().unwrap_or_default()).collect(),
        _ if key.starts_with(CONSTRAINT_PREFIX) => vec!["checkConstraints"],
        _ => match SETTABLE.into_iter().find(|(name, _)| *name == key && value == "true") {
            Some((_, PropertyKind::Feature(feature))) => vec![feature],
            _ => Vec::new(),
        },
    };
    features.into_iter().for_each(|feature| add_feature(protocol, feature));

    if (key, value) == (MAPPING_MODE, "name") && !maps_columns(metadata) {
        let mut schema: Value = serde_json::from_str(metadata["schemaString"].as_str().unwrap_or_default())?;
        let mut max_id = 0;
        map_columns(&mut schema, &mut max_id);
        metadata["schemaString"] = json!(schema.to_string());
        metadata["configuration"][MAX_COLUMN_ID] = json!(max_id.to_string());
    }
    if ![TIMESTAMP_NTZ_PROPERTY, MIN_READER_VERSION, MIN_WRITER_VERSION].contains(&key) {
        metadata["configuration"][key] = json!(value);
    }
    Ok(())
}

/// Returns whether the JSON of a table's metadata turns on column mapping.
pub(super) fn maps_columns(metadata: &Value) -> bool {
    metadata["configuration"][MAPPING_MODE].as_str().is_some_and(|mode| !mode.eq_ignore_ascii_case("none"))
}

/// Gives each field in the JSON of a type an ID, and its present name as its physical one, so that the files stay valid.
fn map_columns(data_type: &mut Value, max_id: &mut i64) {
    for field in data_type.get_mut("fields").and_then(Value::as_array_mut).into_iter().flatten() {
        *max_id += 1;
        field["metadata"]["delta.columnMapping.id"] = json!(*max_id);
        field["metadata"]["delta.columnMapping.physicalName"] = field["name"].clone();
        map_columns(&mut field["type"], max_id);
    }
    for key in ["elementType", "keyType", "valueType"] {
        if let Some(child) = data_type.get_mut(key) {
            map_columns(child, max_id);
        }
    }
}
