//! The trained module and its scorer.

use std::ops::Range;
use std::sync::{Arc, OnceLock};

use serde::{Deserialize, Serialize};
use sheaf_errors::LearnError;
use sheaf_learn_core::blob::{BlobData, SharedBlobStore, decode_f32, missing_store_error};
use sheaf_learn_core::fit_result::ModelTag;
use sheaf_learn_core::model_kind::{ModelKind, ModelScorer, check_shape};
use sheaf_learn_core::shard::{EncodedSchema, EncodedShard};
use sheaf_model_spec::task::PredictionTask;
use sheaf_model_spec::user_code::UserCodeReply;
use sheaf_numeric::simd::SimdLevel;
use xxhash_rust::xxh3::xxh3_128;

use super::calls::{BLOCKS_PER_CALL, CallArguments, ModuleCaller, ModuleDefinition, malformed_reply_error, read_schema_scales};
use crate::networks::input_scales::InputScales;
use crate::networks::inputs::NetworkInputs;
use crate::networks::model::select_link;

/// Scoring passes a multiple of this many rows. Matrix kernels work on tiles of 6, 8 or 16 rows, and round the rows of
/// an incomplete tile differently.
const TILE_ROWS: usize = 48;
/// The largest number of rows in a forward pass that scores rows.
const MAX_SCORING_ROWS: usize = 2 * TILE_ROWS;

/// A trained PyTorch module or Keras model.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct ModuleModel {
    /// The code that constructs the module.
    pub definition: Box<ModuleDefinition>,
    /// The hash of the safetensors file with all weights.
    pub weights: String,
    /// The number of rows in every forward pass. Rounding depends on the shape of a batch, so fewer rows are padded.
    scoring_rows: usize,
    #[serde(skip)]
    loaded: Arc<LoadedWeights>,
}

/// The store and the weights, which the clones of a model share. They are not part of its value.
#[derive(Default)]
struct LoadedWeights {
    store: OnceLock<SharedBlobStore>,
    file: OnceLock<BlobData>,
}

impl std::fmt::Debug for LoadedWeights {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("LoadedWeights").finish_non_exhaustive()
    }
}

impl PartialEq for LoadedWeights {
    fn eq(&self, _: &Self) -> bool {
        true
    }
}

impl ModuleModel {
    pub(super) fn new(definition: ModuleDefinition, weights: String, block_rows: usize) -> Self {
        // A tokenizer pads texts to the longest one in their batch, so raw values are scored one row at a time.
        let scoring_rows =
            if definition.raw_columns.is_empty() { block_rows.next_multiple_of(TILE_ROWS).min(MAX_SCORING_ROWS) } else { 1 };
        Self { definition: Box::new(definition), weights, scoring_rows, loaded: Arc::default() }
    }

    fn store(&self) -> Result<&SharedBlobStore, LearnError> {
        self.loaded.store.get().ok_or_else(missing_store_error)
    }

    fn load_weights(&self) -> Result<&[u8], LearnError> {
        let file = match self.loaded.file.get() {
            Some(file) => file,
            None => {
                let file = self.store()?.read_model_part(&self.weights)?;
                self.loaded.file.get_or_init(|| file)
            }
        };
        Ok((**file).as_ref())
    }

    /// Scores encoded rows. The subprocess constructs the module from the description in the file of weights.
    fn call_predict(&self, caller: &ModuleCaller, rows: usize, payloads: &[Vec<u8>]) -> Result<UserCodeReply, LearnError> {
        let blocks = (0..rows).step_by(self.scoring_rows).map(|first| (self.scoring_rows.min(rows - first), 0)).collect();
        let arguments = CallArguments { blocks, block_rows: self.scoring_rows, ..CallArguments::default() };
        let weights = (xxh3_128(self.weights.as_bytes()), self.load_weights()?);
        Ok(caller.call(&self.store()?.user_code(), "predict", &arguments, payloads, Some(weights))?)
    }
}

impl ModelTag for ModuleModel {
    const TAG: &'static str = "module";
}

impl ModelKind for ModuleModel {
    fn task(&self) -> PredictionTask {
        self.definition.task
    }

    fn check(&self, schema: &EncodedSchema) -> Result<(), LearnError> {
        let is_input = |name: &str| schema.features.iter().any(|feature| feature.name == name);
        check_shape(
            matches!(self.task(), PredictionTask::Regression | PredictionTask::Binary | PredictionTask::Multiclass)
                && (1..=MAX_SCORING_ROWS).contains(&self.scoring_rows)
                && !schema.is_sparse()
                && self.definition.raw_columns.iter().all(|column| is_input(&column.name)),
        )
    }

    fn create_scorer(&self, _: SimdLevel, schema: &EncodedSchema) -> Box<dyn ModelScorer> {
        Box::new(ModuleScorer {
            model: self.clone(),
            caller: ModuleCaller::new((*self.definition).clone(), schema),
            schema: schema.clone(),
            scales: read_schema_scales(schema),
            outputs: if self.task() == PredictionTask::Multiclass { schema.classes.len() } else { 1 },
        })
    }

    fn blob_hashes(&self) -> Vec<String> {
        let pretrained = self.definition.files.iter().flat_map(|bundle| &bundle.parts);
        std::iter::once(&self.weights).chain(self.definition.environment.document_hashes()).chain(pretrained).cloned().collect()
    }

    fn attach_blob_store(&self, store: &SharedBlobStore) {
        self.loaded.store.get_or_init(|| Arc::clone(store));
    }

    /// Also constructs the module in a subprocess, by scoring no rows.
    fn load_all_blobs(&self) -> Result<(), LearnError> {
        self.call_predict(&ModuleCaller::new((*self.definition).clone(), &EncodedSchema::default()), 0, &[]).map(drop)
    }

    fn uses_python(&self) -> bool {
        true
    }
}

struct ModuleScorer {
    model: ModuleModel,
    caller: ModuleCaller,
    schema: EncodedSchema,
    scales: InputScales,
    outputs: usize,
}

impl ModelScorer for ModuleScorer {
    fn load_blobs(&self, store: Option<&SharedBlobStore>) -> Result<(), LearnError> {
        if let Some(store) = store {
            self.model.attach_blob_store(store);
        }
        self.model.load_weights().map(|_| ())
    }

    fn try_margins(&self, shard: &EncodedShard, rows: Range<usize>) -> Result<Vec<f64>, LearnError> {
        let mut margins = Vec::with_capacity(rows.len() * self.outputs);
        let rows: Vec<usize> = rows.collect();
        for rows in rows.chunks(BLOCKS_PER_CALL * self.model.scoring_rows) {
            let inputs = NetworkInputs::read(&self.schema, &self.scales, shard, rows[0]..rows[0] + rows.len());
            let reply = self.model.call_predict(&self.caller, rows.len(), &self.caller.encode_rows(inputs, &[], shard, rows)?)?;
            let scores = reply.payloads.concat();
            if scores.len() != 4 * rows.len() * self.outputs {
                return Err(malformed_reply_error());
            }
            margins.extend(decode_f32(&scores).map(f64::from));
        }
        Ok(margins)
    }

    fn margins(&self, shard: &EncodedShard, rows: Range<usize>) -> Vec<f64> {
        match self.try_margins(shard, rows.clone()) {
            Ok(margins) => margins,
            // The worker's host has seen the error, so the worker discards these scores and reports it.
            Err(LearnError::UserCode(_)) if self.model.store().is_ok_and(|store| store.user_code().host.is_some()) => {
                vec![f64::NAN; rows.len() * self.outputs]
            }
            Err(error) => panic!("a module must be scored by a worker's stage, or with `try_margins`: {error}"),
        }
    }

    fn link(&self, scores: &mut [f64]) {
        select_link(self.model.task()).predict(scores, self.outputs);
    }
}
