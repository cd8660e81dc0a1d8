//! The type-erased interface of a reduce-scatter step, also called an exchange, in which the workers merge the partial
//! results (partials) among themselves.
//!
//! The coordinator and the workers use this interface. An algorithm gets it by implementing [`ReduceScatter`], and
//! [`crate::program::reduce_scatter`] describes the protocol.
//!
//! [`ReduceScatter`]: crate::program::reduce_scatter::ReduceScatter

use std::any::Any;

use serde::{Deserialize, Serialize};
use sheaf_errors::LearnError;

use crate::erased::{BroadcastVariables, ErasedPartial, ProgramState};
use crate::progress::AlgorithmProgress;

/// The cluster resources that are available for a reduce-scatter in the next step.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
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
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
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
    /// The arguments of `ReduceScatter::reduce`.
    pub request: Request,
    /// False if the owner answers from its cache alone, so that it need not contact other workers.
    pub needs_partials: bool,
}

/// A `ReduceScatter::OwnerCache` of any algorithm. The default is empty.
#[derive(Debug, Default)]
pub struct ErasedOwnerCache {
    pub(crate) value: Option<Box<dyn Any + Send>>,
    pub(crate) bytes: usize,
}

impl ErasedOwnerCache {
    /// Returns the approximate heap size.
    pub fn bytes(&self) -> usize {
        self.bytes
    }
}

/// `ReduceScatter` with its types erased. Everything that leaves a process is bytes.
pub trait ErasedReduceScatter: Send + Sync {
    /// See `ReduceScatter::plan`.
    fn plan_step(&self, state: &mut ProgramState, resources: ExchangeResources) -> Result<Option<ExchangePlan>, LearnError>;
    /// See `ReduceScatter::split`.
    fn split_partial(&self, routing: &[u8], partial: ErasedPartial) -> Result<Vec<Option<ErasedPartial>>, LearnError>;
    /// See `ReduceScatter::reduce`.
    fn reduce_partition(
        &self,
        request: &[u8],
        broadcasts: &BroadcastVariables,
        total: Option<ErasedPartial>,
        cache: &mut ErasedOwnerCache,
    ) -> Result<Vec<u8>, LearnError>;
    /// See `ReduceScatter::gather`.
    fn gather_results(&self, state: &mut ProgramState, results: &[Option<&[u8]>]) -> Result<AlgorithmProgress, LearnError>;
}
