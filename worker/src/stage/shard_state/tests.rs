//! Trains boosted trees through [`ShardStates`] under memory budgets, and checks the model and the I/O counters.

#![expect(clippy::unwrap_used, reason = "tests")]

use std::ops::Range;
use std::path::{Path, PathBuf};

use serde_json::{Value, json};
use sheaf_cluster_runtime::memory::MemoryBudget;
use sheaf_learn::registry;
use sheaf_learn_core::algorithm::AlgorithmProgress;
use sheaf_learn_core::program::{ProgramSpec, run, sync_broadcast_variables};
use sheaf_learn_core::shard::{EncodedColumn, EncodedFeature, EncodedSchema, EncodedShard, FeatureKind};

use super::*;

const SHARDS: usize = 8;
const ROWS: usize = 500;
const FEATURES: usize = 32;
const TREES: usize = 2;
/// Resident bytes per row: two layouts of bins, a score, two forms of the gradient and a row number.
const ROW_BYTES: usize = 2 * FEATURES + 8 + 8 + 8 + 2;
/// A budget that holds the state of three shards.
const THREE_SHARDS: usize = ROWS * ROW_BYTES * 9 / 2;

fn create_shards() -> Vec<EncodedShard> {
    let create = |index: usize| {
        let value = |row: usize, feature: usize| ((index * ROWS + row) * (2 * feature + 7) % 101) as f32;
        let column = |feature| EncodedColumn::F32((0..ROWS).map(|row| value(row, feature)).collect::<Vec<_>>().into());
        let target: Vec<f64> = (0..ROWS).map(|row| f64::from(value(row, 0) * value(row, 1) + value(row, 5))).collect();
        EncodedShard {
            index: index as u32,
            rows: ROWS,
            bounds: [0, ROWS, ROWS, ROWS],
            columns: (0..FEATURES).map(column).collect(),
            target: Some(target.into()),
            weight: None,
            offset: None,
            query: None,
            row_ids: None,
        }
    };
    (0..SHARDS).map(create).collect()
}

fn create_program() -> Box<dyn DistributedProgram> {
    let feature = |j| EncodedFeature { name: format!("x{j}"), kind: FeatureKind::Numeric { shift: 0.0, scale: 1.0 } };
    let schema = EncodedSchema { features: (0..FEATURES).map(feature).collect(), classes: Vec::new() };
    let params = json!({"objective": "squared_error", "trees": TREES, "growth": "depth_wise", "max_depth": 4});
    registry::build(&ProgramSpec { name: "gradient_boosting".into(), params, schema }).unwrap()
}

/// The counters of one step.
#[derive(Debug)]
struct StepCounts {
    /// Shards that were binned.
    binned: usize,
    /// Shards whose state was read from disk.
    restored: usize,
    written: usize,
    discards: usize,
}

/// Trains a model and checks it against a run without a budget. `before_step` gets the number of the step and the spill
/// directory, and returns the shards that are assigned to this worker. The state of the others is kept outside the
/// budget.
fn train(budget: usize, mut before_step: impl FnMut(usize, &Path) -> Range<usize>) -> Vec<StepCounts> {
    let (shards, program, folder) = (create_shards(), create_program(), tempfile::tempdir().unwrap());
    let (cache, metrics) = (ShardCache::new(MemoryBudget::new(budget as u64), folder.path()), WorkerMetrics::new());
    let (states, mut state, mut broadcasts) =
        (ShardStates::default(), program.start().unwrap(), program.new_broadcast_variables());
    let mut steps = Vec::new();
    let model: Value = loop {
        let count = sync_broadcast_variables(program.as_ref(), &state, &mut broadcasts).unwrap();
        let step = program.open_step(&broadcasts, count, &program.step_input(&state).unwrap()).unwrap();
        let context =
            StateContext { program: program.as_ref(), step: step.as_ref(), column_keys: &[], cache: &cache, metrics: &metrics };
        // The steps before the first broadcast only compute the bin edges.
        let assigned = if count == 0 { 0..SHARDS } else { before_step(steps.len(), folder.path()) };
        let (mut total, mut binned, mut restored, before) = (None, 0, 0, metrics.state_counts());
        for (index, shard) in shards.iter().enumerate() {
            if !assigned.contains(&index) {
                step.accumulate(shard, &mut program.new_shard_state(), &mut total).unwrap();
                continue;
            }
            let read = metrics.state_counts()[1];
            let add = |local: &mut ErasedShardState| {
                binned += usize::from(step.reads_columns(local));
                Ok(step.accumulate(shard, local, &mut total)?)
            };
            states.update(&context, shard.index, add).unwrap();
            restored += usize::from(metrics.state_counts()[1] > read);
            assert!(cache.budget().used() <= budget as u64);
        }
        let added = |counter: usize| (metrics.state_counts()[counter] - before[counter]) as usize;
        if count > 0 {
            steps.push(StepCounts { binned, restored, written: added(0), discards: added(2) });
        }
        if program.update(&mut state, total).unwrap() == AlgorithmProgress::Done {
            break program.finish(state).unwrap();
        }
    };
    assert_eq!(model, run(program.as_ref(), &shards).unwrap());
    assert!(steps.len() >= 10, "the tests need more steps: {steps:?}");
    states.clear();
    assert_eq!((cache.sizes(), list_files(folder.path())), ((0, 0), Vec::new()));
    steps
}

fn list_files(folder: &Path) -> Vec<PathBuf> {
    std::fs::read_dir(folder).into_iter().flatten().map(|entry| entry.unwrap().path()).collect()
}

fn sum(steps: &[StepCounts], counter: impl Fn(&StepCounts) -> usize) -> usize {
    steps.iter().map(counter).sum()
}

#[test]
fn state_that_fits_is_not_spilled() {
    let steps = train(1 << 30, |_, _| 0..SHARDS);
    assert_eq!((sum(&steps, |s| s.binned), sum(&steps, |s| s.written + s.restored + s.discards)), (SHARDS, 0));
}

#[test]
fn bins_are_computed_and_written_once() {
    let steps = train(0, |_, _| 0..SHARDS);
    assert_eq!((sum(&steps, |s| s.binned), sum(&steps, |s| s.discards)), (SHARDS, 0));
    assert!(steps[1..].iter().all(|step| step.restored == SHARDS), "{steps:?}");
    let per_row: Vec<usize> = steps.iter().map(|step| step.written / (SHARDS * ROWS)).collect();
    // The first step writes one layout of the bins, the scores and the gradients.
    assert_eq!(per_row[0], FEATURES + 16);
    // Later steps write scores and gradients twice per tree, and otherwise only 16-bit row numbers.
    assert!(per_row[1..].iter().all(|bytes| *bytes <= 16), "{per_row:?}");
    assert!(per_row[1..].iter().filter(|bytes| **bytes > 2).count() <= 2 * TREES, "{per_row:?}");
}

#[test]
fn repeated_scans_do_not_evict_resident_state() {
    let steps = train(THREE_SHARDS, |_, _| 0..SHARDS);
    assert_eq!(sum(&steps, |s| s.binned), SHARDS);
    assert!(steps[1..].iter().all(|step| (1..=SHARDS - 3).contains(&step.restored)), "{steps:?}");
}

#[test]
fn state_of_reassigned_shards_is_evicted_but_not_lost() {
    let steps = train(THREE_SHARDS, |step, _| if (2..8).contains(&step) { SHARDS - 3..SHARDS } else { 0..SHARDS });
    assert!(steps[2].restored > 0 && steps[5..8].iter().all(|step| step.restored == 0), "{steps:?}");
    assert_eq!(sum(&steps, |s| s.binned), SHARDS);
}

#[test]
fn state_is_recomputed_while_the_disk_cannot_be_written() {
    let steps = train(0, |step, folder| {
        match step {
            2 => std::fs::remove_dir_all(folder).unwrap(),
            5 => std::fs::create_dir(folder).unwrap(),
            _ => {}
        }
        0..SHARDS
    });
    assert!(steps[2..5].iter().all(|step| step.discards >= SHARDS && step.binned == SHARDS), "{steps:?}");
    assert_eq!(sum(&steps[6..], |s| s.binned + s.discards), 0, "spilling resumes");
}

#[test]
fn damaged_state_is_recomputed() {
    let steps = train(0, |step, folder| {
        if step == 3 {
            let files = list_files(folder);
            let mut bytes = std::fs::read(&files[0]).unwrap();
            bytes[10] ^= 1;
            std::fs::write(&files[0], &bytes).unwrap();
            std::fs::write(&files[1], &bytes[..100]).unwrap();
        }
        0..SHARDS
    });
    assert_eq!((steps[3].discards, sum(&steps, |s| s.binned)), (2, SHARDS + 2));
}
