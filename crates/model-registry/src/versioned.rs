//! Checksummed records: registry entries, alias changes and monitoring observations.
//!
//! The checksum and the format version belong to the stored file only, so they do not appear in `-o json` output.

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use sheaf_data_storage::error::DataError;
use sheaf_data_storage::json_store::{JsonStore, join};
use sheaf_data_storage::record_checksum;
use sheaf_data_storage::stores::ObjectEntry;
use sheaf_errors::ExecutionError;
use sheaf_errors::record_format::{self, RECORD_FORMAT_VERSION};

/// A record as it is stored, with the format version and the checksum of the file beside its own keys.
#[derive(Serialize, Deserialize)]
pub struct VersionedRecord<T> {
    #[serde(default)]
    format_version: Option<u32>,
    #[serde(default)]
    file_crc32: Option<String>,
    /// The record.
    #[serde(flatten)]
    pub record: T,
}

impl<T> VersionedRecord<T> {
    /// Labels a record with the current format version.
    pub fn new(record: T) -> Self {
        Self { format_version: Some(RECORD_FORMAT_VERSION), file_crc32: Some(record_checksum::PLACEHOLDER.to_owned()), record }
    }
}

/// Reads a versioned file. Returns `None` if it does not exist.
///
/// # Errors
/// Returns an error if the store fails, the file is corrupt, or it has a newer format than this release reads.
pub async fn read_versioned<T: DeserializeOwned>(store: &JsonStore, name: &str) -> Result<Option<T>, ExecutionError> {
    let Some(bytes) = store.read_bytes(name).await? else { return Ok(None) };
    decode_versioned(&store.location(name), &bytes).map(Some)
}

/// Like [`read_versioned`], for a file of a directory's listing. A version that this process has read takes no request.
pub async fn read_listed<T: DeserializeOwned>(
    store: &JsonStore,
    directory: &str,
    file: &ObjectEntry,
) -> Result<Option<T>, ExecutionError> {
    let directory = store.location(directory);
    match store.stores.get_listed(&directory, file).await {
        Err(DataError::NotFound { .. }) => Ok(None),
        bytes => decode_versioned(&join(&directory, &file.name), &bytes?).map(Some),
    }
}

fn decode_versioned<T: DeserializeOwned>(location: &str, bytes: &[u8]) -> Result<T, ExecutionError> {
    if !record_checksum::is_intact(bytes) {
        // A newer format may compute its checksum differently.
        record_format::check_version(location, bytes)?;
        return Err(ExecutionError::internal(format!(
            "read {location}: the file is corrupt: its content does not match its checksum; restore it from a backup, or remove \
             its `file_crc32` line if it was edited on purpose"
        )));
    }
    record_format::decode(location, bytes)
}

#[cfg(test)]
#[expect(clippy::unwrap_used, reason = "tests")]
mod tests {
    use serde_json::{Value, json};
    use sheaf_data_storage::stores::{StoreOptions, StoreRegistry};

    use crate::models::{AliasChangeReason, ModelRecord, ModelRegistry};
    use crate::observation::{MonitoringObservation, ObservationLog};

    /// Reads everything that the test below stores.
    async fn read_all(registry: &ModelRegistry) -> Result<(), String> {
        let record = registry.resolve("m@production").await.map_err(|error| error.to_string())?;
        let observations =
            ObservationLog::for_model(registry.json_store(), "m").read_latest(1).await.map_err(|error| error.to_string())?;
        assert_eq!((record.version, observations.len()), (Some(1), 1));
        assert_eq!(
            registry.aliases("m").await.unwrap().len(),
            1,
            "the version key of the file must not be read as a model alias"
        );
        Ok(())
    }

    #[tokio::test]
    async fn a_missing_version_means_one_and_a_corrupt_or_newer_file_is_rejected() {
        let directory = tempfile::tempdir().unwrap();
        let stores =
            StoreRegistry::new(StoreOptions { local_roots: vec![directory.path().to_owned()], ..StoreOptions::default() });
        let registry = ModelRegistry::new(stores.unwrap(), directory.path().to_str().unwrap());
        let record: ModelRecord = serde_json::from_value(json!({
            "sha256": "s", "artifact": "a", "job_id": "j", "created": "now", "job": {"version": 1, "name": "m", "tables": []},
            "data_fingerprint": "d", "numeric_version": 1, "code_version": "0", "result": {},
        }))
        .unwrap();
        registry.publish("m", record).await.unwrap();
        registry.set_alias("m", "production", 1, &AliasChangeReason::default()).await.unwrap();
        ObservationLog::for_model(registry.json_store(), "m").add(MonitoringObservation::default()).await.unwrap();
        read_all(&registry).await.unwrap();

        for (file, pointer) in
            [("models/m/000001.json", ""), ("models/m/aliases-000001.json", "/@change"), ("monitor/m/000000001.json", "")]
        {
            let path = directory.path().join(file);
            let text = std::fs::read_to_string(&path).unwrap();
            // Flipping the lowest bit of a number leaves the JSON valid.
            std::fs::write(&path, text.replace("\": 1", "\": 0")).unwrap();
            let error = read_all(&registry).await.unwrap_err();
            assert!(error.contains(file) && error.contains("checksum"), "{error}");

            let mut stored: Value = serde_json::from_str(&text).unwrap();
            let version = stored.pointer_mut(pointer).unwrap().as_object_mut().unwrap().remove("format_version");
            assert_eq!(version, Some(json!(1)), "{file}");

            // The version is reported even if the rest of a newer file cannot be parsed.
            let mut newer = stored.clone();
            *newer.pointer_mut(pointer).unwrap() = json!({"format_version": 2});
            std::fs::write(&path, newer.to_string()).unwrap();
            let error = read_all(&registry).await.unwrap_err();
            assert!(error.contains(file) && error.contains("format version 2") && error.contains("upgrade"), "{error}");

            std::fs::write(&path, stored.to_string()).unwrap();
            read_all(&registry).await.unwrap();
        }
    }
}
