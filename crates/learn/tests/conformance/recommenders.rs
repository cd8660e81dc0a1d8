//! The conformance cases of recommenders, which take user and item keys instead of features and keep their state in a
//! blob store.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};

use serde_json::json;
use sheaf_errors::LearnError;
use sheaf_learn_core::blob::{BlobData, BlobStore};
use sheaf_learn_core::program::ProgramSpec;
use sheaf_learn_core::shard::{EncodedColumn, EncodedSchema, EncodedShard};
use sheaf_model_spec::user_code::UserCodeRunner;
use xxhash_rust::xxh3::xxh3_128;

/// A blob store in memory, which asserts that a name always gets the same bytes.
#[derive(Default)]
pub struct MemoryBlobStore(Mutex<BTreeMap<String, Vec<u8>>>);

impl MemoryBlobStore {
    pub fn list_names(&self) -> Vec<String> {
        self.0.lock().unwrap().keys().cloned().collect()
    }

    pub fn clear(&self) {
        self.0.lock().unwrap().clear();
    }
}

impl BlobStore for MemoryBlobStore {
    fn write_temporary(&self, name: &str, bytes: Vec<u8>) -> Result<(), LearnError> {
        let previous = self.0.lock().unwrap().insert(name.into(), bytes.clone());
        assert!(previous.is_none_or(|previous| previous == bytes), "`{name}` was written again with other bytes");
        Ok(())
    }

    fn read_temporary(&self, name: &str) -> Result<BlobData, LearnError> {
        Ok(Box::new(self.0.lock().unwrap()[name].clone()))
    }

    fn remove_temporaries(&self, is_expired: &dyn Fn(&str) -> bool) -> Result<(), LearnError> {
        self.0.lock().unwrap().retain(|name, _| !is_expired(name));
        Ok(())
    }

    fn name_stage(&self) -> Result<String, LearnError> {
        Ok("stage".into())
    }

    fn write_model_part(&self, bytes: Vec<u8>) -> Result<String, LearnError> {
        let hash = format!("{:064x}", xxh3_128(&bytes));
        self.write_temporary(&hash, bytes).map(|()| hash)
    }

    fn user_code(&self) -> UserCodeRunner {
        UserCodeRunner { host: Some(Arc::new(super::user_modules::LinearHost)), ..UserCodeRunner::default() }
    }

    fn read_model_part(&self, hash: &str) -> Result<BlobData, LearnError> {
        self.read_temporary(hash)
    }
}

pub fn list_specs() -> [ProgramSpec; 3] {
    [
        json!({"rank": 5, "epochs": 2, "seed": 3}),
        json!({"rank": 19, "epochs": 2, "implicit": true, "alpha": 4, "blocks": 3}),
        json!({"rank": 3, "epochs": 2, "nonnegative": true, "blocks": 7}),
    ]
    .map(|params| ProgramSpec { name: "als".into(), params, schema: EncodedSchema::default() })
}

/// Replaces the features with about 80 users and 30 items, by rounding the first two. Some pairs occur several times.
pub fn convert_to_ratings(shard: EncodedShard) -> EncodedShard {
    let round_to_keys = |column: usize, scale: f64| {
        let keys = (0..shard.rows).map(|row| (shard.columns[column].number(row).unwrap() * scale).floor().to_string());
        EncodedColumn::from_byte_values(keys.map(|key| Some(key.into_bytes().into())))
    };
    EncodedShard { columns: vec![round_to_keys(0, 20.0), round_to_keys(1, 7.5)], offset: None, ..shard }
}
