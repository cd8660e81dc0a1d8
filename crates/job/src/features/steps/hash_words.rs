//! The `hash_words` step: a bag of words with feature hashing, like scikit-learn's `HashingVectorizer`. It needs no
//! fitting.

use serde::Deserialize;
use sheaf_learn::parameter::{Range, Unsaid, row};

use crate::features::frame::Kind;
use crate::features::op::Terms;
use crate::features::plan::Planner;
use crate::features::step::{Arguments, COLUMNS, Planned, Step, Takes, as_written, planned};
use crate::features::words::{LOWERCASE, NGRAMS, NORM, PATTERN, STOP_WORDS, Spoken};

/// Default number of hash buckets.
const SIZE: u32 = 1 << 18;

pub const STEP: Step = Step {
    name: "hash_words",
    doc: "counts the terms of a text in buckets chosen by MurmurHash3; needs no vocabulary and handles any number of terms",
    takes: Takes::Keys(
        &[
            COLUMNS,
            LOWERCASE,
            PATTERN,
            STOP_WORDS,
            NGRAMS,
            row("size", Range::Whole(1, 1 << 24), Unsaid::Is("262144"), "number of hash buckets; more buckets cause fewer collisions")
                .same(&["n_features", "num_features", "buckets"]),
            row(
                "signed",
                Range::Flag,
                Unsaid::Is("true"),
                "give half of the terms a negative sign, so that collisions cancel out on average",
            )
            .same(&["alternate_sign"]),
            row("binary", Range::Flag, Unsaid::Is("false"), "use 1 instead of the count for every non-empty bucket"),
            row("norm", NORM, Unsaid::Is("none"), "the norm used to normalize each text's vector"),
        ],
        as_written,
    ),
    same: &["HashingVectorizer", "HashingTF"],
    plan: planned::<HashWords>,
};

#[derive(Deserialize)]
#[serde(transparent)]
struct HashWords(Spoken);

impl Arguments for HashWords {
    fn plan(self, planner: &mut Planner<'_>) -> Vec<Planned> {
        let size = self.0.size.unwrap_or(SIZE);
        let (columns, ops, _) = self.0.operations(planner, &Terms::Hashed { size, signed: self.0.signed });
        for name in &columns {
            planner.encode(name, Kind::Sparse(size));
        }
        vec![Planned::Ready(ops)]
    }
}
