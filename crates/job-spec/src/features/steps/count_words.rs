//! The `count_words` step: bag-of-words term counts over a fitted vocabulary, like scikit-learn's `CountVectorizer`.

use serde::Deserialize;
use sheaf_learn_statistics::term_vocabulary::TermSelection;
use sheaf_model_spec::parameter::{POSITIVE_FRACTION, ParameterDefault, ParameterRange, ParameterSpec, define_parameter};
use sheaf_text::analyzer::AnalyzerConfig;

use crate::features::op::{FeatureOp, TermIndex};
use crate::features::planner::FeaturePlanner;
use crate::features::schema::FeatureColumnKind;
use crate::features::statistics::FeatureStatistic;
use crate::features::step::{COLUMNS, StepAction, StepArguments, StepDefinition, StepSyntax, plan_arguments, store_unchanged};
use crate::features::tokenization::{LOWERCASE, NGRAMS, PATTERN, STOP_WORDS, TextStepArgs};

/// Default maximum vocabulary size.
const DEFAULT_MAX_TERMS: u64 = 100_000;

/// The `min_texts` parameter: the minimum document frequency of a term. A text is the value of the column in one row.
pub(super) const MIN_TEXTS: ParameterSpec = define_parameter(
    "min_texts",
    ParameterRange::Integer(1, u64::MAX),
    ParameterDefault::Fixed("1"),
    "minimum number of training texts that must contain a term",
)
.with_aliases(&["min_df", "min_count"]);
/// The `max_share` parameter: the maximum document frequency of a term, as a fraction of the training rows.
pub(super) const MAX_SHARE: ParameterSpec = define_parameter(
    "max_share",
    POSITIVE_FRACTION,
    ParameterDefault::Fixed("1"),
    "maximum fraction of training texts that may contain a term",
)
.with_aliases(&["max_df"]);
pub(super) const MAX_TERMS: ParameterSpec = define_parameter(
    "max_terms",
    ParameterRange::Integer(1, 1 << 24),
    ParameterDefault::Fixed("100000"),
    "maximum vocabulary size; the most frequent terms are kept",
)
.with_aliases(&["max_features", "vocab_size", "vocabulary_size"]);

pub const STEP: StepDefinition = StepDefinition {
    name: "count_words",
    doc: "bag of words: counts how often each term of the training vocabulary occurs in a text",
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
                "binary",
                ParameterRange::Boolean,
                ParameterDefault::Fixed("false"),
                "use 1 instead of the count for every term that occurs",
            ),
        ],
        store_unchanged,
    ),
    aliases: &["CountVectorizer", "count", "bag_of_words"],
    plan: plan_arguments::<CountWords>,
};

#[derive(Deserialize)]
#[serde(transparent)]
struct CountWords(TextStepArgs);

impl StepArguments for CountWords {
    fn plan(self, planner: &mut FeaturePlanner<'_>) -> Vec<StepAction> {
        // Plain counts have no term weights.
        plan_vocabulary(&self.0, planner, "count_words", |_, _| None)
    }
}

/// Plans a step that fits a vocabulary. `weight` computes a term's weight from the total number of texts and the number
/// of texts that contain the term.
pub(super) fn plan_vocabulary(
    args: &TextStepArgs,
    planner: &mut FeaturePlanner<'_>,
    label: &str,
    weight: impl Fn(f64, f64) -> Option<f64> + Send + Sync + 'static,
) -> Vec<StepAction> {
    let (columns, ops, analyzer_config) = args.operations(planner, &TermIndex::Vocabulary(Vec::new()));
    for name in &columns {
        planner.encode(name, FeatureColumnKind::BagOfWords);
    }
    vec![StepAction::fit_constants(
        label,
        FeatureStatistic::TextVocabulary(term_selection(args, analyzer_config)),
        columns,
        ops,
        move |op, statistics| {
            if let FeatureOp::BagOfWords(bag_of_words) = op {
                let vocabulary = statistics.text_vocabulary(&bag_of_words.column)?;
                let weights: Option<Vec<f64>> = vocabulary
                    .terms
                    .iter()
                    .map(|(_, document_frequency)| weight(vocabulary.documents as f64, *document_frequency as f64))
                    .collect();
                bag_of_words.weights = weights.unwrap_or_default();
                bag_of_words.terms = TermIndex::Vocabulary(vocabulary.terms.iter().map(|(term, _)| term.clone()).collect());
            }
            Ok(())
        },
    )]
}

/// Returns the criteria for including a term in the vocabulary.
fn term_selection(args: &TextStepArgs, analyzer_config: AnalyzerConfig) -> TermSelection {
    TermSelection {
        analysis: analyzer_config,
        min_df: args.min_texts.unwrap_or(1),
        max_df: args.max_share.unwrap_or(1.0),
        max_features: args.max_terms.unwrap_or(DEFAULT_MAX_TERMS),
    }
}
