//! The `count_words` step: bag-of-words term counts over a fitted vocabulary, like scikit-learn's `CountVectorizer`.

use serde::Deserialize;
use sheaf_learn::parameter::{Param, Range, SHARE, Unsaid, row};
use sheaf_learn::statistics::words::Chosen;
use sheaf_learn::text::Analysis;

use crate::features::facts::Statistic;
use crate::features::frame::Kind;
use crate::features::op::{Op, Terms};
use crate::features::plan::Planner;
use crate::features::step::{Arguments, COLUMNS, Planned, Step, Takes, as_written, planned};
use crate::features::words::{LOWERCASE, NGRAMS, PATTERN, STOP_WORDS, Spoken};

/// Default maximum vocabulary size.
const MOST_TERMS: u64 = 100_000;

pub(super) const MIN_TEXTS: Param =
    row("min_texts", Range::Whole(1, u64::MAX), Unsaid::Is("1"), "minimum number of training texts that must contain a term")
        .same(&["min_df", "min_count"]);
pub(super) const MAX_SHARE: Param =
    row("max_share", SHARE, Unsaid::Is("1"), "maximum fraction of training texts that may contain a term").same(&["max_df"]);
pub(super) const MAX_TERMS: Param =
    row("max_terms", Range::Whole(1, 1 << 24), Unsaid::Is("100000"), "maximum vocabulary size; the most frequent terms are kept").same(&[
        "max_features",
        "vocab_size",
        "vocabulary_size",
    ]);

pub const STEP: Step = Step {
    name: "count_words",
    doc: "bag of words: counts how often each term of the training vocabulary occurs in a text",
    takes: Takes::Keys(
        &[
            COLUMNS,
            LOWERCASE,
            PATTERN,
            STOP_WORDS,
            NGRAMS,
            MIN_TEXTS,
            MAX_SHARE,
            MAX_TERMS,
            row("binary", Range::Flag, Unsaid::Is("false"), "use 1 instead of the count for every term that occurs"),
        ],
        as_written,
    ),
    same: &["CountVectorizer", "count", "bag_of_words"],
    plan: planned::<CountWords>,
};

#[derive(Deserialize)]
#[serde(transparent)]
struct CountWords(Spoken);

impl Arguments for CountWords {
    fn plan(self, planner: &mut Planner<'_>) -> Vec<Planned> {
        learnt(&self.0, planner, "count_words", |_, _| None)
    }
}

/// Plans a step that fits a vocabulary. `weight` computes a term's weight from the total number of texts and the number
/// of texts that contain the term.
pub(super) fn learnt(
    spoken: &Spoken,
    planner: &mut Planner<'_>,
    label: &str,
    weight: impl Fn(f64, f64) -> Option<f64> + Send + Sync + 'static,
) -> Vec<Planned> {
    let (columns, ops, analysis) = spoken.operations(planner, &Terms::Known(Vec::new()));
    for name in &columns {
        planner.encode(name, Kind::Words);
    }
    vec![Planned::learn(label, Statistic::Words(chosen(spoken, analysis)), columns, ops, move |op, facts| {
        if let Op::Words(words) = op {
            let seen = facts.words(&words.column)?;
            let weights: Option<Vec<f64>> =
                seen.terms.iter().map(|(_, texts)| weight(seen.texts as f64, *texts as f64)).collect();
            words.weights = weights.unwrap_or_default();
            words.terms = Terms::Known(seen.terms.iter().map(|(term, _)| term.clone()).collect());
        }
        Ok(())
    })]
}

fn chosen(spoken: &Spoken, analysis: Analysis) -> Chosen {
    Chosen {
        analysis,
        least_texts: spoken.min_texts.unwrap_or(1),
        most_share: spoken.max_share.unwrap_or(1.0),
        most_terms: spoken.max_terms.unwrap_or(MOST_TERMS),
    }
}
