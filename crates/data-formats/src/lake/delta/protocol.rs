//! Protocol upgrades: adds a table feature to the JSON of a table's protocol, with the lowest versions that support it.

use serde_json::{Value, json};

/// The reader and the writer version that list their features.
const LISTING_VERSIONS: [i64; 2] = [3, 7];

/// The features that the writer versions before 7 imply, each with the first version that does.
const LEGACY_FEATURES: [(&str, i64); 7] = [
    ("appendOnly", 2),
    ("invariants", 2),
    ("checkConstraints", 3),
    ("changeDataFeed", 4),
    ("generatedColumns", 4),
    ("columnMapping", 5),
    ("identityColumns", 6),
];

/// Returns the features that a writer version implies.
pub(super) fn list_implied_features(writer_version: i64) -> impl Iterator<Item = &'static str> {
    LEGACY_FEATURES.into_iter().filter(move |(_, version)| *version <= writer_version).map(|(feature, _)| feature)
}

/// Adds a feature. Each one that is not a legacy feature must concern both readers and writers.
pub(super) fn add_feature(protocol: &mut Value, feature: &str) {
    let [reader_version, writer_version] =
        ["minReaderVersion", "minWriterVersion"].map(|key| protocol[key].as_i64().unwrap_or(1));
    let [reader, writer] = match LEGACY_FEATURES.into_iter().find(|(name, _)| *name == feature) {
        Some(("columnMapping", version)) => [2, version],
        Some((_, version)) => [1, version],
        None => LISTING_VERSIONS,
    };

    if writer == LISTING_VERSIONS[1] && writer_version < writer {
        protocol["writerFeatures"] = list_implied_features(writer_version).collect();
    }
    if reader == LISTING_VERSIONS[0] && reader_version < reader {
        let maps_columns = protocol["writerFeatures"].as_array().is_some_and(|names| names.contains(&json!("columnMapping")));
        protocol["readerFeatures"] = maps_columns.then_some("columnMapping").into_iter().collect();
    }
    protocol["minReaderVersion"] = json!(reader_version.max(reader));
    protocol["minWriterVersion"] = json!(writer_version.max(writer));

    for key in ["writerFeatures"].into_iter().chain((reader > 1).then_some("readerFeatures")) {
        if let Some(Value::Array(features)) = protocol.get_mut(key)
            && !features.contains(&json!(feature))
        {
            features.push(json!(feature));
        }
    }
}
