//! Shared scan: runs several programs (type-erased distributed algorithms) in the same passes over the shards, each on
//! its own columns. These programs are the members of the scan.
//!
//! It takes as many steps as the longest member needs, and finished members are skipped. The result is a list of the
//! results that the members would give on their own.

use std::any::Any;
use std::ops::Range;

use serde_json::Value;
use sheaf_errors::LearnError;

use super::{DistributedProgram, ProgramStep};
use crate::algorithm::{AlgorithmProgress, MergeStrategy, ProgressMetric};
use crate::erased::{BroadcastVariables, ErasedPartial, ErasedShardState, ProgramState, program_mismatch_error};
use crate::shard::EncodedShard;
use crate::wire::{decode, encode};

/// A member program and the range of columns that it reads.
pub struct ScanMember {
    program: Box<dyn DistributedProgram>,
    columns: Range<usize>,
    /// Always empty, because a shared scan does not support broadcast variables.
    broadcast_variables: BroadcastVariables,
}

impl ScanMember {
    /// Creates a member whose program was built for the schema of `columns`.
    pub fn new(program: Box<dyn DistributedProgram>, columns: Range<usize>) -> Self {
        Self { broadcast_variables: program.new_broadcast_variables(), program, columns }
    }
}

/// The program that runs its members in the same passes.
pub struct SharedScan(pub Vec<ScanMember>);

/// The state of each program, and whether it has finished.
type MemberStates = Vec<(ProgramState, bool)>;
/// The partial of each program, if it has one.
type MemberPartials = Vec<Option<ErasedPartial>>;

/// Wraps the partial results of the members in one [`ErasedPartial`].
fn combine_partials(partials: MemberPartials) -> ErasedPartial {
    const TYPE_INVARIANT: &str = "the value was created with this type";
    let encode = |value: &dyn Any| {
        let partials = value.downcast_ref::<MemberPartials>().expect(TYPE_INVARIANT);
        encode(&partials.iter().map(|partial| partial.as_ref().map(ErasedPartial::encode)).collect::<Vec<_>>())
    };
    let prepare_to_send = |value: &mut dyn Any| {
        let partials = value.downcast_mut::<MemberPartials>().expect(TYPE_INVARIANT);
        partials.iter_mut().flatten().for_each(|partial| (partial.prepare_to_send)(partial.value.as_mut()));
    };
    ErasedPartial { value: Box::new(partials), encode, prepare_to_send }
}

impl DistributedProgram for SharedScan {
    fn start(&self) -> Result<ProgramState, LearnError> {
        let states: MemberStates =
            self.0.iter().map(|member| Ok((member.program.start()?, false))).collect::<Result<_, LearnError>>()?;
        Ok(ProgramState(Box::new(states)))
    }

    fn save(&self, state: &ProgramState) -> Result<Vec<u8>, LearnError> {
        let states = self.0.iter().zip(state.downcast_ref::<MemberStates>()?);
        let saved: Vec<(Vec<u8>, bool)> =
            states.map(|(member, (state, done))| Ok((member.program.save(state)?, *done))).collect::<Result<_, LearnError>>()?;
        Ok(encode(&saved))
    }

    fn load(&self, checkpoint: &[u8]) -> Result<ProgramState, LearnError> {
        let saved: Vec<(Vec<u8>, bool)> = decode("state", checkpoint)?;
        let states = self.0.iter().zip(saved);
        let states: MemberStates =
            states.map(|(member, (state, done))| Ok((member.program.load(&state)?, done))).collect::<Result<_, LearnError>>()?;
        Ok(ProgramState(Box::new(states)))
    }

    fn merge_strategy(&self) -> MergeStrategy {
        // Partials that can be merged in any order can also be merged along the tree.
        let all_are_sums = self.0.iter().all(|member| member.program.merge_strategy() == MergeStrategy::Sum);
        if all_are_sums { MergeStrategy::Sum } else { MergeStrategy::Tree }
    }

    fn step_input(&self, state: &ProgramState) -> Result<Vec<u8>, LearnError> {
        let states = self.0.iter().zip(state.downcast_ref::<MemberStates>()?);
        let member_input = |(member, (state, done)): (&ScanMember, &(ProgramState, bool))| match done {
            true => Ok(None),
            false => member.program.step_input(state).map(Some),
        };
        Ok(encode(&states.map(member_input).collect::<Result<Vec<Option<Vec<u8>>>, LearnError>>()?))
    }

    fn broadcast_variable(&self, _: &ProgramState, _: usize) -> Result<Option<Vec<u8>>, LearnError> {
        Ok(None)
    }

    fn new_broadcast_variables(&self) -> BroadcastVariables {
        BroadcastVariables { values: Box::new(Vec::<()>::new()), len: 0 }
    }

    fn append_broadcast_variable(&self, _: &mut BroadcastVariables, _: &[u8]) -> Result<(), LearnError> {
        Err(program_mismatch_error("broadcast variable"))
    }

    fn open_step<'a>(
        &'a self,
        _: &'a BroadcastVariables,
        _: usize,
        input: &[u8],
    ) -> Result<Box<dyn ProgramStep + 'a>, LearnError> {
        let member_inputs: Vec<Option<Vec<u8>>> = decode("step input", input)?;
        let open = |(member, input): (&'a ScanMember, Option<Vec<u8>>)| {
            let step = input.map(|input| member.program.open_step(&member.broadcast_variables, 0, &input)).transpose()?;
            Ok(step.map(|step| (member, step)))
        };
        Ok(Box::new(SharedScanStep(self.0.iter().zip(member_inputs).map(open).collect::<Result<_, LearnError>>()?)))
    }

    fn new_shard_state(&self) -> ErasedShardState {
        Box::new(self.0.iter().map(|member| member.program.new_shard_state()).collect::<Vec<ErasedShardState>>())
    }

    fn decode_partial(&self, partial: &[u8]) -> Result<ErasedPartial, LearnError> {
        let partials: Vec<Option<Vec<u8>>> = decode("partial", partial)?;
        let decode_member = |(member, partial): (&ScanMember, Option<Vec<u8>>)| {
            partial.map(|bytes| member.program.decode_partial(&bytes)).transpose()
        };
        Ok(combine_partials(self.0.iter().zip(partials).map(decode_member).collect::<Result<_, LearnError>>()?))
    }

    fn merge(&self, left: ErasedPartial, right: ErasedPartial) -> Result<ErasedPartial, LearnError> {
        let pairs = left.into_typed::<MemberPartials>()?.into_iter().zip(right.into_typed::<MemberPartials>()?);
        let merge = |(member, pair): (&ScanMember, (Option<ErasedPartial>, Option<ErasedPartial>))| match pair {
            (Some(left), Some(right)) => member.program.merge(left, right).map(Some),
            (left, right) => Ok(left.or(right)),
        };
        Ok(combine_partials(self.0.iter().zip(pairs).map(merge).collect::<Result<_, LearnError>>()?))
    }

    fn update(&self, state: &mut ProgramState, total: Option<ErasedPartial>) -> Result<AlgorithmProgress, LearnError> {
        let totals = match total {
            Some(total) => total.into_typed::<MemberPartials>()?,
            None => self.0.iter().map(|_| None).collect(),
        };
        let states: &mut MemberStates = state.0.downcast_mut().ok_or_else(|| program_mismatch_error("state"))?;
        for ((member, (state, done)), total) in self.0.iter().zip(states.iter_mut()).zip(totals) {
            *done = *done || member.program.update(state, total)? == AlgorithmProgress::Done;
        }
        Ok(if states.iter().all(|(_, done)| *done) { AlgorithmProgress::Done } else { AlgorithmProgress::Continue })
    }

    fn report(&self, _: &ProgramState) -> Result<Vec<ProgressMetric>, LearnError> {
        Ok(Vec::new())
    }

    fn finish(&self, state: ProgramState) -> Result<Value, LearnError> {
        let states = *state.0.downcast::<MemberStates>().map_err(|_| program_mismatch_error("state"))?;
        self.0.iter().zip(states).map(|(member, (state, _))| member.program.finish(state)).collect()
    }
}

/// One step of the programs that have not finished.
struct SharedScanStep<'a>(Vec<Option<(&'a ScanMember, Box<dyn ProgramStep + 'a>)>>);

impl SharedScanStep<'_> {
    /// Calls `action` for each active program, with that program's index, columns and shard state.
    fn map_members<T>(
        &self,
        shard: &EncodedShard,
        shard_state: &mut ErasedShardState,
        mut action: impl FnMut(usize, &dyn ProgramStep, &EncodedShard, &mut ErasedShardState) -> T,
    ) -> Vec<Option<T>> {
        // Reset a shard state that belongs to a different program.
        if shard_state.downcast_ref::<Vec<ErasedShardState>>().is_none_or(|member_states| member_states.len() != self.0.len()) {
            *shard_state = Box::new(self.0.iter().map(|_| Box::new(()) as ErasedShardState).collect::<Vec<ErasedShardState>>());
        }
        let member_states = shard_state.downcast_mut::<Vec<ErasedShardState>>().expect("replaced above");
        let mut out = Vec::with_capacity(self.0.len());
        for (index, (step, shard_state)) in self.0.iter().zip(member_states).enumerate() {
            out.push(step.as_ref().map(|(member, step)| {
                let columns = shard.columns.get(member.columns.clone()).unwrap_or_default().to_vec();
                let without_columns = EncodedShard { columns: Vec::new(), ..shard.clone() };
                action(index, step.as_ref(), &EncodedShard { columns, ..without_columns }, shard_state)
            }));
        }
        out
    }
}

impl ProgramStep for SharedScanStep<'_> {
    fn partial(&self, shard: &EncodedShard, shard_state: &mut ErasedShardState) -> Option<ErasedPartial> {
        let partials = self.map_members(shard, shard_state, |_, step, shard, shard_state| step.partial(shard, shard_state));
        let partials: MemberPartials = partials.into_iter().map(Option::flatten).collect();
        partials.iter().any(Option::is_some).then(|| combine_partials(partials))
    }

    fn accumulate(
        &self,
        shard: &EncodedShard,
        shard_state: &mut ErasedShardState,
        total: &mut Option<ErasedPartial>,
    ) -> Result<(), LearnError> {
        let mut totals = match total.take() {
            Some(total) => total.into_typed::<MemberPartials>()?,
            None => self.0.iter().map(|_| None).collect(),
        };
        let results = self.map_members(shard, shard_state, |index, step, shard, shard_state| {
            step.accumulate(shard, shard_state, &mut totals[index])
        });
        results.into_iter().flatten().collect::<Result<(), LearnError>>()?;
        *total = totals.iter().any(Option::is_some).then(|| combine_partials(totals));
        Ok(())
    }

    fn reads_columns(&self, _: &ErasedShardState) -> bool {
        true
    }

    fn shard_state_bytes(&self, _: &ErasedShardState) -> usize {
        0
    }

    fn estimate_total_bytes(&self) -> usize {
        self.0.iter().flatten().map(|(_, step)| step.estimate_total_bytes()).sum()
    }
}
