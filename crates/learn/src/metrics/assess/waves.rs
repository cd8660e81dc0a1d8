//! Batched execution of assessment cases.
//!
//! The first step counts the rows and finds the slices. The cases then run in *waves*: batches that are evaluated
//! together in the same steps, sized to fit in the workers' memory.

use std::any::Any;

use serde::{Deserialize, Serialize};

use super::cases::{AssessmentCase, CaseBuilder, MAX_SLICES, SharedCaseCache};
use super::{AssessmentResult, CaseMetrics, SliceValues};
use crate::algorithm::{AlgorithmProgress, DistributedAlgorithm, LearnError, MergeablePartial};
use crate::metrics::formula::TermTotal;
use crate::metrics::program::MetricsEvaluator;
use crate::metrics::{DEFAULT_PER_PASS, MetricsOutput};
use crate::program::reduce_scatter::{ErasedReduceScatter, ShuffleCapacity};
use crate::shard::EncodedShard;
use crate::statistics::{SortedRuns, merge_runs};

/// The maximum number of cases in a wave, regardless of their size.
const MAX_CASES_PER_WAVE: usize = 256;

/// Runs the evaluation algorithm `A` over all cases, one wave at a time.
pub(super) struct WaveEvaluator<A> {
    /// One evaluator per model.
    pub evaluators: Vec<A>,
    pub cases: CaseBuilder,
    /// True if an evaluation takes a single step and its partial is just a few sums.
    pub is_single_step: bool,
}

#[derive(Serialize, Deserialize)]
pub(super) struct WaveState<S> {
    /// The pending cases with their row counts, in reverse order of execution.
    waiting: Vec<(AssessmentCase, u64)>,
    /// The cases of the current wave. Empty until the rows have been counted.
    pub wave: Vec<RunningCase<S>>,
    found: AssessmentResult,
    /// The shuffle capacity of the workers in the next step.
    #[serde(skip)]
    pub capacity: ShuffleCapacity,
}

/// A case of the current wave.
#[derive(Serialize, Deserialize)]
pub(super) struct RunningCase<S> {
    case: AssessmentCase,
    /// The number of scores that workers retain for this case.
    scores: u64,
    /// The totals of the custom metric terms, or `None` before the case's first step.
    terms: Option<Vec<TermTotal>>,
    pub state: S,
}

#[derive(Serialize, Deserialize)]
pub(super) enum WavePartial<P> {
    /// The total row count, and the row count of each slice.
    Count(u64, Vec<SortedRuns<SliceValues, u64>>),
    /// For each case, the evaluator's partial and the totals of the custom metric terms.
    Wave(Vec<(Option<P>, Vec<Option<TermTotal>>)>),
    /// A shard did not have the expected columns.
    Unfit,
}

impl<P: MergeablePartial> MergeablePartial for WavePartial<P> {
    fn merge(&mut self, right: Self) {
        match (self, right) {
            (WavePartial::Count(rows, slicings), WavePartial::Count(more, others)) => {
                *rows += more;
                for (slices, others) in slicings.iter_mut().zip(others) {
                    merge_runs(slices, others);
                    slices.truncate(MAX_SLICES + 1);
                }
            }
            (WavePartial::Wave(left), WavePartial::Wave(right)) => {
                for (left, right) in left.iter_mut().zip(right) {
                    left.0.merge(right.0);
                    left.1.merge(right.1);
                }
            }
            (left, _) => *left = WavePartial::Unfit,
        }
    }
}

/// The rows and evaluator state of one case in one shard.
struct ShardCase<L> {
    case: AssessmentCase,
    rows: EncodedShard,
    totals: Vec<Option<TermTotal>>,
    local: L,
}

/// The state that a worker retains for one shard between steps.
#[derive(Default)]
pub(super) struct WaveShardState<L> {
    common: SharedCaseCache,
    wave: Vec<ShardCase<L>>,
}

impl<A: DistributedAlgorithm<BroadcastVariable = (), Output = MetricsOutput>> WaveEvaluator<A> {
    fn plan_cases(
        &self,
        state: &mut WaveState<A::State>,
        rows: u64,
        slicings: Vec<SortedRuns<SliceValues, u64>>,
    ) -> Result<(), LearnError> {
        state.waiting = self.cases.non_slice_cases().map(|case| (case, rows)).collect();
        for (slicing, slices) in slicings.into_iter().enumerate() {
            if slices.len() > MAX_SLICES {
                let names: Vec<&str> = self.cases.spec.slices[slicing].iter().map(|at| self.cases.names[*at].as_str()).collect();
                let names = names.join(",");
                return Err(LearnError::Data(format!(
                    "`{names}` has more than {MAX_SLICES} slices: group its values into fewer categories in `prepare`"
                )));
            }
            state.waiting.extend(slices.into_iter().map(|(values, rows)| (AssessmentCase::Slice(slicing, values), rows)));
        }
        state.waiting.reverse();
        Ok(())
    }

    /// Returns true if a case is scored and evaluated in one step without retaining anything.
    ///
    /// Such cases share a wave, so that a shard is read from memory once for all models. The first model is excluded,
    /// because other cases reuse its scores.
    fn is_streamed(&self, case: &AssessmentCase) -> bool {
        self.is_single_step && case.model() > 0
    }

    /// Builds the rows of a case and prepares its evaluator state for the step.
    fn prepare_case(
        &self,
        (case, message): &(AssessmentCase, A::StepInput),
        segment: &EncodedShard,
        cache: &mut SharedCaseCache,
    ) -> ShardCase<A::ShardState> {
        let ((rows, totals), mut local) = (self.cases.build_case(case, segment, cache), A::ShardState::default());
        self.evaluators[case.model()].advance_shard_state(message, &[], &rows, &mut local);
        ShardCase { case: case.clone(), rows, totals, local }
    }

    /// Fills the next wave if the current one has ended.
    fn next_wave(&self, state: &mut WaveState<A::State>) -> Result<AlgorithmProgress, LearnError> {
        if !state.wave.is_empty() {
            return Ok(AlgorithmProgress::Continue);
        }
        // All rows of a wave may lie on one worker, as when the table is sorted by the column of the slices. Half of that
        // worker's capacity is left for the scores that it keeps.
        let mut budget = DEFAULT_PER_PASS.max(state.capacity.rows_per_worker() / 2);
        let outputs = self.cases.outputs.max(1) as u64;
        let retained_scores =
            |(case, rows): &(AssessmentCase, u64)| if self.is_streamed(case) { 0 } else { rows.saturating_mul(outputs) };
        while let Some(next) = state
            .waiting
            .pop_if(|next| state.wave.is_empty() || (retained_scores(next) <= budget && state.wave.len() < MAX_CASES_PER_WAVE))
        {
            let (scores, (case, _)) = (retained_scores(&next), next);
            budget = budget.saturating_sub(scores);
            let start = self.evaluators[case.model()].start()?;
            state.wave.push(RunningCase { case, scores, terms: None, state: start });
        }
        Ok(if state.wave.is_empty() { AlgorithmProgress::Done } else { AlgorithmProgress::Continue })
    }

    /// Returns how many leading cases of the wave take part in the next step. That is all of them, unless the capacity has
    /// shrunk since the wave began. Cases that have begun never share a step with cases that have not.
    pub fn count_active(&self, state: &WaveState<A::State>) -> usize {
        let Some((first, others)) = state.wave.split_first() else { return 0 };
        let mut budget = DEFAULT_PER_PASS.max(state.capacity.rows_per_worker()).saturating_sub(first.scores);
        let joins = |running: &&RunningCase<A::State>| {
            let fits = running.scores <= budget;
            budget = budget.saturating_sub(running.scores);
            fits && running.terms.is_some() == first.terms.is_some()
        };
        1 + others.iter().take_while(joins).count()
    }

    /// Calls `update` with each active case and its outcome of a step, and records the cases that are done.
    pub fn update_wave<T>(
        &self,
        state: &mut WaveState<A::State>,
        outcomes: Vec<T>,
        update: impl Fn(&A, &mut RunningCase<A::State>, T) -> Result<AlgorithmProgress, LearnError>,
    ) -> Result<AlgorithmProgress, LearnError> {
        let mut outcomes = outcomes.into_iter();
        for mut running in std::mem::take(&mut state.wave) {
            let measurement = &self.evaluators[running.case.model()];
            match outcomes.next().map(|outcome| update(measurement, &mut running, outcome)).transpose()? {
                None | Some(AlgorithmProgress::Continue) => state.wave.push(running),
                Some(AlgorithmProgress::Done) => {
                    let output = measurement.finish(running.state)?;
                    self.record_case(&mut state.found, running.case, output, &running.terms.unwrap_or_default());
                }
            }
        }
        self.next_wave(state)
    }

    /// Records the metrics of a finished case, including its custom metrics.
    fn record_case(&self, result: &mut AssessmentResult, case: AssessmentCase, mut output: MetricsOutput, totals: &[TermTotal]) {
        let segment = self.cases.spec.segment.name();
        let mut measured = CaseMetrics {
            rows: output.rows.remove(segment).unwrap_or_default(),
            metrics: output.segments.remove(segment).unwrap_or_default(),
            undefined: output.undefined.remove(segment).unwrap_or_default(),
        };
        for (name, formula) in &self.cases.spec.measures.formulas {
            let value = formula.value(totals);
            measured.metrics.insert(name.clone(), value.ok());
            measured.undefined.extend(value.err().map(|reason| (name.clone(), reason.to_owned())));
        }
        match case {
            AssessmentCase::Model(model) => result.models[model] = measured,
            AssessmentCase::Slice(slicing, values) => result.slices[slicing].push((values, measured)),
            AssessmentCase::Replicate(replicate) => result.replicates[replicate as usize] = measured,
            AssessmentCase::Shuffled { feature, repeat } => result.shuffled[feature][repeat as usize] = measured,
        }
    }
}

impl<A: DistributedAlgorithm<BroadcastVariable = (), Output = MetricsOutput>> DistributedAlgorithm for WaveEvaluator<A> {
    type State = WaveState<A::State>;
    /// The active cases with their step inputs. An empty list requests the row counts.
    type StepInput = Vec<(AssessmentCase, A::StepInput)>;
    type BroadcastVariable = ();
    type ShardState = WaveShardState<A::ShardState>;
    type Partial = WavePartial<A::Partial>;
    type Output = AssessmentResult;

    fn start(&self) -> Result<Self::State, LearnError> {
        let asked = &self.cases.spec;
        let blank = |count: usize| vec![CaseMetrics::default(); count];
        let found = AssessmentResult {
            models: blank(self.evaluators.len()),
            slices: vec![Vec::new(); asked.slices.len()],
            replicates: blank(asked.replicates as usize),
            shuffled: vec![blank(asked.repeats as usize); if asked.repeats > 0 { asked.features } else { 0 }],
        };
        Ok(WaveState { waiting: Vec::new(), wave: Vec::new(), found, capacity: ShuffleCapacity::default() })
    }

    fn as_reduce_scatter(&self) -> Option<&dyn ErasedReduceScatter> {
        self.evaluators.first()?.as_reduce_scatter()?;
        Some((self as &dyn Any).downcast_ref::<WaveEvaluator<MetricsEvaluator>>()?)
    }

    fn step_input(&self, state: &Self::State) -> Self::StepInput {
        let active = state.wave[..self.count_active(state)].iter();
        active.map(|running| (running.case.clone(), self.evaluators[running.case.model()].step_input(&running.state))).collect()
    }

    fn advance_shard_state(&self, wave: &Self::StepInput, _: &[()], shard: &EncodedShard, local: &mut Self::ShardState) {
        let mut previous = std::mem::take(&mut local.wave);
        previous.retain(|shard_case| wave.iter().any(|(case, _)| *case == shard_case.case));
        if shard.range(self.cases.spec.segment).is_empty() || !self.cases.matches_schema(shard) {
            return;
        }
        let segment = shard.slice_split(self.cases.spec.segment);
        for step @ (case, message) in wave.iter().filter(|(case, _)| !self.is_streamed(case)) {
            let cached = previous.iter().position(|shard_case| shard_case.case == *case).map(|at| previous.swap_remove(at));
            let mut shard_case = cached.unwrap_or_else(|| self.prepare_case(step, &segment, &mut local.common));
            self.evaluators[case.model()].advance_shard_state(message, &[], &shard_case.rows, &mut shard_case.local);
            local.wave.push(shard_case);
        }
    }

    fn shard_state_bytes(&self, local: &Self::ShardState) -> usize {
        let case_bytes = |shard_case: &ShardCase<A::ShardState>| {
            shard_case.rows.bytes() + self.evaluators[shard_case.case.model()].shard_state_bytes(&shard_case.local)
        };
        local.common.bytes() + local.wave.iter().map(case_bytes).sum::<usize>()
    }

    fn partial(&self, wave: &Self::StepInput, _: &[()], shard: &EncodedShard, local: &Self::ShardState) -> Option<Self::Partial> {
        if shard.range(self.cases.spec.segment).is_empty() {
            return None;
        }
        if !self.cases.matches_schema(shard) {
            return Some(WavePartial::Unfit);
        }
        let rows = shard.slice_split(self.cases.spec.segment);
        if wave.is_empty() {
            let count = |slicing| {
                let slices = self.cases.slices(slicing, &rows).into_iter().take(MAX_SLICES + 1);
                slices.map(|(values, rows)| (values, rows.len() as u64)).collect()
            };
            return Some(WavePartial::Count(rows.rows as u64, (0..self.cases.spec.slices.len()).map(count).collect()));
        }
        let mut cached = local.wave.iter();
        let case_partial = |step @ (case, message): &(AssessmentCase, A::StepInput)| {
            let streamed = self.is_streamed(case).then(|| self.prepare_case(step, &rows, &mut SharedCaseCache::default()));
            let shard_case = streamed.as_ref().or_else(|| cached.next())?;
            Some((
                self.evaluators[case.model()].partial(message, &[], &shard_case.rows, &shard_case.local),
                shard_case.totals.clone(),
            ))
        };
        Some(wave.iter().map(case_partial).collect::<Option<_>>().map_or(WavePartial::Unfit, WavePartial::Wave))
    }

    fn update(&self, state: &mut Self::State, total: Option<Self::Partial>) -> Result<AlgorithmProgress, LearnError> {
        match total {
            None => Ok(AlgorithmProgress::Done),
            Some(WavePartial::Unfit) => {
                Err(LearnError::Data("cannot evaluate the rows: their columns do not match the model".into()))
            }
            Some(WavePartial::Count(rows, slicings)) => {
                self.plan_cases(state, rows, slicings)?;
                self.next_wave(state)
            }
            Some(WavePartial::Wave(totals)) => self.update_wave(state, totals, |measurement, running, (total, terms)| {
                running.terms.get_or_insert_with(|| terms.into_iter().flatten().collect());
                measurement.update(&mut running.state, total)
            }),
        }
    }

    fn finish(&self, mut state: Self::State) -> Result<AssessmentResult, LearnError> {
        state.found.slices.iter_mut().for_each(|slices| slices.sort_by(|a, b| a.0.cmp(&b.0)));
        Ok(state.found)
    }
}
