//! The worker's side of module training: the partial result of one shard in one step.

use std::ops::Range;

use sheaf_errors::LearnError;
use sheaf_learn_core::algorithm::merge_into;
use sheaf_learn_core::blob::BlobStore;
use sheaf_learn_core::program::reduce_scatter::slice_evenly;
use sheaf_learn_core::shard::{DataSplit, EncodedShard};
use sheaf_model_spec::user_code::UserCodeReply;
use sheaf_numeric::partial::MergeablePartial;
use sheaf_numeric::philox::RandomStream;

use super::calls::{BLOCKS_PER_CALL, CallArguments, ModuleCaller, malformed_reply_error};
use super::float_bytes::FloatBytes;
use super::messages::{ModuleLayout, ModulePartial, ModuleRequest, ModuleStepInput, OptimizerInput, SharedWeights, StepRows};
use super::tensors::{ModuleSums, ModuleTensors};
use crate::networks::messages::add_loss;
use crate::networks::optimizer::NetworkOptimizer;
use crate::networks::replicas::ReplicaSlice;
use crate::networks::shard_state::MlpShardState;

/// One step on one shard, after the statistics pass.
pub struct ShardStep<'a> {
    pub caller: &'a ModuleCaller,
    pub store: &'a dyn BlobStore,
    pub input: &'a ModuleStepInput,
    pub block_rows: usize,
    pub max_grad_norm: Option<f64>,
    pub shard: &'a EncodedShard,
    pub shard_state: &'a MlpShardState,
}

impl ShardStep<'_> {
    pub fn compute(&self, optimizer: NetworkOptimizer) -> Result<Option<ModulePartial>, LearnError> {
        let is_local = |slice: &&ReplicaSlice| slice.shard == self.shard.index;
        let all_rows = 0..self.shard.range(self.input.split()).len();
        let partial = match &self.input.request {
            ModuleRequest::Statistics => return Ok(None),
            ModuleRequest::Initialize => {
                let reply = self.call("initialize", 0, &self.cut_into_blocks(all_rows)[..1], None)?;
                let (layout, warnings): (ModuleLayout, Vec<String>) =
                    serde_json::from_str(reply.result.get()).map_err(|_| malformed_reply_error())?;
                ModulePartial::Initialized(layout, warnings, reply.payloads.into_iter().map(FloatBytes).collect())
            }
            ModuleRequest::Batch(rows, weights) => {
                let blocks: Vec<_> = rows.slices.iter().filter(is_local).map(|slice| slice.batch(0)).collect();
                ModulePartial::Sums(self.compute_gradients(rows.epoch, &blocks, weights)?)
            }
            ModuleRequest::Optimize(input, weights) => self.optimize(input, weights)?,
            ModuleRequest::Round(rows, scaling, start) => {
                let mut total = None;
                for slice in rows.slices.iter().filter(is_local) {
                    merge_into(&mut total, self.train_replica(&scaling.apply(optimizer), rows, slice, start)?);
                }
                return Ok(total.map(ModulePartial::Sums));
            }
            ModuleRequest::Validate(weights) => {
                let mut total = ModuleSums::default();
                for blocks in self.cut_into_blocks(all_rows).chunks(BLOCKS_PER_CALL) {
                    let loss = read_loss(&self.call("evaluate", 0, blocks, Some(weights))?)?;
                    total.merge(ModuleSums { loss, ..ModuleSums::default() });
                }
                ModulePartial::Sums(total)
            }
            ModuleRequest::Export(weights) => {
                let file = self.call("export", 0, &[], Some(weights))?.payloads.pop().ok_or_else(malformed_reply_error)?;
                ModulePartial::Exported(self.store.write_model_part(file)?)
            }
        };
        Ok(Some(partial))
    }

    /// Cuts a range into blocks of nearly equal size, because batch normalization is unstable on a short last block.
    fn cut_into_blocks(&self, positions: Range<usize>) -> Vec<Range<usize>> {
        let count = positions.len().div_ceil(self.block_rows);
        let blocks = (0..count).map(|index| slice_evenly(positions.len(), count, index));
        blocks.map(|block| positions.start + block.start..positions.start + block.end).collect()
    }

    /// Calls a handler on blocks, which are ranges of the validation rows or of the epoch's permutation of the training rows.
    fn call(
        &self,
        handler: &str,
        epoch: u32,
        blocks: &[Range<usize>],
        weights: Option<&SharedWeights>,
    ) -> Result<UserCodeReply, LearnError> {
        let split = self.input.split();
        let cached =
            self.shard_state.rows(split).ok_or_else(|| LearnError::Data("the shard does not match the schema".into()))?;
        let indices: Vec<u32> = match split {
            DataSplit::Train => blocks.iter().flat_map(|block| self.shard_state.row_indices(block.clone())).copied().collect(),
            _ => blocks.iter().flat_map(|block| block.start as u32..block.end as u32).collect(),
        };
        let targets: Vec<_> = indices.iter().map(|index| cached.targets[*index as usize]).collect();
        let rows: Vec<usize> = indices.iter().map(|index| self.shard.range(split).start + *index as usize).collect();
        let payloads = self.caller.encode_rows(cached.inputs.take_rows(&indices), &targets, self.shard, &rows)?;
        let seeds = RandomStream::new(self.caller.definition.seed, "module block", epoch.into(), self.shard.index.into());
        let arguments = CallArguments {
            blocks: blocks.iter().map(|block| (block.len(), seeds.bits(block.start as u128) as u32)).collect(),
            block_rows: self.block_rows,
            fingerprint: weights.is_some().then_some(&self.input.layout.fingerprint),
            position: Some(self.input.position),
            gradient_scaling: None,
        };
        Ok(self.caller.call(&self.store.user_code(), handler, &arguments, &payloads, weights.map(SharedWeights::as_payload))?)
    }

    fn compute_gradients(&self, epoch: u32, blocks: &[Range<usize>], weights: &SharedWeights) -> Result<ModuleSums, LearnError> {
        let reply = self.call("compute_gradients", epoch, blocks, Some(weights))?;
        let loss = read_loss(&reply)?;
        let mut gradients: Vec<FloatBytes> = reply.payloads.into_iter().map(FloatBytes).collect();
        let buffer_changes = gradients.pop().ok_or_else(malformed_reply_error)?;
        let layout = &self.input.layout.parameters;
        let has_valid_sizes = gradients.iter().zip(layout).all(|(gradient, (size, _))| [0, 4 * size].contains(&gradient.0.len()));
        if gradients.len() != layout.len() || !has_valid_sizes {
            return Err(malformed_reply_error());
        }
        Ok(ModuleSums {
            loss,
            rows: blocks.iter().map(|block| block.len()).sum(),
            buffer_changes,
            gradients,
            replicas: Vec::new(),
        })
    }

    fn optimize(&self, input: &OptimizerInput, weights: &SharedWeights) -> Result<ModulePartial, LearnError> {
        let arguments = CallArguments {
            fingerprint: Some(&self.input.layout.fingerprint),
            position: Some(self.input.position),
            gradient_scaling: Some((input.weight, self.max_grad_norm)),
            ..CallArguments::default()
        };
        let payloads: Vec<&[u8]> =
            std::iter::once(&input.state).chain(&input.gradients).map(|bytes| bytes.0.as_slice()).collect();
        let reply = self.caller.call(&self.store.user_code(), "optimize", &arguments, &payloads, Some(weights.as_payload()))?;
        let mut values = reply.payloads.into_iter().map(FloatBytes);
        let state = values.next().ok_or_else(malformed_reply_error)?;
        Ok(ModulePartial::Optimized(state, values.collect()))
    }

    fn train_replica(
        &self,
        optimizer: &NetworkOptimizer,
        round: &StepRows,
        slice: &ReplicaSlice,
        start: &ModuleTensors,
    ) -> Result<ModuleSums, LearnError> {
        let (mut tensors, mut loss, mut rows) = (start.clone(), [0.0; 2], 0);
        for step in 0..slice.steps {
            let weights = SharedWeights::new(tensors.encode_weights());
            let sums = self.compute_gradients(round.epoch, &self.cut_into_blocks(slice.batch(step)), &weights)?;
            // The learning rate schedule is evaluated at the midpoint of the batch.
            let rounds_done = f64::from(round.step) + (f64::from(step) + 0.5) / f64::from(slice.steps);
            let epoch = f64::from(round.epoch) + rounds_done / f64::from(round.steps);
            tensors.step(optimizer, &self.input.layout.parameters, &sums, epoch, self.max_grad_norm);
            add_loss(&mut loss, sums.loss);
            rows += sums.rows;
        }
        Ok(tensors.into_replica_sums(start, loss, rows))
    }
}

/// Reads the sums of the loss and the weight. The handlers reject those that are not finite.
fn read_loss(reply: &UserCodeReply) -> Result<[f64; 2], LearnError> {
    serde_json::from_str(reply.result.get()).map_err(|_| malformed_reply_error())
}
