//! Tokenization settings shared by the text feature steps: token pattern, n-grams and stop words.

use serde::Deserialize;
use sheaf_model_spec::parameter::{ParameterDefault, ParameterRange, ParameterSpec, define_parameter};
use sheaf_table_spec::feature_type::FeatureType;
use sheaf_text::analyzer::{AnalyzerConfig, MAX_NGRAM_WORDS, TextAnalyzer};
use sheaf_text::languages::language_stop_words;

use super::op::{BagOfWordsOp, FeatureOp, TermFrequencyMode, TermIndex, VectorNorm};
use super::planner::FeaturePlanner;
use super::schema::FeatureColumn;

pub(super) const LOWERCASE: ParameterSpec = define_parameter(
    "lowercase",
    ParameterRange::Boolean,
    ParameterDefault::Fixed("true"),
    "convert text to lower case before tokenizing",
);
pub(super) const PATTERN: ParameterSpec = define_parameter(
    "pattern",
    ParameterRange::Text("a regular expression"),
    ParameterDefault::Depends("Unicode word boundaries (UAX 29)"),
    r"the pattern that matches a token; if it has a capture group, the first group is the token. scikit-learn uses `\b\w\w+\b`, and `\S+` matches Spark's Tokenizer",
)
.with_aliases(&["token_pattern", "regex"]);
pub(super) const STOP_WORDS: ParameterSpec = define_parameter(
    "stop_words",
    ParameterRange::Other(
        "a language (english, german, …), words, or a list of both",
        r#"{"oneOf": [{"type": "string", "minLength": 1}, {"type": "array", "items": {"type": "string", "minLength": 1}, "minItems": 1}]}"#,
    ),
    ParameterDefault::Depends("none"),
    "words to ignore; a language name selects its NLTK stop word list",
);
pub(super) const NGRAMS: ParameterSpec = define_parameter(
    "ngrams",
    ParameterRange::Other(
        "an integer from 1 to 10, or a range such as [1, 2]",
        r#"{"oneOf": [{"type": "integer", "minimum": 1, "maximum": 10}, {"type": "array", "items": {"type": "integer", "minimum": 1, "maximum": 10}, "minItems": 2, "maxItems": 2}]}"#,
    ),
    ParameterDefault::Fixed("1"),
    "number of consecutive words in a term",
)
.with_aliases(&["ngram_range", "n"]);
pub(super) const NORM: ParameterRange = ParameterRange::OneOf(&["l1", "l2", "none"]);

/// A single value or a list of values.
#[derive(Debug, Clone, Deserialize)]
#[serde(untagged)]
pub(super) enum OneOrMany<T> {
    One(T),
    Many(Vec<T>),
}

impl<T> OneOrMany<T> {
    fn into_vec(self) -> Vec<T> {
        match self {
            OneOrMany::One(value) => vec![value],
            OneOrMany::Many(values) => values,
        }
    }
}

/// The union of the arguments of the bag-of-words steps. A key that a step does not have takes its default. The field
/// names are the keys in job files.
#[derive(Debug, Clone, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct TextStepArgs {
    columns: Vec<String>,
    lowercase: bool,
    pattern: Option<String>,
    stop_words: Option<OneOrMany<String>>,
    ngrams: OneOrMany<u32>,
    // Whether a term that occurs counts as 1, however often it occurs.
    #[serde(default)]
    pub binary: bool,
    // Whether to use 1 + ln(count) instead of the count.
    #[serde(default)]
    pub sublinear: bool,
    #[serde(default)]
    norm: Option<String>,
    /// Minimum number of texts that must contain a term.
    #[serde(default)]
    pub min_texts: Option<u64>,
    /// Maximum fraction of texts that may contain a term.
    #[serde(default)]
    pub max_share: Option<f64>,
    #[serde(default)]
    pub max_terms: Option<u64>,
    /// The IDF formula: `smooth`, `plain` or `spark`.
    #[serde(default)]
    pub idf: Option<String>,
    /// Number of hash buckets.
    #[serde(default)]
    pub size: Option<u32>,
    /// Whether the hash also determines the sign of a term's count.
    #[serde(default)]
    pub signed: bool,
}

impl TextStepArgs {
    /// Returns the arguments that give one indicator for each distinct element of a list.
    pub fn for_indicators(columns: Vec<String>, min_rows: u64, max_terms: u64) -> Self {
        Self {
            columns,
            lowercase: false,
            pattern: None,
            stop_words: None,
            ngrams: OneOrMany::One(1),
            binary: true,
            sublinear: false,
            norm: None,
            min_texts: Some(min_rows),
            max_share: None,
            max_terms: Some(max_terms),
            idf: None,
            size: None,
            signed: false,
        }
    }

    /// Returns the token pattern for the selected columns. The tokens of a list are its elements. Records any errors.
    fn choose_pattern(&self, planner: &mut FeaturePlanner<'_>, columns: &[String]) -> Option<String> {
        let (lists, texts): (Vec<&String>, Vec<&String>) =
            columns.iter().partition(|name| planner.schema.get(name).is_some_and(is_text_list));
        let Some(list) = lists.first() else { return self.pattern.clone() };
        if let Some(text) = texts.first() {
            let message = format!("column `{list}` is a list of strings, but `{text}` is text");
            planner.error("columns", message, "use one step for the lists and another for the texts");
        } else if self.pattern.is_some() {
            planner.error("pattern", format!("column `{list}` is a list, whose elements are the tokens"), "remove `pattern`");
        }
        Some(format!("[^{}]+", FeatureType::LIST_SEPARATOR))
    }

    /// Returns the text columns, an unfitted operation for each, and the tokenization settings. Records any errors.
    pub fn operations(
        &self,
        planner: &mut FeaturePlanner<'_>,
        terms: &TermIndex,
    ) -> (Vec<String>, Vec<FeatureOp>, AnalyzerConfig) {
        let is_supported = |column: &FeatureColumn| column.ty() == Some(FeatureType::Text) || is_text_list(column);
        let columns = planner.select(&self.columns, is_free_text, is_supported, "text columns", /* allow_roles */ false);
        let pattern = self.choose_pattern(planner, &columns);
        let ngrams = match self.ngrams.clone().into_vec()[..] {
            [n] => (n, n),
            [min_n, max_n] => (min_n, max_n),
            // An invalid range, which `build_analyzer_config` reports.
            _ => (0, 0),
        };
        let analyzer_config = build_analyzer_config(planner, self.lowercase, pattern, self.stop_words.clone(), ngrams);
        let frequency_mode = match (self.binary, self.sublinear) {
            (true, _) => TermFrequencyMode::Binary,
            (false, true) => TermFrequencyMode::Sublinear,
            (false, false) => TermFrequencyMode::Raw,
        };
        let norm = match self.norm.as_deref() {
            Some("l1") => Some(VectorNorm::L1),
            Some("l2") => Some(VectorNorm::L2),
            _ => None,
        };
        let op = |column: &String| {
            let (column, analyzer_config, terms) = (column.clone(), analyzer_config.clone(), terms.clone());
            FeatureOp::BagOfWords(BagOfWordsOp {
                column,
                analysis: analyzer_config,
                terms,
                count: frequency_mode,
                weights: Vec::new(),
                norm,
            })
        };
        let ops = columns.iter().map(op).collect();
        (columns, ops, analyzer_config)
    }
}

/// Returns whether a column holds lists of strings.
pub(super) fn is_text_list(column: &FeatureColumn) -> bool {
    column.ty() == Some(FeatureType::TextList)
}

fn is_free_text(column: &FeatureColumn) -> bool {
    column.ty() == Some(FeatureType::Text) && !column.categorical
}

/// Resolves patterns to string columns. Records any errors.
pub(super) fn select_text_columns(planner: &mut FeaturePlanner<'_>, columns: &[String]) -> Vec<String> {
    planner.select(
        columns,
        is_free_text,
        |column| column.ty() == Some(FeatureType::Text),
        "text columns",
        /* allow_roles */ false,
    )
}

/// Builds and validates the tokenization settings. Records any errors.
pub(super) fn build_analyzer_config(
    planner: &mut FeaturePlanner<'_>,
    lowercase: bool,
    pattern: Option<String>,
    stop_word_args: Option<OneOrMany<String>>,
    ngrams: (u32, u32),
) -> AnalyzerConfig {
    let mut stop_words = Vec::new();
    for word in stop_word_args.map_or_else(Vec::new, OneOrMany::into_vec) {
        match language_stop_words(&word) {
            Some(list) => stop_words.extend(list.iter().map(|&word| word.to_owned())),
            None => stop_words.push(word),
        }
    }
    stop_words.sort_unstable();
    stop_words.dedup();
    let analysis = AnalyzerConfig { lowercase, pattern, stop_words, ngrams, normalize: true };
    if let Err(message) = TextAnalyzer::new(&analysis) {
        let invalid_ngrams = ngrams.0 == 0 || ngrams.0 > ngrams.1 || ngrams.1 > MAX_NGRAM_WORDS;
        planner.error(if invalid_ngrams { "ngrams" } else { "pattern" }, message, "run `sheaf steps` to see the valid values");
    }
    analysis
}
