//! Type-erased distributed algorithms, called programs. The coordinator and the workers run any algorithm through this
//! interface.
//!
//! A [`ProgramSpec`] is plain data that is sent to workers and written to the journal. [`ProgramSpec::build`] turns it
//! into a [`DistributedProgram`].

pub mod elementwise;
pub mod reduce_scatter;
mod shuffle;
pub mod together;

use std::any::Any;

use serde::{Deserialize, Serialize, de::DeserializeOwned};
use serde_json::Value;

use self::reduce_scatter::ErasedReduceScatter;
use crate::algorithm::{Algorithm, Exchange, LearnError, Merge, Progress, Report, Wire};
use crate::shard::{EncodedShard, Schema};
use crate::spill::{SectionReader, SectionSource, StateSection};

/// A program by name, with parameters and the schema of the shards it will read.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct ProgramSpec {
    /// Name in the registry: `logistic_regression`, `moments`, `auc` …
    pub name: String,
    /// Parameters by name.
    pub params: Value,
    /// Schema of the shards.
    pub schema: Schema,
}

impl ProgramSpec {
    /// Looks the program up in the registry, validates its parameters and builds it.
    pub fn build(&self) -> Result<Box<dyn Program>, LearnError> {
        crate::registry::build(self)
    }

    /// Like [`ProgramSpec::build`], but with a given SIMD instruction set. This affects only speed, not results.
    pub fn build_at(&self, level: crate::kernels::Level) -> Result<Box<dyn Program>, LearnError> {
        crate::registry::build_at(self, level)
    }
}

/// The type-erased state that a worker keeps for one shard between steps.
pub type Local = Box<dyn Any + Send>;

/// The type-erased state that the coordinator holds between updates.
pub struct State(Box<dyn Any + Send>);

impl State {
    fn typed<S: 'static>(&self) -> Result<&S, LearnError> {
        self.0.downcast_ref().ok_or_else(|| foreign("state"))
    }
}

impl std::fmt::Debug for State {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("State").finish_non_exhaustive()
    }
}

/// The decoded broadcast variables of a program that this process has received. The list is append-only.
pub struct Chapters {
    values: Box<dyn Any + Send + Sync>,
    len: usize,
}

impl Chapters {
    /// Returns the number of variables.
    pub fn len(&self) -> usize {
        self.len
    }

    /// Returns whether there are no variables.
    pub fn is_empty(&self) -> bool {
        self.len == 0
    }

    /// Returns the first `count` variables in the algorithm's own type.
    fn first<C: 'static>(&self, count: usize) -> Result<&[C], LearnError> {
        let values = self.values.downcast_ref::<Vec<C>>().ok_or_else(|| foreign("list of broadcast variables"))?;
        let missing = || LearnError::Data(format!("the step needs {count} broadcast variables, but only {} have been received", values.len()));
        values.get(..count).ok_or_else(missing)
    }
}

impl std::fmt::Debug for Chapters {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Chapters").field("len", &self.len).finish_non_exhaustive()
    }
}

fn foreign(what: &str) -> LearnError {
    LearnError::Data(format!("the {what} belongs to a different program than the step"))
}

/// A type-erased partial result. It is merged in the algorithm's own type, and encoded only when it leaves the process.
pub struct Partial {
    value: Box<dyn Any + Send>,
    encode: fn(&dyn Any) -> Vec<u8>,
    settle: fn(&mut dyn Any),
}

impl Partial {
    fn new<P: Wire + Merge>(value: P) -> Self {
        const OURS: &str = "made with this type";
        let encode = |value: &dyn Any| encode(value.downcast_ref::<P>().expect(OURS));
        let settle = |value: &mut dyn Any| value.downcast_mut::<P>().expect(OURS).settle();
        Self { value: Box::new(value), encode, settle }
    }

    /// Consumes and encodes the partial. This is cheaper than [`ErasedPartial::encode`].
    pub fn into_bytes(mut self) -> Vec<u8> {
        (self.settle)(self.value.as_mut());
        self.encode()
    }

    /// Encodes the partial. Equal partials have equal bytes.
    pub fn encode(&self) -> Vec<u8> {
        (self.encode)(self.value.as_ref())
    }

    /// Converts the partial to its concrete type. Fails if it belongs to a different program.
    fn typed<P: 'static>(self) -> Result<P, LearnError> {
        self.value.downcast::<P>().map(|value| *value).map_err(|_| foreign("partial"))
    }
}

impl PartialEq for Partial {
    fn eq(&self, other: &Self) -> bool {
        self.encode() == other.encode()
    }
}

impl std::fmt::Debug for Partial {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_tuple("Partial").field(&self.encode()).finish()
    }
}

/// A [`DistributedAlgorithm`] with its types erased. Step inputs, broadcast variables and everything else that leaves a
/// process are bytes.
pub trait Program: Send + Sync {
    /// Returns the state before the first step.
    fn start(&self) -> Result<State, LearnError>;
    /// Encodes the state as a checkpoint.
    fn save(&self, state: &State) -> Result<Vec<u8>, LearnError>;
    /// Restores the state from a checkpoint.
    fn load(&self, checkpoint: &[u8]) -> Result<State, LearnError>;
    /// Returns the strategy for merging partials.
    fn exchange(&self) -> Exchange;
    /// See [`DistributedAlgorithm::as_reduce_scatter`].
    fn exchanger(&self) -> Option<&dyn ErasedReduceScatter> {
        None
    }
    /// Returns the encoded input of the next step.
    fn message(&self, state: &State) -> Result<Vec<u8>, LearnError>;
    /// Returns the shards that take part in a step; see [`DistributedAlgorithm::active_shards`].
    fn active_shards(&self, _message: &[u8]) -> Result<Option<Vec<u32>>, LearnError> {
        Ok(None)
    }
    /// Returns an encoded broadcast variable by index. The first `None` marks the end of the list.
    fn chapter(&self, state: &State, index: usize) -> Result<Option<Vec<u8>>, LearnError>;
    /// Returns an empty list of broadcast variables.
    fn chapters(&self) -> Chapters;
    /// Decodes the next broadcast variable and appends it to the list, for use in all later steps.
    fn append(&self, chapters: &mut Chapters, chapter: &[u8]) -> Result<(), LearnError>;
    /// Decodes a step input once, for use on many shards. The step sees the first `count` broadcast variables.
    fn open<'a>(&'a self, chapters: &'a Chapters, count: usize, message: &[u8]) -> Result<Box<dyn Step + 'a>, LearnError>;
    /// Returns an empty shard state.
    fn local(&self) -> Local;
    /// Decodes a partial.
    fn read(&self, partial: &[u8]) -> Result<Partial, LearnError>;
    /// Merges two partials that are neighbors in the reduction tree.
    fn merge(&self, left: Partial, right: Partial) -> Result<Partial, LearnError>;
    /// Updates the state from the total of a step. After an error, the state must be discarded.
    fn update(&self, state: &mut State, total: Option<Partial>) -> Result<Progress, LearnError>;
    /// Returns the progress metrics.
    fn report(&self, state: &State) -> Result<Vec<Report>, LearnError>;
    /// Returns the result as JSON. The `float_roundtrip` feature of `serde_json` preserves the bits of floats.
    fn finish(&self, state: State) -> Result<Value, LearnError>;
}

/// One step on a worker, with its input decoded. Any thread may call it, with one shard at a time.
pub trait Step: Send + Sync {
    /// Brings the shard state up to date, and computes the shard's partial.
    fn partial(&self, shard: &EncodedShard, local: &mut Local) -> Option<Partial>;
    /// Brings the shard state up to date, and adds the shard's partial to `total`. Used with [`MergeStrategy::Sum`].
    fn accumulate(&self, shard: &EncodedShard, local: &mut Local, total: &mut Option<Partial>) -> Result<(), LearnError>;
    /// Returns whether the step needs the shard's columns, or whether the shard state replaces them.
    fn reads_columns(&self, local: &Local) -> bool;
    /// Returns the approximate heap size of a shard state.
    fn local_bytes(&self, local: &Local) -> usize;
    /// Returns the sections in which `local` is spilled, or `None` if it is recomputed instead.
    fn save_local<'l>(&self, _local: &'l Local) -> Option<Vec<StateSection<'l>>> {
        None
    }
    /// Restores a shard state from the sections of [`ProgramStep::save_shard_state`].
    fn load_local(&self, _source: &mut dyn SectionSource) -> Result<Local, LearnError> {
        Err(foreign("spilled state"))
    }
    /// Returns the approximate size of the step's total, or 0 if it is negligible.
    fn sum_bytes(&self) -> usize;
}

/// Adapts a [`DistributedAlgorithm`] to the [`DistributedProgram`] interface.
pub struct Erased<A>(pub A);

struct ErasedStep<'a, A: Algorithm> {
    algorithm: &'a A,
    chapters: &'a [A::Chapter],
    message: A::Message,
}

impl<A: Algorithm> ErasedStep<'_, A> {
    /// Brings the shard state up to date and returns it in its concrete type. A state of a different program is reset
    /// first.
    fn advanced<'l>(&self, shard: &EncodedShard, local: &'l mut Local) -> &'l A::Local {
        if !local.is::<A::Local>() {
            *local = Box::new(A::Local::default());
        }
        let local = local.downcast_mut::<A::Local>().expect("replaced above");
        self.algorithm.advance(&self.message, self.chapters, shard, local);
        local
    }
}

/// Encodes a value with postcard.
pub fn encode<T: Serialize>(value: &T) -> Vec<u8> {
    // postcard fails only on types that it cannot express (unknown lengths), which no program here has.
    postcard::to_stdvec(value).expect("wire types have known lengths")
}

/// Decodes a value with postcard. `what` names it in the error.
pub fn decode<T: DeserializeOwned>(what: &'static str, bytes: &[u8]) -> Result<T, LearnError> {
    postcard::from_bytes(bytes).map_err(|source| LearnError::Malformed { what, source })
}

impl<A: Algorithm> Step for ErasedStep<'_, A> {
    fn partial(&self, shard: &EncodedShard, local: &mut Local) -> Option<Partial> {
        let local = self.advanced(shard, local);
        self.algorithm.partial(&self.message, self.chapters, shard, local).map(Partial::new)
    }

    fn accumulate(&self, shard: &EncodedShard, local: &mut Local, total: &mut Option<Partial>) -> Result<(), LearnError> {
        let local = self.advanced(shard, local);
        let mut typed: Option<A::Partial> = total.take().map(Partial::typed).transpose()?;
        self.algorithm.accumulate(&self.message, self.chapters, shard, local, &mut typed);
        *total = typed.map(Partial::new);
        Ok(())
    }

    fn reads_columns(&self, local: &Local) -> bool {
        local.downcast_ref::<A::Local>().is_none_or(|local| self.algorithm.reads_columns(&self.message, local))
    }

    fn local_bytes(&self, local: &Local) -> usize {
        local.downcast_ref::<A::Local>().map_or(0, |local| self.algorithm.local_bytes(local))
    }

    fn save_local<'l>(&self, local: &'l Local) -> Option<Vec<StateSection<'l>>> {
        self.algorithm.save_local(local.downcast_ref::<A::Local>()?)
    }

    fn load_local(&self, source: &mut dyn SectionSource) -> Result<Local, LearnError> {
        Ok(Box::new(self.algorithm.load_local(&mut SectionReader::new(source))?))
    }

    fn sum_bytes(&self) -> usize {
        self.algorithm.sum_bytes(&self.message)
    }
}

impl<A: Algorithm> Program for Erased<A> {
    fn start(&self) -> Result<State, LearnError> {
        Ok(State(Box::new(self.0.start()?)))
    }

    fn save(&self, state: &State) -> Result<Vec<u8>, LearnError> {
        Ok(encode(state.typed::<A::State>()?))
    }

    fn load(&self, checkpoint: &[u8]) -> Result<State, LearnError> {
        Ok(State(Box::new(decode::<A::State>("state", checkpoint)?)))
    }

    fn exchange(&self) -> Exchange {
        self.0.exchange()
    }

    fn exchanger(&self) -> Option<&dyn ErasedReduceScatter> {
        self.0.exchanger()
    }

    fn message(&self, state: &State) -> Result<Vec<u8>, LearnError> {
        Ok(encode(&self.0.message(state.typed()?)))
    }

    fn active_shards(&self, message: &[u8]) -> Result<Option<Vec<u32>>, LearnError> {
        if self.0.exchange() == Exchange::Tree { self.0.active_shards(message) } else { Ok(None) }
    }

    fn chapter(&self, state: &State, index: usize) -> Result<Option<Vec<u8>>, LearnError> {
        Ok(self.0.chapter(state.typed()?, index).map(|chapter| encode(&chapter)))
    }

    fn chapters(&self) -> Chapters {
        Chapters { values: Box::new(Vec::<A::Chapter>::new()), len: 0 }
    }

    fn append(&self, chapters: &mut Chapters, chapter: &[u8]) -> Result<(), LearnError> {
        let values = chapters.values.downcast_mut::<Vec<A::Chapter>>().ok_or_else(|| foreign("list of broadcast variables"))?;
        values.push(decode("chapter", chapter)?);
        chapters.len = values.len();
        Ok(())
    }

    fn open<'a>(&'a self, chapters: &'a Chapters, count: usize, message: &[u8]) -> Result<Box<dyn Step + 'a>, LearnError> {
        let (chapters, message) = (chapters.first(count)?, decode("message", message)?);
        Ok(Box::new(ErasedStep { algorithm: &self.0, chapters, message }))
    }

    fn local(&self) -> Local {
        Box::new(A::Local::default())
    }

    fn read(&self, partial: &[u8]) -> Result<Partial, LearnError> {
        Ok(Partial::new::<A::Partial>(decode("partial", partial)?))
    }

    fn merge(&self, left: Partial, right: Partial) -> Result<Partial, LearnError> {
        let mut left: A::Partial = left.typed()?;
        left.merge(right.typed()?);
        Ok(Partial::new(left))
    }

    fn update(&self, state: &mut State, total: Option<Partial>) -> Result<Progress, LearnError> {
        let total = total.map(Partial::typed).transpose()?;
        let state: &mut A::State = state.0.downcast_mut().ok_or_else(|| foreign("state"))?;
        self.0.update(state, total)
    }

    fn report(&self, state: &State) -> Result<Vec<Report>, LearnError> {
        Ok(self.0.report(state.typed()?))
    }

    fn finish(&self, state: State) -> Result<Value, LearnError> {
        let state = state.0.downcast::<A::State>().map_err(|_| foreign("state"))?;
        let output = self.0.finish(*state)?;
        serde_json::to_value(output).map_err(|e| LearnError::Data(format!("cannot serialize the result: {e}")))
    }
}

/// Returns the encoded broadcast variables of a state, starting at index `from`.
pub fn chapters_from(program: &dyn Program, state: &State, from: usize) -> Result<Vec<Vec<u8>>, LearnError> {
    let mut out = Vec::new();
    while let Some(chapter) = program.chapter(state, from + out.len())? {
        out.push(chapter);
    }
    Ok(out)
}

/// Appends the state's new broadcast variables to `variables`, and returns their total number.
pub fn catch_up(program: &dyn Program, state: &State, chapters: &mut Chapters) -> Result<usize, LearnError> {
    for chapter in chapters_from(program, state, chapters.len())? {
        program.append(chapters, &chapter)?;
    }
    Ok(chapters.len())
}

/// Calls `with` on the shard, without its columns if the step does not read them.
fn lean<T>(step: &dyn Step, shard: &EncodedShard, local: &mut Local, with: impl FnOnce(&EncodedShard, &mut Local) -> T) -> T {
    if step.reads_columns(local) {
        return with(shard, local);
    }
    with(&EncodedShard { columns: Vec::new(), ..shard.clone() }, local)
}

/// Computes the total of a step over all shards, using the program's merge strategy.
fn total(
    program: &dyn Program,
    step: &dyn Step,
    shards: &[EncodedShard],
    locals: &mut [Local],
) -> Result<Option<Partial>, LearnError> {
    let pairs = shards.iter().zip(locals);
    match program.exchange() {
        Exchange::Tree => {
            let leaves = pairs.map(|(shard, local)| lean(step, shard, local, |s, l| step.partial(s, l))).collect();
            crate::tree::reduce(leaves, |a, b| program.merge(a, b))
        }
        Exchange::Sum => {
            let mut total = None;
            for (shard, local) in pairs {
                lean(step, shard, local, |s, l| step.accumulate(s, l, &mut total))?;
            }
            Ok(total)
        }
    }
}

/// Runs a program over shards in a single process, with the same merge order as a cluster. Tests and benchmarks use it,
/// also as a reference.
pub fn run(program: &dyn Program, shards: &[EncodedShard]) -> Result<Value, LearnError> {
    let mut state = program.start()?;
    let mut chapters = program.chapters();
    let mut locals: Vec<Local> = shards.iter().map(|_| program.local()).collect();
    loop {
        let message = program.message(&state)?;
        let count = catch_up(program, &state, &mut chapters)?;
        let step = program.open(&chapters, count, &message)?;
        let total = total(program, &*step, shards, &mut locals)?;
        drop(step);
        if program.update(&mut state, total)? == Progress::Done {
            return program.finish(state);
        }
    }
}
