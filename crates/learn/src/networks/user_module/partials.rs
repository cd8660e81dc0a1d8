//! The worker's side of module training: the partial result of one shard in one step.

use std::ops::Range;

use sheaf_errors::LearnError;
use sheaf_learn_core::algorithm::merge_into;
use sheaf_learn_core::blob::{BlobStore, pack_arrays, unpack_list};
use sheaf_learn_core::program::{decode, encode};
use sheaf_learn_core::shard::{DataSplit, EncodedShard};
use sheaf_model_spec::user_code::{ShardRow, UserCodeReply};
use sheaf_numeric::philox::RandomStream;

use super::batches::RowBlock;
use super::callbacks::{TensorAccess, address_row};
use super::calls::{BLOCKS_PER_CALL, CallArguments, ModuleCaller, cut_into_blocks, malformed_reply_error, read_result};
use super::float_bytes::FloatBytes;
use super::gradients::{ChunkPosition, GradientChunk, GradientSums};
use super::messages::{ModuleLayout, ModulePartial, ModuleRequest, ModuleStepInput, StepRows};
use super::step_options::StepOptions;
use super::tensors::{ModuleSums, ModuleTensors};
use super::update_log::LogCompaction;
use crate::networks::messages::add_loss;
use crate::networks::optimizer::NetworkOptimizer;
use crate::networks::replicas::ReplicaSlice;
use crate::networks::shard_state::MlpShardState;

/// The number of blocks on which a new module is tried.
const TRIAL_BLOCKS: usize = 4;

/// One step on one shard, after the statistics pass.
pub struct ShardStep<'a> {
    pub caller: &'a ModuleCaller,
    pub store: &'a dyn BlobStore,
    pub input: &'a ModuleStepInput,
    pub tensors: TensorAccess<'a>,
    pub block_rows: usize,
    pub batch_size: usize,
    pub options: &'a StepOptions,
    pub shard: &'a EncodedShard,
    pub shard_state: &'a MlpShardState,
}

impl ShardStep<'_> {
    pub fn compute(&self, optimizer: NetworkOptimizer) -> Result<Option<ModulePartial>, LearnError> {
        let partial = match &self.input.request {
            ModuleRequest::Statistics => return Ok(None),
            ModuleRequest::Initialize => {
                let blocks = self.cut(0..self.count_rows().min(self.batch_size).min(TRIAL_BLOCKS * self.block_rows));
                let reply = self.call("initialize", &blocks, self.tensors)?;
                let (layout, warnings): (ModuleLayout, Vec<String>) = read_result(&reply)?;
                ModulePartial::Initialized(Box::new(layout), warnings, reply.payloads.into_iter().map(FloatBytes).collect())
            }
            ModuleRequest::StartEpoch { lends_rows, snapshot_shard } => {
                if *lends_rows {
                    self.lend_rows()?;
                }
                self.compact_log((*snapshot_shard == Some(self.shard.index)).then_some(LogCompaction::Snapshot))?;
                return Ok(None);
            }
            ModuleRequest::Batch(blocks, compaction) => {
                let start = blocks.partition_point(|block| block.shard < self.shard.index);
                let end = blocks.partition_point(|block| block.shard <= self.shard.index);
                if start == 0 {
                    self.compact_log(*compaction)?;
                }
                ModulePartial::Gradient(self.compute_gradients(&blocks[start..end])?)
            }
            ModuleRequest::Round(rows, scaling, start) => {
                let mut total = None;
                for slice in rows.slices.iter().filter(|slice| slice.shard == self.shard.index) {
                    merge_into(&mut total, self.train_replica(&scaling.apply(optimizer), rows, slice, start)?);
                }
                return Ok(total.map(ModulePartial::Sums));
            }
            ModuleRequest::Evaluate(split) => self.evaluate(*split)?,
            ModuleRequest::Summarize(split, shards) => self.summarize(*split, shards)?,
            ModuleRequest::Export => {
                let file = self.call("export", &[], self.tensors)?.payloads.concat();
                ModulePartial::Exported(self.store.write_model_part(file)?)
            }
        };
        Ok(Some(partial))
    }

    fn compact_log(&self, compaction: Option<LogCompaction>) -> Result<(), LearnError> {
        match (compaction, self.tensors) {
            (Some(LogCompaction::Segment), TensorAccess::Log(log, store)) => log.write_segment(store),
            (Some(LogCompaction::Snapshot), _) => self.call("write_snapshot", &[], self.tensors).map(drop),
            _ => Ok(()),
        }
    }

    fn count_rows(&self) -> usize {
        self.shard.range(self.input.split()).len()
    }

    fn cut(&self, positions: Range<usize>) -> Vec<RowBlock> {
        let ranges = cut_into_blocks(positions, self.block_rows).into_iter();
        ranges.map(|rows| RowBlock { shard: self.shard.index, rows, borrowed: Vec::new() }).collect()
    }

    /// Returns the name of the training rows that a shard lends, or of its records of another split.
    fn name_blob(&self, split: DataSplit, shard: u32) -> String {
        format!("{}-{}-{shard}", self.input.blob_prefix, split.name())
    }

    /// Stores the address and the payloads of each row that a block of another shard may need.
    fn lend_rows(&self) -> Result<(), LearnError> {
        let mut payloads: Vec<Vec<u8>> = Vec::new();
        for row in 0..self.count_rows().min(self.block_rows - 1) {
            payloads.push(encode(&self.locate_own_row(row)));
            payloads.extend(self.encode_rows(row..row + 1)?);
        }
        self.store.write_temporary(&self.name_blob(DataSplit::Train, self.shard.index), pack_arrays(&payloads))
    }

    fn evaluate(&self, split: DataSplit) -> Result<ModulePartial, LearnError> {
        let mut loss = [0.0; 2];
        let mut records: Vec<u8> = Vec::new();
        for (index, blocks) in self.cut(0..self.count_rows()).chunks(BLOCKS_PER_CALL).enumerate() {
            let arguments =
                CallArguments { split: Some(split), first_block: index * BLOCKS_PER_CALL, ..CallArguments::default() };
            let reply = self.send("evaluate", arguments, blocks, &self.encode_blocks(blocks)?, self.tensors)?;
            add_loss(&mut loss, read_result(&reply)?);
            records.extend(reply.payloads.concat());
        }
        if records.is_empty() {
            return Ok(ModulePartial::Evaluated(loss, Vec::new()));
        }
        // Records can have a value for each row, so they stay off the coordinator.
        self.store.write_temporary(&self.name_blob(split, self.shard.index), records)?;
        Ok(ModulePartial::Evaluated(loss, vec![self.shard.index]))
    }

    fn summarize(&self, split: DataSplit, shards: &[u32]) -> Result<ModulePartial, LearnError> {
        let mut records: Vec<u8> = Vec::new();
        for shard in shards {
            let blob = self.store.read_temporary(&self.name_blob(split, *shard))?;
            records.extend_from_slice((*blob).as_ref());
        }
        let arguments = CallArguments { split: Some(split), ..CallArguments::default() };
        let reply = self.send("summarize", arguments, &[], &[records], self.tensors)?;
        let mut record = GradientChunk::Inline(FloatBytes(reply.payloads.concat()));
        if let TensorAccess::Log(log, store) = self.tensors {
            // The record stays in messages only if it is as small as one of many chunks.
            record.store_if_large(store, ChunkPosition { step: log.end_step(), index: 0, count: 256 })?;
        }
        Ok(ModulePartial::Summarized(read_result(&reply)?, record))
    }

    fn encode_rows(&self, positions: Range<usize>) -> Result<Vec<Vec<u8>>, LearnError> {
        let split = self.input.split();
        let cached =
            self.shard_state.rows(split).ok_or_else(|| LearnError::Data("the shard does not match the schema".into()))?;
        let indices: Vec<u32> = match split {
            DataSplit::Train => self.shard_state.row_indices(positions).to_vec(),
            _ => (positions.start as u32..positions.end as u32).collect(),
        };
        let targets: Vec<_> = indices.iter().map(|index| cached.targets[*index as usize]).collect();
        let rows: Vec<usize> = indices.iter().map(|index| self.shard.range(split).start + *index as usize).collect();
        self.caller.encode_rows(cached.inputs.take_rows(&indices), &targets, self.shard, &rows)
    }

    /// Every payload has one row after another, so those of several ranges are concatenated.
    fn encode_blocks(&self, blocks: &[RowBlock]) -> Result<Vec<Vec<u8>>, LearnError> {
        let mut payloads = self.encode_rows(blocks.first().map_or(0..0, |block| block.rows.clone()))?;
        let count = payloads.len();
        for (index, block) in blocks.iter().enumerate() {
            if index > 0 {
                for (payload, part) in payloads.iter_mut().zip(self.encode_rows(block.rows.clone())?) {
                    payload.extend(part);
                }
            }
            for &(shard, rows) in &block.borrowed {
                let blob = self.store.read_temporary(&self.name_blob(DataSplit::Train, shard))?;
                for row in unpack_list((*blob).as_ref(), rows * (1 + count))?.chunks(1 + count) {
                    payloads.iter_mut().zip(&row[1..]).for_each(|(payload, part)| payload.extend_from_slice(part));
                }
            }
        }
        Ok(payloads)
    }

    /// Returns the address of the row at a position of the split or, in training, of its permutation.
    fn locate_own_row(&self, position: usize) -> Option<ShardRow> {
        let index = match self.input.split() {
            DataSplit::Train => *self.shard_state.row_indices(position..position + 1).first()? as usize,
            _ => position,
        };
        Some(address_row(self.shard, self.shard.range(self.input.split()).start + index))
    }

    /// Returns the address of a row in the result of [`Self::encode_blocks`].
    fn locate_row(&self, blocks: &[RowBlock], mut position: usize) -> Option<ShardRow> {
        for block in blocks {
            if position < block.rows.len() {
                return self.locate_own_row(block.rows.start + position);
            }
            position -= block.rows.len();
            for &(shard, rows) in &block.borrowed {
                if position < rows {
                    let arrays_per_row = 1 + self.encode_rows(0..0).ok()?.len();
                    let blob = self.store.read_temporary(&self.name_blob(DataSplit::Train, shard)).ok()?;
                    let arrays = unpack_list((*blob).as_ref(), position * arrays_per_row + 1).ok()?;
                    return decode("address of a row", arrays.last()?).ok()?;
                }
                position -= rows;
            }
        }
        None
    }

    fn call(&self, handler: &str, blocks: &[RowBlock], tensors: TensorAccess<'_>) -> Result<UserCodeReply, LearnError> {
        self.send(handler, CallArguments::default(), blocks, &self.encode_blocks(blocks)?, tensors)
    }

    /// Adds the arguments that all handlers of the training share, and calls one.
    fn send(
        &self,
        handler: &str,
        arguments: CallArguments<'_>,
        blocks: &[RowBlock],
        payloads: &[Vec<u8>],
        tensors: TensorAccess<'_>,
    ) -> Result<UserCodeReply, LearnError> {
        let epoch: u32 = if self.input.split() == DataSplit::Train { self.input.position.current_epoch } else { 0 };
        let seeds = RandomStream::new(self.caller.definition.seed, "module block", epoch.into(), self.shard.index.into());
        let stage = self.store.name_stage()?;
        let layout = (!matches!(self.input.request, ModuleRequest::Initialize)).then_some(&self.input.layout);
        let arguments = CallArguments {
            blocks: blocks.iter().map(|block| (block.count_rows(), seeds.bits(block.rows.start as u128) as u32)).collect(),
            block_rows: self.block_rows,
            fingerprint: layout.map(|layout| &layout.fingerprint),
            position: Some(self.input.position),
            gradient: layout.map(|layout| &layout.gradient),
            key: &stage,
            options: Some(self.options),
            batch_size: self.batch_size,
            conventions: layout.map(|layout| layout.conventions.as_str()),
            log: if let TensorAccess::Log(log, _) = tensors { Some([log.snapshot_step, log.end_step()]) } else { None },
            ..arguments
        };
        let locate_row = |position: usize| self.locate_row(blocks, position);
        Ok(self.caller.call(&self.store.user_code(), handler, &arguments, payloads, &locate_row, tensors)?)
    }

    fn compute_gradients(&self, blocks: &[RowBlock]) -> Result<GradientSums, LearnError> {
        let reply = self.call("compute_gradients", blocks, self.tensors)?;
        let loss = read_result(&reply)?;
        let chunks: Option<Vec<GradientChunk>> = reply.payloads.into_iter().map(GradientChunk::parse).collect();
        let count = self.input.layout.gradient.chunk_ends.len();
        let chunks = chunks.filter(|chunks| chunks.len() == count).ok_or_else(malformed_reply_error)?;
        Ok(GradientSums { loss, rows: blocks.iter().map(RowBlock::count_rows).sum(), chunks })
    }

    /// Returns the sums of a batch of local SGD, and the gradient of each parameter, which is empty if it is unused.
    fn compute_dense_gradients(
        &self,
        batch: Range<usize>,
        tensors: &ModuleTensors,
    ) -> Result<(ModuleSums, Vec<FloatBytes>), LearnError> {
        let blocks = self.cut(batch.clone());
        let reply = self.call("compute_dense_gradients", &blocks, TensorAccess::Weights(&tensors.encode_weights().0))?;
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
            let (sums, gradients) = self.compute_dense_gradients(slice.batch(step), &tensors)?;
            // The learning rate schedule is evaluated at the midpoint of the batch.
            let rounds_done = f64::from(round.step) + (f64::from(step) + 0.5) / f64::from(slice.steps);
            let epoch = f64::from(round.epoch) + rounds_done / f64::from(round.steps);
            tensors.step(optimizer, &self.input.layout.parameters, &sums, &gradients, epoch, self.options.max_grad_norm);
            add_loss(&mut loss, sums.loss);
            rows += sums.rows;
        }
        Ok(tensors.into_replica_sums(start, loss, rows))
    }
}
