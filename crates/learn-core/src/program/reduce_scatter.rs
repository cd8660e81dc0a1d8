//! Reduce-scatter: a step of a distributed algorithm whose partial results (partials) are merged by the workers instead
//! of the coordinator.
//!
//! Each worker splits its partial into one piece per partition. Every partition has an owner, a worker that fetches the
//! pieces of this partition from all others, merges them in the usual order, and reduces the total to a result. Only
//! the results reach the coordinator.
//!
//! The coordinator calls `plan`, the workers call `partial` and `split`, the owners call `merge` and `reduce`, and the
//! coordinator finally calls `gather`.
//!
//! An algorithm implements [`ReduceScatter`] and returns itself from [`DistributedAlgorithm::as_reduce_scatter`]. The
//! number of partitions depends on the cluster, so it must never change a bit of the result.

use sheaf_errors::LearnError;

use crate::algorithm::{AlgorithmProgress, DistributedAlgorithm, WireValue};
use crate::erased::{BroadcastVariables, ErasedPartial, ProgramState, program_mismatch_error};
pub use crate::exchange::{ErasedOwnerCache, ErasedReduceScatter, ExchangePlan, ExchangeResources, OwnerTask, ShuffleCapacity};
use crate::wire::{decode, encode};

/// An algorithm whose partials can be partitioned.
pub trait ReduceScatter: DistributedAlgorithm {
    /// Tells a worker how to split its partial.
    type Routing: WireValue;
    /// Tells an owner what to compute from its partition.
    type Request: WireValue;
    /// The state that an owner keeps between steps. It can be lost at any time.
    type OwnerCache: Default + Send + 'static;
    /// The result of one partition.
    type Reduced: WireValue;

    /// Plans the next step, or returns `None` if the coordinator merges its partials. It is called before every
    /// [`DistributedAlgorithm::step_input`], and may change only parts of the state that are not checkpointed.
    fn plan(&self, state: &mut Self::State, resources: ExchangeResources) -> Option<ExchangePlan<Self::Routing, Self::Request>>;
    /// Splits a partial into one piece per partition. Merging pieces must equal splitting the merged partial.
    fn split(&self, routing: &Self::Routing, partial: Self::Partial) -> Vec<Option<Self::Partial>>;
    /// Reduces the merged pieces of one partition. After an error the step is planned again, without caches.
    fn reduce(
        &self,
        request: Self::Request,
        broadcasts: &[Self::BroadcastVariable],
        total: Option<Self::Partial>,
        cache: &mut Self::OwnerCache,
    ) -> Result<Self::Reduced, LearnError>;
    /// Returns the approximate heap size of an owner's cache.
    fn cache_bytes(&self, _cache: &Self::OwnerCache) -> usize {
        0
    }
    /// Updates the state from the results of all partitions, in place of [`DistributedAlgorithm::update`]. Idle
    /// partitions are `None`.
    fn gather(&self, state: &mut Self::State, results: Vec<Option<Self::Reduced>>) -> Result<AlgorithmProgress, LearnError>;
}

impl<A: ReduceScatter> ErasedReduceScatter for A {
    fn plan_step(&self, state: &mut ProgramState, resources: ExchangeResources) -> Result<Option<ExchangePlan>, LearnError> {
        let state = state.0.downcast_mut().ok_or_else(|| program_mismatch_error("state"))?;
        let erase =
            |task: OwnerTask<A::Request>| OwnerTask { request: encode(&task.request), needs_partials: task.needs_partials };
        Ok(self.plan(state, resources).map(|plan| ExchangePlan {
            routing: encode(&plan.routing),
            tasks: plan.tasks.into_iter().map(|task| task.map(erase)).collect(),
        }))
    }

    fn split_partial(&self, routing: &[u8], partial: ErasedPartial) -> Result<Vec<Option<ErasedPartial>>, LearnError> {
        let pieces = self.split(&decode("routing", routing)?, partial.into_typed()?);
        Ok(pieces.into_iter().map(|piece| piece.map(ErasedPartial::new)).collect())
    }

    fn reduce_partition(
        &self,
        request: &[u8],
        broadcasts: &BroadcastVariables,
        total: Option<ErasedPartial>,
        cache: &mut ErasedOwnerCache,
    ) -> Result<Vec<u8>, LearnError> {
        // The cache is taken out, so that an error or a panic leaves it empty instead of half updated.
        let previous_cache = std::mem::take(cache).value.and_then(|value| value.downcast::<A::OwnerCache>().ok());
        let mut typed_cache = previous_cache.unwrap_or_default();
        let total = total.map(ErasedPartial::into_typed).transpose()?;
        let reduced =
            self.reduce(decode("request", request)?, broadcasts.typed_prefix(broadcasts.len())?, total, &mut typed_cache)?;
        *cache = ErasedOwnerCache { bytes: self.cache_bytes(&typed_cache), value: Some(typed_cache) };
        Ok(encode(&reduced))
    }

    fn gather_results(&self, state: &mut ProgramState, results: &[Option<&[u8]>]) -> Result<AlgorithmProgress, LearnError> {
        let results = results.iter().map(|result| result.map(|bytes| decode("result of a partition", bytes)).transpose());
        let results = results.collect::<Result<_, _>>()?;
        self.gather(state.0.downcast_mut().ok_or_else(|| program_mismatch_error("state"))?, results)
    }
}

/// Returns the `index`-th of `count` contiguous ranges of nearly equal length that cover `0..length`.
pub fn slice_evenly(length: usize, count: usize, index: usize) -> std::ops::Range<usize> {
    length * index / count..length * (index + 1) / count
}

/// Returns one task with the same request for each of `count` partitions.
pub fn repeat_task<Request>(count: usize, request: impl Fn() -> Request) -> Vec<Option<OwnerTask<Request>>> {
    (0..count).map(|_| Some(OwnerTask { request: request(), needs_partials: true })).collect()
}
