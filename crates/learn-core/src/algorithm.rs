//! The distributed algorithm abstraction (iterative map-reduce), shared by learners, statistics and metrics.
//!
//! In each step, the coordinator sends a step input to the workers, and they compute one partial (partial result) per
//! shard (a fixed range of rows). The partials are merged into a *total* along the reduction tree, a fixed binary tree
//! over the shard indices. The coordinator then updates its state from the total.

use serde::Serialize;
use serde::de::DeserializeOwned;
use sheaf_errors::LearnError;
use sheaf_numeric::partial::MergeablePartial;

use crate::blob::SharedBlobStore;
use crate::exchange::ErasedReduceScatter;
use crate::model_kind::ModelScorer;
pub use crate::progress::{AlgorithmProgress, BatchProgress, ProgressMetric};
use crate::shard::EncodedShard;
use crate::spill::{SectionReader, StateSection};
pub use crate::wire::WireValue;

/// Merges a partial into a total, or initializes the total with it.
pub fn merge_into<P: MergeablePartial>(total: &mut Option<P>, partial: P) {
    match total {
        Some(total) => total.merge(partial),
        None => *total = Some(partial),
    }
}

/// Keeps the lexicographically smaller of two error messages, so that the result does not depend on merge order.
pub fn keep_smallest_error(error: &mut String, other: String) {
    if other < *error {
        *error = other;
    }
}

/// The strategy for merging the partials of a step into their total.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum MergeStrategy {
    /// Merge along the fixed reduction tree over shard indices. Floats need this, because their sum depends on the
    /// order.
    Tree,
    /// Merge in any order. The partials are integers, so a worker can accumulate many shards into one partial.
    Sum,
}

/// A learner, statistic or metric, expressed as a sequence of map-reduce steps over shards.
pub trait DistributedAlgorithm: Send + Sync + 'static {
    /// The coordinator's state; its encoded form is a checkpoint. A field that is skipped during serialization must be
    /// recomputable, so that resuming from a checkpoint gives a bit-for-bit identical result.
    type State: WireValue;
    /// The input of one step, apart from the broadcast variables. It is a function of the state, and should be small,
    /// because every worker receives it in every step.
    type StepInput: WireValue;
    /// A broadcast variable: an immutable value, such as bin edges or a finished tree. It is sent once to each worker,
    /// which caches it in decoded form. Use `()` if there are none.
    type BroadcastVariable: WireValue;
    /// The state that a worker keeps for each shard between steps. It is only a cache, and can be rebuilt from
    /// `Default`.
    type ShardState: Default + Send + 'static;
    /// The partial result of one or more shards.
    type Partial: MergeablePartial + WireValue;
    /// The final result, such as a model, a data profile or a metric.
    type Output: Serialize + DeserializeOwned;

    /// Returns the state before the first step.
    fn start(&self) -> Result<Self::State, LearnError>;
    /// Provides the store for state that does not pass through the coordinator. It is called before the first step.
    fn attach_blob_store(&self, _store: &SharedBlobStore) {}

    /// Returns the models that score the shards, so that a worker can load their blobs before the first step.
    fn scorers(&self) -> Vec<&dyn ModelScorer> {
        Vec::new()
    }

    /// Returns the strategy for merging partials.
    fn merge_strategy(&self) -> MergeStrategy {
        MergeStrategy::Tree
    }
    /// Returns the algorithm itself if workers can merge its partials among themselves
    /// ([`crate::program::reduce_scatter`]).
    fn as_reduce_scatter(&self) -> Option<&dyn ErasedReduceScatter> {
        None
    }
    /// Returns whether several workers should run many steps among themselves, each with a replica of the state. This
    /// pays off if the steps are short, and the state and its updates are small. One worker always runs many steps.
    fn is_state_replicable(&self) -> bool {
        false
    }
    /// Returns whether the next step is about as short as the usual ones. Several workers end their step loop before any
    /// other step, because the scheduler would take the loop for stalled.
    fn is_step_short(&self, _state: &Self::State) -> bool {
        true
    }
    /// Tells a state that it runs in a step loop, where its step inputs do not leave the process. This may change only
    /// parts of the state that are not checkpointed.
    fn begin_loop(&self, _state: &mut Self::State) {}
    /// Removes the blobs that only states before a durable checkpoint need.
    fn remove_expired_blobs(&self, _checkpoint: &[u8]) -> Result<(), LearnError> {
        Ok(())
    }
    /// Returns the input that is sent to the workers for the next step.
    fn step_input(&self, state: &Self::State) -> Self::StepInput;
    /// Returns the shards that can have a partial for an encoded step input, in ascending order; `None` means all of
    /// them. Workers skip the others, so a step over a few shards costs the same on any amount of data. The input is
    /// encoded so that an implementation can decode only its beginning. Only [`MergeStrategy::Tree`] uses this.
    fn active_shards(&self, _step_input: &[u8]) -> Result<Option<Vec<u32>>, LearnError> {
        Ok(None)
    }
    /// Returns a broadcast variable by index. The variables of a state are those from 0 up to the first `None`. Once a
    /// variable exists, it must be the same in every later state.
    fn broadcast_variable(&self, _state: &Self::State, _index: usize) -> Option<Self::BroadcastVariable> {
        None
    }
    /// Brings `shard_state` up to date with a step input and its broadcast variables.
    ///
    /// This must be idempotent, and must work from an empty, an older or a newer shard state. The last case occurs when
    /// a coordinator resumes from a checkpoint and repeats steps that the workers have already run.
    fn advance_shard_state(
        &self,
        _step_input: &Self::StepInput,
        _broadcasts: &[Self::BroadcastVariable],
        _shard: &EncodedShard,
        _shard_state: &mut Self::ShardState,
    ) {
    }
    /// Returns whether `advance_shard_state` and `partial` read the shard's columns. If not, the shard state replaces
    /// them, and the shard may be passed without its columns.
    fn reads_columns(&self, _step_input: &Self::StepInput, _shard_state: &Self::ShardState) -> bool {
        true
    }
    /// Returns the approximate heap size of a shard state.
    fn shard_state_bytes(&self, _shard_state: &Self::ShardState) -> usize {
        0
    }
    /// Returns the sections in which a worker spills a shard state that does not fit in memory. With `None`, the worker
    /// drops the state instead and `advance_shard_state` recomputes it.
    fn save_shard_state<'l>(&self, _shard_state: &'l Self::ShardState) -> Option<Vec<StateSection<'l>>> {
        None
    }
    /// Restores a shard state from the sections of [`DistributedAlgorithm::save_shard_state`].
    fn load_shard_state(&self, _sections: &mut SectionReader<'_>) -> Result<Self::ShardState, LearnError> {
        Ok(Self::ShardState::default())
    }
    /// Computes the partial of a shard, or returns `None` if the shard has no relevant rows. It must be pure: calling
    /// it twice gives the same bytes.
    fn partial(
        &self,
        step_input: &Self::StepInput,
        broadcasts: &[Self::BroadcastVariable],
        shard: &EncodedShard,
        shard_state: &Self::ShardState,
    ) -> Option<Self::Partial>;
    /// Adds the shard's partial to `total`. It is called only with [`MergeStrategy::Sum`], and must give the same total
    /// as merging the partials.
    fn accumulate(
        &self,
        step_input: &Self::StepInput,
        broadcasts: &[Self::BroadcastVariable],
        shard: &EncodedShard,
        shard_state: &Self::ShardState,
        total: &mut Option<Self::Partial>,
    ) {
        let partial = self.partial(step_input, broadcasts, shard, shard_state);
        match (total.as_mut(), partial) {
            (Some(total), Some(partial)) => total.merge(partial),
            (None, partial) => *total = partial,
            (Some(_), None) => {}
        }
    }
    /// Returns the approximate size of this step's total, for callers that hold several totals at once. Returns 0 if
    /// the size is negligible.
    fn estimate_total_bytes(&self, _step_input: &Self::StepInput) -> usize {
        0
    }
    /// Updates the state from the total of all shards, which is `None` if every shard was empty.
    fn update(&self, state: &mut Self::State, total: Option<Self::Partial>) -> Result<AlgorithmProgress, LearnError>;
    /// Returns the progress metrics after an update.
    fn report(&self, _state: &Self::State) -> Vec<ProgressMetric> {
        Vec::new()
    }
    /// Converts the final state into the result.
    fn finish(&self, state: Self::State) -> Result<Self::Output, LearnError>;
}
