//! The exchange within a step loop: a reduce-scatter of the partial results (partials), followed by an all-gather.
//!
//! The owner of each partition merges and reduces its pieces, as in a single reduce-scatter step. Every member then
//! fetches the results of all owners, and updates its own replica of the state. If the algorithm does not partition a
//! step, one member merges the whole partials, and their total is its result.
//!
//! Each result also says how much time the lease has used on its owner's clock. All members see the same results, so
//! they stop after the same step.

use std::sync::Arc;
use std::time::Instant;

use bytes::Bytes;
use futures::future::{try_join, try_join_all};
use sheaf_errors::ExecutionError;
use sheaf_learn_core::program::ErasedPartial;
use sheaf_learn_core::program::reduce_scatter::{ExchangePlan, OwnerTask};
use sheaf_proto::v1::{self, LoopStatus};

use super::{LoopError, Replica, StepLoop, TimeUsed};
use crate::compute_result::ComputeResult;
use crate::error::retryable;
use crate::exchange::lock;
use crate::iterative_stage::{BroadcastWriteGuard, RangePartials};
use crate::split_partial::SplitPartial;
use crate::timing::elapsed_nanos;

impl StepLoop {
    /// Encodes this member's partials, and holds them for the owners.
    pub(super) fn hold_partials(
        &self,
        partials: RangePartials,
        plan: Option<&ExchangePlan>,
        iteration: u64,
    ) -> Result<(), ExecutionError> {
        let split_partials = match plan {
            Some(plan) => self.stage.split_partials(partials, &plan.routing)?,
            None => partials
                .into_iter()
                .map(|(shards, sum)| SplitPartial { shards, pieces: vec![sum.map(|sum| sum.value.into_bytes().into())] })
                .collect(),
        };
        for partial in split_partials {
            self.request.held_partials.insert(self.request.header.step, iteration, partial, &self.runner.resources().cache);
        }
        Ok(())
    }

    /// Completes a step whose partials are held, and returns the status of the loop if the step was its last.
    pub(super) async fn exchange(self: &Arc<Self>, plan: Option<ExchangePlan>) -> Result<Option<LoopStatus>, LoopError> {
        let iteration = lock(&self.replica).iteration;
        let is_planned = plan.is_some();
        let whole_partial = || vec![Some(OwnerTask { request: Vec::new(), needs_partials: true })];
        let tasks = plan.map_or_else(whole_partial, |plan| plan.tasks);
        let has_barrier = tasks.iter().flatten().any(|task| task.needs_partials);
        let mut results: Vec<Option<Bytes>> = vec![None; tasks.len()];
        let (mut reductions, mut fetches) = (Vec::new(), Vec::new());
        let v1::StepLoop { members, .. } = &self.request.lease;
        let header = &self.request.header;
        for (partition, task) in tasks.into_iter().enumerate() {
            let Some(task) = task else { continue };
            // The stage's number spreads the first partitions of concurrent stages over different workers.
            let owner = members[(partition + header.stage.number as usize) % members.len()].worker;
            let (stage, step) = (Some((&header.stage).into()), header.step);
            let source = v1::FetchPartialsRequest { stage, step, iteration, partition: partition as u32, ..Default::default() };
            if owner == header.worker {
                reductions.push(self.reduce(source.clone(), task, is_planned));
            }
            fetches.push(self.fetch_result(owner, source));
        }
        let (_, fetched) = try_join(try_join_all(reductions), try_join_all(fetches)).await?;
        // An owner that had the partials of all members shows that they no longer need earlier results.
        self.request.held_partials.end_iteration(header.step, if has_barrier { iteration } else { 0 });
        let mut time_used = TimeUsed::Some;
        for (partition, result, owner_time) in fetched {
            results[partition] = result;
            time_used = time_used.max(owner_time);
        }
        let update = move |this: &Self, replica: &mut Replica, broadcasts: &mut BroadcastWriteGuard| {
            let (program, start_time) = (this.stage.program(), Instant::now());
            let results: Vec<Option<&[u8]>> = results.iter().map(Option::as_deref).collect();
            let progress = match program.as_reduce_scatter().filter(|_| is_planned) {
                Some(algorithm) => algorithm.gather_results(&mut replica.state, &results)?,
                None => program.update(&mut replica.state, results[0].map(|total| program.decode_partial(total)).transpose()?)?,
            };
            this.record_work(ComputeResult { merge_ns: elapsed_nanos(start_time), ..ComputeResult::default() });
            this.end_step(replica, broadcasts, progress, time_used)
        };
        self.on_pool(update).await
    }

    /// Merges and reduces a partition that this member owns, and holds the result for all members.
    async fn reduce(
        self: &Arc<Self>,
        source: v1::FetchPartialsRequest,
        task: OwnerTask,
        is_planned: bool,
    ) -> Result<(), LoopError> {
        let request = &self.request;
        let holders = if task.needs_partials { request.lease.members.as_slice() } else { &[] };
        let merged =
            request.exchange.merge_partition(&source, holders, &self.stage, &request.held_partials, self.runner.resources());
        let total = merged.await.map_err(LoopError::Step)?;
        let reduce = move |this: &Self, replica: &mut Replica, broadcasts: &mut BroadcastWriteGuard| {
            let start_time = Instant::now();
            let result = match this.stage.program().as_reduce_scatter().filter(|_| is_planned) {
                Some(algorithm) => {
                    let (cache, grant) = replica.owner_caches.entry(source.partition).or_default();
                    let result = algorithm.reduce_partition(&task.request, broadcasts.variables(), total, cache);
                    *grant = None;
                    *grant = this.runner.resources().cache.reserve_with_eviction(cache.bytes() as u64);
                    Some(result.map_err(|error| LoopError::Step(error.into()))?)
                }
                None => total.map(ErasedPartial::into_bytes),
            };
            let time_used = Bytes::from(vec![this.measure_time() as u8]);
            this.request.held_partials.insert_result(&source, vec![result.map(Bytes::from), Some(time_used)]);
            this.record_work(ComputeResult { merge_ns: elapsed_nanos(start_time), ..ComputeResult::default() });
            Ok(())
        };
        self.on_pool(reduce).await
    }

    /// Returns a partition, its result, and the time that its owner has used.
    async fn fetch_result(
        &self,
        owner: u64,
        source: v1::FetchPartialsRequest,
    ) -> Result<(usize, Option<Bytes>, TimeUsed), LoopError> {
        let partition = source.partition as usize;
        let source = v1::FetchPartialsRequest { wants_result: true, ..source };
        let values =
            self.request.exchange.fetch_held(owner, source, &self.request.held_partials).await.map_err(LoopError::Step)?;
        let malformed = || LoopError::Step(retryable(&format!("worker {owner} sent a malformed result")));
        let [result, Some(time_used)] = &values[..] else { return Err(malformed()) };
        let time_used =
            [TimeUsed::Some, TimeUsed::All, TimeUsed::Overdue].into_iter().find(|time| time_used[..] == [*time as u8]);
        Ok((partition, result.clone(), time_used.ok_or_else(malformed)?))
    }
}
