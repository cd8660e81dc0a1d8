//! The `word2vec` step: trains word embeddings and represents each text by the mean of its word vectors, like Spark's
//! `Word2Vec`.

use std::sync::Arc;

use serde::Deserialize;
use sheaf_learn_statistics::word_vectors::{MAX_VECTOR_COMPONENTS, MAX_VOCABULARY_WORDS, Word2VecParams};
use sheaf_model_spec::parameter::{FRACTION, POSITIVE_FRACTION, ParameterDefault, ParameterRange, define_parameter};
use sheaf_table_spec::feature_type::FeatureType;

use crate::features::op::{EmbeddingOp, FeatureOp};
use crate::features::planner::FeaturePlanner;
use crate::features::schema::FeatureColumn;
use crate::features::statistics::{FeatureFitError, FeatureStatistic, StepStatistics};
use crate::features::step::{COLUMNS, StepAction, StepArguments, StepDefinition, StepSyntax, plan_arguments, store_unchanged};
use crate::features::tokenization::{LOWERCASE, OneOrMany, PATTERN, STOP_WORDS, build_analyzer_config, select_text_columns};

pub const STEP: StepDefinition = StepDefinition {
    name: "word2vec",
    doc: "trains skip-gram word embeddings and encodes each text as the mean of its word vectors: `<column>_1`, \
         `<column>_2` and so on",
    syntax: StepSyntax::Parameters(
        &[
            COLUMNS,
            LOWERCASE,
            PATTERN,
            STOP_WORDS,
            define_parameter(
                "vector_size",
                ParameterRange::Integer(1, 1024),
                ParameterDefault::Fixed("100"),
                "number of embedding dimensions",
            )
            .with_aliases(&["size", "dim"]),
            define_parameter(
                "window",
                ParameterRange::Integer(1, 100),
                ParameterDefault::Fixed("5"),
                "maximum number of context words on each side of a word",
            )
            .with_aliases(&["window_size"]),
            define_parameter(
                "min_count",
                ParameterRange::Integer(0, u64::MAX),
                ParameterDefault::Fixed("5"),
                "minimum number of occurrences of a word in the training texts",
            ),
            define_parameter(
                "max_terms",
                ParameterRange::Integer(1, MAX_VOCABULARY_WORDS as u64),
                ParameterDefault::Depends("as many as fit in 4,000,000 embedding values"),
                "maximum vocabulary size; the most frequent words are kept",
            )
            .with_aliases(&["max_final_vocab"]),
            define_parameter(
                "negative",
                ParameterRange::Integer(1, 100),
                ParameterDefault::Fixed("5"),
                "number of negative samples per context word",
            ),
            define_parameter(
                "sample",
                FRACTION,
                ParameterDefault::Fixed("0.001"),
                "words with a higher relative frequency are downsampled during training; 0 disables this",
            ),
            define_parameter(
                "epochs",
                ParameterRange::Integer(1, 1000),
                ParameterDefault::Fixed("5"),
                "number of passes over the training texts",
            )
            .with_aliases(&["max_iter"]),
            define_parameter(
                "learning_rate",
                POSITIVE_FRACTION,
                ParameterDefault::Fixed("0.025"),
                "initial learning rate, which decays to 0",
            )
            .with_aliases(&["step_size", "alpha"]),
        ],
        store_unchanged,
    ),
    aliases: &["Word2Vec"],
    plan: plan_arguments::<Word2Vec>,
};

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Word2Vec {
    columns: Vec<String>,
    lowercase: bool,
    pattern: Option<String>,
    stop_words: Option<OneOrMany<String>>,
    vector_size: usize,
    window: u32,
    /// Minimum number of occurrences of a word.
    min_count: u64,
    max_terms: Option<usize>,
    /// Number of negative samples per context word.
    negative: u32,
    /// Relative frequency above which a word is downsampled.
    sample: f64,
    epochs: u32,
    learning_rate: f64,
}

impl StepArguments for Word2Vec {
    fn plan(self, planner: &mut FeaturePlanner<'_>) -> Vec<StepAction> {
        let columns = select_text_columns(planner, &self.columns);
        // Embeddings are trained on single words, so the n-gram range is (1, 1).
        let analyzer_config = build_analyzer_config(planner, self.lowercase, self.pattern, self.stop_words, (1, 1));
        // All columns of the step share the budget of `MAX_VECTOR_COMPONENTS` embedding values.
        let max_vocabulary_size =
            MAX_VOCABULARY_WORDS.min(MAX_VECTOR_COMPONENTS / self.vector_size.saturating_mul(columns.len()).max(1));
        let (max_words, limit_is_explicit) = (self.max_terms.unwrap_or(max_vocabulary_size), self.max_terms.is_some());
        if max_words > max_vocabulary_size {
            let message = format!(
                "the embeddings of {max_words} words per column would exceed the limit of {MAX_VECTOR_COMPONENTS} values"
            );
            planner.error("max_terms", message, format!("set it to at most {max_vocabulary_size}, or lower `vector_size`"));
        }
        let mut actions = Vec::new();
        for column in columns {
            planner.consume(&column);
            let outputs: Vec<String> = (1..=self.vector_size).map(|i| format!("{column}_{i}")).collect();
            for output in &outputs {
                planner.add(FeatureColumn::plain(output, FeatureType::Float64));
            }
            let statistic = FeatureStatistic::WordVectors(Box::new(Word2VecParams {
                column: column.clone(),
                analysis: analyzer_config.clone(),
                size: self.vector_size,
                window: self.window,
                negative: self.negative,
                min_count: self.min_count,
                max_words,
                sample: self.sample,
                epochs: self.epochs,
                learning_rate: self.learning_rate,
                seed: planner.job.seed,
            }));
            let op = FeatureOp::Embed(EmbeddingOp {
                column: column.clone(),
                analysis: analyzer_config.clone(),
                vectors: Arc::default(),
                outputs,
            });
            actions.push(StepAction::fit_constants("word2vec", statistic, vec![column], vec![op], move |op, statistics| {
                fit(op, statistics, limit_is_explicit)
            }));
        }
        actions
    }
}

/// Stores the trained embeddings in the operation. Warns if the vocabulary was truncated, unless the job set
/// `max_terms` itself.
fn fit(op: &mut FeatureOp, statistics: &mut StepStatistics<'_>, limit_is_explicit: bool) -> Result<(), FeatureFitError> {
    let FeatureOp::Embed(embed) = op else { return Ok(()) };
    let trained_embeddings = statistics.word_vectors(&embed.column)?;
    let (vocabulary_size, omitted_words) = (trained_embeddings.vectors.words().len(), trained_embeddings.dropped_words);
    embed.vectors = Arc::new(trained_embeddings.vectors.clone());
    if omitted_words > 0 && !limit_is_explicit {
        let warning = format!(
            "has embeddings for {vocabulary_size} words, and {omitted_words} rarer words exceeded the size limit; lower `vector_size` \
                 to include more"
        );
        statistics.warn(&embed.column, &warning);
    }
    Ok(())
}
