//! The worker's side of module training: the partial result of one shard in one step.

use std::ops::Range;

use sheaf_errors::LearnError;
use sheaf_learn_core::algorithm::merge_into;
use sheaf_learn_core::blob::BlobStore;
use sheaf_learn_core::shard::{DataSplit, EncodedShard};
use sheaf_model_spec::user_code::UserCodeReply;
use sheaf_numeric::partial::MergeablePartial;
use sheaf_numeric::philox::RandomStream;

use super::callbacks::TensorAccess;
use super::calls::{BLOCKS_PER_CALL, CallArguments, ModuleCaller, cut_into_blocks, malformed_reply_error, read_result};
use super::float_bytes::FloatBytes;
use super::gradients::{GradientChunk, GradientSums};
use super::messages::{ModuleLayout, ModulePartial, ModuleRequest, ModuleStepInput, StepRows};
use super::tensors::{ModuleSums, ModuleTensors};
use super::update_log::LogCompaction;
use crate::networks::messages::add_loss;
use crate::networks::optimizer::NetworkOptimizer;
use crate::networks::replicas::ReplicaSlice;
use crate::networks::shard_state::MlpShardState;

/// One step on one shard, after the statistics pass.
pub struct ShardStep<'a> {
    pub caller: &'a ModuleCaller,
    pub store: &'a dyn BlobStore,
    pub input: &'a ModuleStepInput,
    pub tensors: TensorAccess<'a>,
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
                let reply = self.call("initialize", 0, &cut_into_blocks(all_rows, self.block_rows)[..1], self.tensors)?;
                let (layout, warnings): (ModuleLayout, Vec<String>) = read_result(&reply)?;
                ModulePartial::Initialized(layout, warnings, reply.payloads.into_iter().map(FloatBytes).collect())
            }
            ModuleRequest::Batch(rows, compaction) => {
                if rows.slices.first().filter(is_local).is_some() {
                    self.compact_log(*compaction)?;
                }
                let blocks: Vec<_> = rows.slices.iter().filter(is_local).map(|slice| slice.batch(0)).collect();
                ModulePartial::Gradient(self.compute_gradients(rows.epoch, &blocks)?)
            }
            ModuleRequest::Round(rows, scaling, start) => {
                let mut total = None;
                for slice in rows.slices.iter().filter(is_local) {
                    merge_into(&mut total, self.train_replica(&scaling.apply(optimizer), rows, slice, start)?);
                }
                return Ok(total.map(ModulePartial::Sums));
            }
            ModuleRequest::Validate => {
                let mut total = ModuleSums::default();
                for blocks in cut_into_blocks(all_rows, self.block_rows).chunks(BLOCKS_PER_CALL) {
                    let loss = read_result(&self.call("evaluate", 0, blocks, self.tensors)?)?;
                    total.merge(ModuleSums { loss, ..ModuleSums::default() });
                }
                ModulePartial::Sums(total)
            }
            ModuleRequest::Export => {
                let file = self.call("export", 0, &[], self.tensors)?.payloads.concat();
                ModulePartial::Exported(self.store.write_model_part(file)?)
            }
        };
        Ok(Some(partial))
    }

    fn compact_log(&self, compaction: Option<LogCompaction>) -> Result<(), LearnError> {
        match (compaction, self.tensors) {
            (Some(LogCompaction::Segment), TensorAccess::Log(log, store)) => log.write_segment(store),
            (Some(LogCompaction::Snapshot), _) => self.call("write_snapshot", 0, &[], self.tensors).map(drop),
            _ => Ok(()),
        }
    }

    /// Calls a handler on blocks, which are ranges of the validation rows or of the epoch's permutation of the training rows.
    fn call(
        &self,
        handler: &str,
        epoch: u32,
        blocks: &[Range<usize>],
        tensors: TensorAccess<'_>,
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
        let stage = self.store.name_stage()?;
        let layout = (!matches!(self.input.request, ModuleRequest::Initialize)).then_some(&self.input.layout);
        let arguments = CallArguments {
            blocks: blocks.iter().map(|block| (block.len(), seeds.bits(block.start as u128) as u32)).collect(),
            block_rows: self.block_rows,
            fingerprint: layout.map(|layout| &layout.fingerprint),
            position: Some(self.input.position),
            gradient: layout.map(|layout| &layout.gradient),
            key: &stage,
            output_columns: &[],
            log: if let TensorAccess::Log(log, _) = tensors { Some([log.snapshot_step, log.end_step()]) } else { None },
        };
        Ok(self.caller.call(&self.store.user_code(), handler, &arguments, &payloads, tensors)?)
    }

    fn compute_gradients(&self, epoch: u32, blocks: &[Range<usize>]) -> Result<GradientSums, LearnError> {
        let reply = self.call("compute_gradients", epoch, blocks, self.tensors)?;
        let loss = read_result(&reply)?;
        let chunks: Option<Vec<GradientChunk>> = reply.payloads.into_iter().map(GradientChunk::parse).collect();
        let count = self.input.layout.gradient.chunk_ends.len();
        let chunks = chunks.filter(|chunks| chunks.len() == count).ok_or_else(malformed_reply_error)?;
        Ok(GradientSums { loss, rows: blocks.iter().map(|block| block.len()).sum(), chunks })
    }

    /// Returns the sums of a batch of local SGD, and the gradient of each parameter, which is empty if it is unused.
    fn compute_dense_gradients(
        &self,
        epoch: u32,
        batch: Range<usize>,
        tensors: &ModuleTensors,
    ) -> Result<(ModuleSums, Vec<FloatBytes>), LearnError> {
        let blocks = cut_into_blocks(batch.clone(), self.block_rows);
        let reply = self.call("compute_dense_gradients", epoch, &blocks, TensorAccess::Weights(&tensors.encode_weights().0))?;
        let loss = read_result(&reply)?;
        let mut gradients: Vec<FloatBytes> = reply.payloads.into_iter().map(FloatBytes).collect();
        let buffer_changes = gradients.pop().ok_or_else(malformed_reply_error)?;
        let layout = &self.input.layout.parameters;
        let has_valid_sizes = gradients.iter().zip(layout).all(|(gradient, (size, _))| [0, 4 * size].contains(&gradient.0.len()));
        if gradients.len() != layout.len() || !has_valid_sizes {
            return Err(malformed_reply_error());
        }
        Ok((ModuleSums { loss, rows: batch.len(), buffer_changes, replicas: Vec::new() }, gradients))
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
            let (sums, gradients) = self.compute_dense_gradients(round.epoch, slice.batch(step), &tensors)?;
            // The learning rate schedule is evaluated at the midpoint of the batch.
            let rounds_done = f64::from(round.step) + (f64::from(step) + 0.5) / f64::from(slice.steps);
            let epoch = f64::from(round.epoch) + rounds_done / f64::from(round.steps);
            tensors.step(optimizer, &self.input.layout.parameters, &sums, &gradients, epoch, self.max_grad_norm);
            add_loss(&mut loss, sums.loss);
            rows += sums.rows;
        }
        Ok(tensors.into_replica_sums(start, loss, rows))
    }
}
