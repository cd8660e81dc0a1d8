//! The `tf_idf` step: term frequency times inverse document frequency, like scikit-learn's `TfidfVectorizer`.

use serde::Deserialize;
use sheaf_model_spec::parameter::{ParameterDefault, ParameterRange, define_parameter};
use sheaf_numeric::math;

use super::count_words::{MAX_SHARE, MAX_TERMS, MIN_TEXTS, plan_vocabulary};
use crate::features::planner::FeaturePlanner;
use crate::features::step::{COLUMNS, StepAction, StepArguments, StepDefinition, StepSyntax, plan_arguments, store_unchanged};
use crate::features::tokenization::{LOWERCASE, NGRAMS, NORM, PATTERN, STOP_WORDS, TextStepArgs};

pub const STEP: StepDefinition = StepDefinition {
    name: "tf_idf",
    doc: "TF-IDF: one feature for each term of the training vocabulary, weighted up by its count in the text and down by \
         the number of texts that contain it",
    syntax: StepSyntax::Parameters(
        &[
            COLUMNS,
            LOWERCASE,
            PATTERN,
            STOP_WORDS,
            NGRAMS,
            MIN_TEXTS,
            MAX_SHARE,
            MAX_TERMS,
            define_parameter(
                "idf",
                ParameterRange::OneOf(&["smooth", "plain", "spark"]),
                ParameterDefault::Fixed("smooth"),
                "IDF formula for a term that occurs in d of n texts. smooth: ln((1+n)/(1+d)) + 1; plain: ln(n/d) + 1; \
                 spark: ln((1+n)/(1+d))",
            ),
            define_parameter(
                "sublinear",
                ParameterRange::Boolean,
                ParameterDefault::Fixed("false"),
                "use 1 + ln(count) instead of the count",
            )
            .with_aliases(&["sublinear_tf"]),
            define_parameter("norm", NORM, ParameterDefault::Fixed("l2"), "the norm used to normalize each text's vector"),
        ],
        store_unchanged,
    ),
    aliases: &["TfidfVectorizer", "tfidf", "IDF"],
    plan: plan_arguments::<TfIdf>,
};

#[derive(Deserialize)]
#[serde(transparent)]
struct TfIdf(TextStepArgs);

impl StepArguments for TfIdf {
    fn plan(self, planner: &mut FeaturePlanner<'_>) -> Vec<StepAction> {
        // Sources: scikit-learn's user guide, 7.2.3.4; Spark's `IDF`.
        let weight: fn(f64, f64) -> f64 = match self.0.idf.as_deref() {
            Some("plain") => |document_count, document_frequency| math::ln(document_count / document_frequency) + 1.0,
            Some("spark") => |document_count, document_frequency| math::ln((1.0 + document_count) / (1.0 + document_frequency)),
            _ => |document_count, document_frequency| math::ln((1.0 + document_count) / (1.0 + document_frequency)) + 1.0,
        };
        plan_vocabulary(&self.0, planner, "tf_idf", move |document_count, document_frequency| {
            Some(weight(document_count, document_frequency))
        })
    }
}
