//! A synthetic distributed algorithm that exercises integer partials, broadcast variables and per-shard state.
//!
//! Each round computes an edge (a threshold) from sums over the rows' keys and broadcasts it. Workers use it to
//! transform their cached keys for the next round.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use sheaf_errors::LearnError;
use sheaf_learn_core::algorithm::{AlgorithmProgress, DistributedAlgorithm, MergeStrategy};
use sheaf_learn_core::program::{DistributedProgram, ErasedAlgorithm};
use sheaf_learn_core::shard::{DataSplit, EncodedShard};
use sheaf_numeric::partial::MergeablePartial;

const ROUNDS: usize = 4;
/// The number of steps per round. The first collects the sum of the keys in each cell, and the second their count.
const STEPS: usize = 2;
const CELLS: usize = 32;

#[derive(Serialize, Deserialize)]
struct State {
    edges: Vec<i64>,
    step: usize,
    sums: Vec<i64>,
    /// The edges computed since the state was loaded, by index. It is not serialized, because it can be derived from
    /// `edges`.
    #[serde(skip)]
    remembered: BTreeMap<usize, i64>,
}

#[derive(Serialize, Deserialize)]
struct Message {
    step: usize,
}

/// Per-shard state: the keys of the rows after applying `edges`.
#[derive(Default)]
struct Keys {
    edges: Vec<i64>,
    keys: Option<Vec<i64>>,
}

#[derive(Serialize, Deserialize)]
struct Cells(Vec<i64>);

impl MergeablePartial for Cells {
    fn merge(&mut self, right: Self) {
        self.0.iter_mut().zip(right.0).for_each(|(a, b)| *a += b);
    }
}

struct IntegerProgram;

fn key(shard: &EncodedShard, row: usize) -> i64 {
    let value = shard.columns.first().and_then(|column| column.number(row)).unwrap_or_default();
    (value * 1_000_000.0) as i64
}

impl DistributedAlgorithm for IntegerProgram {
    type State = State;
    type StepInput = Message;
    type BroadcastVariable = i64;
    type ShardState = Keys;
    type Partial = Cells;
    type Output = Vec<i64>;

    fn merge_strategy(&self) -> MergeStrategy {
        MergeStrategy::Sum
    }

    fn start(&self) -> Result<State, LearnError> {
        Ok(State { edges: Vec::new(), step: 0, sums: Vec::new(), remembered: BTreeMap::new() })
    }

    fn step_input(&self, state: &State) -> Message {
        Message { step: state.step }
    }

    fn broadcast_variable(&self, state: &State, index: usize) -> Option<i64> {
        state.edges.get(index).copied()
    }

    fn advance_shard_state(&self, _: &Message, chapters: &[i64], shard: &EncodedShard, local: &mut Keys) {
        // Discard state that is newer than the step input.
        if local.keys.is_none() || !chapters.starts_with(&local.edges) {
            let rows = shard.range(DataSplit::Train);
            *local = Keys { edges: Vec::new(), keys: Some(rows.map(|row| key(shard, row)).collect()) };
        }
        let Some(keys) = &mut local.keys else { return };
        for edge in &chapters[local.edges.len()..] {
            keys.iter_mut().for_each(|key| *key = if *key <= *edge { *key * 3 + 1 } else { *key / 2 - edge });
            local.edges.push(*edge);
        }
    }

    fn reads_columns(&self, _: &Message, local: &Keys) -> bool {
        // State that is newer than the step input must reread the columns. That cannot be detected here, so any state
        // with edges asks for them.
        local.keys.is_none() || !local.edges.is_empty()
    }

    fn shard_state_bytes(&self, local: &Keys) -> usize {
        local.keys.as_ref().map_or(0, |keys| keys.len() * size_of::<i64>())
    }

    fn partial(&self, message: &Message, _: &[i64], _: &EncodedShard, local: &Keys) -> Option<Cells> {
        let keys = local.keys.as_deref().filter(|keys| !keys.is_empty())?;
        let mut cells = vec![0; CELLS];
        for key in keys {
            let cell = key.rem_euclid(CELLS as i64) as usize;
            cells[cell] += if message.step.is_multiple_of(STEPS) { *key } else { 1 };
        }
        Some(Cells(cells))
    }

    fn update(&self, state: &mut State, total: Option<Cells>) -> Result<AlgorithmProgress, LearnError> {
        let total = total.ok_or_else(|| LearnError::Data("no training rows".into()))?;
        if state.step.is_multiple_of(STEPS) {
            state.sums = total.0;
        } else {
            let mean = |(sum, count): (&i64, &i64)| if *count == 0 { 0 } else { sum / count };
            let edge = state.sums.iter().zip(&total.0).map(mean).sum::<i64>() / CELLS as i64;
            state.remembered.insert(state.edges.len(), edge);
            state.edges.push(edge);
        }
        state.step += 1;
        Ok(if state.edges.len() == ROUNDS { AlgorithmProgress::Done } else { AlgorithmProgress::Continue })
    }

    fn finish(&self, state: State) -> Result<Vec<i64>, LearnError> {
        let consistent = state.remembered.iter().all(|(index, edge)| state.edges.get(*index) == Some(edge));
        if consistent { Ok(state.edges) } else { Err(LearnError::Data("edges changed".into())) }
    }
}

/// Returns the algorithm as a type-erased program.
pub fn program() -> Box<dyn DistributedProgram> {
    Box::new(ErasedAlgorithm(IntegerProgram))
}
