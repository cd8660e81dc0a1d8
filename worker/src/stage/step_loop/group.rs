//! The exchange within a step loop: a reduce-scatter of the partial results (partials), followed by an all-gather.
//!
//! First the pieces of the partials travel to the owners of their partitions, and are merged on the way (see
//! [`super::routes`]). Each owner reduces its partitions, and the results travel back to all members, which update
//! their replicas of the state. If the algorithm does not partition a step, one member owns the whole partials, and
//! their total is its result. Each hop in either direction is a *phase*.
//!
//! Each result also says how much time the lease has used on its owner's clock. All members see the same results, so
//! they stop after the same step.

use std::sync::Arc;
use std::time::Instant;

use bytes::Bytes;
use sheaf_cluster_runtime::hold;
use sheaf_cluster_runtime::memory::MemoryGrant;
use sheaf_errors::ExecutionError;
use sheaf_learn_core::algorithm::MergeStrategy;
use sheaf_learn_core::parallel::map_in_pool;
use sheaf_learn_core::program::ErasedPartial;
use sheaf_learn_core::program::reduce_scatter::{ExchangePlan, OwnerTask};
use sheaf_learn_core::shared_merger::SharedMerger;
use sheaf_proto::v1::{BlockValue, FollowLoopResponse, LoopStatus, ShardRange, TimeUsed};

use super::routes::ExchangeRoutes;
use super::{LoopError, Replica, StepLoop};
use crate::compute_result::ComputeResult;
use crate::error::retryable;
use crate::stage::iterative_stage::{BroadcastWriteGuard, RangePartials};
use crate::stage::timing::elapsed_nanos;

/// The total size from which pieces are decoded and merged on several threads.
const MIN_PARALLEL_BYTES: usize = 64 << 10;
/// Pieces up to this size are forwarded on the receiving task, which saves two thread switches.
const MAX_INLINE_BYTES: usize = 256 << 10;
/// The number of phases that are set aside for each step. It exceeds twice the hops of any cluster.
const PHASES_PER_STEP: u64 = 64;

/// The encoded pieces for each parent in a hop.
type OutgoingPieces = Vec<(usize, Vec<BlockValue>)>;

/// A step whose pieces are on their way to the owners.
pub(super) struct ScatteredStep {
    iteration: u64,
    /// The number of partitions, if the algorithm has planned any.
    planned_partitions: Option<usize>,
    routes: ExchangeRoutes,
    /// The owner of each partition that has a task.
    owners: Vec<usize>,
    /// Those of them that need partials.
    merging_owners: Vec<usize>,
    /// The tasks of this member's own partitions.
    tasks: Vec<(u32, OwnerTask)>,
    /// The merged pieces of each partition that this member has not passed on.
    sums: Vec<Option<SharedMerger<ErasedPartial>>>,
    /// The messages of the next hop.
    outgoing: OutgoingPieces,
    /// The reservation for the messages of the first hop. Those of later hops are smaller.
    grant: Option<MemoryGrant>,
}

/// A step whose results have all arrived.
pub(super) struct GatheredStep {
    planned_partitions: Option<usize>,
    results: Vec<BlockValue>,
    /// The most time that any owner has used.
    time_used: TimeUsed,
}

impl StepLoop {
    /// Splits this member's partials, and encodes the pieces of the first hop.
    pub(super) fn scatter(
        &self,
        partials: RangePartials,
        plan: Option<ExchangePlan>,
        iteration: u64,
    ) -> Result<ScatteredStep, ExecutionError> {
        let program = self.stage.program();
        let create_merger = || SharedMerger::new(self.stage.count_shards(), program.merge_strategy());
        // Floats merge only with their neighbors in the reduction tree, so a hop may have to forward them unmerged. An
        // algorithm partitions them only if they are large, and then bytes matter more than messages.
        let is_direct = plan.is_some() && program.merge_strategy() == MergeStrategy::Tree;
        let create_routes = if is_direct { ExchangeRoutes::direct } else { ExchangeRoutes::along_trees };
        let partitions = plan.as_ref().map_or(1, |plan| plan.tasks.len());
        let mut step = ScatteredStep {
            iteration,
            planned_partitions: plan.as_ref().map(|plan| plan.tasks.len()),
            routes: create_routes(self.position, self.request.lease.members.len()),
            owners: Vec::with_capacity(partitions),
            merging_owners: Vec::with_capacity(partitions),
            tasks: Vec::new(),
            sums: Vec::with_capacity(partitions),
            outgoing: OutgoingPieces::new(),
            grant: None,
        };

        let (routing, tasks) = match plan {
            Some(plan) => (Some(plan.routing), plan.tasks),
            None => (None, vec![Some(OwnerTask { request: Vec::new(), needs_partials: true })]),
        };
        for (partition, task) in (0u32..).zip(tasks) {
            step.sums.push(task.as_ref().is_some_and(|task| task.needs_partials).then(create_merger));
            let Some(task) = task else { continue };
            let owner = self.find_owner(partition);
            step.owners.push(owner);
            if task.needs_partials {
                step.merging_owners.push(owner);
            }
            if owner == self.position {
                step.tasks.push((partition, task));
            }
        }

        // Merge before splitting, so that scattered shards cost no more than contiguous ones.
        let own_sum = create_merger();
        for (shards, partial) in partials {
            own_sum.insert(shards, partial.map(|partial| partial.value), |left, right| program.merge(left, right))?;
        }
        for (shards, partial) in own_sum.into_partials() {
            let mut pieces = match (partial, &routing) {
                (Some(partial), Some(routing)) => self.stage.split_partial(partial, routing)?,
                (partial, _) => vec![partial],
            };
            for (partition, sum) in step.sums.iter().enumerate() {
                let Some(sum) = sum else { continue };
                let piece = pieces.get_mut(partition).and_then(Option::take);
                sum.insert(shards.clone(), piece, |left, right| program.merge(left, right))?;
            }
        }

        self.encode_hop(&mut step, 0);
        // This is cached memory, because other operations would wait for working memory to be released.
        let bytes = step.outgoing.iter().map(|(_, pieces)| count_bytes(pieces) as u64).sum();
        step.grant = self.runner.resources().cache.reserve_with_eviction(bytes);
        Ok(step)
    }

    /// Returns the position of the member that owns a partition.
    fn find_owner(&self, partition: u32) -> usize {
        // The stage's number spreads the first partitions of concurrent stages over different workers.
        (partition as usize + self.request.header.stage.number as usize) % self.request.lease.members.len()
    }

    /// Moves the sums that leave this member in a hop into the outgoing messages.
    fn encode_hop(&self, step: &mut ScatteredStep, hop: u32) {
        let mut pieces = Vec::with_capacity(step.sums.len());
        // A parent waits for a message even from a member without shards.
        step.outgoing = step.routes.list_parents(hop, &step.merging_owners).map(|parent| (parent, Vec::new())).collect();
        for (partition, sum) in (0u32..).zip(&mut step.sums) {
            let parent = step.routes.find_parent(hop, self.find_owner(partition));
            if let Some(message) = step.outgoing.iter().position(|(receiver, _)| Some(*receiver) == parent)
                && let Some(sum) = sum.take()
            {
                pieces.extend(sum.into_partials().into_iter().map(|(shards, piece)| (message, partition, shards, piece)));
            }
        }
        let encoded = map_in_pool(pieces, /* is_large */ true, |(message, partition, shards, piece)| {
            let range = Some(ShardRange { start: shards.start, end: shards.end });
            (message, BlockValue { range, ..label_value(partition, piece.map(ErasedPartial::into_bytes)) })
        });
        for (message, piece) in encoded {
            step.outgoing[message].1.push(piece);
        }
    }

    /// Runs all phases of a step.
    pub(super) async fn exchange(self: &Arc<Self>, mut step: ScatteredStep) -> Result<GatheredStep, LoopError> {
        let hops = step.routes.count_hops();
        let first_phase = step.iteration * PHASES_PER_STEP;

        // The reduce-scatter. The pieces of the last hop are merged together with the reduction.
        let mut received = self.exchange_pieces(&mut step, 0).await?;
        for hop in 1..hops {
            let is_small = count_bytes(&received) <= MAX_INLINE_BYTES;
            let forward = move |this: &Self| -> Result<ScatteredStep, LoopError> {
                let start_time = Instant::now();
                this.merge_pieces(&step, received).map_err(LoopError::Step)?;
                this.encode_hop(&mut step, hop);
                this.record_work(ComputeResult { merge_ns: elapsed_nanos(start_time), ..ComputeResult::default() });
                Ok(step)
            };
            step = if is_small { forward(self)? } else { self.on_pool(move |this, _, _| forward(this)).await? };
            received = self.exchange_pieces(&mut step, hop).await?;
        }

        let routes = step.routes;
        let owners = std::mem::take(&mut step.owners);
        let has_barrier = !step.merging_owners.is_empty();
        let _grant = step.grant.take();
        let mut gathered =
            GatheredStep { planned_partitions: step.planned_partitions, results: Vec::new(), time_used: TimeUsed::Part };
        if !step.tasks.is_empty() {
            let reduce = move |this: &Self, replica: &mut Replica, broadcasts: &mut BroadcastWriteGuard| {
                this.reduce(replica, broadcasts, step, received).map_err(LoopError::Step)
            };
            gathered.results = self.on_pool(reduce).await?;
            gathered.time_used = self.measure_time();
        }

        // The all-gather.
        let first_result_phase = first_phase + u64::from(hops);
        for (phase, hop) in (first_result_phase..).zip((0..hops).rev()) {
            hold_at_hop(phase).await?;
            for child in routes.list_children(hop, &owners) {
                let is_due = |result: &&BlockValue| {
                    result.partition.is_some_and(|part| routes.is_child(hop, self.find_owner(part), child))
                };
                let values = gathered.results.iter().filter(is_due).cloned().collect();
                self.send(
                    child,
                    FollowLoopResponse { values, phase, time_used: gathered.time_used.into(), ..Default::default() },
                );
            }
            for message in self.receive(routes.list_parents(hop, &owners).collect(), phase).await? {
                gathered.time_used = gathered.time_used.max(message.time_used());
                gathered.results.extend(message.values);
            }
        }

        // The results contain the pieces of all members, so all of them have received every message before the results.
        if has_barrier {
            self.outbox.release_before(first_result_phase);
        }
        Ok(gathered)
    }

    /// Sends the outgoing pieces of a hop, and returns those that arrive in it.
    async fn exchange_pieces(&self, step: &mut ScatteredStep, hop: u32) -> Result<Vec<BlockValue>, LoopError> {
        let phase = step.iteration * PHASES_PER_STEP + u64::from(hop);
        hold_at_hop(phase).await?;
        for (parent, values) in std::mem::take(&mut step.outgoing) {
            self.send(parent, FollowLoopResponse { values, phase, ..Default::default() });
        }
        let messages = self.receive(step.routes.list_children(hop, &step.merging_owners).collect(), phase).await?;
        Ok(messages.into_iter().flat_map(|message| message.values).collect())
    }

    fn send(&self, position: usize, message: FollowLoopResponse) {
        let resources = self.runner.resources();
        resources.metrics.record_loop_message();
        self.outbox.send(self.request.lease.members[position].worker, message, resources.upload_bytes());
    }

    /// Waits for the message of each of the neighbors. Taking one after another wakes this task less often, and the
    /// neighbors of different members come in different orders.
    async fn receive(&self, neighbors: Vec<usize>, phase: u64) -> Result<Vec<FollowLoopResponse>, LoopError> {
        let mut messages = Vec::with_capacity(neighbors.len());
        for position in neighbors {
            let worker = self.request.lease.members[position].worker;
            let message = self.streams[&worker].receive(&self.request.exchange.peers, phase).await;
            let describe = |status: tonic::Status| retryable(&format!("read from worker {worker}: {}", status.message()));
            messages.push(message.map_err(|status| LoopError::Step(describe(status)))?);
        }
        Ok(messages)
    }

    /// Adds received pieces to the sums of their partitions.
    fn merge_pieces(&self, step: &ScatteredStep, pieces: Vec<BlockValue>) -> Result<(), ExecutionError> {
        let program = self.stage.program();
        let sums = &step.sums;
        let is_large = count_bytes(&pieces) >= MIN_PARALLEL_BYTES;
        let outcomes = map_in_pool(pieces, is_large, |piece| {
            let sum =
                piece.partition.and_then(|partition| sums.get(partition as usize)?.as_ref()).ok_or_else(mislabeled_error)?;
            let ShardRange { start, end } = piece.range.ok_or_else(mislabeled_error)?;
            let partial = piece.present.then(|| program.decode_partial(&piece.value)).transpose()?;
            Ok(sum.insert(start..end, partial, |left, right| program.merge(left, right))?)
        });
        outcomes.into_iter().collect()
    }

    /// Merges the last pieces, and reduces the partitions that this member owns.
    fn reduce(
        &self,
        replica: &mut Replica,
        broadcasts: &BroadcastWriteGuard,
        step: ScatteredStep,
        last_pieces: Vec<BlockValue>,
    ) -> Result<Vec<BlockValue>, ExecutionError> {
        let start_time = Instant::now();
        self.merge_pieces(&step, last_pieces)?;

        let algorithm = self.stage.program().as_reduce_scatter().filter(|_| step.planned_partitions.is_some());
        let mut results = Vec::new();
        for (partition, task) in step.tasks {
            let total = step.sums[partition as usize].as_ref().map(SharedMerger::take_total).transpose()?.flatten();
            let result = match algorithm {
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
        for result in &step.results {
            let slot = result.partition.and_then(|partition| results.get_mut(partition as usize));
            *slot.ok_or_else(|| LoopError::Step(mislabeled_error()))? = result.present.then_some(&result.value[..]);
        }
        let progress = match program.as_reduce_scatter().filter(|_| step.planned_partitions.is_some()) {
            Some(algorithm) => algorithm.gather_results(&mut replica.state, &results)?,
            None => program.update(&mut replica.state, results[0].map(|total| program.decode_partial(total)).transpose()?)?,
        };
        self.record_work(ComputeResult { merge_ns: elapsed_nanos(start_time), ..ComputeResult::default() });
        self.end_step(replica, broadcasts, progress, step.time_used)
    }
}

/// Waits while a test holds the hop of a phase.
async fn hold_at_hop(phase: u64) -> Result<(), LoopError> {
    hold::wait_in_task("hop", phase % PHASES_PER_STEP).await.map_err(LoopError::Step)
}

fn count_bytes(values: &[BlockValue]) -> usize {
    values.iter().map(|value| value.value.len()).sum()
}

fn label_value(partition: u32, value: Option<Vec<u8>>) -> BlockValue {
    let present = value.is_some();
    BlockValue { partition: Some(partition), present, value: value.map(Bytes::from).unwrap_or_default(), ..BlockValue::default() }
}

fn mislabeled_error() -> ExecutionError {
    retryable("another worker sent a value that does not match the plan of the step")
}
