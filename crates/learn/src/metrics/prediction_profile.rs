//! Prediction profiling during evaluation.
//!
//! A prediction profile summarizes the distribution of a model's predictions on a sample of the training rows. This
//! wrapper computes it in the first step of the metrics evaluation, so that the shards are read only once.

use std::any::Any;

use serde::{Deserialize, Serialize};
use sheaf_errors::LearnError;
use sheaf_learn_core::algorithm::{AlgorithmProgress, DistributedAlgorithm};
use sheaf_learn_core::model_kind::ModelScorer;
use sheaf_learn_core::program::reduce_scatter::{ErasedReduceScatter, ExchangeResources, ReduceScatter};
use sheaf_learn_core::program::{DistributedProgram, ErasedAlgorithm};
use sheaf_learn_core::shard::EncodedShard;
use sheaf_learn_core::spill::{SectionReader, StateSection};
use sheaf_learn_statistics::SinglePass;
use sheaf_numeric::partial::MergeablePartial;

use super::MetricsOutput;
use super::program::MetricsEvaluator;
use super::reduce_scatter::{RankPlan, RankRouting};
use crate::prediction_statistics::{PredictionProfiler, SampledPredictions};

/// Combines an evaluation algorithm with the profiling of predictions.
struct WithPredictionProfile<A> {
    evaluator: A,
    profiler: PredictionProfiler,
}

/// Returns the evaluation as a program that also profiles the predictions, if `profiler` is given.
pub(super) fn with_prediction_profile<A>(evaluator: A, profiler: Option<PredictionProfiler>) -> Box<dyn DistributedProgram>
where
    A: DistributedAlgorithm<Output = MetricsOutput>,
{
    match profiler {
        None => Box::new(ErasedAlgorithm(evaluator)),
        Some(profiler) => Box::new(ErasedAlgorithm(WithPredictionProfile { evaluator, profiler })),
    }
}

/// The partials of the evaluation and of the prediction profile in one step.
#[derive(Serialize, Deserialize)]
struct CombinedPartial<M>(Option<M>, Option<SampledPredictions>);

impl<M: MergeablePartial> MergeablePartial for CombinedPartial<M> {
    fn merge(&mut self, right: Self) {
        self.0.merge(right.0);
        self.1.merge(right.1);
    }

    fn prepare_to_send(&mut self) {
        self.0.iter_mut().for_each(MergeablePartial::prepare_to_send);
    }
}

/// The state of the evaluation, and the prediction profile once the first step has finished.
#[derive(Serialize, Deserialize)]
struct State<S> {
    #[serde(rename = "measured")]
    evaluation: S,
    #[serde(rename = "begun")]
    is_profiled: bool,
    #[serde(rename = "predicted")]
    predictions: Option<SampledPredictions>,
}

impl<A: DistributedAlgorithm<Output = MetricsOutput>> DistributedAlgorithm for WithPredictionProfile<A> {
    type State = State<A::State>;
    /// The step input of the evaluation, and a flag that is true in the step that profiles the predictions.
    type StepInput = (A::StepInput, bool);
    type BroadcastVariable = A::BroadcastVariable;
    type ShardState = A::ShardState;
    type Partial = CombinedPartial<A::Partial>;
    type Output = MetricsOutput;

    fn scorers(&self) -> Vec<&dyn ModelScorer> {
        [self.evaluator.scorers(), self.profiler.scorers()].concat()
    }

    fn start(&self) -> Result<Self::State, LearnError> {
        Ok(State { evaluation: self.evaluator.start()?, is_profiled: false, predictions: None })
    }

    fn as_reduce_scatter(&self) -> Option<&dyn ErasedReduceScatter> {
        // Only `MetricsEvaluator` supports reduce-scatter, so the downcast fails for other evaluators.
        self.evaluator.as_reduce_scatter()?;
        Some((self as &dyn Any).downcast_ref::<WithPredictionProfile<MetricsEvaluator>>()?)
    }

    fn step_input(&self, state: &Self::State) -> Self::StepInput {
        (self.evaluator.step_input(&state.evaluation), !state.is_profiled)
    }

    fn broadcast_variable(&self, state: &Self::State, index: usize) -> Option<A::BroadcastVariable> {
        self.evaluator.broadcast_variable(&state.evaluation, index)
    }

    fn advance_shard_state(
        &self,
        (input, _): &Self::StepInput,
        broadcasts: &[A::BroadcastVariable],
        shard: &EncodedShard,
        shard_state: &mut A::ShardState,
    ) {
        self.evaluator.advance_shard_state(input, broadcasts, shard, shard_state);
    }

    fn reads_columns(&self, (input, is_first_step): &Self::StepInput, shard_state: &A::ShardState) -> bool {
        *is_first_step || self.evaluator.reads_columns(input, shard_state)
    }

    fn shard_state_bytes(&self, shard_state: &A::ShardState) -> usize {
        self.evaluator.shard_state_bytes(shard_state)
    }

    fn save_shard_state<'l>(&self, shard_state: &'l A::ShardState) -> Option<Vec<StateSection<'l>>> {
        self.evaluator.save_shard_state(shard_state)
    }

    fn load_shard_state(&self, sections: &mut SectionReader<'_>) -> Result<A::ShardState, LearnError> {
        self.evaluator.load_shard_state(sections)
    }

    fn partial(
        &self,
        (input, is_first_step): &Self::StepInput,
        broadcasts: &[A::BroadcastVariable],
        shard: &EncodedShard,
        shard_state: &A::ShardState,
    ) -> Option<Self::Partial> {
        let evaluation = self.evaluator.partial(input, broadcasts, shard, shard_state);
        let predictions = if *is_first_step { self.profiler.compute_partial(shard) } else { None };
        (evaluation.is_some() || predictions.is_some()).then_some(CombinedPartial(evaluation, predictions))
    }

    fn update(&self, state: &mut Self::State, total: Option<Self::Partial>) -> Result<AlgorithmProgress, LearnError> {
        let CombinedPartial(evaluation, predictions) = total.unwrap_or(CombinedPartial(None, None));
        if !std::mem::replace(&mut state.is_profiled, true) {
            state.predictions = predictions;
        }
        self.evaluator.update(&mut state.evaluation, evaluation)
    }

    fn finish(&self, state: Self::State) -> Result<MetricsOutput, LearnError> {
        let predictions = Some(self.profiler.finalize(state.predictions)?);
        Ok(MetricsOutput { predictions, ..self.evaluator.finish(state.evaluation)? })
    }
}

/// The first step, which profiles the predictions, never uses reduce-scatter.
impl ReduceScatter for WithPredictionProfile<MetricsEvaluator> {
    type Routing = RankRouting;
    type Request = <MetricsEvaluator as ReduceScatter>::Request;
    type OwnerCache = ();
    type Reduced = <MetricsEvaluator as ReduceScatter>::Reduced;

    fn plan(&self, state: &mut Self::State, resources: ExchangeResources) -> Option<RankPlan> {
        self.evaluator.plan(&mut state.evaluation, resources)
    }

    fn split(&self, routing: &RankRouting, partial: Self::Partial) -> Vec<Option<Self::Partial>> {
        let pieces = partial.0.map(|evaluation| self.evaluator.split(routing, evaluation)).unwrap_or_default();
        pieces.into_iter().map(|piece| piece.map(|piece| CombinedPartial(Some(piece), None))).collect()
    }

    fn reduce(
        &self,
        request: Self::Request,
        broadcasts: &[()],
        total: Option<Self::Partial>,
        cache: &mut (),
    ) -> Result<Self::Reduced, LearnError> {
        self.evaluator.reduce(request, broadcasts, total.and_then(|combined| combined.0), cache)
    }

    fn gather(&self, state: &mut Self::State, results: Vec<Option<Self::Reduced>>) -> Result<AlgorithmProgress, LearnError> {
        self.evaluator.gather(&mut state.evaluation, results)
    }
}
