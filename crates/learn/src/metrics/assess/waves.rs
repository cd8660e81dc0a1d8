//! Batched execution of assessment cases.
//!
//! The first step counts the rows and finds the slices. The cases then run in *waves*: batches that are evaluated
//! together in the same steps, sized to fit in the workers' memory.

use std::any::Any;

use serde::{Deserialize, Serialize};

use super::cases::{Case, Cases, Common, MOST_SLICES};
use super::{Assessed, Measured, Values};
use crate::algorithm::{Algorithm, LearnError, Merge, Progress};
use crate::metrics::formula::Total;
use crate::metrics::program::Metrics;
use crate::metrics::{DEFAULT_PER_PASS, MetricsOutput};
use crate::program::reduce_scatter::{ErasedReduceScatter, ShuffleCapacity};
use crate::shard::EncodedShard;
use crate::statistics::{Runs, merge_runs};

/// The maximum number of cases in a wave, regardless of their size.
const AT_ONCE: usize = 256;

/// Runs the evaluation algorithm `A` over all cases, one wave at a time.
pub(super) struct Waves<A> {
    /// One evaluator per model.
    pub each: Vec<A>,
    pub cases: Cases,
    /// True if an evaluation takes a single step and its partial is just a few sums.
    pub is_brief: bool,
}

#[derive(Serialize, Deserialize)]
pub(super) struct State<S> {
    /// The pending cases with their row counts, in reverse order of execution.
    waiting: Vec<(Case, u64)>,
    /// The cases of the current wave. Empty until the rows have been counted.
    pub wave: Vec<RunningCase<S>>,
    found: Assessed,
    /// The shuffle capacity of the workers in the next step.
    #[serde(skip)]
    pub capacity: ShuffleCapacity,
}

/// A case of the current wave.
#[derive(Serialize, Deserialize)]
pub(super) struct RunningCase<S> {
    case: Case,
    /// The number of scores that workers retain for this case.
    scores: u64,
    /// The totals of the custom metric terms, or `None` before the case's first step.
    terms: Option<Vec<Total>>,
    pub state: S,
}

#[derive(Serialize, Deserialize)]
pub(super) enum Partial<P> {
    /// The total row count, and the row count of each slice.
    Count(u64, Vec<Runs<Values, u64>>),
    /// For each case, the evaluator's partial and the totals of the custom metric terms.
    Wave(Vec<(Option<P>, Vec<Option<Total>>)>),
    /// A shard did not have the expected columns.
    Unfit,
}

impl<P: Merge> Merge for Partial<P> {
    fn merge(&mut self, right: Self) {
        match (self, right) {
            (Partial::Count(rows, slicings), Partial::Count(more, others)) => {
                *rows += more;
                for (slices, others) in slicings.iter_mut().zip(others) {
                    merge_runs(slices, others);
                    slices.truncate(MOST_SLICES + 1);
                }
            }
            (Partial::Wave(left), Partial::Wave(right)) => {
                for (left, right) in left.iter_mut().zip(right) {
                    left.0.merge(right.0);
                    left.1.merge(right.1);
                }
            }
            (left, _) => *left = Partial::Unfit,
        }
    }
}

/// The rows and evaluator state of one case in one shard.
struct Made<L> {
    case: Case,
    rows: EncodedShard,
    totals: Vec<Option<Total>>,
    local: L,
}

/// The state that a worker retains for one shard between steps.
#[derive(Default)]
pub(super) struct Local<L> {
    common: Common,
    wave: Vec<Made<L>>,
}

impl<A: Algorithm<Chapter = (), Output = MetricsOutput>> Waves<A> {
    fn plan_cases(&self, state: &mut State<A::State>, rows: u64, slicings: Vec<Runs<Values, u64>>) -> Result<(), LearnError> {
        state.waiting = self.cases.whole().map(|case| (case, rows)).collect();
        for (slicing, slices) in slicings.into_iter().enumerate() {
            if slices.len() > MOST_SLICES {
                let names: Vec<&str> = self.cases.asked.slices[slicing].iter().map(|at| self.cases.names[*at].as_str()).collect();
                let names = names.join(",");
                return Err(LearnError::Data(format!(
                    "`{names}` has more than {MOST_SLICES} slices: group its values into fewer categories in `prepare`"
                )));
            }
            state.waiting.extend(slices.into_iter().map(|(values, rows)| (Case::Slice(slicing, values), rows)));
        }
        state.waiting.reverse();
        Ok(())
    }

    /// Returns true if a case is scored and evaluated in one step without retaining anything.
    ///
    /// Such cases share a wave, so that a shard is read from memory once for all models. The first model is excluded,
    /// because other cases reuse its scores.
    fn is_passing(&self, case: &Case) -> bool {
        self.is_brief && case.model() > 0
    }

    /// Builds the rows of a case and prepares its evaluator state for the step.
    fn made(&self, (case, message): &(Case, A::Message), segment: &EncodedShard, common: &mut Common) -> Made<A::Local> {
        let ((rows, totals), mut local) = (self.cases.make(case, segment, common), A::Local::default());
        self.each[case.model()].advance(message, &[], &rows, &mut local);
        Made { case: case.clone(), rows, totals, local }
    }

    /// Fills the next wave if the current one has ended.
    fn next_wave(&self, state: &mut State<A::State>) -> Result<Progress, LearnError> {
        if !state.wave.is_empty() {
            return Ok(Progress::Continue);
        }
        // All rows of a wave may lie on one worker, as when the table is sorted by the column of the slices. Half of that
        // worker's capacity is left for the scores that it keeps.
        let mut room = DEFAULT_PER_PASS.max(state.capacity.rows_per_worker() / 2);
        let outputs = self.cases.outputs.max(1) as u64;
        let held = |(case, rows): &(Case, u64)| if self.is_passing(case) { 0 } else { rows.saturating_mul(outputs) };
        while let Some(next) =
            state.waiting.pop_if(|next| state.wave.is_empty() || (held(next) <= room && state.wave.len() < AT_ONCE))
        {
            let (scores, (case, _)) = (held(&next), next);
            room = room.saturating_sub(scores);
            let start = self.each[case.model()].start()?;
            state.wave.push(RunningCase { case, scores, terms: None, state: start });
        }
        Ok(if state.wave.is_empty() { Progress::Done } else { Progress::Continue })
    }

    /// Returns how many leading cases of the wave take part in the next step. That is all of them, unless the capacity has
    /// shrunk since the wave began. Cases that have begun never share a step with cases that have not.
    pub fn count_active(&self, state: &State<A::State>) -> usize {
        let Some((first, others)) = state.wave.split_first() else { return 0 };
        let mut room = DEFAULT_PER_PASS.max(state.capacity.rows_per_worker()).saturating_sub(first.scores);
        let joins = |running: &&RunningCase<A::State>| {
            let fits = running.scores <= room;
            room = room.saturating_sub(running.scores);
            fits && running.terms.is_some() == first.terms.is_some()
        };
        1 + others.iter().take_while(joins).count()
    }

    /// Calls `update` with each active case and its outcome of a step, and records the cases that are done.
    pub fn update_wave<T>(
        &self,
        state: &mut State<A::State>,
        outcomes: Vec<T>,
        update: impl Fn(&A, &mut RunningCase<A::State>, T) -> Result<Progress, LearnError>,
    ) -> Result<Progress, LearnError> {
        let mut outcomes = outcomes.into_iter();
        for mut running in std::mem::take(&mut state.wave) {
            let measurement = &self.each[running.case.model()];
            match outcomes.next().map(|outcome| update(measurement, &mut running, outcome)).transpose()? {
                None | Some(Progress::Continue) => state.wave.push(running),
                Some(Progress::Done) => {
                    let output = measurement.finish(running.state)?;
                    self.keep(&mut state.found, running.case, output, &running.terms.unwrap_or_default());
                }
            }
        }
        self.next_wave(state)
    }

    /// Records the metrics of a finished case, including its custom metrics.
    fn keep(&self, found: &mut Assessed, case: Case, mut output: MetricsOutput, totals: &[Total]) {
        let segment = self.cases.asked.segment.name();
        let mut measured = Measured {
            rows: output.rows.remove(segment).unwrap_or_default(),
            metrics: output.segments.remove(segment).unwrap_or_default(),
            undefined: output.undefined.remove(segment).unwrap_or_default(),
        };
        for (name, formula) in &self.cases.asked.measures.formulas {
            let value = formula.value(totals);
            measured.metrics.insert(name.clone(), value.ok());
            measured.undefined.extend(value.err().map(|why| (name.clone(), why.to_owned())));
        }
        match case {
            Case::Model(model) => found.models[model] = measured,
            Case::Slice(slicing, values) => found.slices[slicing].push((values, measured)),
            Case::Replicate(replicate) => found.replicates[replicate as usize] = measured,
            Case::Shuffled { feature, repeat } => found.shuffled[feature][repeat as usize] = measured,
        }
    }
}

impl<A: Algorithm<Chapter = (), Output = MetricsOutput>> Algorithm for Waves<A> {
    type State = State<A::State>;
    /// The active cases with their step inputs. An empty list requests the row counts.
    type Message = Vec<(Case, A::Message)>;
    type Chapter = ();
    type Local = Local<A::Local>;
    type Partial = Partial<A::Partial>;
    type Output = Assessed;

    fn start(&self) -> Result<Self::State, LearnError> {
        let asked = &self.cases.asked;
        let blank = |count: usize| vec![Measured::default(); count];
        let found = Assessed {
            models: blank(self.each.len()),
            slices: vec![Vec::new(); asked.slices.len()],
            replicates: blank(asked.replicates as usize),
            shuffled: vec![blank(asked.repeats as usize); if asked.repeats > 0 { asked.features } else { 0 }],
        };
        Ok(State { waiting: Vec::new(), wave: Vec::new(), found, capacity: ShuffleCapacity::default() })
    }

    fn exchanger(&self) -> Option<&dyn ErasedReduceScatter> {
        self.each.first()?.exchanger()?;
        Some((self as &dyn Any).downcast_ref::<Waves<Metrics>>()?)
    }

    fn message(&self, state: &Self::State) -> Self::Message {
        let active = state.wave[..self.count_active(state)].iter();
        active.map(|running| (running.case.clone(), self.each[running.case.model()].message(&running.state))).collect()
    }

    fn advance(&self, wave: &Self::Message, _: &[()], shard: &EncodedShard, local: &mut Self::Local) {
        let mut before = std::mem::take(&mut local.wave);
        before.retain(|made| wave.iter().any(|(case, _)| *case == made.case));
        if shard.range(self.cases.asked.segment).is_empty() || !self.cases.fits(shard) {
            return;
        }
        let segment = shard.segment(self.cases.asked.segment);
        for step @ (case, message) in wave.iter().filter(|(case, _)| !self.is_passing(case)) {
            let kept = before.iter().position(|made| made.case == *case).map(|at| before.swap_remove(at));
            let mut made = kept.unwrap_or_else(|| self.made(step, &segment, &mut local.common));
            self.each[case.model()].advance(message, &[], &made.rows, &mut made.local);
            local.wave.push(made);
        }
    }

    fn local_bytes(&self, local: &Self::Local) -> usize {
        let of = |made: &Made<A::Local>| made.rows.bytes() + self.each[made.case.model()].local_bytes(&made.local);
        local.common.bytes() + local.wave.iter().map(of).sum::<usize>()
    }

    fn partial(&self, wave: &Self::Message, _: &[()], shard: &EncodedShard, local: &Self::Local) -> Option<Self::Partial> {
        if shard.range(self.cases.asked.segment).is_empty() {
            return None;
        }
        if !self.cases.fits(shard) {
            return Some(Partial::Unfit);
        }
        let rows = shard.segment(self.cases.asked.segment);
        if wave.is_empty() {
            let count = |slicing| {
                let slices = self.cases.slices(slicing, &rows).into_iter().take(MOST_SLICES + 1);
                slices.map(|(values, rows)| (values, rows.len() as u64)).collect()
            };
            return Some(Partial::Count(rows.rows as u64, (0..self.cases.asked.slices.len()).map(count).collect()));
        }
        let mut kept = local.wave.iter();
        let of = |step @ (case, message): &(Case, A::Message)| {
            let passing = self.is_passing(case).then(|| self.made(step, &rows, &mut Common::default()));
            let made = passing.as_ref().or_else(|| kept.next())?;
            Some((self.each[case.model()].partial(message, &[], &made.rows, &made.local), made.totals.clone()))
        };
        Some(wave.iter().map(of).collect::<Option<_>>().map_or(Partial::Unfit, Partial::Wave))
    }

    fn update(&self, state: &mut Self::State, total: Option<Self::Partial>) -> Result<Progress, LearnError> {
        match total {
            None => Ok(Progress::Done),
            Some(Partial::Unfit) => {
                Err(LearnError::Data("cannot evaluate the rows: their columns do not match the model".into()))
            }
            Some(Partial::Count(rows, slicings)) => {
                self.plan_cases(state, rows, slicings)?;
                self.next_wave(state)
            }
            Some(Partial::Wave(totals)) => self.update_wave(state, totals, |measurement, running, (total, terms)| {
                running.terms.get_or_insert_with(|| terms.into_iter().flatten().collect());
                measurement.update(&mut running.state, total)
            }),
        }
    }

    fn finish(&self, mut state: Self::State) -> Result<Assessed, LearnError> {
        state.found.slices.iter_mut().for_each(|slices| slices.sort_by(|a, b| a.0.cmp(&b.0)));
        Ok(state.found)
    }
}
