//! The `hash_words` step: a bag of words with feature hashing, like scikit-learn's `HashingVectorizer`. It needs no
//! fitting.

use serde::Deserialize;
use sheaf_model_spec::parameter::{ParameterDefault, ParameterRange, define_parameter};

use crate::features::op::TermIndex;
use crate::features::planner::FeaturePlanner;
use crate::features::schema::FeatureColumnKind;
use crate::features::step::{COLUMNS, StepAction, StepArguments, StepDefinition, StepSyntax, plan_arguments, store_unchanged};
use crate::features::tokenization::{LOWERCASE, NGRAMS, NORM, PATTERN, STOP_WORDS, TextStepArgs};

/// Default number of hash buckets.
const DEFAULT_SIZE: u32 = 1 << 18;

pub const STEP: StepDefinition = StepDefinition {
    name: "hash_words",
    doc: "counts the terms of a text in buckets chosen by MurmurHash3; needs no vocabulary and handles any number of terms",
    syntax: StepSyntax::Parameters(
        &[
            COLUMNS,
            LOWERCASE,
            PATTERN,
            STOP_WORDS,
            NGRAMS,
            define_parameter(
                "size",
                ParameterRange::Integer(1, 1 << 24),
                ParameterDefault::Fixed("262144"),
                "number of hash buckets; more buckets cause fewer collisions",
            )
            .with_aliases(&["n_features", "num_features", "buckets"]),
            define_parameter(
                "signed",
                ParameterRange::Boolean,
                ParameterDefault::Fixed("true"),
                "give half of the terms a negative sign, so that collisions cancel out on average",
            )
            .with_aliases(&["alternate_sign"]),
            define_parameter(
                "binary",
                ParameterRange::Boolean,
                ParameterDefault::Fixed("false"),
                "use 1 instead of the count for every non-empty bucket",
            ),
            define_parameter("norm", NORM, ParameterDefault::Fixed("none"), "the norm used to normalize each text's vector"),
        ],
        store_unchanged,
    ),
    aliases: &["HashingVectorizer", "HashingTF"],
    plan: plan_arguments::<HashWords>,
};

#[derive(Deserialize)]
#[serde(transparent)]
struct HashWords(TextStepArgs);

impl StepArguments for HashWords {
    fn plan(self, planner: &mut FeaturePlanner<'_>) -> Vec<StepAction> {
        let size = self.0.size.unwrap_or(DEFAULT_SIZE);
        let (columns, ops, _) = self.0.operations(planner, &TermIndex::Hashed { size, signed: self.0.signed });
        for name in &columns {
            planner.encode(name, FeatureColumnKind::Sparse(size));
        }
        vec![StepAction::Ready(ops)]
    }
}
