//! Batched execution of assessment cases. A case is one evaluation of the metrics: on a model, a slice, a bootstrap
//! replicate or a shuffled feature (see [`AssessmentCase`]).
//!
//! The first step counts the rows and finds the slices. The cases then run in batches, sized to fit in the workers'
//! memory. The cases of a batch are evaluated together in the same steps.

use std::any::Any;

use serde::{Deserialize, Serialize};
use sheaf_errors::LearnError;
use sheaf_learn_core::algorithm::{AlgorithmProgress, DistributedAlgorithm};
use sheaf_learn_core::model_kind::ModelScorer;
use sheaf_learn_core::program::reduce_scatter::{ErasedReduceScatter, ShuffleCapacity};
use sheaf_learn_core::shard::EncodedShard;
use sheaf_learn_statistics::{SortedRuns, merge_runs};
use sheaf_numeric::partial::MergeablePartial;

use super::cases::{AssessmentCase, CaseBuilder, SharedCaseCache};
use super::{AssessmentResult, CaseMetrics, MAX_SLICES, SliceValues};
use crate::metrics::formula::TermTotal;
use crate::metrics::program::MetricsEvaluator;
use crate::metrics::{DEFAULT_PER_PASS, MetricsOutput};

/// The maximum number of cases in a batch, regardless of their size.
const MAX_CASES_PER_BATCH: usize = 256;

/// Runs the evaluation algorithm `A` over all cases, one batch at a time.
pub(super) struct CaseBatchEvaluator<A> {
    /// One evaluator per model.
    pub evaluators: Vec<A>,
    pub cases: CaseBuilder,
    /// True if an evaluation takes a single step and its partial is just a few sums.
    pub is_single_step: bool,
}

/// The coordinator's state. `S` is the state of the evaluation of one case.
#[derive(Serialize, Deserialize)]
pub(super) struct CaseBatchState<S> {
    /// The pending cases with their row counts, in reverse order of execution.
    #[serde(rename = "waiting")]
    pending_cases: Vec<(AssessmentCase, u64)>,
    /// The cases of the current batch. Empty until the rows have been counted.
    #[serde(rename = "wave")]
    pub batch: Vec<RunningCase<S>>,
    #[serde(rename = "found")]
    result: AssessmentResult,
    /// The shuffle capacity of the workers in the next step.
    #[serde(skip)]
    pub capacity: ShuffleCapacity,
}

/// A case of the current batch.
#[derive(Serialize, Deserialize)]
pub(super) struct RunningCase<S> {
    case: AssessmentCase,
    /// The number of scores that workers retain for this case.
    #[serde(rename = "scores")]
    retained_scores: u64,
    /// The totals of the custom metric terms, or `None` before the case's first step.
    #[serde(rename = "terms")]
    term_totals: Option<Vec<TermTotal>>,
    pub state: S,
}

/// The partial result of a step. `P` is the partial result of the evaluation of one case.
#[derive(Serialize, Deserialize)]
pub(super) enum CaseBatchPartial<P> {
    /// The total row count, and the row count of each slice.
    Count(u64, Vec<SortedRuns<SliceValues, u64>>),
    /// For each case, the evaluator's partial and the totals of the custom metric terms.
    Cases(Vec<(Option<P>, Vec<Option<TermTotal>>)>),
    /// A shard did not have the expected columns.
    SchemaMismatch,
}

impl<P: MergeablePartial> MergeablePartial for CaseBatchPartial<P> {
    fn merge(&mut self, right: Self) {
        match (self, right) {
            (CaseBatchPartial::Count(rows, slicings), CaseBatchPartial::Count(right_rows, right_slices)) => {
                *rows += right_rows;
                for (slices, right_slices) in slicings.iter_mut().zip(right_slices) {
                    merge_runs(slices, right_slices);
                    // Keep one slice more than the limit, so that exceeding it can still be detected.
                    slices.truncate(MAX_SLICES + 1);
                }
            }
            (CaseBatchPartial::Cases(left), CaseBatchPartial::Cases(right)) => {
                for (left, right) in left.iter_mut().zip(right) {
                    left.0.merge(right.0);
                    left.1.merge(right.1);
                }
            }
            (left, _) => *left = CaseBatchPartial::SchemaMismatch,
        }
    }
}

/// The rows and evaluator state of one case in one shard.
struct ShardCase<L> {
    case: AssessmentCase,
    rows: EncodedShard,
    totals: Vec<Option<TermTotal>>,
    state: L,
}

/// The state that a worker retains for one shard between steps.
#[derive(Default)]
pub(super) struct CaseBatchShardState<L> {
    cache: SharedCaseCache,
    batch: Vec<ShardCase<L>>,
}

impl<A: DistributedAlgorithm<BroadcastVariable = (), Output = MetricsOutput>> CaseBatchEvaluator<A> {
    /// Queues all cases. Returns an error if a slicing has more than [`MAX_SLICES`] slices.
    fn plan_cases(
        &self,
        state: &mut CaseBatchState<A::State>,
        rows: u64,
        slicings: Vec<SortedRuns<SliceValues, u64>>,
    ) -> Result<(), LearnError> {
        state.pending_cases = self.cases.non_slice_cases().map(|case| (case, rows)).collect();
        for (slicing, slices) in slicings.into_iter().enumerate() {
            if slices.len() > MAX_SLICES {
                let names: Vec<&str> =
                    self.cases.spec.slices[slicing].iter().map(|index| self.cases.column_names[*index].as_str()).collect();
                let names = names.join(",");
                return Err(LearnError::Data(format!(
                    "`{names}` has more than {MAX_SLICES} slices: group its values into fewer categories in `prepare`"
                )));
            }
            state.pending_cases.extend(slices.into_iter().map(|(values, rows)| (AssessmentCase::Slice(slicing, values), rows)));
        }
        state.pending_cases.reverse();
        Ok(())
    }

    /// Returns true if a case is scored and evaluated in one step without retaining anything.
    ///
    /// Such cases share a batch, so that a shard is read from memory once for all models. The first model is excluded,
    /// because other cases reuse its scores.
    fn is_streamed(&self, case: &AssessmentCase) -> bool {
        self.is_single_step && case.model() > 0
    }

    /// Builds the rows of a case and prepares its evaluator state for the step.
    fn prepare_case(
        &self,
        (case, input): &(AssessmentCase, A::StepInput),
        split_rows: &EncodedShard,
        cache: &mut SharedCaseCache,
    ) -> ShardCase<A::ShardState> {
        let ((rows, totals), mut shard_state) = (self.cases.build_case(case, split_rows, cache), A::ShardState::default());
        self.evaluators[case.model()].advance_shard_state(input, &[], &rows, &mut shard_state);
        ShardCase { case: case.clone(), rows, totals, state: shard_state }
    }

    /// Fills the next batch if the current one has ended.
    fn next_batch(&self, state: &mut CaseBatchState<A::State>) -> Result<AlgorithmProgress, LearnError> {
        if !state.batch.is_empty() {
            return Ok(AlgorithmProgress::Continue);
        }
        // All rows of a batch may lie on one worker, for example if the table is sorted by the slice column. Half of
        // that worker's capacity is left for the scores that it retains.
        let mut budget = DEFAULT_PER_PASS.max(state.capacity.rows_per_worker() / 2);
        let outputs = self.cases.outputs.max(1) as u64;
        let retained_scores =
            |(case, rows): &(AssessmentCase, u64)| if self.is_streamed(case) { 0 } else { rows.saturating_mul(outputs) };
        // A batch always takes one case, even if that case alone exceeds the budget.
        while let Some(next) = state
            .pending_cases
            .pop_if(|next| state.batch.is_empty() || (retained_scores(next) <= budget && state.batch.len() < MAX_CASES_PER_BATCH))
        {
            let (scores, (case, _)) = (retained_scores(&next), next);
            budget = budget.saturating_sub(scores);
            let initial_state = self.evaluators[case.model()].start()?;
            state.batch.push(RunningCase { case, retained_scores: scores, term_totals: None, state: initial_state });
        }
        Ok(if state.batch.is_empty() { AlgorithmProgress::Done } else { AlgorithmProgress::Continue })
    }

    /// Returns how many leading cases of the batch take part in the next step. That is all of them, unless the capacity
    /// has shrunk since the batch began. Cases that have begun never share a step with cases that have not.
    pub fn count_active(&self, state: &CaseBatchState<A::State>) -> usize {
        let Some((first, others)) = state.batch.split_first() else { return 0 };
        let mut budget = DEFAULT_PER_PASS.max(state.capacity.rows_per_worker()).saturating_sub(first.retained_scores);
        let can_join_step = |running: &&RunningCase<A::State>| {
            let fits = running.retained_scores <= budget;
            budget = budget.saturating_sub(running.retained_scores);
            fits && running.term_totals.is_some() == first.term_totals.is_some()
        };
        1 + others.iter().take_while(can_join_step).count()
    }

    /// Calls `update` with each active case and its outcome of a step, and records the cases that are done.
    pub fn update_batch<T>(
        &self,
        state: &mut CaseBatchState<A::State>,
        outcomes: Vec<T>,
        update: impl Fn(&A, &mut RunningCase<A::State>, T) -> Result<AlgorithmProgress, LearnError>,
    ) -> Result<AlgorithmProgress, LearnError> {
        let mut outcomes = outcomes.into_iter();
        for mut running in std::mem::take(&mut state.batch) {
            let evaluator = &self.evaluators[running.case.model()];
            match outcomes.next().map(|outcome| update(evaluator, &mut running, outcome)).transpose()? {
                None | Some(AlgorithmProgress::Continue) => state.batch.push(running),
                Some(AlgorithmProgress::Done) => {
                    let output = evaluator.finish(running.state)?;
                    self.record_case(&mut state.result, running.case, output, &running.term_totals.unwrap_or_default());
                }
            }
        }
        self.next_batch(state)
    }

    /// Records the metrics of a finished case, including its custom metrics.
    fn record_case(&self, result: &mut AssessmentResult, case: AssessmentCase, mut output: MetricsOutput, totals: &[TermTotal]) {
        let split = self.cases.spec.split.name();
        let mut case_metrics = CaseMetrics {
            rows: output.rows.remove(split).unwrap_or_default(),
            metrics: output.splits.remove(split).unwrap_or_default(),
            undefined: output.undefined.remove(split).unwrap_or_default(),
        };
        for (name, formula) in &self.cases.spec.custom_metrics.formulas {
            let value = formula.value(totals);
            case_metrics.metrics.insert(name.clone(), value.ok());
            case_metrics.undefined.extend(value.err().map(|reason| (name.clone(), reason.to_owned())));
        }
        match case {
            AssessmentCase::Model(model) => result.models[model] = case_metrics,
            AssessmentCase::Slice(slicing, values) => result.slices[slicing].push((values, case_metrics)),
            AssessmentCase::Replicate(replicate) => result.replicates[replicate as usize] = case_metrics,
            AssessmentCase::Shuffled { feature, repeat } => result.shuffled[feature][repeat as usize] = case_metrics,
        }
    }
}

impl<A: DistributedAlgorithm<BroadcastVariable = (), Output = MetricsOutput>> DistributedAlgorithm for CaseBatchEvaluator<A> {
    type State = CaseBatchState<A::State>;
    /// The active cases with their step inputs. An empty list requests the row counts.
    type StepInput = Vec<(AssessmentCase, A::StepInput)>;
    type BroadcastVariable = ();
    type ShardState = CaseBatchShardState<A::ShardState>;
    type Partial = CaseBatchPartial<A::Partial>;
    type Output = AssessmentResult;

    fn scorers(&self) -> Vec<&dyn ModelScorer> {
        let mut scorers: Vec<&dyn ModelScorer> = self.cases.models.iter().map(AsRef::as_ref).collect();
        scorers.extend(self.evaluators.iter().flat_map(A::scorers));
        scorers
    }

    fn start(&self) -> Result<Self::State, LearnError> {
        let spec = &self.cases.spec;
        let empty_metrics = |count: usize| vec![CaseMetrics::default(); count];
        let result = AssessmentResult {
            models: empty_metrics(self.evaluators.len()),
            slices: vec![Vec::new(); spec.slices.len()],
            replicates: empty_metrics(spec.replicates as usize),
            shuffled: vec![empty_metrics(spec.repeats as usize); spec.shuffled_groups.len()],
        };
        Ok(CaseBatchState { pending_cases: Vec::new(), batch: Vec::new(), result, capacity: ShuffleCapacity::default() })
    }

    fn as_reduce_scatter(&self) -> Option<&dyn ErasedReduceScatter> {
        // Only `MetricsEvaluator` supports reduce-scatter, so the downcast fails for other evaluators.
        self.evaluators.first()?.as_reduce_scatter()?;
        Some((self as &dyn Any).downcast_ref::<CaseBatchEvaluator<MetricsEvaluator>>()?)
    }

    fn step_input(&self, state: &Self::State) -> Self::StepInput {
        let active = state.batch[..self.count_active(state)].iter();
        active.map(|running| (running.case.clone(), self.evaluators[running.case.model()].step_input(&running.state))).collect()
    }

    fn advance_shard_state(
        &self,
        active_cases: &Self::StepInput,
        _: &[()],
        shard: &EncodedShard,
        shard_state: &mut Self::ShardState,
    ) {
        let mut previous = std::mem::take(&mut shard_state.batch);
        previous.retain(|shard_case| active_cases.iter().any(|(case, _)| *case == shard_case.case));
        if shard.range(self.cases.spec.split).is_empty() || !self.cases.matches_schema(shard) {
            return;
        }
        let split_rows = shard.slice_split(self.cases.spec.split);
        for step @ (case, input) in active_cases.iter().filter(|(case, _)| !self.is_streamed(case)) {
            let cached = previous.iter().position(|shard_case| shard_case.case == *case).map(|index| previous.swap_remove(index));
            let mut shard_case = cached.unwrap_or_else(|| self.prepare_case(step, &split_rows, &mut shard_state.cache));
            self.evaluators[case.model()].advance_shard_state(input, &[], &shard_case.rows, &mut shard_case.state);
            shard_state.batch.push(shard_case);
        }
    }

    fn shard_state_bytes(&self, shard_state: &Self::ShardState) -> usize {
        let case_bytes = |shard_case: &ShardCase<A::ShardState>| {
            shard_case.rows.bytes() + self.evaluators[shard_case.case.model()].shard_state_bytes(&shard_case.state)
        };
        shard_state.cache.bytes() + shard_state.batch.iter().map(case_bytes).sum::<usize>()
    }

    fn partial(
        &self,
        active_cases: &Self::StepInput,
        _: &[()],
        shard: &EncodedShard,
        shard_state: &Self::ShardState,
    ) -> Option<Self::Partial> {
        if shard.range(self.cases.spec.split).is_empty() {
            return None;
        }
        if !self.cases.matches_schema(shard) {
            return Some(CaseBatchPartial::SchemaMismatch);
        }
        let rows = shard.slice_split(self.cases.spec.split);
        // The first step has no cases, and only counts the rows of each slice.
        if active_cases.is_empty() {
            let count = |slicing| {
                let slices = self.cases.slices(slicing, &rows).into_iter().take(MAX_SLICES + 1);
                slices.map(|(values, rows)| (values, rows.len() as u64)).collect()
            };
            return Some(CaseBatchPartial::Count(rows.rows as u64, (0..self.cases.spec.slices.len()).map(count).collect()));
        }
        let mut cached = shard_state.batch.iter();
        let case_partial = |step @ (case, input): &(AssessmentCase, A::StepInput)| {
            let streamed = self.is_streamed(case).then(|| self.prepare_case(step, &rows, &mut SharedCaseCache::default()));
            let shard_case = streamed.as_ref().or_else(|| cached.next())?;
            Some((
                self.evaluators[case.model()].partial(input, &[], &shard_case.rows, &shard_case.state),
                shard_case.totals.clone(),
            ))
        };
        Some(
            active_cases
                .iter()
                .map(case_partial)
                .collect::<Option<_>>()
                .map_or(CaseBatchPartial::SchemaMismatch, CaseBatchPartial::Cases),
        )
    }

    fn update(&self, state: &mut Self::State, total: Option<Self::Partial>) -> Result<AlgorithmProgress, LearnError> {
        match total {
            None => Ok(AlgorithmProgress::Done),
            Some(CaseBatchPartial::SchemaMismatch) => {
                Err(LearnError::Data("cannot evaluate the rows: their columns do not match the model".into()))
            }
            Some(CaseBatchPartial::Count(rows, slicings)) => {
                self.plan_cases(state, rows, slicings)?;
                self.next_batch(state)
            }
            Some(CaseBatchPartial::Cases(totals)) => self.update_batch(state, totals, |evaluator, running, (total, terms)| {
                running.term_totals.get_or_insert_with(|| terms.into_iter().flatten().collect());
                evaluator.update(&mut running.state, total)
            }),
        }
    }

    fn finish(&self, mut state: Self::State) -> Result<AssessmentResult, LearnError> {
        state.result.slices.iter_mut().for_each(|slices| slices.sort_by(|a, b| a.0.cmp(&b.0)));
        Ok(state.result)
    }
}
