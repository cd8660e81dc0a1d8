//! The exchange within a step loop: a reduce-scatter of the partial results (partials), followed by an all-gather.
//!
//! A step has two *phases*. In the first, each member pushes the pieces of its partials to the owners of their
//! partitions, and keeps its own pieces without encoding them. In the second, each owner merges and reduces its
//! partitions, and pushes the results to all members, which update their replicas of the state. If the algorithm does
//! not partition a step, one member merges the whole partials, and their total is its result.
//!
//! Each result also says how much time the lease has used on its owner's clock. All members see the same results, so
//! they stop after the same step.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::Arc;
use std::time::Instant;

use bytes::Bytes;
use futures::future::try_join_all;
use sheaf_cluster_runtime::memory::MemoryGrant;
use sheaf_errors::ExecutionError;
use sheaf_learn_core::parallel::map_in_pool;
use sheaf_learn_core::program::ErasedPartial;
use sheaf_learn_core::program::reduce_scatter::{ExchangePlan, OwnerTask};
use sheaf_learn_core::shared_merger::SharedMerger;
use sheaf_proto::v1::{BlockValue, FollowLoopResponse, LoopStatus, ShardRange, TimeUsed};

use super::{LoopError, Replica, StepLoop};
use crate::compute_result::ComputeResult;
use crate::error::retryable;
use crate::stage::iterative_stage::{BroadcastWriteGuard, RangePartials};
use crate::stage::timing::elapsed_nanos;

/// The total size from which the pieces of a partition are decoded and merged on several threads.
const MIN_PARALLEL_BYTES: usize = 64 << 10;

/// A step whose partials are divided among the owners.
#[derive(Default)]
pub(super) struct ScatteredStep {
    iteration: u64,
    /// The number of partitions, if the algorithm has planned any.
    planned_partitions: Option<usize>,
    /// The other members that own a partition.
    other_owners: BTreeSet<u64>,
    /// The encoded pieces for those of them that need partials.
    outgoing: BTreeMap<u64, Vec<BlockValue>>,
    owned: BTreeMap<u32, OwnedPartition>,
    /// The reservation for the outgoing pieces.
    grant: Option<MemoryGrant>,
}

/// A partition that this member owns.
struct OwnedPartition {
    task: OwnerTask,
    own_pieces: Vec<(Range<u32>, Option<ErasedPartial>)>,
    received_pieces: Vec<BlockValue>,
}

/// A step whose results have all arrived.
pub(super) struct GatheredStep {
    planned_partitions: Option<usize>,
    /// The message of each owner.
    results: Vec<FollowLoopResponse>,
}

impl StepLoop {
    /// Splits this member's partials, and encodes the pieces that other members own.
    pub(super) fn scatter(
        &self,
        partials: RangePartials,
        plan: Option<ExchangePlan>,
        iteration: u64,
    ) -> Result<ScatteredStep, ExecutionError> {
        let mut split_partials = Vec::new();
        for (shards, partial) in partials {
            let pieces = match (partial, &plan) {
                (Some(partial), Some(plan)) => self.stage.split_partial(partial.value, &plan.routing)?,
                (partial, _) => vec![partial.map(|partial| partial.value)],
            };
            split_partials.push((shards, pieces));
        }
        let planned_partitions = plan.as_ref().map(|plan| plan.tasks.len());
        let whole_partial = || vec![Some(OwnerTask { request: Vec::new(), needs_partials: true })];
        let mut step = ScatteredStep { iteration, planned_partitions, ..ScatteredStep::default() };
        let mut outgoing = Vec::new();
        for (partition, task) in (0u32..).zip(plan.map_or_else(whole_partial, |plan| plan.tasks)) {
            let Some(task) = task else { continue };
            let needed = split_partials.iter_mut().filter(|_| task.needs_partials);
            let pieces =
                needed.map(|(shards, pieces)| (shards.clone(), pieces.get_mut(partition as usize).and_then(Option::take)));
            let owner = self.find_owner(partition);
            if owner == self.request.header.worker {
                let own_pieces = pieces.collect();
                step.owned.insert(partition, OwnedPartition { task, own_pieces, received_pieces: Vec::new() });
                continue;
            }
            step.other_owners.insert(owner);
            outgoing.extend(pieces.map(|(shards, piece)| (owner, partition, shards, piece)));
            // The owner waits for a message even from a member without shards.
            if task.needs_partials {
                step.outgoing.entry(owner).or_default();
            }
        }
        let encoded = map_in_pool(outgoing, /* is_large */ true, |(owner, partition, shards, piece)| {
            let range = Some(ShardRange { start: shards.start, end: shards.end });
            (owner, BlockValue { range, ..label_value(partition, piece.map(ErasedPartial::into_bytes)) })
        });
        // This is cached memory, because other operations would wait for working memory to be released.
        let bytes = encoded.iter().map(|(_, piece)| piece.value.len() as u64).sum();
        step.grant = self.runner.resources().cache.reserve_with_eviction(bytes);
        for (owner, piece) in encoded {
            step.outgoing.entry(owner).or_default().push(piece);
        }
        Ok(step)
    }

    fn find_owner(&self, partition: u32) -> u64 {
        let members = &self.request.lease.members;
        // The stage's number spreads the first partitions of concurrent stages over different workers.
        members[(partition as usize + self.request.header.stage.number as usize) % members.len()].worker
    }

    /// Runs both phases of a step.
    pub(super) async fn exchange(self: &Arc<Self>, step: ScatteredStep) -> Result<GatheredStep, LoopError> {
        let ScatteredStep { iteration, planned_partitions, other_owners, outgoing, mut owned, grant: _grant } = step;
        let piece_phase = 2 * iteration;
        let result_phase = piece_phase + 1;
        let max_bytes = self.runner.resources().upload_bytes();
        let needs_pieces = owned.values().any(|partition| partition.task.needs_partials);
        let has_barrier = needs_pieces || !outgoing.is_empty();
        for (owner, values) in outgoing {
            self.outbox.send(owner, FollowLoopResponse { values, phase: piece_phase, ..Default::default() }, max_bytes);
        }
        if needs_pieces {
            let messages = try_join_all(self.streams.keys().map(|member| self.receive(*member, piece_phase))).await?;
            for piece in messages.into_iter().flat_map(|message| message.values) {
                let partition = piece.partition.and_then(|partition| owned.get_mut(&partition));
                partition.ok_or_else(|| LoopError::Step(mislabeled_error()))?.received_pieces.push(piece);
            }
        }
        let mut results = Vec::new();
        if !owned.is_empty() {
            let reduce = move |this: &Self, replica: &mut Replica, broadcasts: &mut BroadcastWriteGuard| {
                this.reduce(replica, broadcasts, owned, planned_partitions.is_some()).map_err(LoopError::Step)
            };
            let values = self.on_pool(reduce).await?;
            let message =
                FollowLoopResponse { values, has_more: false, phase: result_phase, time_used: self.measure_time().into() };
            self.streams.keys().for_each(|member| self.outbox.send(*member, message.clone(), max_bytes));
            results.push(message);
        }
        results.extend(try_join_all(other_owners.into_iter().map(|owner| self.receive(owner, result_phase))).await?);
        // The result of an owner that had the pieces of all members shows that they have completed the earlier steps.
        if has_barrier {
            self.outbox.release_before(result_phase);
        }
        Ok(GatheredStep { planned_partitions, results })
    }

    async fn receive(&self, member: u64, phase: u64) -> Result<FollowLoopResponse, LoopError> {
        let message = self.streams[&member].receive(&self.request.exchange.peers, phase).await;
        message.map_err(|status| LoopError::Step(retryable(&format!("read from worker {member}: {}", status.message()))))
    }

    /// Merges and reduces the partitions that this member owns.
    fn reduce(
        &self,
        replica: &mut Replica,
        broadcasts: &BroadcastWriteGuard,
        owned: BTreeMap<u32, OwnedPartition>,
        is_planned: bool,
    ) -> Result<Vec<BlockValue>, ExecutionError> {
        let start_time = Instant::now();
        let mut results = Vec::new();
        for (partition, OwnedPartition { task, own_pieces, received_pieces }) in owned {
            let total = if task.needs_partials { self.merge_pieces(own_pieces, received_pieces)? } else { None };
            let result = match self.stage.program().as_reduce_scatter().filter(|_| is_planned) {
                Some(algorithm) => {
                    let (cache, grant) = replica.owner_caches.entry(partition).or_default();
                    let result = algorithm.reduce_partition(&task.request, broadcasts.variables(), total, cache);
                    *grant = None;
                    *grant = self.runner.resources().cache.reserve_with_eviction(cache.bytes() as u64);
                    Some(result?)
                }
                None => total.map(ErasedPartial::into_bytes),
            };
            results.push(label_value(partition, result));
        }
        self.record_work(ComputeResult { merge_ns: elapsed_nanos(start_time), ..ComputeResult::default() });
        Ok(results)
    }

    fn merge_pieces(
        &self,
        own_pieces: Vec<(Range<u32>, Option<ErasedPartial>)>,
        received_pieces: Vec<BlockValue>,
    ) -> Result<Option<ErasedPartial>, ExecutionError> {
        let program = self.stage.program();
        let merger = SharedMerger::new(self.stage.count_shards(), program.merge_strategy());
        let insert = |shards, piece| merger.insert(shards, piece, |left, right| program.merge(left, right));
        own_pieces.into_iter().try_for_each(|(shards, piece)| insert(shards, piece))?;
        let is_large = received_pieces.iter().map(|piece| piece.value.len()).sum::<usize>() >= MIN_PARALLEL_BYTES;
        let outcomes = map_in_pool(received_pieces, is_large, |piece| {
            let ShardRange { start, end } = piece.range.ok_or_else(mislabeled_error)?;
            Ok(insert(start..end, piece.present.then(|| program.decode_partial(&piece.value)).transpose()?)?)
        });
        outcomes.into_iter().collect::<Result<(), ExecutionError>>()?;
        Ok(merger.take_total()?)
    }

    /// Updates the replica, and returns the status of the loop if the step was its last.
    pub(super) fn apply_results(
        &self,
        replica: &mut Replica,
        broadcasts: &mut BroadcastWriteGuard,
        step: GatheredStep,
    ) -> Result<Option<LoopStatus>, LoopError> {
        let program = self.stage.program();
        let start_time = Instant::now();
        let mut results: Vec<Option<&[u8]>> = vec![None; step.planned_partitions.unwrap_or(1)];
        for result in step.results.iter().flat_map(|message| &message.values) {
            let slot = result.partition.and_then(|partition| results.get_mut(partition as usize));
            *slot.ok_or_else(|| LoopError::Step(mislabeled_error()))? = result.present.then_some(&result.value[..]);
        }
        let progress = match program.as_reduce_scatter().filter(|_| step.planned_partitions.is_some()) {
            Some(algorithm) => algorithm.gather_results(&mut replica.state, &results)?,
            None => program.update(&mut replica.state, results[0].map(|total| program.decode_partial(total)).transpose()?)?,
        };
        self.record_work(ComputeResult { merge_ns: elapsed_nanos(start_time), ..ComputeResult::default() });
        let time_used = step.results.iter().map(FollowLoopResponse::time_used).max().unwrap_or(TimeUsed::Part);
        self.end_step(replica, broadcasts, progress, time_used)
    }
}

fn label_value(partition: u32, value: Option<Vec<u8>>) -> BlockValue {
    let present = value.is_some();
    BlockValue { partition: Some(partition), present, value: value.map(Bytes::from).unwrap_or_default(), ..BlockValue::default() }
}

fn mislabeled_error() -> ExecutionError {
    retryable("another worker sent a value that does not match the plan of the step")
}
