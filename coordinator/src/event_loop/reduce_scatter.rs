//! Reduce-scatter and relayed broadcasts in the event loop: sends workers their peers' addresses and their reduce
//! tasks, and looks up payloads by content key.
//!
//! In a reduce-scatter step, also called an *exchange*, the partial results are divided into partitions. Each partition
//! is merged by one worker, which fetches its inputs from its peers, so that the coordinator receives only the merged
//! results.

use bytes::Bytes;
use sheaf_cluster_runtime::broadcast::compute_transient_key;
use sheaf_cluster_scheduler::exchange::{ExchangeCommand, ExchangeMessage};
use sheaf_cluster_scheduler::id::{StageId, WorkerId};
use sheaf_learn_core::program::reduce_scatter::{ExchangeResources, ShuffleCapacity};
use sheaf_proto::v1;
use sheaf_proto::v1::join_cluster_response::Command as WireCommand;

use super::{EventLoop, MAX_INLINE_BYTES, to_proto_ranges};
use crate::stages::aggregator_handle::AggregatorCommand;

/// With fewer workers, the extra round trips of an exchange cost more than the coordinator's merging.
const MIN_WORKERS: usize = 4;
/// An exchange also costs more than it saves if the partials of a step total fewer bytes than this.
const MIN_BYTES: u64 = 4 << 20;

/// When workers exchange partials and relay broadcasts among themselves. The choice never changes a result.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum ReduceScatterMode {
    /// For large steps on four or more workers, and for large shuffles of row values on any number.
    #[default]
    Auto,
    /// For every step that the algorithm can partition.
    Always,
    /// Never: all training traffic passes through the coordinator.
    Never,
}

/// A serialized payload for workers. A large one has a content key, by which workers fetch it in pieces.
#[derive(Debug, Clone, Default)]
pub struct KeyedPayload {
    pub(super) bytes: Bytes,
    /// The content key, or an empty string if the payload has none.
    pub(super) key: String,
}

impl KeyedPayload {
    /// Creates a payload, with a content key if it is large. Hashing takes time, so the event loop must not call this.
    pub(crate) fn new(bytes: Bytes) -> Self {
        let key = if bytes.len() > MAX_INLINE_BYTES { compute_transient_key(&bytes) } else { String::new() };
        Self { bytes, key }
    }

    pub(crate) fn without_key(bytes: Bytes) -> Self {
        Self { bytes, key: String::new() }
    }

    /// Returns the bytes, unless they are fetched by key.
    pub(crate) fn inline_bytes(&self) -> Bytes {
        if self.key.is_empty() { self.bytes.clone() } else { Bytes::new() }
    }
}

impl EventLoop {
    /// Returns the number of workers from which reduce-scatter is used.
    fn min_workers(&self) -> usize {
        match self.reduce_scatter {
            ReduceScatterMode::Auto => MIN_WORKERS,
            ReduceScatterMode::Always => 1,
            ReduceScatterMode::Never => usize::MAX,
        }
    }

    /// Returns whether there are enough workers and all of them support reduce-scatter. Workers of older releases have
    /// no peer address.
    fn can_exchange(&self) -> bool {
        self.workers.len() >= self.min_workers() && self.workers.values().all(|entry| !entry.peer_address.is_empty())
    }

    /// Returns whether the workers may connect to each other during a stage.
    pub(super) fn can_reach_peers(&self) -> bool {
        self.reduce_scatter != ReduceScatterMode::Never && self.workers.values().all(|entry| !entry.peer_address.is_empty())
    }

    /// Returns the number of workers and the memory that the next step of a stage may use for a reduce-scatter or a
    /// shuffle.
    pub(super) fn exchange_capacity(&self, stage: &StageId) -> ExchangeResources {
        // A worker without a load unit (a Parquet row group) has no shards, so it is not given a partition.
        let workers = self.scheduler.progress(stage).map_or(0, |progress| progress.workers.min(progress.load_units));
        let shuffle = self.measure_shuffle_capacity(workers as u32);
        // Offering zero workers disables reduce-scatter for the step.
        let workers = if self.can_exchange() && workers >= self.min_workers() { workers as u32 } else { 0 };
        let min_bytes = if self.reduce_scatter == ReduceScatterMode::Always { 0 } else { MIN_BYTES };
        ExchangeResources { workers, min_bytes, are_caches_lost: false, shuffle }
    }

    /// Returns the capacity of this many workers for a shuffle of row values. The worker with the least free memory limits it.
    fn measure_shuffle_capacity(&self, workers: u32) -> ShuffleCapacity {
        if !self.can_reach_peers() {
            return ShuffleCapacity::default();
        }
        let available_bytes = |summary: &v1::WorkerSummary| {
            // A worker's cache always leaves this much for running work. Of the other free memory a step takes only a quarter,
            // because the last heartbeat may be outdated and other stages run at the same time.
            let reserved = (summary.memory_bytes / 5).min(256 << 20);
            reserved.max(summary.memory_bytes.saturating_sub(reserved + summary.cache_bytes) / 4)
        };
        let bytes_per_worker = self.workers.values().map(|entry| available_bytes(&entry.summary)).min().unwrap_or_default();
        ShuffleCapacity { workers, bytes_per_worker }
    }

    /// Sends a worker the addresses of all workers, if it needs them and they have changed. This is done just before they are
    /// used, so that starting a hundred workers does not send ten thousand lists.
    pub(super) fn send_peers(&mut self, worker: WorkerId) {
        // Worker ids only increase, so the count and the highest id identify the set of workers.
        let peer_set = self.workers.last_key_value().map(|(last, _)| (self.workers.len(), *last));
        let Some(entry) = self.workers.get(&worker).filter(|entry| entry.known_peers != peer_set) else { return };
        // A step loop, or a reduce-scatter step that has already begun, needs the addresses on any number of workers.
        let is_exchanging = self.stages.values().any(|stage| stage.exchange.is_some() || stage.step_loop.is_some());
        // Skip a worker that does not support the exchange, and defer the first list until an exchange is possible.
        if entry.peer_address.is_empty() || (entry.known_peers.is_none() && !is_exchanging && !self.can_exchange()) {
            return;
        }
        let reachable = self.workers.iter().filter(|(_, entry)| !entry.peer_address.is_empty());
        let peers = reachable.map(|(worker, entry)| v1::Peer { worker: worker.0, address: entry.peer_address.clone() }).collect();
        self.send_to_worker(worker, WireCommand::Peers(v1::Peers { peers }));
        if let Some(entry) = self.workers.get_mut(&worker) {
            entry.known_peers = peer_set;
        }
    }

    /// Executes a scheduler command for a reduce-scatter step: assigns a partition, accepts its result, or repeats the
    /// step.
    pub(super) fn execute_exchange(
        &mut self,
        message: ExchangeMessage<ExchangeCommand>,
        payload: Option<(WorkerId, Option<Bytes>)>,
    ) {
        let ExchangeMessage { stage, step, body } = message;
        if let ExchangeCommand::Reduce { worker, .. } = &body {
            self.send_peers(*worker);
        }
        let Some(entry) = self.stages.get_mut(&stage) else { return };
        match body {
            ExchangeCommand::Reduce { worker, token, partition, holders } => {
                let Some(task) = entry.exchange.as_ref().and_then(|plan| plan.tasks.get(partition as usize)?.as_ref()) else {
                    return;
                };
                // The holders are the workers that have the partials to merge. They are omitted if the task needs none.
                let holders = holders.iter().filter(|_| task.needs_partials);
                let holders = holders
                    .map(|(holder, ranges)| v1::PartialHolder { worker: holder.0, ranges: to_proto_ranges(ranges.clone()) });
                let request = task.request.inline_bytes();
                self.metrics.step_input_sent(request.len());
                let reduce = v1::Reduce {
                    stage: Some((&stage).into()),
                    step: step.0,
                    token: Some(token.into()),
                    partition,
                    holders: holders.collect(),
                    request,
                    request_key: task.request.key.clone(),
                };
                self.send_to_worker(worker, WireCommand::Reduce(reduce));
            }
            ExchangeCommand::AcceptResult { partition } => {
                let Some((worker, result)) = payload else { return };
                let result = result.unwrap_or_default();
                self.metrics.partition_reduced();
                entry.timings.record_partition_result(worker.0, result.len() as u64);
                entry.launch.aggregator.send(AggregatorCommand::Gather(partition, result));
            }
            ExchangeCommand::Abort => {
                self.metrics.reduce_scatter_aborted();
                let aggregator = entry.launch.aggregator.clone();
                aggregator.send(AggregatorCommand::Repeat(self.offer_step(&stage)));
            }
        }
    }

    /// Returns the step input, reduce request or broadcast variable with this key from any open stage.
    pub(super) fn find_payload(&self, key: &str) -> Option<Bytes> {
        let mut payloads = self.stages.values().flat_map(|entry| {
            let requests = entry.exchange.iter().flat_map(|plan| plan.tasks.iter().flatten()).map(|task| &task.request);
            std::iter::once(&entry.step_input).chain(requests).chain(entry.broadcast_variables.iter().rev())
        });
        payloads.find(|payload| payload.key == key).map(|payload| payload.bytes.clone())
    }
}
