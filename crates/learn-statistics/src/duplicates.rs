//! Duplicate detection: the `duplicates` program counts exactly how many rows repeat the row id of an earlier row.
//!
//! The first step counts the rows. Each further step collects the distinct ids of as large a range as fits in memory.
//! Ids are hashes, so the width of a range determines its size. With a reduce-scatter, each worker merges one partition
//! of the range and sends only its counts to the coordinator.

use std::ops::Range;

use serde::{Deserialize, Serialize};
use sheaf_errors::LearnError;
use sheaf_learn_core::algorithm::{AlgorithmProgress, DistributedAlgorithm};
use sheaf_learn_core::program::reduce_scatter::{
    ErasedReduceScatter, ExchangePlan, ExchangeResources, ReduceScatter, ShuffleCapacity, repeat_task,
};
use sheaf_learn_core::program::{DistributedProgram, ErasedAlgorithm, ProgramSpec};
use sheaf_learn_core::shard::EncodedShard;
use sheaf_numeric::partial::MergeablePartial;

use super::{SortedRuns, merge_runs, parse_params, runs_from_sorted};

/// The number of leading bits that define a range of ids.
const PREFIX_BITS: u32 = 32;
/// The number of possible prefixes.
const PREFIX_COUNT: u64 = 1 << PREFIX_BITS;
/// The encoded size of a distinct id.
const BYTES_PER_ID: u64 = 20;

/// The default number of rows in a step that the coordinator merges (the parameter `per_pass`).
pub const DEFAULT_ROWS_PER_STEP: u64 = 1_000_000;

/// The maximum number of duplicated ids that are reported.
const MAX_REPORTED_IDS: usize = 10;

/// The result of `duplicates`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct DuplicatesOutput {
    /// Number of rows.
    pub rows: u64,
    /// The number of distinct row ids.
    pub distinct: u64,
    /// `rows - distinct`.
    pub duplicates: u64,
    /// Up to ten of the smallest duplicated ids, in hexadecimal.
    #[serde(default)]
    #[serde(rename = "repeated")]
    pub duplicated_ids: Vec<String>,
}

#[derive(Debug, Default, Serialize, Deserialize)]
struct State {
    /// `None` before the rows are counted.
    rows: Option<u64>,
    /// The first prefix that is not collected yet.
    next_prefix: u64,
    #[serde(rename = "found")]
    summary: IdSummary,
    /// The shuffle capacity of the workers in the next step.
    #[serde(skip)]
    capacity: ShuffleCapacity,
}

/// The number of distinct ids in a range, and examples of duplicates.
#[derive(Debug, Default, Serialize, Deserialize)]
struct IdSummary {
    distinct: u64,
    /// The smallest ids that several rows have.
    #[serde(rename = "repeated")]
    duplicated_ids: Vec<u128>,
}

#[derive(Debug, Serialize, Deserialize)]
enum DuplicatesStep {
    /// Asks for the number of rows.
    Count,
    /// Asks for the distinct ids with these prefixes.
    Collect(Range<u64>),
}

#[derive(Debug, Serialize, Deserialize)]
enum Partial {
    /// A shard had rows but no ids.
    NoIds,
    Rows(u64),
    Ids(SortedRuns<u128, IsRepeated>),
}

/// True if an id occurred more than once.
#[derive(Debug, Serialize, Deserialize)]
struct IsRepeated(bool);

// Values are added only when two equal ids meet, so any addition marks a duplicate.
impl std::ops::AddAssign for IsRepeated {
    fn add_assign(&mut self, _: Self) {
        self.0 = true;
    }
}

impl MergeablePartial for Partial {
    fn merge(&mut self, right: Self) {
        match (self, right) {
            (Partial::Rows(left), Partial::Rows(right)) => *left += right,
            (Partial::Ids(left), Partial::Ids(right)) => merge_runs(left, right),
            (left, _) => *left = Partial::NoIds,
        }
    }
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields, default)]
struct Params {
    /// The number of rows in a step that the coordinator merges.
    #[serde(rename = "per_pass")]
    rows_per_step: u64,
}

impl Default for Params {
    fn default() -> Self {
        Self { rows_per_step: DEFAULT_ROWS_PER_STEP }
    }
}

struct Duplicates {
    params: Params,
}

fn extract_prefix(id: u128) -> u64 {
    (id >> (u128::BITS - PREFIX_BITS)) as u64
}

fn create_no_ids_error() -> LearnError {
    LearnError::Data("the rows have no row ids: read them with their key".into())
}

fn summarize_ids(total: Option<Partial>) -> Result<IdSummary, LearnError> {
    match total {
        None => Ok(IdSummary::default()),
        Some(Partial::Ids(ids)) => {
            let duplicated_ids =
                ids.iter().filter(|(_, is_repeated)| is_repeated.0).map(|(id, _)| *id).take(MAX_REPORTED_IDS).collect();
            Ok(IdSummary { distinct: ids.len() as u64, duplicated_ids })
        }
        Some(Partial::NoIds | Partial::Rows(_)) => Err(create_no_ids_error()),
    }
}

impl Duplicates {
    /// Returns the prefixes of the next step, or `None` before the rows are counted.
    fn select_prefixes(&self, state: &State) -> Option<Range<u64>> {
        let max_rows = u128::from(state.capacity.rows_per_step(self.params.rows_per_step).max(1));
        // Ids are uniformly distributed, so this many prefixes hold about `max_rows` rows.
        let width = (max_rows << PREFIX_BITS).div_ceil(u128::from(state.rows?.max(1)));
        Some(state.next_prefix..state.next_prefix + width.min(u128::from(PREFIX_COUNT - state.next_prefix)) as u64)
    }

    /// Completes a step with the summaries of its ranges, in ascending order.
    fn apply_summaries(&self, state: &mut State, summaries: impl IntoIterator<Item = IdSummary>) -> AlgorithmProgress {
        for summary in summaries {
            state.summary.distinct += summary.distinct;
            state.summary.duplicated_ids.extend(summary.duplicated_ids);
            state.summary.duplicated_ids.truncate(MAX_REPORTED_IDS);
        }
        state.next_prefix = self.select_prefixes(state).map_or(PREFIX_COUNT, |prefixes| prefixes.end);
        if state.next_prefix == PREFIX_COUNT { AlgorithmProgress::Done } else { AlgorithmProgress::Continue }
    }
}

impl DistributedAlgorithm for Duplicates {
    type State = State;
    type StepInput = DuplicatesStep;
    type BroadcastVariable = ();
    type ShardState = ();
    type Partial = Partial;
    type Output = DuplicatesOutput;

    fn start(&self) -> Result<State, LearnError> {
        Ok(State::default())
    }

    fn as_reduce_scatter(&self) -> Option<&dyn ErasedReduceScatter> {
        Some(self)
    }

    fn step_input(&self, state: &State) -> DuplicatesStep {
        self.select_prefixes(state).map_or(DuplicatesStep::Count, DuplicatesStep::Collect)
    }

    fn partial(&self, step: &DuplicatesStep, _: &[()], shard: &EncodedShard, (): &()) -> Option<Partial> {
        if shard.rows == 0 {
            return None;
        }
        let Some(ids) = &shard.row_ids else { return Some(Partial::NoIds) };
        match step {
            DuplicatesStep::Count => Some(Partial::Rows(ids.len() as u64)),
            DuplicatesStep::Collect(prefixes) => {
                let mut selected_ids: Vec<u128> =
                    ids.iter().copied().filter(|id| prefixes.contains(&extract_prefix(*id))).collect();
                selected_ids.sort_unstable();
                Some(selected_ids).filter(|ids_in_range| !ids_in_range.is_empty()).map(|ids_in_range| {
                    Partial::Ids(runs_from_sorted(ids_in_range.into_iter().map(|id| (id, IsRepeated(false)))))
                })
            }
        }
    }

    fn update(&self, state: &mut State, total: Option<Partial>) -> Result<AlgorithmProgress, LearnError> {
        if let Some(Partial::Rows(rows)) = total {
            state.rows = Some(rows);
            return Ok(AlgorithmProgress::Continue);
        }
        Ok(self.apply_summaries(state, [summarize_ids(total)?]))
    }

    fn finish(&self, state: State) -> Result<DuplicatesOutput, LearnError> {
        let (rows, IdSummary { distinct, duplicated_ids }) = (state.rows.unwrap_or_default(), state.summary);
        let duplicated_ids = duplicated_ids.iter().map(|id| format!("{id:x}")).collect();
        Ok(DuplicatesOutput { rows, distinct, duplicates: rows - distinct, duplicated_ids })
    }
}

impl ReduceScatter for Duplicates {
    /// The first prefix of each partition.
    type Routing = Vec<u64>;
    type Request = ();
    type OwnerCache = ();
    type Reduced = IdSummary;

    fn plan(&self, state: &mut State, resources: ExchangeResources) -> Option<ExchangePlan<Vec<u64>, ()>> {
        state.capacity = resources.shuffle;
        let prefixes = self.select_prefixes(state)?;
        let width = prefixes.end - prefixes.start;
        let rows = ((u128::from(state.rows?) * u128::from(width)) >> PREFIX_BITS) as u64;
        // Decide by the total size of all steps, because workers with little memory take many small steps.
        if resources.shuffle.workers == 0 || state.rows? * BYTES_PER_ID < resources.min_bytes {
            return None;
        }
        let partitions = resources.shuffle.count_partitions(rows);
        let routing = (0..partitions as u64).map(|index| prefixes.start + width * index / partitions as u64).collect();
        Some(ExchangePlan { routing, tasks: repeat_task(partitions, || ()) })
    }

    fn split(&self, starts: &Vec<u64>, partial: Partial) -> Vec<Option<Partial>> {
        let Partial::Ids(mut ids) = partial else { return starts.iter().map(|_| Some(Partial::NoIds)).collect() };
        // Cut the partitions off the end of the sorted ids, last partition first.
        let cut_tail = |start: &u64| {
            let tail = ids.split_off(ids.partition_point(|(id, _)| extract_prefix(*id) < *start));
            ids.shrink_to_fit();
            (!tail.is_empty()).then_some(Partial::Ids(tail))
        };
        let mut pieces: Vec<Option<Partial>> = starts.iter().rev().map(cut_tail).collect();
        pieces.reverse();
        pieces
    }

    fn reduce(&self, (): (), _: &[()], total: Option<Partial>, (): &mut ()) -> Result<IdSummary, LearnError> {
        summarize_ids(total)
    }

    fn gather(&self, state: &mut State, results: Vec<Option<IdSummary>>) -> Result<AlgorithmProgress, LearnError> {
        Ok(self.apply_summaries(state, results.into_iter().flatten()))
    }
}

/// Validates the parameters and builds the `duplicates` program. `per_pass` is the number of rows in a step that the
/// coordinator merges.
pub fn build(spec: &ProgramSpec) -> Result<Box<dyn DistributedProgram>, LearnError> {
    Ok(Box::new(ErasedAlgorithm(Duplicates { params: parse_params(spec)? })))
}
