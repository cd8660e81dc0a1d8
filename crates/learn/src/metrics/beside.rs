//! Prediction profiling during evaluation: profiles a model's predictions in the first step of computing its metrics,
//! so that the shards are read only once.

use std::any::Any;

use serde::{Deserialize, Serialize};

use super::MetricsOutput;
use super::exchange::{RankPlan, RankRouting};
use super::program::Metrics;
use crate::algorithm::{Algorithm, LearnError, Merge, Progress};
use crate::program::reduce_scatter::{ErasedReduceScatter, ExchangeOffer, ReduceScatter};
use crate::program::{Erased, Program};
use crate::shard::EncodedShard;
use crate::spill::{SectionReader, StateSection};
use crate::statistics::SinglePass;
use crate::statistics::predictions::{Predicted, Predictions};

/// Combines an evaluation algorithm with the profiling of predictions.
struct Beside<A> {
    measured: A,
    predictions: Predictions,
}

/// Returns the evaluation as a program that also profiles the predictions, if `predictions` is given.
pub(super) fn beside<A>(measured: A, predictions: Option<Predictions>) -> Box<dyn Program>
where
    A: Algorithm<Output = MetricsOutput>,
{
    match predictions {
        None => Box::new(Erased(measured)),
        Some(predictions) => Box::new(Erased(Beside { measured, predictions })),
    }
}

/// The partials of the evaluation and of the prediction profile in one step.
#[derive(Serialize, Deserialize)]
struct Both<M>(Option<M>, Option<Predicted>);

impl<M: Merge> Merge for Both<M> {
    fn merge(&mut self, right: Self) {
        self.0.merge(right.0);
        self.1.merge(right.1);
    }

    fn settle(&mut self) {
        self.0.iter_mut().for_each(Merge::settle);
    }
}

/// The state of the evaluation, and the prediction profile once the first step has finished.
#[derive(Serialize, Deserialize)]
struct State<S> {
    measured: S,
    begun: bool,
    predicted: Option<Predicted>,
}

impl<A: Algorithm<Output = MetricsOutput>> Algorithm for Beside<A> {
    type State = State<A::State>;
    /// The step input of the evaluation, and a flag that is true in the step that profiles the predictions.
    type Message = (A::Message, bool);
    type Chapter = A::Chapter;
    type Local = A::Local;
    type Partial = Both<A::Partial>;
    type Output = MetricsOutput;

    fn start(&self) -> Result<Self::State, LearnError> {
        Ok(State { measured: self.measured.start()?, begun: false, predicted: None })
    }

    fn exchanger(&self) -> Option<&dyn ErasedReduceScatter> {
        self.measured.exchanger()?;
        Some((self as &dyn Any).downcast_ref::<Beside<Metrics>>()?)
    }

    fn message(&self, state: &Self::State) -> Self::Message {
        (self.measured.message(&state.measured), !state.begun)
    }

    fn chapter(&self, state: &Self::State, index: usize) -> Option<A::Chapter> {
        self.measured.chapter(&state.measured, index)
    }

    fn advance(&self, (message, _): &Self::Message, chapters: &[A::Chapter], shard: &EncodedShard, local: &mut A::Local) {
        self.measured.advance(message, chapters, shard, local);
    }

    fn reads_columns(&self, (message, first): &Self::Message, local: &A::Local) -> bool {
        *first || self.measured.reads_columns(message, local)
    }

    fn local_bytes(&self, local: &A::Local) -> usize {
        self.measured.local_bytes(local)
    }

    fn save_local<'l>(&self, local: &'l A::Local) -> Option<Vec<StateSection<'l>>> {
        self.measured.save_local(local)
    }

    fn load_local(&self, sections: &mut SectionReader<'_>) -> Result<A::Local, LearnError> {
        self.measured.load_local(sections)
    }

    fn partial(
        &self,
        (message, first): &Self::Message,
        chapters: &[A::Chapter],
        shard: &EncodedShard,
        local: &A::Local,
    ) -> Option<Self::Partial> {
        let measured = self.measured.partial(message, chapters, shard, local);
        let predicted = if *first { self.predictions.leaf(shard) } else { None };
        (measured.is_some() || predicted.is_some()).then_some(Both(measured, predicted))
    }

    fn update(&self, state: &mut Self::State, total: Option<Self::Partial>) -> Result<Progress, LearnError> {
        let Both(measured, predicted) = total.unwrap_or(Both(None, None));
        if !std::mem::replace(&mut state.begun, true) {
            state.predicted = predicted;
        }
        self.measured.update(&mut state.measured, measured)
    }

    fn finish(&self, state: Self::State) -> Result<MetricsOutput, LearnError> {
        let predictions = Some(self.predictions.result(state.predicted)?);
        Ok(MetricsOutput { predictions, ..self.measured.finish(state.measured)? })
    }
}

/// The first step, which profiles the predictions, never uses reduce-scatter.
impl ReduceScatter for Beside<Metrics> {
    type Routing = RankRouting;
    type Request = <Metrics as ReduceScatter>::Request;
    type OwnerCache = ();
    type Reduced = <Metrics as ReduceScatter>::Reduced;

    fn plan(&self, state: &mut Self::State, offer: ExchangeOffer) -> Option<RankPlan> {
        self.measured.plan(&mut state.measured, offer)
    }

    fn split(&self, routing: &RankRouting, partial: Self::Partial) -> Vec<Option<Self::Partial>> {
        let pieces = partial.0.map(|measured| self.measured.split(routing, measured)).unwrap_or_default();
        pieces.into_iter().map(|piece| piece.map(|piece| Both(Some(piece), None))).collect()
    }

    fn reduce(
        &self,
        request: Self::Request,
        chapters: &[()],
        total: Option<Self::Partial>,
        cache: &mut (),
    ) -> Result<Self::Reduced, LearnError> {
        self.measured.reduce(request, chapters, total.and_then(|both| both.0), cache)
    }

    fn gather(&self, state: &mut Self::State, results: Vec<Option<Self::Reduced>>) -> Result<Progress, LearnError> {
        self.measured.gather(&mut state.measured, results)
    }
}
