//! `word_vectors`: a vector for each frequent word of one bytes column, by skip-gram with negative sampling. The first step counts
//! words. In each later one every shard learns from some of its texts, and what they have moved is put together
//! (docs/decisions/0017-word-vectors.md).

mod counted;
mod noise;
mod skip_gram;
mod vectors;

use std::cmp::Reverse;
use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

pub use vectors::Vectors;

use self::counted::{Counted, MOST_COUNTED};
use self::noise::Noise;
use self::skip_gram::{Moved, SkipGram};
use super::params;
use crate::algorithm::{Algorithm, LearnError, Merge, Progress};
use crate::philox::Stream;
use crate::program::{Erased, Program, ProgramSpec};
use crate::shard::{Column, EncodedShard, Segment};
use crate::text::{Analysis, Analyzer};

/// Name in the registry.
pub const NAME: &str = "word_vectors";
/// Most numbers of all vectors: twice as many travel in each message.
pub const MOST_NUMBERS: usize = 4_000_000;
/// Most words, however short their vectors are.
pub const MOST_WORDS: usize = 500_000;
/// Steps of an epoch.
const STEPS: usize = 32;

/// How vectors are learnt.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Asked {
    /// The column, which is the first of the shards.
    pub column: String,
    /// How words are found.
    pub analysis: Analysis,
    /// Numbers of a vector.
    pub size: usize,
    /// Most words on each side of a word that are its neighbours.
    pub window: u32,
    /// Words that are drawn against each neighbour.
    pub negative: u32,
    /// Fewest times that a word stands there.
    pub least_times: u64,
    /// Most words: those that stand there most often, of equals the first in bytewise order.
    pub most_words: usize,
    /// Words with a larger share of all are thinned out; 0: none.
    pub sample: f64,
    /// Passes over the texts.
    pub epochs: u32,
    /// Length of the first steps; it falls to 0 along a line.
    pub learning_rate: f64,
    /// Of all that is drawn.
    pub seed: u64,
}

/// The result of `word_vectors`.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct WordVectorsOutput {
    /// Of no words, if none is frequent enough.
    pub vectors: Vectors,
    /// Words that were frequent enough and found no room.
    pub left_out: usize,
}

/// All that is learnt so far. It has no words until they are counted.
#[derive(Clone, Default, Serialize, Deserialize)]
struct State {
    step: usize,
    /// Bytewise ascending.
    words: Vec<String>,
    left_out: usize,
    /// How likely each word is kept where it stands.
    kept: Vec<f64>,
    noise: Noise,
    /// The vector of each word, then that of each word as a neighbour.
    numbers: Vec<f32>,
}

#[derive(Serialize, Deserialize)]
struct Partial {
    counted: Option<Counted>,
    /// By the place of the vector.
    moved: BTreeMap<usize, Moved>,
}

impl Merge for Partial {
    fn merge(&mut self, right: Self) {
        self.counted.merge(right.counted);
        for (at, moved) in right.moved {
            self.moved.entry(at).or_default().merge(moved);
        }
    }
}

struct WordVectors {
    asked: Asked,
    analyzer: Analyzer,
}

impl WordVectors {
    /// Chooses the words, and draws their first vectors.
    fn begin(&self, counted: Counted) -> Result<State, LearnError> {
        let asked = &self.asked;
        let Counted(Some(all)) = counted else {
            return Err(LearnError::Data(format!(
                "column `{}` has more than {MOST_COUNTED} different words: leave numbers and codes out by `pattern`",
                asked.column
            )));
        };
        let mut words: Vec<(String, u64)> = all.into_iter().filter(|(_, times)| *times >= asked.least_times).collect();
        let left_out = words.len().saturating_sub(asked.most_words);
        words.sort_by_key(|(_, times)| Reverse(*times));
        words.truncate(asked.most_words);
        words.sort_unstable();
        let (words, times): (Vec<String>, Vec<u64>) = words.into_iter().unzip();
        let plenty = asked.sample * times.iter().sum::<u64>() as f64;
        let rarities = times.iter().map(|times| plenty / *times as f64);
        let kept = rarities.map(|rarity| if rarity > 0.0 { rarity.sqrt() + rarity } else { 1.0 }).collect();
        let (stream, count) = (Stream::new(asked.seed, "first word vectors", 0, 0), words.len() * asked.size);
        let drawn = |at: usize| ((2.0 * stream.uniform(at as u128) - 1.0) / asked.size as f64) as f32;
        let mut numbers: Vec<f32> = (0..count).map(drawn).collect();
        numbers.resize(2 * count, 0.0);
        Ok(State { step: 0, words, left_out, kept, noise: Noise::of(&times), numbers })
    }

    fn steps(&self) -> usize {
        self.asked.epochs as usize * STEPS
    }
}

impl Algorithm for WordVectors {
    type State = State;
    type Message = State;
    type Chapter = ();
    type Local = ();
    type Partial = Partial;
    type Output = WordVectorsOutput;

    fn start(&self) -> Result<State, LearnError> {
        Ok(State::default())
    }

    fn message(&self, state: &State) -> State {
        state.clone()
    }

    fn partial(&self, state: &State, _: &[()], shard: &EncodedShard, (): &()) -> Option<Partial> {
        let Column::Bytes { codes, values } = shard.columns.first()? else { return None };
        let codes = &codes[shard.range(Segment::Train)];
        if state.words.is_empty() {
            return Some(Partial { counted: Some(Counted::of(&self.analyzer, codes, values)), moved: BTreeMap::new() });
        }
        let rate = self.asked.learning_rate * (1.0 - (state.step as f64 + 0.5) / self.steps() as f64);
        let mut learner = SkipGram::new(&self.asked, state, shard.index, rate);
        // Rows take turns, so that each step sees all parts of a sorted table.
        let due = codes.iter().skip((state.step + shard.index as usize) % STEPS).step_by(STEPS);
        let mut words: Vec<usize> = Vec::new();
        for text in due.filter_map(|code| values.get(*code as usize)) {
            words.clear();
            self.analyzer.terms(&String::from_utf8_lossy(text), |word| words.extend(vectors::place(&state.words, word)));
            learner.read(&words);
        }
        Some(Partial { counted: None, moved: learner.moved() })
    }

    fn sum_bytes(&self, state: &State) -> usize {
        size_of_val(state.numbers.as_slice())
    }

    fn update(&self, state: &mut State, total: Option<Partial>) -> Result<Progress, LearnError> {
        let Some(total) = total else { return Ok(Progress::Done) };
        if let Some(counted) = total.counted {
            *state = self.begin(counted)?;
            return Ok(if state.words.is_empty() { Progress::Done } else { Progress::Continue });
        }
        for (at, vector) in state.numbers.chunks_exact_mut(self.asked.size).enumerate() {
            if let Some(moved) = total.moved.get(&at) {
                moved.apply(vector);
            }
        }
        // Sound vectors have numbers of about 1.
        if !state.numbers.iter().all(|x| x.abs() < 1e4) {
            let column = &self.asked.column;
            return Err(LearnError::Data(format!("the word vectors of column `{column}` diverge: lower `learning_rate`")));
        }
        state.step += 1;
        Ok(if state.step < self.steps() { Progress::Continue } else { Progress::Done })
    }

    fn finish(&self, mut state: State) -> Result<WordVectorsOutput, LearnError> {
        state.numbers.truncate(state.words.len() * self.asked.size);
        let vectors = Vectors::new(state.words, state.numbers).map_err(LearnError::Data)?;
        Ok(WordVectorsOutput { vectors, left_out: state.left_out })
    }
}

/// `word_vectors` over the training rows, with its parameters checked: those of [`Asked`].
pub fn build(spec: &ProgramSpec) -> Result<Box<dyn Program>, LearnError> {
    let asked: Asked = params(spec)?;
    if asked.size == 0 || [asked.window, asked.negative, asked.epochs].contains(&0) {
        return Err(LearnError::param(NAME, "size, window, negative and epochs are at least 1"));
    }
    if asked.most_words > MOST_WORDS.min(MOST_NUMBERS / asked.size) {
        return Err(LearnError::param(NAME, format!("{MOST_WORDS} words and {MOST_NUMBERS} numbers are possible")));
    }
    let analyzer = Analyzer::new(&asked.analysis).map_err(|e| LearnError::param("analysis", e))?;
    Ok(Box::new(Erased(WordVectors { asked, analyzer })))
}
