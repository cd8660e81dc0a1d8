//! An in-process simulated cluster with fault injection.
//!
//! Workers reduce ranges of shards, blocks arrive in any order, caches can be lost, and the coordinator can restart
//! from a serialized checkpoint.

use std::sync::atomic::{AtomicUsize, Ordering};

use sheaf_errors::LearnError;
use sheaf_learn_core::algorithm::{AlgorithmProgress, MergeStrategy};
use sheaf_learn_core::program::{
    BroadcastVariables, DistributedProgram, ErasedPartial, ErasedShardState, ProgramState, ProgramStep, broadcast_variables_from,
    sync_broadcast_variables,
};
use sheaf_learn_core::shard::EncodedShard;
use sheaf_learn_core::spill::SectionSource;
use sheaf_numeric::reduction_tree::{ReductionBlock, ReductionTreeMerger};
use sheaf_numeric::simd::SimdLevel;

use super::cases::ConformanceCase;

/// The worker layout of a run and the faults that are injected into it.
#[derive(Default)]
pub struct FaultInjection {
    /// The end of each worker's shard range, except the last worker's. Empty for a single worker.
    pub cuts: Vec<usize>,
    /// The SIMD instruction sets, assigned to workers round-robin. If empty, all use the widest.
    pub levels: Vec<SimdLevel>,
    /// The seed for the order of arrival, or 0 for sequential order.
    pub shuffle: u64,
    /// Compute every partial twice.
    pub recompute: bool,
    /// Drop some per-shard state before each step.
    pub drop_caches: bool,
    /// Save and restore the state of every shard after each step.
    pub spill: bool,
    /// Counts the states that `spill` has saved and restored.
    pub spilled_states: AtomicUsize,
    /// Before each step, rebuild the programs, reload the state from bytes and recreate the broadcast variables.
    pub restart: bool,
    /// Merge partials along the reduction tree even if they could be summed in any order.
    pub merge: bool,
}

/// A linear congruential generator of small random numbers.
struct OrderRng(u64);

impl OrderRng {
    fn below(&mut self, below: usize) -> usize {
        self.0 = self.0.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
        (self.0 >> 33) as usize % below
    }

    /// Returns the index of the next of `remaining` items, which is 0 unless the order is shuffled.
    fn next(&mut self, faults: &FaultInjection, remaining: usize) -> usize {
        if faults.shuffle == 0 { 0 } else { self.below(remaining) }
    }
}

/// The input that all workers receive for one step.
struct StepInput<'a> {
    number: usize,
    chapters: &'a BroadcastVariables,
    count: usize,
    message: Vec<u8>,
}

/// A simulated cluster, in which workers reduce their shard ranges and the coordinator merges the results.
struct Cluster<'a> {
    shards: &'a [EncodedShard],
    faults: &'a FaultInjection,
    programs: Vec<Box<dyn DistributedProgram>>,
    locals: Vec<ErasedShardState>,
    rng: OrderRng,
}

impl<'a> Cluster<'a> {
    fn new(case: &ConformanceCase, shards: &'a [EncodedShard], faults: &'a FaultInjection) -> Self {
        let programs = Self::build(case, faults);
        let locals = shards.iter().map(|_| programs[0].new_shard_state()).collect();
        Self { shards, faults, programs, locals, rng: OrderRng(faults.shuffle) }
    }

    fn build(case: &ConformanceCase, faults: &FaultInjection) -> Vec<Box<dyn DistributedProgram>> {
        let levels = if faults.levels.is_empty() { vec![SimdLevel::detect()] } else { faults.levels.clone() };
        levels.into_iter().map(|level| case.build_at(level)).collect()
    }

    /// Runs one step on every worker and returns the merged total.
    fn step(&mut self, round: &StepInput<'_>) -> Option<ErasedPartial> {
        let sum = self.programs[0].merge_strategy() == MergeStrategy::Sum && !self.faults.merge;
        let mut blocks = Vec::new();
        let mut first = 0;
        for (worker, end) in self.faults.cuts.iter().copied().chain([self.shards.len()]).enumerate() {
            let assigned = (first..end).collect();
            let worker = worker % self.programs.len();
            blocks.extend(if sum { self.sum(worker, assigned, round) } else { self.reduce(worker, assigned, round) });
            first = end;
        }
        let program = self.programs[0].as_ref();
        let mut merger = ReductionTreeMerger::new(self.shards.len() as u32);
        let mut total = None;
        while !blocks.is_empty() {
            let at = self.rng.next(self.faults, blocks.len());
            let (block, partial) = blocks.remove(at);
            if sum {
                total = sheaf_numeric::reduction_tree::merge_optional(total, partial, |a, b| program.merge(a, b)).unwrap();
            } else {
                merger.insert(block, partial, |a, b| program.merge(a, b)).unwrap();
            }
        }
        if sum { total } else { merger.total().expect("all shards have been merged") }
    }

    /// Reduces a worker's shards to blocks of the reduction tree.
    fn reduce(
        &mut self,
        worker: usize,
        mut assigned: Vec<usize>,
        round: &StepInput<'_>,
    ) -> Vec<(ReductionBlock, Option<ErasedPartial>)> {
        let program = self.programs[worker].as_ref();
        let opened = program.open_step(round.chapters, round.count, &round.message).unwrap();
        let mut merger = ReductionTreeMerger::new(self.shards.len() as u32);
        while !assigned.is_empty() {
            let i = assigned.remove(self.rng.next(self.faults, assigned.len()));
            if self.faults.drop_caches && (i + round.number).is_multiple_of(3) {
                self.locals[i] = program.new_shard_state();
            }
            let partial = opened.partial(&self.shards[i], &mut self.locals[i]);
            if self.faults.recompute {
                assert_eq!(opened.partial(&self.shards[i], &mut self.locals[i]), partial, "the recomputed partial differs");
                assert_same_without_columns(opened.as_ref(), &self.shards[i], &mut self.locals[i], partial.as_ref());
            }
            if self.faults.spill {
                save_and_restore(opened.as_ref(), &mut self.locals[i], &self.faults.spilled_states);
            }
            merger.insert(ReductionBlock { level: 0, index: i as u32 }, partial, |a, b| program.merge(a, b)).unwrap();
        }
        merger.into_blocks()
    }

    /// Adds each of a worker's shards to one of two accumulators at random, and returns them as placeholder blocks.
    fn sum(
        &mut self,
        worker: usize,
        mut assigned: Vec<usize>,
        round: &StepInput<'_>,
    ) -> Vec<(ReductionBlock, Option<ErasedPartial>)> {
        let program = self.programs[worker].as_ref();
        let opened = program.open_step(round.chapters, round.count, &round.message).unwrap();
        let mut totals = [None, None];
        while !assigned.is_empty() {
            let i = assigned.remove(self.rng.next(self.faults, assigned.len()));
            if self.faults.drop_caches && (i + round.number).is_multiple_of(3) {
                self.locals[i] = program.new_shard_state();
            }
            let total = &mut totals[self.rng.below(2)];
            opened.accumulate(&self.shards[i], &mut self.locals[i], total).unwrap();
            if self.faults.spill {
                save_and_restore(opened.as_ref(), &mut self.locals[i], &self.faults.spilled_states);
            }
        }
        let any = ReductionBlock { level: 0, index: 0 };
        totals.into_iter().map(|total| (any, total)).collect()
    }
}

/// Spilled sections in memory.
#[derive(PartialEq)]
struct SavedSections(Vec<Vec<u8>>);

impl SectionSource for SavedSections {
    fn lengths(&self) -> Vec<usize> {
        self.0.iter().map(Vec::len).collect()
    }

    fn read(&mut self, section: usize, out: &mut [u8]) -> Result<(), LearnError> {
        out.copy_from_slice(&self.0[section]);
        Ok(())
    }
}

/// Replaces per-shard state with its saved and restored copy, if the algorithm can spill it.
fn save_and_restore(step: &dyn ProgramStep, local: &mut ErasedShardState, count: &AtomicUsize) {
    let save =
        |local: &ErasedShardState| Some(SavedSections(step.save_shard_state(local)?.iter().map(|s| s.bytes.to_vec()).collect()));
    let Some(mut saved) = save(local) else { return };
    let restored = step.load_shard_state(&mut saved).unwrap();
    assert!(save(&restored) == Some(saved), "the restored state differs");
    assert_eq!(step.reads_columns(&restored), step.reads_columns(local));
    *local = restored;
    count.fetch_add(1, Ordering::Relaxed);
}

/// If the step reports that it does not read the columns, asserts that it computes the same partial without them.
fn assert_same_without_columns(
    step: &dyn ProgramStep,
    shard: &EncodedShard,
    local: &mut ErasedShardState,
    expected: Option<&ErasedPartial>,
) {
    if !step.reads_columns(local) {
        let lean = EncodedShard { columns: Vec::new(), ..shard.clone() };
        assert_eq!(step.partial(&lean, local).as_ref(), expected, "the partial differs without the columns");
    }
}

/// Runs a case on the simulated cluster and returns the result as JSON.
pub fn run_cluster(case: &ConformanceCase, shards: &[EncodedShard], faults: &FaultInjection) -> String {
    let mut cluster = Cluster::new(case, shards, faults);
    let mut state = cluster.programs[0].start().unwrap();
    let mut chapters = cluster.programs[0].new_broadcast_variables();
    for number in 0.. {
        if faults.restart {
            let bytes = cluster.programs[0].save(&state).unwrap();
            cluster.programs = Cluster::build(case, faults);
            state = cluster.programs[0].load(&bytes).unwrap();
            chapters = cluster.programs[0].new_broadcast_variables();
        }
        let program = cluster.programs[0].as_ref();
        let message = program.step_input(&state).unwrap();
        let count = sync_broadcast_variables(program, &state, &mut chapters).unwrap();
        let total = cluster.step(&StepInput { number, chapters: &chapters, count, message });
        if cluster.programs[0].update(&mut state, total).unwrap() == AlgorithmProgress::Done {
            return cluster.programs[0].finish(state).unwrap().to_string();
        }
    }
    unreachable!("the loop returns when the program is done")
}

/// A finished run, with the serialized state before each step.
pub struct RecordedRun {
    pub states: Vec<Vec<u8>>,
    pub chapters: Vec<Vec<u8>>,
    pub locals: Vec<ErasedShardState>,
    pub result: String,
}

pub fn record(case: &ConformanceCase, shards: &[EncodedShard]) -> RecordedRun {
    let faults = FaultInjection::default();
    let mut cluster = Cluster::new(case, shards, &faults);
    let mut state = cluster.programs[0].start().unwrap();
    let (mut states, mut chapters, mut decoded) = (Vec::new(), Vec::new(), cluster.programs[0].new_broadcast_variables());
    loop {
        let program = cluster.programs[0].as_ref();
        states.push(program.save(&state).unwrap());
        chapters.extend(broadcast_variables_from(program, &state, chapters.len()).unwrap());
        let count = sync_broadcast_variables(program, &state, &mut decoded).unwrap();
        let round = StepInput { number: 0, chapters: &decoded, count, message: program.step_input(&state).unwrap() };
        let total = cluster.step(&round);
        if cluster.programs[0].update(&mut state, total).unwrap() == AlgorithmProgress::Done {
            let result = cluster.programs[0].finish(state).unwrap().to_string();
            return RecordedRun { states, chapters, locals: cluster.locals, result };
        }
    }
}

/// Resumes from a checkpoint as a restarted coordinator would. The workers' per-shard state is newer than the
/// checkpoint.
pub fn resume_from(
    case: &ConformanceCase,
    shards: &[EncodedShard],
    from: &[u8],
    recorded: &RecordedRun,
    locals: Vec<ErasedShardState>,
) -> (String, Vec<ErasedShardState>) {
    let faults = FaultInjection::default();
    let mut cluster = Cluster { locals, ..Cluster::new(case, shards, &faults) };
    let mut state: ProgramState = cluster.programs[0].load(from).unwrap();
    // The workers already have all broadcast variables.
    let mut decoded = cluster.programs[0].new_broadcast_variables();
    recorded.chapters.iter().for_each(|chapter| cluster.programs[0].append_broadcast_variable(&mut decoded, chapter).unwrap());
    loop {
        let program = cluster.programs[0].as_ref();
        let restored = broadcast_variables_from(program, &state, 0).unwrap();
        assert_eq!(restored, recorded.chapters[..restored.len()], "{case}: the broadcast variables changed");
        let round =
            StepInput { number: 0, chapters: &decoded, count: restored.len(), message: program.step_input(&state).unwrap() };
        let total = cluster.step(&round);
        if cluster.programs[0].update(&mut state, total).unwrap() == AlgorithmProgress::Done {
            return (cluster.programs[0].finish(state).unwrap().to_string(), cluster.locals);
        }
    }
}
