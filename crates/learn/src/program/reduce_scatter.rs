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

use std::any::Any;

use super::{BroadcastVariables, ErasedPartial, ProgramState, decode, encode, program_mismatch_error};
use crate::algorithm::{AlgorithmProgress, DistributedAlgorithm, LearnError, WireValue};

/// The cluster resources that are available for a reduce-scatter in the next step.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ExchangeResources {
    /// The maximum number of partitions. With 0, the coordinator must merge the partials.
    pub workers: u32,
    /// The size of all partials together below which the coordinator should merge them.
    pub min_bytes: u64,
    /// Whether the owners may have lost their caches, because the previous attempt at this step failed.
    pub are_caches_lost: bool,
    /// The capacity for a step whose partials hold a value of every row.
    pub shuffle: ShuffleCapacity,
}

/// The workers that can shuffle row values among themselves. Such a step pays off on a cluster of any size, so they are
/// available even when [`ExchangeResources::workers`] is 0.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct ShuffleCapacity {
    /// The number of workers. With 0, the coordinator must merge the partials.
    pub workers: u32,
    /// The memory that each of them can use for one step.
    pub bytes_per_worker: u64,
}

impl ExchangeResources {
    /// Returns whether partials of this total size should be exchanged between workers.
    pub fn is_worthwhile(&self, bytes: u64) -> bool {
        self.workers > 0 && bytes >= self.min_bytes
    }
}

/// The partitions of one step. The type parameters default to their encoded forms.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ExchangePlan<Routing = Vec<u8>, Request = Vec<u8>> {
    /// Tells every worker how to split its partial.
    pub routing: Routing,
    /// The task of each partition's owner, or `None` for a partition that is idle in this step.
    pub tasks: Vec<Option<OwnerTask<Request>>>,
}

/// The task of a partition's owner in one step.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct OwnerTask<Request = Vec<u8>> {
    /// The arguments of [`ReduceScatter::reduce`].
    pub request: Request,
    /// False if the owner answers from its cache alone, so that it need not contact other workers.
    pub needs_partials: bool,
}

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

/// A [`ReduceScatter::OwnerCache`] of any algorithm. The default is empty.
#[derive(Debug, Default)]
pub struct ErasedOwnerCache {
    value: Option<Box<dyn Any + Send>>,
    bytes: usize,
}

impl ErasedOwnerCache {
    /// Returns the approximate heap size.
    pub fn bytes(&self) -> usize {
        self.bytes
    }
}

/// [`ReduceScatter`] with its types erased. Everything that leaves a process is bytes.
pub trait ErasedReduceScatter: Send + Sync {
    /// See [`ReduceScatter::plan`].
    fn plan_step(&self, state: &mut ProgramState, resources: ExchangeResources) -> Result<Option<ExchangePlan>, LearnError>;
    /// See [`ReduceScatter::split`].
    fn split_partial(&self, routing: &[u8], partial: ErasedPartial) -> Result<Vec<Option<ErasedPartial>>, LearnError>;
    /// See [`ReduceScatter::reduce`].
    fn reduce_partition(
        &self,
        request: &[u8],
        broadcasts: &BroadcastVariables,
        total: Option<ErasedPartial>,
        cache: &mut ErasedOwnerCache,
    ) -> Result<Vec<u8>, LearnError>;
    /// See [`ReduceScatter::gather`].
    fn gather_results(&self, state: &mut ProgramState, results: &[Option<&[u8]>]) -> Result<AlgorithmProgress, LearnError>;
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
pub(crate) fn slice_evenly(length: usize, count: usize, index: usize) -> std::ops::Range<usize> {
    length * index / count..length * (index + 1) / count
}

/// Returns one task with the same request for each of `count` partitions.
pub(crate) fn repeat_task<Request>(count: usize, request: impl Fn() -> Request) -> Vec<Option<OwnerTask<Request>>> {
    (0..count).map(|_| Some(OwnerTask { request: request(), needs_partials: true })).collect()
}
