//! The matrix factorization model, which predicts the dot product of a user's and an item's factors.
//!
//! The model holds only the hashes of its blobs, so it is small however many users there are. A process loads the blobs
//! when it first needs them.

use std::ops::Range;
use std::sync::{Arc, Mutex, OnceLock, PoisonError};

use serde::{Deserialize, Serialize};
use sheaf_errors::LearnError;
use sheaf_learn_core::blob::{BlobData, BlobStore, SharedBlobStore, missing_store_error};
use sheaf_learn_core::fit_result::ModelTag;
use sheaf_learn_core::model_kind::{ModelKind, ModelScorer};
use sheaf_learn_core::shard::{EncodedSchema, EncodedShard};
use sheaf_model_spec::matrix_side::MatrixSide;
use sheaf_model_spec::task::PredictionTask;
use sheaf_numeric::simd::SimdLevel;

use super::factor_table::{FactorBlockRef, FactorTable};
use super::keys::KeyColumn;

/// The maximum number of factors.
pub const MAX_RANK: usize = 512;

/// The factors of users and items.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct FactorModel {
    /// Regression or recommendation.
    pub task: PredictionTask,
    /// The number of factors.
    pub rank: usize,
    /// The prediction for an unknown user or item. With `None`, it is null, and the metrics skip the row.
    pub default_prediction: Option<f64>,
    /// The smallest target that ranking metrics count as relevant. With `None`, all positive targets are relevant.
    pub min_relevant: Option<f64>,
    /// The user blocks.
    pub users: Vec<FactorBlockRef>,
    /// The item blocks.
    pub items: Vec<FactorBlockRef>,
    #[serde(skip)]
    pub(crate) loaded: Arc<LoadedBlobs>,
}

/// The data that the clones of a model have loaded so far. Arrays are indexed by side.
#[derive(Default)]
pub(crate) struct LoadedBlobs {
    store: OnceLock<SharedBlobStore>,
    /// Keeps several threads from loading the same blobs.
    loading: Mutex<()>,
    tables: [OnceLock<FactorTable>; 2],
    seen: [OnceLock<Vec<BlobData>>; 2],
    pub(super) popular_ids: [OnceLock<Vec<u32>>; 2],
}

impl LoadedBlobs {
    fn get_or_load<'a, T>(
        &self,
        cell: &'a OnceLock<T>,
        load: impl FnOnce(&dyn BlobStore) -> Result<T, LearnError>,
    ) -> Result<&'a T, LearnError> {
        let _guard = cell.get().is_none().then(|| self.loading.lock().unwrap_or_else(PoisonError::into_inner));
        if let Some(value) = cell.get() {
            return Ok(value);
        }
        let value = load(self.store.get().ok_or_else(missing_store_error)?.as_ref())?;
        Ok(cell.get_or_init(|| value))
    }
}

impl std::fmt::Debug for LoadedBlobs {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("LoadedBlobs").finish_non_exhaustive()
    }
}

/// Models are compared by the hashes of their blobs, whether or not these are loaded.
impl PartialEq for LoadedBlobs {
    fn eq(&self, _: &Self) -> bool {
        true
    }
}

impl FactorModel {
    fn blocks(&self, side: MatrixSide) -> &[FactorBlockRef] {
        [&self.users, &self.items][side as usize]
    }

    /// Returns the number of users or items.
    pub fn count(&self, side: MatrixSide) -> u64 {
        self.blocks(side).iter().map(|block| u64::from(block.rows)).sum()
    }

    /// Returns the factors of one side, and loads them on first use.
    pub fn load_table(&self, side: MatrixSide) -> Result<&FactorTable, LearnError> {
        self.loaded
            .get_or_load(&self.loaded.tables[side as usize], |store| FactorTable::load(store, self.rank, self.blocks(side)))
    }

    pub(super) fn load_seen(&self, side: MatrixSide) -> Result<&Vec<BlobData>, LearnError> {
        let table = self.load_table(side)?;
        self.loaded.get_or_load(&self.loaded.seen[side as usize], |store| table.load_seen(store, self.blocks(side)))
    }
}

impl ModelTag for FactorModel {
    const TAG: &'static str = "factors";
}

impl ModelKind for FactorModel {
    fn task(&self) -> PredictionTask {
        self.task
    }

    fn check(&self, schema: &EncodedSchema) -> Result<(), LearnError> {
        let is_valid = schema.features.len() == MatrixSide::ALL.len()
            && matches!(self.task, PredictionTask::Regression | PredictionTask::Recommendation)
            && (1..=MAX_RANK).contains(&self.rank)
            && MatrixSide::ALL.iter().all(|side| (1..=u64::from(u32::MAX)).contains(&self.count(*side)));
        if is_valid { Ok(()) } else { Err(LearnError::Data("the model's factors do not match a user and an item column".into())) }
    }

    fn create_scorer(&self, _: SimdLevel, _: &EncodedSchema) -> Box<dyn ModelScorer> {
        Box::new(self.clone())
    }

    fn blob_hashes(&self) -> Vec<String> {
        self.users.iter().chain(&self.items).flat_map(|block| [block.factors.clone(), block.seen.clone()]).collect()
    }

    fn attach_blob_store(&self, store: &SharedBlobStore) {
        self.loaded.store.get_or_init(|| store.clone());
    }

    fn load_all_blobs(&self) -> Result<(), LearnError> {
        MatrixSide::ALL.into_iter().try_for_each(|side| self.load_seen(side).map(drop))
    }

    fn skips_unscored_rows(&self) -> bool {
        self.default_prediction.is_none()
    }
}

impl ModelScorer for FactorModel {
    fn load_blobs(&self, store: Option<&SharedBlobStore>) -> Result<(), LearnError> {
        store.into_iter().for_each(|store| self.attach_blob_store(store));
        MatrixSide::ALL.into_iter().try_for_each(|side| self.load_table(side).map(drop))
    }

    fn margins(&self, shard: &EncodedShard, rows: Range<usize>) -> Vec<f64> {
        let [users, items] = MatrixSide::ALL.map(|side| {
            let table = self.loaded.tables[side as usize].get().expect("`load_blobs` is called before scoring");
            let keys = KeyColumn::new(shard, side).expect("the shard was encoded for this model");
            // Look up each distinct key once.
            let mut found = vec![None; keys.values.len()];
            let mut find = |code: usize| *found.get_mut(code)?.get_or_insert_with(|| table.find(&keys.values[code]));
            keys.codes[rows.clone()].iter().map(|code| find(*code as usize)).collect::<Vec<_>>()
        });
        let default = self.default_prediction.unwrap_or(f64::NAN);
        users.iter().zip(items).map(|(user, item)| user.zip(item).map_or(default, |(user, item)| user.dot(&item))).collect()
    }

    fn link(&self, _: &mut [f64]) {}
}
