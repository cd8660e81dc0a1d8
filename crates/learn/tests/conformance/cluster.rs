//! An in-process simulated cluster with fault injection.
//!
//! Workers reduce ranges of shards, blocks arrive in any order, caches can be lost, and the coordinator can restart
//! from a serialized checkpoint.

use sheaf_learn::algorithm::{Exchange, LearnError, Progress};
use sheaf_learn::kernels::Level;
use sheaf_learn::program::{Chapters, Local, Partial, Program, State, Step, catch_up, chapters_from};
use sheaf_learn::shard::EncodedShard;
use sheaf_learn::spill::SectionSource;
use sheaf_learn::tree::{Block, Merger};

use super::cases::Case;

/// The worker layout of a run and the faults that are injected into it.
#[derive(Default)]
pub struct Trouble {
    /// The end of each worker's shard range, except the last worker's. Empty for a single worker.
    pub cuts: Vec<usize>,
    /// The SIMD instruction sets, assigned to workers round-robin. If empty, all use the widest.
    pub levels: Vec<Level>,
    /// The seed for the order of arrival, or 0 for sequential order.
    pub shuffle: u64,
    /// Compute every partial twice.
    pub twice: bool,
    /// Drop some per-shard state before each step.
    pub forget: bool,
    /// Save and restore the state of every shard after each step.
    pub spill: bool,
    /// Before each step, rebuild the programs, reload the state from bytes and recreate the broadcast variables.
    pub restart: bool,
    /// Merge partials along the reduction tree even if they could be summed in any order.
    pub merge: bool,
}

/// A linear congruential generator of small random numbers.
struct Draw(u64);

impl Draw {
    fn below(&mut self, below: usize) -> usize {
        self.0 = self.0.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
        (self.0 >> 33) as usize % below
    }

    /// Returns the index of the next of `remaining` items, which is 0 unless the order is shuffled.
    fn next(&mut self, trouble: &Trouble, left: usize) -> usize {
        if trouble.shuffle == 0 { 0 } else { self.below(left) }
    }
}

/// The input that all workers receive for one step.
struct Round<'a> {
    number: usize,
    chapters: &'a Chapters,
    count: usize,
    message: Vec<u8>,
}

/// A simulated cluster, in which workers reduce their shard ranges and the coordinator merges the results.
struct Cluster<'a> {
    shards: &'a [EncodedShard],
    trouble: &'a Trouble,
    programs: Vec<Box<dyn Program>>,
    locals: Vec<Local>,
    draw: Draw,
}

impl<'a> Cluster<'a> {
    fn new(case: &Case, shards: &'a [EncodedShard], trouble: &'a Trouble) -> Self {
        let programs = Self::build(case, trouble);
        let locals = shards.iter().map(|_| programs[0].local()).collect();
        Self { shards, trouble, programs, locals, draw: Draw(trouble.shuffle) }
    }

    fn build(case: &Case, trouble: &Trouble) -> Vec<Box<dyn Program>> {
        let levels = if trouble.levels.is_empty() { vec![Level::detect()] } else { trouble.levels.clone() };
        levels.into_iter().map(|level| case.build_at(level)).collect()
    }

    /// Runs one step on every worker and returns the merged total.
    fn step(&mut self, round: &Round<'_>) -> Option<Partial> {
        let sum = self.programs[0].exchange() == Exchange::Sum && !self.trouble.merge;
        let mut blocks = Vec::new();
        let mut first = 0;
        for (worker, end) in self.trouble.cuts.iter().copied().chain([self.shards.len()]).enumerate() {
            let own = (first..end).collect();
            let worker = worker % self.programs.len();
            blocks.extend(if sum { self.sum(worker, own, round) } else { self.reduce(worker, own, round) });
            first = end;
        }
        let program = self.programs[0].as_ref();
        let mut merger = Merger::new(self.shards.len() as u32);
        let mut total = None;
        while !blocks.is_empty() {
            let at = self.draw.next(self.trouble, blocks.len());
            let (block, partial) = blocks.remove(at);
            if sum {
                total = sheaf_learn::tree::join(total, partial, |a, b| program.merge(a, b)).unwrap();
            } else {
                merger.insert(block, partial, |a, b| program.merge(a, b)).unwrap();
            }
        }
        if sum { total } else { merger.total().expect("all shards have been merged") }
    }

    /// Reduces a worker's shards to blocks of the reduction tree.
    fn reduce(&mut self, worker: usize, mut own: Vec<usize>, round: &Round<'_>) -> Vec<(Block, Option<Partial>)> {
        let program = self.programs[worker].as_ref();
        let opened = program.open(round.chapters, round.count, &round.message).unwrap();
        let mut merger = Merger::new(self.shards.len() as u32);
        while !own.is_empty() {
            let i = own.remove(self.draw.next(self.trouble, own.len()));
            if self.trouble.forget && (i + round.number).is_multiple_of(3) {
                self.locals[i] = program.local();
            }
            let partial = opened.partial(&self.shards[i], &mut self.locals[i]);
            if self.trouble.twice {
                assert_eq!(opened.partial(&self.shards[i], &mut self.locals[i]), partial, "the recomputed partial differs");
                ask_lean(opened.as_ref(), &self.shards[i], &mut self.locals[i], partial.as_ref());
            }
            if self.trouble.spill {
                save_and_restore(opened.as_ref(), &mut self.locals[i]);
            }
            merger.insert(Block { level: 0, index: i as u32 }, partial, |a, b| program.merge(a, b)).unwrap();
        }
        merger.into_blocks()
    }

    /// Adds each of a worker's shards to one of two accumulators at random, and returns them as placeholder blocks.
    fn sum(&mut self, worker: usize, mut own: Vec<usize>, round: &Round<'_>) -> Vec<(Block, Option<Partial>)> {
        let program = self.programs[worker].as_ref();
        let opened = program.open(round.chapters, round.count, &round.message).unwrap();
        let mut totals = [None, None];
        while !own.is_empty() {
            let i = own.remove(self.draw.next(self.trouble, own.len()));
            if self.trouble.forget && (i + round.number).is_multiple_of(3) {
                self.locals[i] = program.local();
            }
            let total = &mut totals[self.draw.below(2)];
            opened.accumulate(&self.shards[i], &mut self.locals[i], total).unwrap();
            if self.trouble.spill {
                save_and_restore(opened.as_ref(), &mut self.locals[i]);
            }
        }
        let any = Block { level: 0, index: 0 };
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
fn save_and_restore(step: &dyn Step, local: &mut Local) {
    let save = |local: &Local| Some(SavedSections(step.save_local(local)?.iter().map(|s| s.bytes.to_vec()).collect()));
    let Some(mut saved) = save(local) else { return };
    let restored = step.load_local(&mut saved).unwrap();
    assert!(save(&restored) == Some(saved), "the restored state differs");
    assert_eq!(step.reads_columns(&restored), step.reads_columns(local));
    *local = restored;
}

/// If the step reports that it does not read the columns, asserts that it computes the same partial without them.
fn ask_lean(step: &dyn Step, shard: &EncodedShard, local: &mut Local, expected: Option<&Partial>) {
    if !step.reads_columns(local) {
        let lean = EncodedShard { columns: Vec::new(), ..shard.clone() };
        assert_eq!(step.partial(&lean, local).as_ref(), expected, "the partial differs without the columns");
    }
}

/// Runs a case on the simulated cluster and returns the result as JSON.
pub fn run_cluster(case: &Case, shards: &[EncodedShard], trouble: &Trouble) -> String {
    let mut cluster = Cluster::new(case, shards, trouble);
    let mut state = cluster.programs[0].start().unwrap();
    let mut chapters = cluster.programs[0].chapters();
    for number in 0.. {
        if trouble.restart {
            let bytes = cluster.programs[0].save(&state).unwrap();
            cluster.programs = Cluster::build(case, trouble);
            state = cluster.programs[0].load(&bytes).unwrap();
            chapters = cluster.programs[0].chapters();
        }
        let program = cluster.programs[0].as_ref();
        let message = program.message(&state).unwrap();
        let count = catch_up(program, &state, &mut chapters).unwrap();
        let total = cluster.step(&Round { number, chapters: &chapters, count, message });
        if cluster.programs[0].update(&mut state, total).unwrap() == Progress::Done {
            return cluster.programs[0].finish(state).unwrap().to_string();
        }
    }
    unreachable!("the loop returns when the program is done")
}

/// A finished run, with the serialized state before each step.
pub struct Recorded {
    pub states: Vec<Vec<u8>>,
    pub chapters: Vec<Vec<u8>>,
    pub locals: Vec<Local>,
    pub result: String,
}

pub fn record(case: &Case, shards: &[EncodedShard]) -> Recorded {
    let trouble = Trouble::default();
    let mut cluster = Cluster::new(case, shards, &trouble);
    let mut state = cluster.programs[0].start().unwrap();
    let (mut states, mut chapters, mut decoded) = (Vec::new(), Vec::new(), cluster.programs[0].chapters());
    loop {
        let program = cluster.programs[0].as_ref();
        states.push(program.save(&state).unwrap());
        chapters.extend(chapters_from(program, &state, chapters.len()).unwrap());
        let count = catch_up(program, &state, &mut decoded).unwrap();
        let round = Round { number: 0, chapters: &decoded, count, message: program.message(&state).unwrap() };
        let total = cluster.step(&round);
        if cluster.programs[0].update(&mut state, total).unwrap() == Progress::Done {
            let result = cluster.programs[0].finish(state).unwrap().to_string();
            return Recorded { states, chapters, locals: cluster.locals, result };
        }
    }
}

/// Resumes from a checkpoint as a restarted coordinator would. The workers' per-shard state is newer than the
/// checkpoint.
pub fn go_on(case: &Case, shards: &[EncodedShard], from: &[u8], recorded: &Recorded, locals: Vec<Local>) -> (String, Vec<Local>) {
    let trouble = Trouble::default();
    let mut cluster = Cluster { locals, ..Cluster::new(case, shards, &trouble) };
    let mut state: State = cluster.programs[0].load(from).unwrap();
    // The workers already have all broadcast variables.
    let mut decoded = cluster.programs[0].chapters();
    recorded.chapters.iter().for_each(|chapter| cluster.programs[0].append(&mut decoded, chapter).unwrap());
    loop {
        let program = cluster.programs[0].as_ref();
        let own = chapters_from(program, &state, 0).unwrap();
        assert_eq!(own, recorded.chapters[..own.len()], "{case}: the broadcast variables changed");
        let round = Round { number: 0, chapters: &decoded, count: own.len(), message: program.message(&state).unwrap() };
        let total = cluster.step(&round);
        if cluster.programs[0].update(&mut state, total).unwrap() == Progress::Done {
            return (cluster.programs[0].finish(state).unwrap().to_string(), cluster.locals);
        }
    }
}
