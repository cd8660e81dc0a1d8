//! Saved values of a hyperparameter search, from which a new leader replays the finished trials.
//!
//! They are stored with the job's checkpoints, with a checksum, and are never overwritten. If two leaders compute the
//! same value, both use the one that was stored first. A corrupt value is superseded by a file with the next generation
//! number.

use serde::Serialize;
use serde::de::DeserializeOwned;
use sheaf_data_storage::checksum::{seal, unseal};
use sheaf_data_storage::error::DataError;
use sheaf_data_storage::json_store::JsonStore;
use sheaf_errors::{DiagnosticCode, ExecutionError};
use sheaf_numeric::version::NUMERIC_VERSION;
use tracing::warn;

/// The values that one search has saved.
pub struct SavedValues(pub JsonStore);

/// Whether computing a value again gives the same one.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ValueKind {
    /// It does, so a corrupt value is computed again.
    Reproducible,
    /// The value depends on the clock, and the later saved values depend on it. A corrupt one fails the job.
    TimeDependent,
}

impl SavedValues {
    /// Returns the value that is saved under `name`. Otherwise computes and saves it.
    pub async fn load_or_compute<T: Serialize + DeserializeOwned>(
        &self,
        name: &str,
        kind: ValueKind,
        compute: impl Future<Output = Result<T, ExecutionError>>,
    ) -> Result<T, ExecutionError> {
        let mut generation = 0;
        if let Some(value) = self.load(name, kind, &mut generation).await? {
            return Ok(value);
        }
        // An older release saved plain JSON.
        if let Some(bytes) = self.0.read_bytes(&format!("{name}-of-{NUMERIC_VERSION}.json")).await? {
            match serde_json::from_slice(&bytes) {
                Ok(value) => return Ok(value),
                Err(error) => {
                    warn!(code = %DiagnosticCode::RecordUnreadable, name, %error, "a saved value of the search is corrupt and will be recomputed")
                }
            }
        }
        let value = compute.await?;
        let json = serde_json::to_vec(&value).map_err(ExecutionError::internal)?;
        loop {
            let file = file_name(name, generation);
            if self.0.create_bytes(&file, seal(&file, json.clone())).await? {
                crate::crash::crash_point("after-trial");
                return Ok(value);
            }
            if let Some(first) = self.load(name, kind, &mut generation).await? {
                return Ok(first);
            }
        }
    }

    /// Returns the first intact value from `generation` on. Without one, `generation` becomes the first unused number.
    async fn load<T: DeserializeOwned>(
        &self,
        name: &str,
        kind: ValueKind,
        generation: &mut u32,
    ) -> Result<Option<T>, ExecutionError> {
        loop {
            let file = file_name(name, *generation);
            let Some(sealed) = self.0.read_bytes(&file).await? else { return Ok(None) };
            if let Some(value) = unseal(&file, &sealed).and_then(|json| serde_json::from_slice(&json).ok()) {
                return Ok(Some(value));
            }
            let location = self.0.location(&file);
            if kind == ValueKind::TimeDependent {
                return Err(DataError::Corrupt { location }.into());
            }
            warn!(code = %DiagnosticCode::RecordUnreadable, location, "a saved value of the search is corrupt and will be recomputed");
            *generation += 1;
        }
    }
}

fn file_name(name: &str, generation: u32) -> String {
    format!("{name}-of-{NUMERIC_VERSION}.{generation}")
}

#[cfg(test)]
#[expect(clippy::unwrap_used, reason = "tests")]
mod tests {
    use sheaf_data_storage::stores::{StoreOptions, StoreRegistry};

    use super::*;

    #[tokio::test]
    async fn the_first_intact_value_wins() {
        let directory = tempfile::tempdir().unwrap();
        let options = StoreOptions { local_roots: vec![directory.path().to_owned()], ..StoreOptions::default() };
        let saved = SavedValues(JsonStore {
            stores: StoreRegistry::new(options).unwrap(),
            base: directory.path().to_str().unwrap().into(),
        });
        let get = async |name: &str, kind, value: u32| saved.load_or_compute(name, kind, async { Ok(value) }).await;
        // Another leader saves its value while this one computes.
        let racing = async { get("a", ValueKind::Reproducible, 10).await.map(|_| 20_u32) };
        assert_eq!(saved.load_or_compute("a", ValueKind::Reproducible, racing).await.unwrap(), 10);

        let file = directory.path().join(file_name("a", 0));
        let mut bytes = std::fs::read(&file).unwrap();
        bytes[1] ^= 1;
        std::fs::write(&file, bytes).unwrap();
        assert!(get("a", ValueKind::TimeDependent, 30).await.unwrap_err().message.contains("is corrupt"));
        assert_eq!(get("a", ValueKind::Reproducible, 30).await.unwrap(), 30);
        assert_eq!(get("a", ValueKind::Reproducible, 40).await.unwrap(), 30);

        std::fs::write(directory.path().join(format!("released-of-{NUMERIC_VERSION}.json")), "50").unwrap();
        assert_eq!(get("released", ValueKind::Reproducible, 60).await.unwrap(), 50);
    }
}
