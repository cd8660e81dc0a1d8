//! The workloads of simulated jobs: small regression problems that the real learners solve, with the fault-free result
//! of each.
//!
//! The generated values differ so much in magnitude that a different summation order changes the low bits.

use std::sync::{Arc, OnceLock};

use serde_json::{Value, json};
use sheaf_errors::LearnError;
use sheaf_learn::registry;
use sheaf_learn_core::algorithm::AlgorithmProgress;
use sheaf_learn_core::program::{DistributedProgram, ProgramSpec};
use sheaf_learn_core::shard::{EncodedColumn, EncodedFeature, EncodedSchema, EncodedShard, FeatureKind};
use sheaf_numeric::reduction_tree::{ReductionBlock, ReductionTreeMerger, reduce};

use super::rng::{FNV_OFFSET_BASIS, SeededRng, fnv};

const FEATURES: usize = 3;

/// The specification of a stage. Each variant holds the index of a problem.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum SimStageSpec {
    /// One-off tasks, one per load unit (row group).
    Count(usize),
    /// A single task on one worker.
    Write(usize),
    /// Trains a learner over the shards.
    Train(usize),
    /// Computes statistics over the shards.
    Profile(usize),
}

/// A distributed algorithm and the record of its fault-free run.
pub(super) struct BaselineRun {
    pub program: Box<dyn DistributedProgram>,
    /// The digest of each step's input.
    pub step_input_digests: Vec<u64>,
    /// The result as a JSON string, which preserves floats exactly.
    pub result: String,
}

/// A dataset, with the baselines for training and profiling on it.
pub(super) struct TrainingProblem {
    pub shards: Vec<EncodedShard>,
    /// The first shard of each load unit.
    pub boundaries: Vec<u32>,
    pub train: BaselineRun,
    pub profile: BaselineRun,
}

/// Returns all problems. Their baselines are computed on first use.
pub(super) fn problems() -> &'static [TrainingProblem] {
    static PROBLEMS: OnceLock<Vec<TrainingProblem>> = OnceLock::new();
    PROBLEMS.get_or_init(|| {
        let specs = [
            ProblemSpec { learner: "linear_regression", solver: "lbfgs", shards: 12, shards_per_unit: 1 },
            ProblemSpec { learner: "logistic_regression", solver: "lbfgs", shards: 21, shards_per_unit: 3 },
            ProblemSpec { learner: "logistic_regression", solver: "newton", shards: 33, shards_per_unit: 1 },
            ProblemSpec { learner: "linear_regression", solver: "lbfgs", shards: 1, shards_per_unit: 1 },
            ProblemSpec { learner: "linear_regression", solver: "lbfgs", shards: 40, shards_per_unit: 5 },
            ProblemSpec { learner: "logistic_regression", solver: "lbfgs", shards: 7, shards_per_unit: 1 },
        ];
        specs.iter().enumerate().map(|(number, spec)| spec.build(number as u64)).collect()
    })
}

/// Returns the problem with the given index.
pub(super) fn problem(number: usize) -> &'static TrainingProblem {
    &problems()[number % problems().len()]
}

struct ProblemSpec {
    learner: &'static str,
    solver: &'static str,
    shards: u32,
    shards_per_unit: u32,
}

impl ProblemSpec {
    fn build(&self, number: u64) -> TrainingProblem {
        let mut rng = SeededRng::new(number, "data");
        let shards: Vec<EncodedShard> = (0..self.shards).map(|index| self.shard(index, &mut rng)).collect();
        let params = json!({"solver": self.solver, "l2": 0.0001, "max_iterations": 14});
        TrainingProblem {
            boundaries: (0..self.shards).step_by(self.shards_per_unit as usize).collect(),
            train: compute_baseline(self.learner, params, self.schema(), &shards),
            profile: compute_baseline("moments", json!({}), self.schema(), &shards),
            shards,
        }
    }

    fn is_binary(&self) -> bool {
        self.learner == "logistic_regression"
    }

    fn schema(&self) -> EncodedSchema {
        let feature = |i| EncodedFeature { name: format!("x{i}"), kind: FeatureKind::Numeric { shift: 0.0, scale: 1.0 } };
        let classes = if self.is_binary() { vec!["no".to_owned(), "yes".to_owned()] } else { Vec::new() };
        EncodedSchema { features: (0..FEATURES).map(feature).collect(), classes }
    }

    /// Generates a shard with a few rows. Every fifth shard is empty.
    fn shard(&self, index: u32, rng: &mut SeededRng) -> EncodedShard {
        let rows = if index % 5 == 3 { 0 } else { rng.between(3, 9) as usize };
        let mut columns = vec![Vec::new(); FEATURES];
        let mut target = Vec::with_capacity(rows);
        for _ in 0..rows {
            let x: Vec<f64> = (0..FEATURES).map(|i| rng.signed() * [1.0, 1e3, 1e-3][i]).collect();
            let y = x[0] + x[1] * 1e-3 - x[2] * 5e2 + rng.signed();
            target.push(if self.is_binary() { f64::from(u8::from(y > 0.0)) } else { y });
            columns.iter_mut().zip(x).for_each(|(column, value)| column.push(value));
        }
        EncodedShard {
            index,
            rows,
            bounds: [0, rows, rows, rows],
            columns: columns.into_iter().map(|column| EncodedColumn::F64(column.into())).collect(),
            target: Some(target.into()),
            ..EncodedShard::default()
        }
    }
}

/// Computes a baseline in one process, merging the shards along the fixed reduction tree.
fn compute_baseline(name: &str, params: Value, schema: EncodedSchema, shards: &[EncodedShard]) -> BaselineRun {
    let spec = ProgramSpec { name: name.to_owned(), params, schema };
    let program = registry::build(&spec).expect("the algorithm should be in the registry");
    let (messages, result) = run_sequentially(program.as_ref(), shards).expect("training on the generated data should succeed");
    BaselineRun { program, step_input_digests: messages, result: result.to_string() }
}

fn run_sequentially(program: &dyn DistributedProgram, shards: &[EncodedShard]) -> Result<(Vec<u64>, Value), LearnError> {
    let (mut state, mut messages) = (program.start()?, Vec::new());
    loop {
        let message = program.step_input(&state)?;
        messages.push(fnv(FNV_OFFSET_BASIS, &message));
        let chapters = program.new_broadcast_variables();
        let step = program.open_step(&chapters, 0, &message)?;
        let leaves = shards.iter().map(|shard| step.partial(shard, &mut program.new_shard_state())).collect();
        let total = reduce(leaves, |a, b| program.merge(a, b))?;
        drop(step);
        if program.update(&mut state, total)? == AlgorithmProgress::Done {
            return Ok((messages, program.finish(state)?));
        }
    }
}

impl SimStageSpec {
    pub fn problem(self) -> &'static TrainingProblem {
        let (SimStageSpec::Count(number)
        | SimStageSpec::Write(number)
        | SimStageSpec::Train(number)
        | SimStageSpec::Profile(number)) = self;
        problem(number)
    }

    pub fn baseline(self) -> Option<&'static BaselineRun> {
        match self {
            SimStageSpec::Train(_) => Some(&self.problem().train),
            SimStageSpec::Profile(_) => Some(&self.problem().profile),
            SimStageSpec::Count(_) | SimStageSpec::Write(_) => None,
        }
    }

    pub fn program(self) -> Option<&'static dyn DistributedProgram> {
        self.baseline().map(|solved| solved.program.as_ref())
    }

    /// Returns the key under which workers cache the stage's encoded shards, or `None` if it reads no shards.
    pub fn cache_key(self) -> Option<usize> {
        match self {
            SimStageSpec::Train(number) | SimStageSpec::Profile(number) => Some(number),
            SimStageSpec::Count(_) | SimStageSpec::Write(_) => None,
        }
    }

    /// Returns the number of shards or tasks, which are the leaves of the reduction tree.
    pub fn leaf_count(self) -> u32 {
        match self {
            SimStageSpec::Count(_) => self.problem().boundaries.len() as u32,
            SimStageSpec::Write(_) => 1,
            SimStageSpec::Train(_) | SimStageSpec::Profile(_) => self.problem().shards.len() as u32,
        }
    }

    /// Returns the output of one task of [`SimStageSpec::Count`] or [`SimStageSpec::Write`].
    pub fn output(self, task: u32) -> Vec<u8> {
        task.to_le_bytes().to_vec()
    }

    /// Merges the partials of two sibling nodes of the reduction tree.
    pub fn merge(self, left: Vec<u8>, right: Vec<u8>) -> Result<Vec<u8>, LearnError> {
        match self.program() {
            Some(program) => Ok(program.merge(program.decode_partial(&left)?, program.decode_partial(&right)?)?.encode()),
            None => Ok([left, right].concat()),
        }
    }

    /// Runs at most `max_steps` steps over all shards from a serialized state, as the members of a step loop do.
    pub fn run_steps(self, state: &[u8], max_steps: u64) -> Result<LoopOutput, LearnError> {
        let program = self.program().ok_or_else(|| LearnError::Data("a stage of one-off tasks has no loops".into()))?;
        let mut state = program.load(state)?;
        let (mut steps, mut progress) = (0, AlgorithmProgress::Continue);
        while steps < max_steps && progress == AlgorithmProgress::Continue {
            let mut blocks = self.compute_blocks(std::slice::from_ref(&(0..self.leaf_count())), &program.step_input(&state)?)?;
            let total = blocks.pop().and_then(|(_, total)| total).map(|bytes| program.decode_partial(&bytes)).transpose()?;
            progress = program.update(&mut state, total)?;
            steps += 1;
        }
        Ok(LoopOutput { state: Arc::new(program.save(&state)?), steps, progress })
    }

    /// Computes the partials of these shards and merges them into complete, aligned blocks, as a worker does.
    pub fn compute_blocks(
        self,
        ranges: &[std::ops::Range<u32>],
        message: &[u8],
    ) -> Result<Vec<(ReductionBlock, BlockPayload)>, LearnError> {
        let program = self.program();
        // None of these learners uses broadcast variables.
        let chapters = program.map(|program| program.new_broadcast_variables());
        let step =
            program.zip(chapters.as_ref()).map(|(program, chapters)| program.open_step(chapters, 0, message)).transpose()?;
        let mut blocks = Vec::new();
        for range in ranges {
            let mut merger = ReductionTreeMerger::new(self.leaf_count());
            for index in range.clone() {
                let value = match (&step, program) {
                    (Some(step), Some(program)) => {
                        step.partial(&self.problem().shards[index as usize], &mut program.new_shard_state()).map(|p| p.encode())
                    }
                    _ => Some(self.output(index)),
                };
                merger.insert(ReductionBlock { level: 0, index }, value, |a, b| self.merge(a, b))?;
            }
            blocks.extend(merger.into_blocks().into_iter().map(|(block, value)| (block, value.map(Arc::new))));
        }
        Ok(blocks)
    }
}

/// The result of a step loop.
#[derive(Debug, Clone)]
pub(super) struct LoopOutput {
    pub state: Arc<Vec<u8>>,
    pub steps: u64,
    pub progress: AlgorithmProgress,
}

/// The bytes of a block, or `None` if its shards are empty.
pub(super) type BlockPayload = Option<Arc<Vec<u8>>>;

/// Returns the digest of a block's bytes.
pub(super) fn digest(value: &BlockPayload) -> u64 {
    value.as_ref().map_or(0, |bytes| fnv(FNV_OFFSET_BASIS, bytes))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn learners_take_many_steps() {
        let steps: Vec<usize> = problems().iter().map(|problem| problem.train.step_input_digests.len()).collect();
        assert!(steps.iter().filter(|steps| **steps >= 10).count() >= 4, "{steps:?}");
    }

    #[test]
    fn summation_order_changes_the_result() {
        let solved = &problem(0).train;
        let message = solved.program.step_input(&solved.program.start().unwrap()).unwrap();
        let chapters = solved.program.new_broadcast_variables();
        let step = solved.program.open_step(&chapters, 0, &message).unwrap();
        let partials = || problem(0).shards.iter().filter_map(|shard| step.partial(shard, &mut solved.program.new_shard_state()));
        let merge = |a, b| solved.program.merge(a, b).unwrap();
        assert_ne!(partials().reduce(merge), partials().rev().reduce(merge));
    }

    #[test]
    fn any_split_into_ranges_gives_the_same_total() {
        let work = SimStageSpec::Train(0);
        let solved = &problem(0).train;
        let message = solved.program.step_input(&solved.program.start().unwrap()).unwrap();
        let unsplit = work.compute_blocks(std::slice::from_ref(&(0..12)), &message).unwrap();
        let mut merger = ReductionTreeMerger::new(12);
        for range in [7..12, 0..2, 2..7] {
            for (block, value) in work.compute_blocks(&[range], &message).unwrap() {
                merger.insert(block, value, |a, b| work.merge(a.to_vec(), b.to_vec()).map(Arc::new)).unwrap();
            }
        }
        assert_eq!(merger.total(), Some(unsplit[0].1.clone()));
    }
}
