//! Block shuffles: rounds of map, shuffle and reduce over a fixed number of *blocks*, such as ranges of hashed keys.
//!
//! A [`BlockAlgorithm`] first summarizes the shards. In each later round, every shard or block sends one message to
//! every block, and each block is reduced from its messages. [`BlockShuffle`] runs the rounds as
//! [reduce-scatter](super::reduce_scatter) steps, so messages travel directly between workers. A round whose messages do
//! not fit in the workers' memory takes several steps, each for some of the receiving blocks.
//!
//! Blocks keep their state in the [`BlobStore`](crate::blob::BlobStore). Any worker can therefore take over any block,
//! and a checkpoint holds only the number of the round.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::OnceLock;

use serde::de::DeserializeOwned;
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use sheaf_errors::LearnError;
use sheaf_numeric::partial::MergeablePartial;

use super::reduce_scatter::{ErasedReduceScatter, ExchangePlan, ExchangeResources, OwnerTask, ReduceScatter, ShuffleCapacity};
use crate::algorithm::{AlgorithmProgress, DistributedAlgorithm, MergeStrategy, ProgressMetric, WireValue, keep_smallest_error};
use crate::blob::{SharedBlobStore, missing_store_error};
use crate::parallel::map_in_pool;
use crate::shard::EncodedShard;

/// The peak memory per message byte: a message is encoded, received, decoded, and converted by its block.
const MEMORY_PER_MESSAGE_BYTE: u64 = 4;
/// The memory for one step if the workers cannot reach each other, so that the coordinator reduces the blocks.
const COORDINATOR_BYTES: u64 = 256 << 20;

/// The plan of one round.
pub struct ShuffleRound<Input> {
    /// Tells senders and receivers what to compute.
    pub input: Input,
    /// Whether the senders are the shards. Otherwise they are the blocks.
    pub reads_shards: bool,
    /// The number of blocks.
    pub blocks: u32,
    /// The estimated size of all messages, and of the data that the blocks read to reduce them.
    pub bytes: u64,
    /// The estimated size of the caches of all blocks.
    pub cache_bytes: u64,
}

/// The origin of some messages.
#[derive(Clone, Copy)]
pub enum MessageSender<'a> {
    /// A shard of rows.
    Shard(&'a EncodedShard),
    /// A block, by its index.
    Block(u32),
}

/// An algorithm that consists of block shuffles. Summaries and totals must be mergeable in any order.
pub trait BlockAlgorithm: Send + Sync + 'static {
    /// The coordinator's state between rounds.
    type State: WireValue;
    /// The counts from which the rounds are planned.
    type Summary: MergeablePartial + WireValue + Default;
    /// The input of one round.
    type RoundInput: WireValue + Clone;
    /// Data that a block would otherwise read from the store in every round. It can be lost at any time.
    type BlockCache: Default + Send + 'static;
    /// The result of reducing some blocks.
    type RoundTotal: MergeablePartial + WireValue + Default;
    /// The final result.
    type Output: Serialize + DeserializeOwned;

    /// Returns the counts of one shard.
    fn summarize(&self, shard: &EncodedShard) -> Result<Self::Summary, LearnError>;

    /// Returns the state before the first round.
    fn start(&self, summary: Self::Summary) -> Result<Self::State, LearnError>;

    /// Returns the next round, or `None` if the state is final.
    fn plan_round(&self, state: &Self::State) -> Option<ShuffleRound<Self::RoundInput>>;

    /// Returns one message for each of `receivers`.
    fn send(
        &self,
        store: &SharedBlobStore,
        input: &Self::RoundInput,
        sender: MessageSender<'_>,
        receivers: Range<u32>,
    ) -> Result<Vec<Vec<u8>>, LearnError>;

    /// Reduces a block from its messages, which are in the order of their senders. It must be idempotent.
    fn receive(
        &self,
        store: &SharedBlobStore,
        input: &Self::RoundInput,
        block: u32,
        messages: Vec<Vec<u8>>,
        cache: &mut Self::BlockCache,
    ) -> Result<Self::RoundTotal, LearnError>;

    /// Updates the state from the total of a round.
    fn end_round(&self, state: &mut Self::State, total: Self::RoundTotal) -> Result<(), LearnError>;

    /// Returns the progress metrics after a round.
    fn report(&self, _state: &Self::State) -> Vec<ProgressMetric> {
        Vec::new()
    }

    /// Returns the result after the last round.
    fn finish(&self, state: Self::State) -> Result<Self::Output, LearnError>;
}

/// Adapts a [`BlockAlgorithm`] to the [`DistributedAlgorithm`] interface.
pub struct BlockShuffle<A> {
    algorithm: A,
    store: OnceLock<SharedBlobStore>,
}

/// The coordinator's state.
#[derive(Serialize, Deserialize)]
pub struct ShuffleState<State, Total> {
    /// The algorithm's state, once the shards are summarized.
    inner: Option<State>,
    shards: u32,
    /// The number of blocks that this round has reduced, and their total.
    reduced_blocks: u32,
    total: Total,
    #[serde(skip)]
    capacity: ShuffleCapacity,
}

/// One step of a round.
#[derive(Clone, Serialize, Deserialize)]
pub struct ShuffleStep<Input> {
    input: Input,
    reads_shards: bool,
    shards: u32,
    blocks: u32,
    receivers: Range<u32>,
    /// The size of a block's cache, or `None` if the caches do not fit in memory.
    block_cache_bytes: Option<u64>,
}

/// Bytes that are serialized with one copy, instead of one call per byte.
pub struct MessageBytes(Vec<u8>);

impl Serialize for MessageBytes {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_bytes(&self.0)
    }
}

impl<'de> Deserialize<'de> for MessageBytes {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        <&[u8]>::deserialize(deserializer).map(|bytes| Self(bytes.to_vec()))
    }
}

/// The partial result of a step.
#[derive(Serialize, Deserialize)]
pub enum ShufflePartial<Summary> {
    /// The number of shards and their summary.
    Summary(u32, Summary),
    /// The messages by receiver and sender.
    Messages(BTreeMap<(u32, u32), MessageBytes>),
    /// The message of an error.
    Failed(String),
}

impl<Summary: MergeablePartial> MergeablePartial for ShufflePartial<Summary> {
    fn merge(&mut self, right: Self) {
        match (self, right) {
            (Self::Summary(shards, summary), Self::Summary(other_shards, other)) => {
                *shards = other_shards.max(*shards);
                summary.merge(other);
            }
            (Self::Messages(messages), Self::Messages(other)) => messages.extend(other),
            (Self::Failed(error), Self::Failed(other)) => keep_smallest_error(error, other),
            (Self::Failed(_), _) => {}
            (left, right) => *left = right,
        }
    }
}

/// The caches of the blocks of one partition, and their total size.
type PartitionCache<A> = (BTreeMap<u32, <A as BlockAlgorithm>::BlockCache>, u64);

impl<A: BlockAlgorithm> BlockShuffle<A> {
    /// Wraps an algorithm.
    pub fn new(algorithm: A) -> Self {
        Self { algorithm, store: OnceLock::new() }
    }

    fn compute_messages(
        &self,
        step: &ShuffleStep<A::RoundInput>,
        shard: &EncodedShard,
    ) -> Result<ShufflePartial<A::Summary>, LearnError> {
        let store = self.store.get().ok_or_else(missing_store_error)?;
        // The sending blocks are spread evenly over the shards, which the scheduler assigns to the workers.
        let first_block = |shard: u32| (u64::from(shard) * u64::from(step.blocks) / u64::from(step.shards)) as u32;
        let senders =
            if step.reads_shards { shard.index..shard.index + 1 } else { first_block(shard.index)..first_block(shard.index + 1) };
        let mut messages = BTreeMap::new();
        for index in senders {
            let sender = if step.reads_shards { MessageSender::Shard(shard) } else { MessageSender::Block(index) };
            let sent = self.algorithm.send(store, &step.input, sender, step.receivers.clone())?;
            messages.extend(step.receivers.clone().zip(sent).map(|(receiver, bytes)| ((receiver, index), MessageBytes(bytes))));
        }
        Ok(ShufflePartial::Messages(messages))
    }

    fn find_progress(&self, state: &A::State) -> AlgorithmProgress {
        if self.algorithm.plan_round(state).is_some() { AlgorithmProgress::Continue } else { AlgorithmProgress::Done }
    }
}

fn unexpected_step_error() -> LearnError {
    LearnError::Data("the result of a step does not match the state of the shuffle".into())
}

impl<A: BlockAlgorithm> DistributedAlgorithm for BlockShuffle<A> {
    type State = ShuffleState<A::State, A::RoundTotal>;
    /// It is `None` in the first step, which summarizes the shards.
    type StepInput = Option<ShuffleStep<A::RoundInput>>;
    type BroadcastVariable = ();
    type ShardState = ();
    type Partial = ShufflePartial<A::Summary>;
    type Output = A::Output;

    fn attach_blob_store(&self, store: &SharedBlobStore) {
        self.store.get_or_init(|| store.clone());
    }

    fn start(&self) -> Result<Self::State, LearnError> {
        Ok(ShuffleState { inner: None, shards: 0, reduced_blocks: 0, total: Default::default(), capacity: Default::default() })
    }

    fn merge_strategy(&self) -> MergeStrategy {
        MergeStrategy::Sum
    }

    fn as_reduce_scatter(&self) -> Option<&dyn ErasedReduceScatter> {
        Some(self)
    }

    fn step_input(&self, state: &Self::State) -> Self::StepInput {
        let ShuffleRound { input, reads_shards, blocks, bytes, cache_bytes } =
            self.algorithm.plan_round(state.inner.as_ref()?)?;
        let memory = if state.capacity.workers == 0 { COORDINATOR_BYTES } else { state.capacity.bytes_per_worker };
        let workers = state.capacity.workers.max(1);
        // Every worker reduces at least one block per step.
        let block_memory = (bytes * MEMORY_PER_MESSAGE_BYTE / u64::from(blocks)).max(1);
        let blocks_per_worker = (memory / block_memory).clamp(1, u64::from(blocks)) as u32;
        let receivers = state.reduced_blocks..blocks.min(state.reduced_blocks + blocks_per_worker * workers);
        let block_cache_bytes =
            (cache_bytes / u64::from(workers.min(blocks)) <= memory / 2).then_some(cache_bytes / u64::from(blocks));
        Some(ShuffleStep { input, reads_shards, shards: state.shards, blocks, receivers, block_cache_bytes })
    }

    fn reads_columns(&self, step: &Self::StepInput, (): &()) -> bool {
        step.as_ref().is_none_or(|step| step.reads_shards)
    }

    fn partial(&self, step: &Self::StepInput, _: &[()], shard: &EncodedShard, (): &()) -> Option<Self::Partial> {
        let partial = match step {
            None => self.algorithm.summarize(shard).map(|summary| ShufflePartial::Summary(shard.index + 1, summary)),
            Some(step) => self.compute_messages(step, shard),
        };
        Some(partial.unwrap_or_else(|error| ShufflePartial::Failed(error.to_string())))
    }

    fn update(&self, state: &mut Self::State, total: Option<Self::Partial>) -> Result<AlgorithmProgress, LearnError> {
        match total.unwrap_or_else(|| ShufflePartial::Summary(0, Default::default())) {
            ShufflePartial::Failed(error) if state.inner.is_none() => Err(LearnError::Data(error)),
            ShufflePartial::Summary(shards, summary) => {
                state.shards = shards;
                Ok(self.find_progress(state.inner.insert(self.algorithm.start(summary)?)))
            }
            messages => {
                let step = self.step_input(state).ok_or_else(unexpected_step_error)?;
                let total = self.reduce(step, &[], Some(messages), &mut Default::default())?;
                self.gather(state, vec![Some(total)])
            }
        }
    }

    fn report(&self, state: &Self::State) -> Vec<ProgressMetric> {
        state.inner.as_ref().filter(|_| state.reduced_blocks == 0).map_or_else(Vec::new, |inner| self.algorithm.report(inner))
    }

    fn finish(&self, state: Self::State) -> Result<A::Output, LearnError> {
        self.algorithm.finish(state.inner.ok_or_else(unexpected_step_error)?)
    }
}

impl<A: BlockAlgorithm> ReduceScatter for BlockShuffle<A> {
    /// The number of partitions. Block `b` belongs to partition `b` modulo this number.
    type Routing = u32;
    type Request = ShuffleStep<A::RoundInput>;
    type OwnerCache = PartitionCache<A>;
    type Reduced = A::RoundTotal;

    fn plan(&self, state: &mut Self::State, resources: ExchangeResources) -> Option<ExchangePlan<u32, Self::Request>> {
        state.capacity = resources.shuffle;
        let step = self.step_input(state).filter(|_| resources.shuffle.workers > 0)?;
        let partitions = resources.shuffle.workers.min(step.blocks);
        let is_busy = |partition: u32| step.receivers.clone().any(|block| block % partitions == partition);
        let create_task = |partition| is_busy(partition).then(|| OwnerTask { request: step.clone(), needs_partials: true });
        Some(ExchangePlan { routing: partitions, tasks: (0..partitions).map(create_task).collect() })
    }

    fn split(&self, &partitions: &u32, partial: Self::Partial) -> Vec<Option<Self::Partial>> {
        let mut pieces: Vec<_> = (0..partitions).map(|_| BTreeMap::new()).collect();
        match partial {
            ShufflePartial::Messages(messages) => {
                for (key, message) in messages {
                    pieces[(key.0 % partitions) as usize].insert(key, message);
                }
            }
            ShufflePartial::Failed(error) => {
                return (0..partitions).map(|_| Some(ShufflePartial::Failed(error.clone()))).collect();
            }
            ShufflePartial::Summary(..) => unreachable!("the coordinator merges the summaries"),
        }
        pieces.into_iter().map(|piece| (!piece.is_empty()).then_some(ShufflePartial::Messages(piece))).collect()
    }

    fn reduce(
        &self,
        step: Self::Request,
        _: &[()],
        total: Option<Self::Partial>,
        (caches, cache_bytes): &mut PartitionCache<A>,
    ) -> Result<A::RoundTotal, LearnError> {
        let messages = match total {
            Some(ShufflePartial::Messages(messages)) => messages,
            Some(ShufflePartial::Failed(error)) => return Err(LearnError::Storage(error)),
            _ => return Err(unexpected_step_error()),
        };
        let mut blocks = BTreeMap::new();
        for ((block, _), MessageBytes(message)) in messages {
            blocks.entry(block).or_insert_with(|| (Vec::new(), caches.remove(&block).unwrap_or_default())).0.push(message);
        }
        // The other receivers of this step now belong to other partitions.
        caches.retain(|block, _| step.block_cache_bytes.is_some() && !step.receivers.contains(block));
        let store = self.store.get().ok_or_else(missing_store_error)?;
        let results = map_in_pool(blocks.into_iter().collect(), true, |(block, (messages, mut cache))| {
            let result = self.algorithm.receive(store, &step.input, block, messages, &mut cache);
            (result, step.block_cache_bytes.map(|_| (block, cache)))
        });
        let mut total = A::RoundTotal::default();
        for (result, cache) in results {
            total.merge(result?);
            caches.extend(cache);
        }
        *cache_bytes = caches.len() as u64 * step.block_cache_bytes.unwrap_or_default();
        Ok(total)
    }

    fn cache_bytes(&self, (_, bytes): &PartitionCache<A>) -> usize {
        *bytes as usize
    }

    fn gather(&self, state: &mut Self::State, results: Vec<Option<A::RoundTotal>>) -> Result<AlgorithmProgress, LearnError> {
        let (step, inner) = self.step_input(state).zip(state.inner.as_mut()).ok_or_else(unexpected_step_error)?;
        results.into_iter().flatten().for_each(|result| state.total.merge(result));
        state.reduced_blocks = step.receivers.end % step.blocks;
        if state.reduced_blocks == 0 {
            self.algorithm.end_round(inner, std::mem::take(&mut state.total))?;
        }
        Ok(self.find_progress(inner))
    }
}
