//! The trained module and its scorer.

use std::ops::Range;
use std::sync::{Arc, OnceLock};

use serde::{Deserialize, Serialize};
use sheaf_errors::LearnError;
use sheaf_learn_core::blob::{BlobData, SharedBlobStore, decode_f32, missing_store_error};
use sheaf_learn_core::fit_result::ModelTag;
use sheaf_learn_core::model_kind::{ModelKind, ModelScorer, OwnMetricSums, check_shape};
use sheaf_learn_core::shard::{EncodedSchema, EncodedShard};
use sheaf_model_spec::task::PredictionTask;
use sheaf_model_spec::user_code::UserCodeReply;
use sheaf_numeric::partial::MergeablePartial;
use sheaf_numeric::philox::RandomStream;
use sheaf_numeric::simd::SimdLevel;

use super::callbacks::{RowLocator, TensorAccess, address_row};
use super::calls::{
    BLOCKS_PER_CALL, CallArguments, ModuleCaller, ModuleDefinition, cut_into_blocks, malformed_reply_error, read_result,
    read_schema_scales,
};
use super::messages::ModuleLayout;
use crate::networks::input_scales::InputScales;
use crate::networks::inputs::NetworkInputs;
use crate::networks::loss::TrainingTarget;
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
    #[serde(default, skip_serializing_if = "Option::is_none")]
    custom: Option<CustomTask>,
    #[serde(skip)]
    loaded: Arc<LoadedWeights>,
}

/// The properties of a model of the task `custom`.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
struct CustomTask {
    /// The name and the type of each output column.
    output_columns: Vec<(String, String)>,
    /// The largest number of rows in a forward pass of training. Evaluation uses it too, because a loss can depend on it.
    block_rows: usize,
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
    pub(super) fn new(definition: ModuleDefinition, weights: String, block_rows: usize, layout: ModuleLayout) -> Self {
        // A module pads texts and lists to the longest one in their batch, so they are scored one row at a time.
        let scoring_rows =
            if layout.has_ragged_inputs { 1 } else { block_rows.next_multiple_of(TILE_ROWS).min(MAX_SCORING_ROWS) };
        let custom = (definition.task == PredictionTask::Custom)
            .then_some(CustomTask { output_columns: layout.output_columns, block_rows });
        Self { definition: Box::new(definition), weights, scoring_rows, custom, loaded: Arc::default() }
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

    /// Calls a handler on encoded rows. The subprocess constructs the module from the description in the file of weights.
    fn call(
        &self,
        caller: &ModuleCaller,
        handler: &str,
        blocks: Vec<(usize, u32)>,
        payloads: &[Vec<u8>],
        locate_row: RowLocator<'_>,
    ) -> Result<UserCodeReply, LearnError> {
        let arguments = CallArguments {
            blocks,
            block_rows: self.scoring_rows,
            key: &self.weights,
            output_columns: self.declared_columns(),
            ..CallArguments::default()
        };
        let weights = TensorAccess::Weights(self.load_weights()?);
        Ok(caller.call(&self.store()?.user_code(), handler, &arguments, payloads, locate_row, weights)?)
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
        let has_valid_task = match &self.custom {
            Some(custom) => self.task() == PredictionTask::Custom && custom.block_rows > 0 && !custom.output_columns.is_empty(),
            None => matches!(self.task(), PredictionTask::Regression | PredictionTask::Binary | PredictionTask::Multiclass),
        };
        check_shape(
            has_valid_task
                && (1..=MAX_SCORING_ROWS).contains(&self.scoring_rows)
                && !schema.is_sparse()
                && self.definition.raw_columns.iter().all(|column| column.is_target || is_input(&column.name)),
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

    fn declared_columns(&self) -> &[(String, String)] {
        self.custom.as_ref().map(|custom| custom.output_columns.as_slice()).unwrap_or_default()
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
        let caller = ModuleCaller::new((*self.definition).clone(), &EncodedSchema::default());
        self.call(&caller, "predict", Vec::new(), &[], &|_| None).map(drop)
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

impl ModuleScorer {
    fn encode_rows(
        &self,
        shard: &EncodedShard,
        rows: Range<usize>,
        targets: &[TrainingTarget],
    ) -> Result<Vec<Vec<u8>>, LearnError> {
        let inputs = NetworkInputs::read(&self.schema, &self.scales, shard, rows.clone());
        self.caller.encode_rows(inputs, targets, shard, &rows.collect::<Vec<_>>())
    }

    /// Returns the outputs of consecutive ranges of the rows: scores, or Arrow streams for the task `custom`.
    fn compute_outputs(&self, shard: &EncodedShard, rows: Range<usize>) -> Result<Vec<Vec<u8>>, LearnError> {
        let block_rows = self.model.scoring_rows;
        let mut outputs = Vec::new();
        for start in rows.clone().step_by(BLOCKS_PER_CALL * block_rows) {
            let end = rows.end.min(start + BLOCKS_PER_CALL * block_rows);
            let blocks = (start..end).step_by(block_rows).map(|first| (block_rows.min(end - first), 0)).collect();
            let payloads = self.encode_rows(shard, start..end, &[])?;
            let locate_row = |position: usize| Some(address_row(shard, start + position));
            outputs.extend(self.model.call(&self.caller, "predict", blocks, &payloads, &locate_row)?.payloads);
        }
        Ok(outputs)
    }
}

impl ModelScorer for ModuleScorer {
    fn load_blobs(&self, store: Option<&SharedBlobStore>) -> Result<(), LearnError> {
        if let Some(store) = store {
            self.model.attach_blob_store(store);
        }
        self.model.load_weights().map(|_| ())
    }

    fn try_margins(&self, shard: &EncodedShard, rows: Range<usize>) -> Result<Vec<f64>, LearnError> {
        if self.model.custom.is_some() {
            return Err(LearnError::Data("a model of the task `custom` has output columns instead of scores".into()));
        }
        let scores = self.compute_outputs(shard, rows.clone())?.concat();
        if scores.len() != 4 * rows.len() * self.outputs {
            return Err(malformed_reply_error());
        }
        Ok(decode_f32(&scores).map(f64::from).collect())
    }

    fn predict_declared(&self, shard: &EncodedShard, rows: Range<usize>) -> Result<Vec<Vec<u8>>, LearnError> {
        self.compute_outputs(shard, rows)
    }

    fn sum_own_metrics(&self, shard: &EncodedShard, rows: Range<usize>) -> Result<OwnMetricSums, LearnError> {
        let mut total = OwnMetricSums::default();
        let Some(custom) = &self.model.custom else { return Ok(total) };
        let seeds = RandomStream::new(self.model.definition.seed, "module metrics", 0, shard.index.into());
        for blocks in cut_into_blocks(rows.clone(), custom.block_rows).chunks(BLOCKS_PER_CALL) {
            let range = blocks[0].start..blocks[blocks.len() - 1].end;
            let weights = range.clone().map(|row| shard.weight.as_ref().map_or(1.0, |weights| weights[row] as f32));
            let targets: Vec<_> = weights.map(|weight| TrainingTarget { target: 0.0, weight, offset: 0.0 }).collect();
            let blocks =
                blocks.iter().map(|block| (block.len(), seeds.bits((block.start - rows.start) as u128) as u32)).collect();
            let payloads = self.encode_rows(shard, range.clone(), &targets)?;
            let locate_row = |position: usize| Some(address_row(shard, range.start + position));
            let reply = self.model.call(&self.caller, "sum_metrics", blocks, &payloads, &locate_row)?;
            total.merge(read_result(&reply)?);
        }
        Ok(total)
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
