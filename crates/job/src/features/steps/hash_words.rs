//! `hash_words`: terms of a text in slots that a hash gives them, as scikit-learn's `HashingVectorizer`. Nothing is learnt.

use serde::Deserialize;
use sheaf_learn::parameter::{Range, Unsaid, row};

use crate::features::frame::Kind;
use crate::features::op::Terms;
use crate::features::plan::Planner;
use crate::features::step::{Arguments, COLUMNS, Planned, Step, Takes, as_written, planned};
use crate::features::words::{LOWERCASE, NGRAMS, NORM, PATTERN, STOP_WORDS, Spoken};

/// Slots where nobody says how many.
const SIZE: u32 = 1 << 18;

pub const STEP: Step = Step {
    name: "hash_words",
    doc: "how often a text has a term, in the slot that murmur3 gives the term: no vocabulary, any number of terms",
    takes: Takes::Keys(
        &[
            COLUMNS,
            LOWERCASE,
            PATTERN,
            STOP_WORDS,
            NGRAMS,
            row("size", Range::Whole(1, 1 << 24), Unsaid::Is("262144"), "number of slots: the more, the fewer collisions")
                .same(&["n_features", "num_features", "buckets"]),
            row(
                "signed",
                Range::Flag,
                Unsaid::Is("true"),
                "half of the terms count down, so that collisions cancel out on average",
            )
            .same(&["alternate_sign"]),
            row("binary", Range::Flag, Unsaid::Is("false"), "1 for every slot that is not empty"),
            row("norm", NORM, Unsaid::Is("none"), "length that a text's vector is divided by"),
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
