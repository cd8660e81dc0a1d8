//! Shared scan: runs several programs in the same passes over the shards, each on its own columns. It is registered as
//! `together`.
//!
//! It takes as many steps as the longest program needs, and finished programs are skipped. The result is a list of the
//! results that the programs would give on their own.

use std::any::Any;
use std::ops::Range;

use serde::Deserialize;
use serde_json::{Value, json};

use super::{Chapters, Local, Partial, Program, ProgramSpec, State, Step, decode, encode, foreign};
use crate::algorithm::{Exchange, LearnError, Progress, Report};
use crate::kernels::Level;
use crate::shard::{EncodedShard, Schema};

/// The program's name in the registry.
pub const NAME: &str = "together";

/// Builds the parameters of a shared scan from the name, parameters and column count of each program. The programs read
/// consecutive ranges of columns.
pub fn params<'a>(parts: impl Iterator<Item = ((&'a str, Value), usize)>) -> Value {
    let part = |((name, params), columns)| json!({"name": name, "params": params, "columns": columns});
    json!({"parts": parts.map(part).collect::<Vec<Value>>()})
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Params {
    parts: Vec<PartParams>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct PartParams {
    name: String,
    params: Value,
    /// The number of columns that the program reads; `None` means all.
    columns: Option<usize>,
}

struct Part {
    program: Box<dyn Program>,
    columns: Range<usize>,
    /// Always empty, because a shared scan does not support broadcast variables.
    chapters: Chapters,
}

struct Together(Vec<Part>);

/// Builds a shared scan.
///
/// # Errors
/// Returns an error if a program is unknown, its parameters are invalid, or the column counts exceed the schema.
pub fn build(spec: &ProgramSpec, level: Level) -> Result<Box<dyn Program>, LearnError> {
    let Params { parts } = crate::statistics::params(spec)?;
    let (mut all, mut start) = (Vec::new(), 0);
    for part in parts {
        let columns = part.columns.map_or(0..spec.schema.features.len(), |columns| start..start + columns);
        let features = spec.schema.features.get(columns.clone());
        let features = features.ok_or_else(|| LearnError::param(NAME, "the programs need more columns than the shards have"))?;
        let schema = Schema { features: features.to_vec(), classes: spec.schema.classes.clone() };
        let program = ProgramSpec { name: part.name, params: part.params, schema }.build_at(level)?;
        start = columns.end;
        all.push(Part { chapters: program.chapters(), program, columns });
    }
    Ok(Box::new(Together(all)))
}

/// The state of each program, and whether it has finished.
type States = Vec<(State, bool)>;
/// The partial of each program, if it has one.
type Partials = Vec<Option<Partial>>;

fn joined(partials: Partials) -> Partial {
    const OURS: &str = "made with this type";
    let encode = |value: &dyn Any| {
        let partials = value.downcast_ref::<Partials>().expect(OURS);
        encode(&partials.iter().map(|partial| partial.as_ref().map(Partial::encode)).collect::<Vec<_>>())
    };
    let settle = |value: &mut dyn Any| {
        let partials = value.downcast_mut::<Partials>().expect(OURS);
        partials.iter_mut().flatten().for_each(|partial| (partial.settle)(partial.value.as_mut()));
    };
    Partial { value: Box::new(partials), encode, settle }
}

impl Program for Together {
    fn start(&self) -> Result<State, LearnError> {
        let states: States = self.0.iter().map(|part| Ok((part.program.start()?, false))).collect::<Result<_, LearnError>>()?;
        Ok(State(Box::new(states)))
    }

    fn save(&self, state: &State) -> Result<Vec<u8>, LearnError> {
        let states = self.0.iter().zip(state.typed::<States>()?);
        let saved: Vec<(Vec<u8>, bool)> =
            states.map(|(part, (state, done))| Ok((part.program.save(state)?, *done))).collect::<Result<_, LearnError>>()?;
        Ok(encode(&saved))
    }

    fn load(&self, checkpoint: &[u8]) -> Result<State, LearnError> {
        let saved: Vec<(Vec<u8>, bool)> = decode("state", checkpoint)?;
        let states = self.0.iter().zip(saved);
        let states: States =
            states.map(|(part, (state, done))| Ok((part.program.load(&state)?, done))).collect::<Result<_, LearnError>>()?;
        Ok(State(Box::new(states)))
    }

    fn exchange(&self) -> Exchange {
        // Partials that can be merged in any order can also be merged along the tree.
        let sums = self.0.iter().all(|part| part.program.exchange() == Exchange::Sum);
        if sums { Exchange::Sum } else { Exchange::Tree }
    }

    fn message(&self, state: &State) -> Result<Vec<u8>, LearnError> {
        let states = self.0.iter().zip(state.typed::<States>()?);
        let message = |(part, (state, done)): (&Part, &(State, bool))| match done {
            true => Ok(None),
            false => part.program.message(state).map(Some),
        };
        Ok(encode(&states.map(message).collect::<Result<Vec<Option<Vec<u8>>>, LearnError>>()?))
    }

    fn chapter(&self, _: &State, _: usize) -> Result<Option<Vec<u8>>, LearnError> {
        Ok(None)
    }

    fn chapters(&self) -> Chapters {
        Chapters { values: Box::new(Vec::<()>::new()), len: 0 }
    }

    fn append(&self, _: &mut Chapters, _: &[u8]) -> Result<(), LearnError> {
        Err(foreign("broadcast variable"))
    }

    fn open<'a>(&'a self, _: &'a Chapters, _: usize, message: &[u8]) -> Result<Box<dyn Step + 'a>, LearnError> {
        let messages: Vec<Option<Vec<u8>>> = decode("message", message)?;
        let open = |(part, message): (&'a Part, Option<Vec<u8>>)| {
            let step = message.map(|message| part.program.open(&part.chapters, 0, &message)).transpose()?;
            Ok(step.map(|step| (part, step)))
        };
        Ok(Box::new(TogetherStep(self.0.iter().zip(messages).map(open).collect::<Result<_, LearnError>>()?)))
    }

    fn local(&self) -> Local {
        Box::new(self.0.iter().map(|part| part.program.local()).collect::<Vec<Local>>())
    }

    fn read(&self, partial: &[u8]) -> Result<Partial, LearnError> {
        let partials: Vec<Option<Vec<u8>>> = decode("partial", partial)?;
        let read = |(part, partial): (&Part, Option<Vec<u8>>)| partial.map(|bytes| part.program.read(&bytes)).transpose();
        Ok(joined(self.0.iter().zip(partials).map(read).collect::<Result<_, LearnError>>()?))
    }

    fn merge(&self, left: Partial, right: Partial) -> Result<Partial, LearnError> {
        let pairs = left.typed::<Partials>()?.into_iter().zip(right.typed::<Partials>()?);
        let merge = |(part, pair): (&Part, (Option<Partial>, Option<Partial>))| match pair {
            (Some(left), Some(right)) => part.program.merge(left, right).map(Some),
            (left, right) => Ok(left.or(right)),
        };
        Ok(joined(self.0.iter().zip(pairs).map(merge).collect::<Result<_, LearnError>>()?))
    }

    fn update(&self, state: &mut State, total: Option<Partial>) -> Result<Progress, LearnError> {
        let totals = match total {
            Some(total) => total.typed::<Partials>()?,
            None => self.0.iter().map(|_| None).collect(),
        };
        let states: &mut States = state.0.downcast_mut().ok_or_else(|| foreign("state"))?;
        for ((part, (state, done)), total) in self.0.iter().zip(states.iter_mut()).zip(totals) {
            *done = *done || part.program.update(state, total)? == Progress::Done;
        }
        Ok(if states.iter().all(|(_, done)| *done) { Progress::Done } else { Progress::Continue })
    }

    fn report(&self, _: &State) -> Result<Vec<Report>, LearnError> {
        Ok(Vec::new())
    }

    fn finish(&self, state: State) -> Result<Value, LearnError> {
        let states = *state.0.downcast::<States>().map_err(|_| foreign("state"))?;
        self.0.iter().zip(states).map(|(part, (state, _))| part.program.finish(state)).collect()
    }
}

/// One step of the programs that have not finished.
struct TogetherStep<'a>(Vec<Option<(&'a Part, Box<dyn Step + 'a>)>>);

impl TogetherStep<'_> {
    /// Calls `with` for each active program, with that program's columns and shard state.
    fn each<T>(
        &self,
        shard: &EncodedShard,
        local: &mut Local,
        mut with: impl FnMut(usize, &dyn Step, &EncodedShard, &mut Local) -> T,
    ) -> Vec<Option<T>> {
        if local.downcast_ref::<Vec<Local>>().is_none_or(|locals| locals.len() != self.0.len()) {
            *local = Box::new(self.0.iter().map(|_| Box::new(()) as Local).collect::<Vec<Local>>());
        }
        let locals = local.downcast_mut::<Vec<Local>>().expect("replaced above");
        let mut out = Vec::with_capacity(self.0.len());
        for (at, (step, local)) in self.0.iter().zip(locals).enumerate() {
            out.push(step.as_ref().map(|(part, step)| {
                let columns = shard.columns.get(part.columns.clone()).unwrap_or_default().to_vec();
                let bare = EncodedShard { columns: Vec::new(), ..shard.clone() };
                with(at, step.as_ref(), &EncodedShard { columns, ..bare }, local)
            }));
        }
        out
    }
}

impl Step for TogetherStep<'_> {
    fn partial(&self, shard: &EncodedShard, local: &mut Local) -> Option<Partial> {
        let partials = self.each(shard, local, |_, step, shard, local| step.partial(shard, local));
        let partials: Partials = partials.into_iter().map(Option::flatten).collect();
        partials.iter().any(Option::is_some).then(|| joined(partials))
    }

    fn accumulate(&self, shard: &EncodedShard, local: &mut Local, total: &mut Option<Partial>) -> Result<(), LearnError> {
        let mut totals = match total.take() {
            Some(total) => total.typed::<Partials>()?,
            None => self.0.iter().map(|_| None).collect(),
        };
        let added = self.each(shard, local, |at, step, shard, local| step.accumulate(shard, local, &mut totals[at]));
        added.into_iter().flatten().collect::<Result<(), LearnError>>()?;
        *total = totals.iter().any(Option::is_some).then(|| joined(totals));
        Ok(())
    }

    fn reads_columns(&self, _: &Local) -> bool {
        true
    }

    fn local_bytes(&self, _: &Local) -> usize {
        0
    }

    fn sum_bytes(&self) -> usize {
        self.0.iter().flatten().map(|(_, step)| step.sum_bytes()).sum()
    }
}
