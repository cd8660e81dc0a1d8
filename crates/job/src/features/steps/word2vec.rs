//! The `word2vec` step: trains word embeddings and represents each text by the mean of its word vectors, like Spark's
//! `Word2Vec`.

use std::sync::Arc;

use serde::Deserialize;
use sheaf_learn::parameter::{PART, Range, SHARE, Unsaid, row};
use sheaf_learn::statistics::word_vectors::{Asked, MOST_NUMBERS, MOST_WORDS};

use crate::features::facts::{Facts, NotFitted, Statistic};
use crate::features::frame::Col;
use crate::features::op::{Embed, Op};
use crate::features::plan::Planner;
use crate::features::step::{Arguments, COLUMNS, Planned, Step, Takes, as_written, planned};
use crate::features::types::Type;
use crate::features::words::{LOWERCASE, PATTERN, STOP_WORDS, Several, analysis, texts};

pub const STEP: Step = Step {
    name: "word2vec",
    doc: "trains skip-gram word embeddings and encodes each text as the mean of its word vectors: `<column>_1`, `<column>_2` and so on",
    takes: Takes::Keys(
        &[
            COLUMNS,
            LOWERCASE,
            PATTERN,
            STOP_WORDS,
            row("vector_size", Range::Whole(1, 1024), Unsaid::Is("100"), "number of embedding dimensions").same(&["size", "dim"]),
            row("window", Range::Whole(1, 100), Unsaid::Is("5"), "maximum number of context words on each side of a word").same(&["window_size"]),
            row("min_count", Range::Whole(0, u64::MAX), Unsaid::Is("5"), "minimum number of occurrences of a word in the training texts"),
            row(
                "max_terms",
                Range::Whole(1, MOST_WORDS as u64),
                Unsaid::Depends("as many as fit in 4,000,000 embedding values"),
                "maximum vocabulary size; the most frequent words are kept",
            )
            .same(&["max_final_vocab"]),
            row("negative", Range::Whole(1, 100), Unsaid::Is("5"), "number of negative samples per context word"),
            row("sample", PART, Unsaid::Is("0.001"), "words with a higher relative frequency are downsampled during training; 0 disables this"),
            row("epochs", Range::Whole(1, 1000), Unsaid::Is("5"), "number of passes over the training texts").same(&["max_iter"]),
            row("learning_rate", SHARE, Unsaid::Is("0.025"), "initial learning rate, which decays to 0")
                .same(&["step_size", "alpha"]),
        ],
        as_written,
    ),
    same: &["Word2Vec"],
    plan: planned::<Word2Vec>,
};

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Word2Vec {
    columns: Vec<String>,
    lowercase: bool,
    pattern: Option<String>,
    stop_words: Option<Several<String>>,
    vector_size: usize,
    window: u32,
    min_count: u64,
    max_terms: Option<usize>,
    negative: u32,
    sample: f64,
    epochs: u32,
    learning_rate: f64,
}

impl Arguments for Word2Vec {
    fn plan(self, planner: &mut Planner<'_>) -> Vec<Planned> {
        let columns = texts(planner, &self.columns);
        let analysis = analysis(planner, self.lowercase, self.pattern, self.stop_words, (1, 1));
        let room = MOST_WORDS.min(MOST_NUMBERS / self.vector_size.saturating_mul(columns.len()).max(1));
        let (most_words, is_said) = (self.max_terms.unwrap_or(room), self.max_terms.is_some());
        if most_words > room {
            let message = format!("the embeddings of {most_words} words per column would exceed the limit of {MOST_NUMBERS} values");
            planner.error("max_terms", message, format!("set it to at most {room}, or lower `vector_size`"));
        }
        let mut all = Vec::new();
        for column in columns {
            planner.consume(&column);
            let outputs: Vec<String> = (1..=self.vector_size).map(|i| format!("{column}_{i}")).collect();
            for output in &outputs {
                planner.add(Col::plain(output, Type::Float64));
            }
            let statistic = Statistic::WordVectors(Box::new(Asked {
                column: column.clone(),
                analysis: analysis.clone(),
                size: self.vector_size,
                window: self.window,
                negative: self.negative,
                least_times: self.min_count,
                most_words,
                sample: self.sample,
                epochs: self.epochs,
                learning_rate: self.learning_rate,
                seed: planner.job.seed,
            }));
            let op = Op::Embed(Embed { column: column.clone(), analysis: analysis.clone(), vectors: Arc::default(), outputs });
            all.push(Planned::learn("word2vec", statistic, vec![column], vec![op], move |op, facts| fit(op, facts, is_said)));
        }
        all
    }
}

/// Stores the trained embeddings in the operation. Warns if the vocabulary was truncated, unless the job set
/// `max_terms` itself.
fn fit(op: &mut Op, facts: &mut Facts<'_>, is_said: bool) -> Result<(), NotFitted> {
    let Op::Embed(embed) = op else { return Ok(()) };
    let found = facts.word_vectors(&embed.column)?;
    let (kept, left_out) = (found.vectors.words().len(), found.left_out);
    embed.vectors = Arc::new(found.vectors.clone());
    if left_out > 0 && !is_said {
        let what =
            format!("has embeddings for {kept} words, and {left_out} rarer words exceeded the size limit; lower `vector_size` to include more");
        facts.warn(&embed.column, &what);
    }
    Ok(())
}
