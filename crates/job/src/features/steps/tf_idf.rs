//! The `tf_idf` step: term frequency times inverse document frequency, like scikit-learn's `TfidfVectorizer`.

use serde::Deserialize;
use sheaf_learn::math;
use sheaf_learn::parameter::{Range, Unsaid, row};

use super::count_words::{MAX_SHARE, MAX_TERMS, MIN_TEXTS, learnt};
use crate::features::plan::Planner;
use crate::features::step::{Arguments, COLUMNS, Planned, Step, Takes, as_written, planned};
use crate::features::words::{LOWERCASE, NGRAMS, NORM, PATTERN, STOP_WORDS, Spoken};

pub const STEP: Step = Step {
    name: "tf_idf",
    doc: "TF-IDF: one feature for each term of the training vocabulary, weighted up by its count in the text and down by the number of texts that contain it",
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
            row(
                "idf",
                Range::Word(&["smooth", "plain", "spark"]),
                Unsaid::Is("smooth"),
                "IDF formula for a term that occurs in d of n texts. smooth: ln((1+n)/(1+d)) + 1; plain: ln(n/d) + 1; spark: ln((1+n)/(1+d))",
            ),
            row("sublinear", Range::Flag, Unsaid::Is("false"), "use 1 + ln(count) instead of the count")
                .same(&["sublinear_tf"]),
            row("norm", NORM, Unsaid::Is("l2"), "the norm used to normalize each text's vector"),
        ],
        as_written,
    ),
    same: &["TfidfVectorizer", "tfidf", "IDF"],
    plan: planned::<TfIdf>,
};

#[derive(Deserialize)]
#[serde(transparent)]
struct TfIdf(Spoken);

impl Arguments for TfIdf {
    fn plan(self, planner: &mut Planner<'_>) -> Vec<Planned> {
        // Sources: scikit-learn's user guide, 7.2.3.4; Spark's `IDF`.
        let weight: fn(f64, f64) -> f64 = match self.0.idf.as_deref() {
            Some("plain") => |texts, own| math::ln(texts / own) + 1.0,
            Some("spark") => |texts, own| math::ln((1.0 + texts) / (1.0 + own)),
            _ => |texts, own| math::ln((1.0 + texts) / (1.0 + own)) + 1.0,
        };
        learnt(&self.0, planner, "tf_idf", move |texts, own| Some(weight(texts, own)))
    }
}
