//! `tf_idf`: terms of a text by how often it has them and how few others do, as scikit-learn's `TfidfVectorizer`.

use serde::Deserialize;
use sheaf_learn::math;
use sheaf_learn::parameter::{Range, Unsaid, row};

use super::count_words::{MAX_SHARE, MAX_TERMS, MIN_TEXTS, learnt};
use crate::features::plan::Planner;
use crate::features::step::{Arguments, COLUMNS, Planned, Step, Takes, as_written, planned};
use crate::features::words::{LOWERCASE, NGRAMS, NORM, PATTERN, STOP_WORDS, Spoken};

pub const STEP: Step = Step {
    name: "tf_idf",
    doc: "one slot for each term of the training texts: more for what a text repeats, less for what many texts have",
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
                "weight of a term that d of n texts have. smooth: ln((1+n)/(1+d)) + 1; plain: ln(n/d) + 1; spark: ln((1+n)/(1+d))",
            ),
            row("sublinear", Range::Flag, Unsaid::Is("false"), "1 + ln of the count in place of the count")
                .same(&["sublinear_tf"]),
            row("norm", NORM, Unsaid::Is("l2"), "length that a text's vector is divided by"),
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
