//! Word embeddings (word2vec): the `word_vectors` program trains a vector for each frequent word of a string column,
//! using skip-gram with negative sampling.
//!
//! The first step counts the words. In each later step, every shard trains on a subset of its documents, and the
//! updates of all shards are combined. See `docs/decisions/0017-word-vectors.md`.

mod embeddings;
mod negative_sampling;
mod skip_gram;
mod word_counts;

use std::cmp::Reverse;
use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use sheaf_errors::LearnError;
use sheaf_learn_core::algorithm::{AlgorithmProgress, DistributedAlgorithm};
use sheaf_learn_core::program::{DistributedProgram, ErasedAlgorithm, ProgramSpec};
use sheaf_learn_core::shard::{DataSplit, EncodedColumn, EncodedShard};
use sheaf_numeric::partial::MergeablePartial;
use sheaf_numeric::philox::RandomStream;
use sheaf_text::analyzer::{AnalyzerConfig, TextAnalyzer};

use self::negative_sampling::NegativeSampler;
use self::skip_gram::{SkipGram, VectorUpdate};
use self::word_counts::{CorpusWordCounts, MAX_COUNTED_WORDS};
use super::parse_params;
pub use embeddings::WordEmbeddings;

/// The name of this program in the program registry.
pub const NAME: &str = "word_vectors";
/// The maximum total number of vector components. Each step input contains twice as many, because it includes the
/// context vectors.
pub const MAX_VECTOR_COMPONENTS: usize = 4_000_000;
/// The maximum vocabulary size, regardless of the vector size.
pub const MAX_VOCABULARY_WORDS: usize = 500_000;
/// The number of steps per epoch.
const STEPS_PER_EPOCH: usize = 32;

/// The hyperparameters of word2vec training.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Word2VecParams {
    /// The name of the text column, which must be the first column of the shards.
    pub column: String,
    /// The tokenization settings.
    pub analysis: AnalyzerConfig,
    /// The number of dimensions of a vector.
    pub size: usize,
    /// The maximum number of context words on each side of a word.
    pub window: u32,
    /// The number of negative samples per context word.
    pub negative: u32,
    /// The minimum number of occurrences of a word.
    #[serde(rename = "least_times")]
    pub min_count: u64,
    /// The maximum vocabulary size. The most frequent words are retained, with ties broken by byte order.
    #[serde(rename = "most_words")]
    pub max_words: usize,
    /// The frequency above which words are subsampled, or 0 to disable subsampling.
    pub sample: f64,
    /// The number of passes over the documents.
    pub epochs: u32,
    /// The initial learning rate, which decays linearly to 0.
    pub learning_rate: f64,
    /// The random seed.
    pub seed: u64,
}

/// The result of `word_vectors`.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct WordVectorsOutput {
    /// The trained vectors. Empty if no word is frequent enough.
    pub vectors: WordEmbeddings,
    /// The number of words that were frequent enough but exceeded the vocabulary size.
    #[serde(rename = "left_out")]
    pub dropped_words: usize,
}

/// The training state. `words` is empty until the words have been counted.
#[derive(Clone, Default, Serialize, Deserialize)]
struct State {
    step: usize,
    /// The vocabulary in byte order.
    words: Vec<String>,
    /// The number of words that were frequent enough but exceeded the vocabulary size.
    #[serde(rename = "left_out")]
    dropped_words: usize,
    /// For each word, the probability that subsampling retains an occurrence.
    #[serde(rename = "kept")]
    keep_probabilities: Vec<f64>,
    #[serde(rename = "noise")]
    negative_sampler: NegativeSampler,
    /// The word vectors, followed by the context vectors.
    #[serde(rename = "numbers")]
    components: Vec<f32>,
}

#[derive(Serialize, Deserialize)]
struct Partial {
    /// The word counts. Only the first step produces them.
    #[serde(rename = "counted")]
    word_counts: Option<CorpusWordCounts>,
    /// The updates by vector index.
    #[serde(rename = "moved")]
    updates: BTreeMap<usize, VectorUpdate>,
}

impl MergeablePartial for Partial {
    fn merge(&mut self, right: Self) {
        self.word_counts.merge(right.word_counts);
        for (index, update) in right.updates {
            self.updates.entry(index).or_default().merge(update);
        }
    }
}

struct WordVectors {
    params: Word2VecParams,
    analyzer: TextAnalyzer,
}

impl WordVectors {
    /// Selects the vocabulary and initializes the vectors at random.
    fn initialize(&self, word_counts: CorpusWordCounts) -> Result<State, LearnError> {
        let params = &self.params;
        let CorpusWordCounts(Some(all_counts)) = word_counts else {
            return Err(LearnError::Data(format!(
                "column `{}` has more than {MAX_COUNTED_WORDS} distinct words: use `pattern` to exclude numbers and codes",
                params.column
            )));
        };
        let mut words: Vec<(String, u64)> = all_counts.into_iter().filter(|(_, count)| *count >= params.min_count).collect();
        let dropped_words = words.len().saturating_sub(params.max_words);
        // The sort is stable, so words with equal counts stay in byte order.
        words.sort_by_key(|(_, count)| Reverse(*count));
        words.truncate(params.max_words);
        words.sort_unstable();
        let (words, counts): (Vec<String>, Vec<u64>) = words.into_iter().unzip();
        let subsampling_threshold = params.sample * counts.iter().sum::<u64>() as f64;
        let threshold_ratios = counts.iter().map(|count| subsampling_threshold / *count as f64);
        // This is word2vec's subsampling formula. The ratio is 0 if subsampling is disabled.
        let keep_probabilities = threshold_ratios.map(|ratio| if ratio > 0.0 { ratio.sqrt() + ratio } else { 1.0 }).collect();
        let (stream, count) = (RandomStream::new(params.seed, "first word vectors", 0, 0), words.len() * params.size);
        let initial_value = |index: usize| ((2.0 * stream.uniform(index as u128) - 1.0) / params.size as f64) as f32;
        let mut components: Vec<f32> = (0..count).map(initial_value).collect();
        // The context vectors start at zero.
        components.resize(2 * count, 0.0);
        Ok(State {
            step: 0,
            words,
            dropped_words,
            keep_probabilities,
            negative_sampler: NegativeSampler::from_counts(&counts),
            components,
        })
    }

    fn total_steps(&self) -> usize {
        self.params.epochs as usize * STEPS_PER_EPOCH
    }
}

impl DistributedAlgorithm for WordVectors {
    type State = State;
    type StepInput = State;
    type BroadcastVariable = ();
    type ShardState = ();
    type Partial = Partial;
    type Output = WordVectorsOutput;

    fn start(&self) -> Result<State, LearnError> {
        Ok(State::default())
    }

    fn step_input(&self, state: &State) -> State {
        state.clone()
    }

    fn partial(&self, state: &State, _: &[()], shard: &EncodedShard, (): &()) -> Option<Partial> {
        let EncodedColumn::Bytes { codes, values } = shard.columns.first()? else { return None };
        let codes = &codes[shard.range(DataSplit::Train)];
        // The first step only counts words.
        if state.words.is_empty() {
            return Some(Partial {
                word_counts: Some(CorpusWordCounts::from_documents(&self.analyzer, codes, values)),
                updates: BTreeMap::new(),
            });
        }
        // The learning rate decays linearly, and is evaluated at the midpoint of the step.
        let rate = self.params.learning_rate * (1.0 - (state.step as f64 + 0.5) / self.total_steps() as f64);
        let mut learner = SkipGram::new(&self.params, state, shard.index, rate);
        // Each step takes a strided subset of the rows, so that it covers all parts of a sorted table.
        let batch = codes.iter().skip((state.step + shard.index as usize) % STEPS_PER_EPOCH).step_by(STEPS_PER_EPOCH);
        let mut words: Vec<usize> = Vec::new();
        for text in batch.filter_map(|code| values.get(*code as usize)) {
            words.clear();
            self.analyzer
                .for_each_term(&String::from_utf8_lossy(text), |word| words.extend(embeddings::find_word(&state.words, word)));
            learner.train_document(&words);
        }
        Some(Partial { word_counts: None, updates: learner.into_updates() })
    }

    fn estimate_total_bytes(&self, state: &State) -> usize {
        size_of_val(state.components.as_slice())
    }

    fn update(&self, state: &mut State, total: Option<Partial>) -> Result<AlgorithmProgress, LearnError> {
        let Some(total) = total else { return Ok(AlgorithmProgress::Done) };
        if let Some(word_counts) = total.word_counts {
            *state = self.initialize(word_counts)?;
            return Ok(if state.words.is_empty() { AlgorithmProgress::Done } else { AlgorithmProgress::Continue });
        }
        for (index, vector) in state.components.chunks_exact_mut(self.params.size).enumerate() {
            if let Some(update) = total.updates.get(&index) {
                update.apply(vector);
            }
        }
        // The components of converging vectors have a magnitude of about 1.
        if !state.components.iter().all(|x| x.abs() < 1e4) {
            let column = &self.params.column;
            return Err(LearnError::Data(format!("the word vectors of column `{column}` diverge: lower `learning_rate`")));
        }
        state.step += 1;
        Ok(if state.step < self.total_steps() { AlgorithmProgress::Continue } else { AlgorithmProgress::Done })
    }

    fn finish(&self, mut state: State) -> Result<WordVectorsOutput, LearnError> {
        // Discard the context vectors.
        state.components.truncate(state.words.len() * self.params.size);
        let vectors = WordEmbeddings::new(state.words, state.components).map_err(LearnError::Data)?;
        Ok(WordVectorsOutput { vectors, dropped_words: state.dropped_words })
    }
}

/// Validates the parameters (see [`Word2VecParams`]) and builds the `word_vectors` program over the training rows.
pub fn build(spec: &ProgramSpec) -> Result<Box<dyn DistributedProgram>, LearnError> {
    let params: Word2VecParams = parse_params(spec)?;
    if params.size == 0 || [params.window, params.negative, params.epochs].contains(&0) {
        return Err(LearnError::param(NAME, "size, window, negative and epochs must be at least 1"));
    }
    if params.max_words > MAX_VOCABULARY_WORDS.min(MAX_VECTOR_COMPONENTS / params.size) {
        return Err(LearnError::param(
            NAME,
            format!(
                "the vocabulary is too large: the limits are {MAX_VOCABULARY_WORDS} words and {MAX_VECTOR_COMPONENTS} vector \
             components in total"
            ),
        ));
    }
    let analyzer = TextAnalyzer::new(&params.analysis).map_err(|e| LearnError::param("analysis", e))?;
    Ok(Box::new(ErasedAlgorithm(WordVectors { params, analyzer })))
}
