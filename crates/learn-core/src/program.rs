//! Type-erased distributed algorithms, called programs. The coordinator and the workers run any algorithm through this
//! interface.
//!
//! A [`ProgramSpec`] is plain data that is sent to workers and written to the journal. The registry turns it
//! into a [`DistributedProgram`].
//!
//! A program runs in steps. The coordinator sends a step input, the workers compute a partial result (a "partial") for
//! each shard of rows, and the coordinator updates its state from their merged result (the "total"). Data that never
//! changes is sent to each worker only once, as a broadcast variable.

pub mod block_shuffle;
pub mod elementwise;
pub mod integer_sums;
pub mod reduce_scatter;
pub mod shared_scan;
mod shuffle;

use serde::{Deserialize, Serialize};
use serde_json::Value;
use sheaf_errors::LearnError;
use sheaf_numeric::partial::MergeablePartial;

use crate::algorithm::{AlgorithmProgress, DistributedAlgorithm, MergeStrategy, ProgressMetric};
use crate::blob::SharedBlobStore;
use crate::erased::program_mismatch_error;
pub use crate::erased::{BroadcastVariables, ErasedPartial, ErasedShardState, ProgramState};
use crate::exchange::ErasedReduceScatter;
use crate::model_kind::ModelScorer;
use crate::shard::{EncodedSchema, EncodedShard};
use crate::spill::{SectionReader, SectionSource, StateSection};
pub use crate::wire::{decode, encode};

/// A program by name, with parameters and the schema of the shards it will read.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct ProgramSpec {
    /// Name in the registry: `logistic_regression`, `moments`, `auc` …
    pub name: String,
    /// Parameters by name.
    pub params: Value,
    /// Schema of the shards.
    pub schema: EncodedSchema,
}

/// A [`DistributedAlgorithm`] with its types erased. Step inputs, broadcast variables and everything else that leaves a
/// process are bytes.
pub trait DistributedProgram: Send + Sync {
    /// Returns the state before the first step.
    fn start(&self) -> Result<ProgramState, LearnError>;
    /// See [`DistributedAlgorithm::attach_blob_store`].
    fn attach_blob_store(&self, _store: &SharedBlobStore) {}
    /// See [`DistributedAlgorithm::scorers`].
    fn scorers(&self) -> Vec<&dyn ModelScorer> {
        Vec::new()
    }
    /// Encodes the state as a checkpoint.
    fn save(&self, state: &ProgramState) -> Result<Vec<u8>, LearnError>;
    /// Restores the state from a checkpoint.
    fn load(&self, checkpoint: &[u8]) -> Result<ProgramState, LearnError>;
    /// Returns the strategy for merging partials.
    fn merge_strategy(&self) -> MergeStrategy;
    /// See [`DistributedAlgorithm::as_reduce_scatter`].
    fn as_reduce_scatter(&self) -> Option<&dyn ErasedReduceScatter> {
        None
    }
    /// See [`DistributedAlgorithm::is_state_replicable`].
    fn is_state_replicable(&self) -> bool {
        false
    }
    /// See [`DistributedAlgorithm::is_step_short`].
    fn is_step_short(&self, _state: &ProgramState) -> Result<bool, LearnError> {
        Ok(true)
    }
    /// Restores the state for a step loop; see [`DistributedAlgorithm::begin_loop`].
    fn load_for_loop(&self, checkpoint: &[u8]) -> Result<ProgramState, LearnError> {
        self.load(checkpoint)
    }
    /// See [`DistributedAlgorithm::remove_expired_blobs`].
    fn remove_expired_blobs(&self, _checkpoint: &[u8]) -> Result<(), LearnError> {
        Ok(())
    }
    /// Returns the encoded input of the next step.
    fn step_input(&self, state: &ProgramState) -> Result<Vec<u8>, LearnError>;
    /// Returns the shards that take part in a step; see [`DistributedAlgorithm::active_shards`].
    fn active_shards(&self, _input: &[u8]) -> Result<Option<Vec<u32>>, LearnError> {
        Ok(None)
    }
    /// Returns an encoded broadcast variable by index. The first `None` marks the end of the list.
    fn broadcast_variable(&self, state: &ProgramState, index: usize) -> Result<Option<Vec<u8>>, LearnError>;
    /// Returns an empty list of broadcast variables.
    fn new_broadcast_variables(&self) -> BroadcastVariables;
    /// Decodes the next broadcast variable and appends it to the list, for use in all later steps.
    fn append_broadcast_variable(&self, variables: &mut BroadcastVariables, encoded: &[u8]) -> Result<(), LearnError>;
    /// Decodes a step input once, for use on many shards. The step sees the first `count` broadcast variables.
    fn open_step<'a>(
        &'a self,
        variables: &'a BroadcastVariables,
        count: usize,
        input: &[u8],
    ) -> Result<Box<dyn ProgramStep + 'a>, LearnError>;
    /// Returns an empty shard state.
    fn new_shard_state(&self) -> ErasedShardState;
    /// Decodes a partial.
    fn decode_partial(&self, partial: &[u8]) -> Result<ErasedPartial, LearnError>;
    /// Merges two partials that are neighbors in the reduction tree.
    fn merge(&self, left: ErasedPartial, right: ErasedPartial) -> Result<ErasedPartial, LearnError>;
    /// Updates the state from the total of a step. After an error, the state must be discarded.
    fn update(&self, state: &mut ProgramState, total: Option<ErasedPartial>) -> Result<AlgorithmProgress, LearnError>;
    /// Returns the progress metrics.
    fn report(&self, state: &ProgramState) -> Result<Vec<ProgressMetric>, LearnError>;
    /// Returns the result as JSON. The `float_roundtrip` feature of `serde_json` preserves the bits of floats.
    fn finish(&self, state: ProgramState) -> Result<Value, LearnError>;
}

/// One step on a worker, with its input decoded. Any thread may call it, with one shard at a time.
pub trait ProgramStep: Send + Sync {
    /// Brings the shard state up to date, and computes the shard's partial.
    fn partial(&self, shard: &EncodedShard, shard_state: &mut ErasedShardState) -> Option<ErasedPartial>;
    /// Brings the shard state up to date, and adds the shard's partial to `total`. Used with [`MergeStrategy::Sum`].
    fn accumulate(
        &self,
        shard: &EncodedShard,
        shard_state: &mut ErasedShardState,
        total: &mut Option<ErasedPartial>,
    ) -> Result<(), LearnError>;
    /// Returns whether the step needs the shard's columns, or whether the shard state replaces them.
    fn reads_columns(&self, shard_state: &ErasedShardState) -> bool;
    /// Returns the approximate heap size of a shard state.
    fn shard_state_bytes(&self, shard_state: &ErasedShardState) -> usize;
    /// Returns the sections in which a shard state is spilled, or `None` if it is recomputed instead.
    fn save_shard_state<'l>(&self, _shard_state: &'l ErasedShardState) -> Option<Vec<StateSection<'l>>> {
        None
    }
    /// Restores a shard state from the sections of [`ProgramStep::save_shard_state`].
    fn load_shard_state(&self, _source: &mut dyn SectionSource) -> Result<ErasedShardState, LearnError> {
        Err(program_mismatch_error("spilled state"))
    }
    /// Returns the approximate size of the step's total, or 0 if it is negligible.
    fn estimate_total_bytes(&self) -> usize;
}

/// Adapts a [`DistributedAlgorithm`] to the [`DistributedProgram`] interface.
pub struct ErasedAlgorithm<A>(pub A);

/// Adapts one step of a [`DistributedAlgorithm`] to the [`ProgramStep`] interface.
struct ErasedStep<'a, A: DistributedAlgorithm> {
    algorithm: &'a A,
    broadcast_variables: &'a [A::BroadcastVariable],
    input: A::StepInput,
}

impl<A: DistributedAlgorithm> ErasedStep<'_, A> {
    /// Brings the shard state up to date and returns it in its concrete type. A state of a different program is reset
    /// first.
    fn advance_shard_state<'l>(&self, shard: &EncodedShard, shard_state: &'l mut ErasedShardState) -> &'l A::ShardState {
        if !shard_state.is::<A::ShardState>() {
            *shard_state = Box::new(A::ShardState::default());
        }
        let shard_state = shard_state.downcast_mut::<A::ShardState>().expect("replaced above");
        self.algorithm.advance_shard_state(&self.input, self.broadcast_variables, shard, shard_state);
        shard_state
    }
}

impl<A: DistributedAlgorithm> ProgramStep for ErasedStep<'_, A> {
    fn partial(&self, shard: &EncodedShard, shard_state: &mut ErasedShardState) -> Option<ErasedPartial> {
        let shard_state = self.advance_shard_state(shard, shard_state);
        self.algorithm.partial(&self.input, self.broadcast_variables, shard, shard_state).map(ErasedPartial::new)
    }

    fn accumulate(
        &self,
        shard: &EncodedShard,
        shard_state: &mut ErasedShardState,
        total: &mut Option<ErasedPartial>,
    ) -> Result<(), LearnError> {
        let shard_state = self.advance_shard_state(shard, shard_state);
        let mut typed_total: Option<A::Partial> = total.take().map(ErasedPartial::into_typed).transpose()?;
        self.algorithm.accumulate(&self.input, self.broadcast_variables, shard, shard_state, &mut typed_total);
        *total = typed_total.map(ErasedPartial::new);
        Ok(())
    }

    fn reads_columns(&self, shard_state: &ErasedShardState) -> bool {
        shard_state
            .downcast_ref::<A::ShardState>()
            .is_none_or(|shard_state| self.algorithm.reads_columns(&self.input, shard_state))
    }

    fn shard_state_bytes(&self, shard_state: &ErasedShardState) -> usize {
        shard_state.downcast_ref::<A::ShardState>().map_or(0, |shard_state| self.algorithm.shard_state_bytes(shard_state))
    }

    fn save_shard_state<'l>(&self, shard_state: &'l ErasedShardState) -> Option<Vec<StateSection<'l>>> {
        self.algorithm.save_shard_state(shard_state.downcast_ref::<A::ShardState>()?)
    }

    fn load_shard_state(&self, source: &mut dyn SectionSource) -> Result<ErasedShardState, LearnError> {
        Ok(Box::new(self.algorithm.load_shard_state(&mut SectionReader::new(source))?))
    }

    fn estimate_total_bytes(&self) -> usize {
        self.algorithm.estimate_total_bytes(&self.input)
    }
}

impl<A: DistributedAlgorithm> DistributedProgram for ErasedAlgorithm<A> {
    fn attach_blob_store(&self, store: &SharedBlobStore) {
        self.0.attach_blob_store(store);
    }

    fn scorers(&self) -> Vec<&dyn ModelScorer> {
        self.0.scorers()
    }

    fn start(&self) -> Result<ProgramState, LearnError> {
        Ok(ProgramState(Box::new(self.0.start()?)))
    }

    fn save(&self, state: &ProgramState) -> Result<Vec<u8>, LearnError> {
        Ok(encode(state.downcast_ref::<A::State>()?))
    }

    fn load(&self, checkpoint: &[u8]) -> Result<ProgramState, LearnError> {
        Ok(ProgramState(Box::new(decode::<A::State>("state", checkpoint)?)))
    }

    fn merge_strategy(&self) -> MergeStrategy {
        self.0.merge_strategy()
    }

    fn as_reduce_scatter(&self) -> Option<&dyn ErasedReduceScatter> {
        self.0.as_reduce_scatter()
    }

    fn is_state_replicable(&self) -> bool {
        self.0.is_state_replicable()
    }

    fn is_step_short(&self, state: &ProgramState) -> Result<bool, LearnError> {
        Ok(self.0.is_step_short(state.downcast_ref()?))
    }

    fn load_for_loop(&self, checkpoint: &[u8]) -> Result<ProgramState, LearnError> {
        let mut state = decode::<A::State>("state", checkpoint)?;
        self.0.begin_loop(&mut state);
        Ok(ProgramState(Box::new(state)))
    }

    fn remove_expired_blobs(&self, checkpoint: &[u8]) -> Result<(), LearnError> {
        self.0.remove_expired_blobs(checkpoint)
    }

    fn step_input(&self, state: &ProgramState) -> Result<Vec<u8>, LearnError> {
        Ok(encode(&self.0.step_input(state.downcast_ref()?)))
    }

    fn active_shards(&self, input: &[u8]) -> Result<Option<Vec<u32>>, LearnError> {
        if self.0.merge_strategy() == MergeStrategy::Tree { self.0.active_shards(input) } else { Ok(None) }
    }

    fn broadcast_variable(&self, state: &ProgramState, index: usize) -> Result<Option<Vec<u8>>, LearnError> {
        Ok(self.0.broadcast_variable(state.downcast_ref()?, index).map(|variable| encode(&variable)))
    }

    fn new_broadcast_variables(&self) -> BroadcastVariables {
        BroadcastVariables { values: Box::new(Vec::<A::BroadcastVariable>::new()), len: 0 }
    }

    fn append_broadcast_variable(&self, variables: &mut BroadcastVariables, encoded: &[u8]) -> Result<(), LearnError> {
        let values = variables
            .values
            .downcast_mut::<Vec<A::BroadcastVariable>>()
            .ok_or_else(|| program_mismatch_error("list of broadcast variables"))?;
        values.push(decode("broadcast variable", encoded)?);
        variables.len = values.len();
        Ok(())
    }

    fn open_step<'a>(
        &'a self,
        variables: &'a BroadcastVariables,
        count: usize,
        input: &[u8],
    ) -> Result<Box<dyn ProgramStep + 'a>, LearnError> {
        let (variables, input) = (variables.typed_prefix(count)?, decode("step input", input)?);
        Ok(Box::new(ErasedStep { algorithm: &self.0, broadcast_variables: variables, input }))
    }

    fn new_shard_state(&self) -> ErasedShardState {
        Box::new(A::ShardState::default())
    }

    fn decode_partial(&self, partial: &[u8]) -> Result<ErasedPartial, LearnError> {
        Ok(ErasedPartial::new::<A::Partial>(decode("partial", partial)?))
    }

    fn merge(&self, left: ErasedPartial, right: ErasedPartial) -> Result<ErasedPartial, LearnError> {
        let mut left: A::Partial = left.into_typed()?;
        left.merge(right.into_typed()?);
        Ok(ErasedPartial::new(left))
    }

    fn update(&self, state: &mut ProgramState, total: Option<ErasedPartial>) -> Result<AlgorithmProgress, LearnError> {
        let total = total.map(ErasedPartial::into_typed).transpose()?;
        let state: &mut A::State = state.0.downcast_mut().ok_or_else(|| program_mismatch_error("state"))?;
        self.0.update(state, total)
    }

    fn report(&self, state: &ProgramState) -> Result<Vec<ProgressMetric>, LearnError> {
        Ok(self.0.report(state.downcast_ref()?))
    }

    fn finish(&self, state: ProgramState) -> Result<Value, LearnError> {
        let state = state.0.downcast::<A::State>().map_err(|_| program_mismatch_error("state"))?;
        let output = self.0.finish(*state)?;
        serde_json::to_value(output).map_err(|e| LearnError::Data(format!("cannot serialize the result: {e}")))
    }
}

/// Returns the encoded broadcast variables of a state, starting at `first_index`.
pub fn broadcast_variables_from(
    program: &dyn DistributedProgram,
    state: &ProgramState,
    first_index: usize,
) -> Result<Vec<Vec<u8>>, LearnError> {
    let mut out = Vec::new();
    while let Some(variable) = program.broadcast_variable(state, first_index + out.len())? {
        out.push(variable);
    }
    Ok(out)
}

/// Appends the state's new broadcast variables to `variables`, and returns their total number.
pub fn sync_broadcast_variables(
    program: &dyn DistributedProgram,
    state: &ProgramState,
    variables: &mut BroadcastVariables,
) -> Result<usize, LearnError> {
    for encoded in broadcast_variables_from(program, state, variables.len())? {
        program.append_broadcast_variable(variables, &encoded)?;
    }
    Ok(variables.len())
}

/// Calls `action` on the shard, without its columns if the step does not read them.
fn with_required_columns<T>(
    step: &dyn ProgramStep,
    shard: &EncodedShard,
    shard_state: &mut ErasedShardState,
    action: impl FnOnce(&EncodedShard, &mut ErasedShardState) -> T,
) -> T {
    if step.reads_columns(shard_state) {
        return action(shard, shard_state);
    }
    action(&EncodedShard { columns: Vec::new(), ..shard.clone() }, shard_state)
}

/// Computes the total of a step over all shards, using the program's merge strategy.
fn compute_total(
    program: &dyn DistributedProgram,
    step: &dyn ProgramStep,
    shards: &[EncodedShard],
    shard_states: &mut [ErasedShardState],
) -> Result<Option<ErasedPartial>, LearnError> {
    let shards_with_states = shards.iter().zip(shard_states);
    match program.merge_strategy() {
        MergeStrategy::Tree => {
            let leaves = shards_with_states
                .map(|(shard, shard_state)| {
                    with_required_columns(step, shard, shard_state, |shard, state| step.partial(shard, state))
                })
                .collect();
            sheaf_numeric::reduction_tree::reduce(leaves, |a, b| program.merge(a, b))
        }
        MergeStrategy::Sum => {
            let mut total = None;
            for (shard, shard_state) in shards_with_states {
                with_required_columns(step, shard, shard_state, |shard, state| step.accumulate(shard, state, &mut total))?;
            }
            Ok(total)
        }
    }
}

/// Runs a program over shards in a single process, with the same merge order as a cluster. Tests and benchmarks use it,
/// also as a reference.
pub fn run(program: &dyn DistributedProgram, shards: &[EncodedShard]) -> Result<Value, LearnError> {
    let mut state = program.start()?;
    let mut variables = program.new_broadcast_variables();
    let mut shard_states: Vec<ErasedShardState> = shards.iter().map(|_| program.new_shard_state()).collect();
    loop {
        let input = program.step_input(&state)?;
        let count = sync_broadcast_variables(program, &state, &mut variables)?;
        let step = program.open_step(&variables, count, &input)?;
        let total = compute_total(program, &*step, shards, &mut shard_states)?;
        drop(step);
        if program.update(&mut state, total)? == AlgorithmProgress::Done {
            return program.finish(state);
        }
    }
}
