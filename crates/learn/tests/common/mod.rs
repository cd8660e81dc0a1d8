//! Shared test helpers: a portable random number generator, construction of shards from rows, and a simulated
//! multi-worker run in which partial results arrive in any order.

#![expect(clippy::unwrap_used, reason = "tests")]

use std::ops::Range;

use serde_json::Value;
use sheaf_learn::model::Model;
use sheaf_learn::registry;
use sheaf_learn_core::algorithm::AlgorithmProgress;
use sheaf_learn_core::program::{DistributedProgram, ErasedShardState, ProgramSpec, sync_broadcast_variables};
use sheaf_learn_core::shard::{DataSplit, EncodedColumn, EncodedFeature, EncodedSchema, EncodedShard, FeatureKind, SharedSlice};
use sheaf_learn_trees::model::TreeModel;
use sheaf_numeric::reduction_tree::{ReductionBlock, ReductionTreeMerger, covering_blocks};

/// Knuth's MMIX linear congruential generator, as used in the reference scripts: x ← 6364136223846793005·x +
/// 1442695040888963407 mod 2⁶⁴. Each output is the upper 32 bits.
pub struct MmixRng(pub u64);

impl MmixRng {
    pub fn next(&mut self) -> u32 {
        self.0 = self.0.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
        (self.0 >> 32) as u32
    }

    pub fn below(&mut self, n: u32) -> u32 {
        self.next() % n
    }
}

/// Trains a learner on the shards. Returns the model, validated against the schema, and the full result.
pub fn fit(name: &str, params: Value, schema: &EncodedSchema, shards: &[EncodedShard]) -> (Model, Value) {
    let spec = ProgramSpec { name: name.into(), params, schema: schema.clone() };
    let result = sheaf_learn_core::program::run(registry::build(&spec).unwrap().as_ref(), shards).unwrap();
    let model: Model = serde_json::from_value(result["model"].clone()).unwrap();
    model.check(schema).unwrap();
    (model, result)
}

/// Like [`fit`], for a learner that produces a tree model.
pub fn fit_trees(name: &str, params: Value, schema: &EncodedSchema, shards: &[EncodedShard]) -> (TreeModel, Value) {
    match fit(name, params, schema, shards) {
        (Model::Trees(model), result) => (model, result),
        (other, _) => panic!("{other:?}"),
    }
}

/// A test dataset before it is divided into shards. Its rows are not yet grouped by data split.
#[derive(Clone, Default)]
pub struct TestDataset {
    pub segments: Vec<DataSplit>,
    pub columns: Vec<EncodedColumn>,
    pub target: Option<Vec<f64>>,
    pub weight: Option<Vec<f64>>,
    pub row_ids: Option<Vec<u128>>,
}

fn pick<T: Clone>(values: &[T], rows: &[usize]) -> SharedSlice<T> {
    rows.iter().map(|r| values[*r].clone()).collect()
}

fn pick_column(column: &EncodedColumn, rows: &[usize]) -> EncodedColumn {
    match column {
        EncodedColumn::F32(v) => EncodedColumn::F32(rows.iter().map(|row| v[*row]).collect()),
        EncodedColumn::F64(v) => EncodedColumn::F64(pick(v, rows)),
        EncodedColumn::Code(v) => EncodedColumn::Code(pick(v, rows)),
        EncodedColumn::Bytes { codes, values } => EncodedColumn::Bytes { codes: pick(codes, rows), values: values.clone() },
        EncodedColumn::Sparse { .. } | EncodedColumn::Packed { .. } => panic!("tests of statistics have no sparse columns"),
    }
}

impl TestDataset {
    /// Builds one shard from a range of rows, grouped by data split in stable order.
    pub fn shard(&self, index: usize, range: Range<usize>) -> EncodedShard {
        let rows_of_split = |segment: DataSplit| range.clone().filter(move |r| self.segments[*r] == segment);
        let order: Vec<usize> = DataSplit::ALL.into_iter().flat_map(rows_of_split).collect();
        let mut bounds = [0; 4];
        for (i, segment) in DataSplit::ALL.into_iter().enumerate() {
            bounds[i + 1] = bounds[i] + rows_of_split(segment).count();
        }
        EncodedShard {
            index: index as u32,
            rows: order.len(),
            bounds,
            columns: self.columns.iter().map(|c| pick_column(c, &order)).collect(),
            target: self.target.as_ref().map(|v| pick(v, &order)),
            weight: self.weight.as_ref().map(|v| pick(v, &order)),
            offset: None,
            query: None,
            row_ids: self.row_ids.as_ref().map(|v| pick(v, &order)),
        }
    }

    /// Divides the dataset into shards of `size` rows.
    pub fn shards(&self, size: usize) -> Vec<EncodedShard> {
        let starts = (0..self.segments.len()).step_by(size).enumerate();
        starts.map(|(i, start)| self.shard(i, start..(start + size).min(self.segments.len()))).collect()
    }
}

/// Returns a schema of numeric columns with the given names.
pub fn schema(names: &[&str]) -> EncodedSchema {
    let kind = FeatureKind::Numeric { shift: 0.0, scale: 1.0 };
    let features = names.iter().map(|n| EncodedFeature { name: (*n).to_owned(), kind: kind.clone() }).collect();
    EncodedSchema { features, classes: Vec::new() }
}

pub fn program(name: &str, params: Value, names: &[&str]) -> Box<dyn DistributedProgram> {
    registry::build(&ProgramSpec { name: name.to_owned(), params, schema: schema(names) }).unwrap()
}

/// Runs a program on one worker in shard order.
pub fn run(program: &dyn DistributedProgram, shards: &[EncodedShard]) -> Value {
    sheaf_learn_core::program::run(program, shards).unwrap()
}

/// Runs a program on simulated workers, each of which holds the shards between two of the `cuts`.
///
/// Each worker reduces its range to blocks of the reduction tree, which arrive in a random order determined by `seed`.
/// Every partial is computed twice, and per-shard state is occasionally dropped.
pub fn run_as_workers(program: &dyn DistributedProgram, shards: &[EncodedShard], cuts: &[usize], seed: u64) -> Value {
    let mut random = MmixRng(seed);
    let count = shards.len() as u32;
    let mut state = program.start().unwrap();
    let mut chapters = program.new_broadcast_variables();
    let mut locals: Vec<ErasedShardState> = shards.iter().map(|_| program.new_shard_state()).collect();
    loop {
        let message = program.step_input(&state).unwrap();
        let broadcast_count = sync_broadcast_variables(program, &state, &mut chapters).unwrap();
        let step = program.open_step(&chapters, broadcast_count, &message).unwrap();
        let mut blocks = Vec::new();
        for pair in cuts.windows(2) {
            let mut merger = ReductionTreeMerger::new(count);
            let mut order: Vec<usize> = (pair[0]..pair[1]).collect();
            shuffle(&mut order, &mut random);
            for i in order {
                if random.below(3) == 0 {
                    locals[i] = program.new_shard_state();
                }
                let partial = step.partial(&shards[i], &mut locals[i]);
                assert_eq!(partial, step.partial(&shards[i], &mut locals[i]), "a partial changed when it was recomputed");
                merger.insert(ReductionBlock { level: 0, index: i as u32 }, partial, |a, b| program.merge(a, b)).unwrap();
            }
            let sent = merger.into_blocks();
            assert_eq!(sent.len(), covering_blocks(pair[0] as u32..pair[1] as u32, count).len());
            blocks.extend(sent);
        }
        shuffle(&mut blocks, &mut random);
        let mut merger = ReductionTreeMerger::new(count);
        for (block, value) in blocks {
            merger.insert(block, value, |a, b| program.merge(a, b)).unwrap();
        }
        let total = merger.total().expect("all shards have been merged");
        drop(step);
        if program.update(&mut state, total).unwrap() == AlgorithmProgress::Done {
            return program.finish(state).unwrap();
        }
    }
}

pub fn shuffle<T>(items: &mut [T], random: &mut MmixRng) {
    for i in (1..items.len()).rev() {
        items.swap(i, random.below(i as u32 + 1) as usize);
    }
}

/// Asserts that runs on 1, 2, 3, 5 and 8 workers are bit-for-bit identical to a sequential run, and returns the result.
pub fn assert_independent_of_workers(program: &dyn DistributedProgram, shards: &[EncodedShard]) -> Value {
    let expected = run(program, shards);
    for workers in [1, 2, 3, 5, 8] {
        let cuts: Vec<usize> = (0..=workers).map(|w| shards.len() * w / workers).collect();
        let found = run_as_workers(program, shards, &cuts, 17 + workers as u64);
        assert_eq!(found.to_string(), expected.to_string(), "{workers} workers");
    }
    expected
}
