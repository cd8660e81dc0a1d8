//! Tokenization settings shared by the text feature steps: token pattern, n-grams and stop words.

use serde::Deserialize;
use sheaf_learn::parameter::{Param, Range, Unsaid, row};
use sheaf_learn::text::{Analysis, Analyzer, LONGEST};

use super::frame::Col;
use super::op::{Counted, Norm, Op, Terms, Words};
use super::plan::Planner;
use super::types::Type;

pub(super) const LOWERCASE: Param = row("lowercase", Range::Flag, Unsaid::Is("true"), "convert text to lower case before tokenizing");
pub(super) const PATTERN: Param = row(
    "pattern",
    Range::Text("a regular expression"),
    Unsaid::Depends("Unicode word boundaries (UAX 29)"),
    r"the pattern that matches a token; if it has a capture group, the first group is the token. scikit-learn uses `\b\w\w+\b`, and `\S+` matches Spark's Tokenizer",
)
.same(&["token_pattern", "regex"]);
pub(super) const STOP_WORDS: Param = row(
    "stop_words",
    Range::Other(
        "a language (english, german, …), words, or a list of both",
        r#"{"oneOf": [{"type": "string", "minLength": 1}, {"type": "array", "items": {"type": "string", "minLength": 1}, "minItems": 1}]}"#,
    ),
    Unsaid::Depends("none"),
    "words to ignore; a language name selects its NLTK stop word list",
);
pub(super) const NGRAMS: Param = row(
    "ngrams",
    Range::Other(
        "an integer from 1 to 10, or a range such as [1, 2]",
        r#"{"oneOf": [{"type": "integer", "minimum": 1, "maximum": 10}, {"type": "array", "items": {"type": "integer", "minimum": 1, "maximum": 10}, "minItems": 2, "maxItems": 2}]}"#,
    ),
    Unsaid::Is("1"),
    "number of consecutive words in a term",
)
.same(&["ngram_range", "n"]);
pub(super) const NORM: Range = Range::Word(&["l1", "l2", "none"]);

/// A single value or a list of values.
#[derive(Debug, Clone, Deserialize)]
#[serde(untagged)]
pub(super) enum Several<T> {
    One(T),
    All(Vec<T>),
}

impl<T> Several<T> {
    fn list(self) -> Vec<T> {
        match self {
            Several::One(one) => vec![one],
            Several::All(all) => all,
        }
    }
}

/// The union of the arguments of the bag-of-words steps. A key that a step does not have takes its default.
#[derive(Debug, Clone, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Spoken {
    columns: Vec<String>,
    lowercase: bool,
    pattern: Option<String>,
    stop_words: Option<Several<String>>,
    ngrams: Several<u32>,
    #[serde(default)]
    pub binary: bool,
    #[serde(default)]
    pub sublinear: bool,
    #[serde(default)]
    norm: Option<String>,
    #[serde(default)]
    pub min_texts: Option<u64>,
    #[serde(default)]
    pub max_share: Option<f64>,
    #[serde(default)]
    pub max_terms: Option<u64>,
    #[serde(default)]
    pub idf: Option<String>,
    #[serde(default)]
    pub size: Option<u32>,
    #[serde(default)]
    pub signed: bool,
}

impl Spoken {
    /// Returns the text columns, an unfitted operation for each, and the tokenization settings. Records any errors.
    pub fn operations(&self, planner: &mut Planner<'_>, terms: &Terms) -> (Vec<String>, Vec<Op>, Analysis) {
        let columns = texts(planner, &self.columns);
        let ngrams = match self.ngrams.clone().list()[..] {
            [one] => (one, one),
            [least, most] => (least, most),
            _ => (0, 0),
        };
        let analysis = analysis(planner, self.lowercase, self.pattern.clone(), self.stop_words.clone(), ngrams);
        let count = match (self.binary, self.sublinear) {
            (true, _) => Counted::Once,
            (false, true) => Counted::Sublinear,
            (false, false) => Counted::Times,
        };
        let norm = match self.norm.as_deref() {
            Some("l1") => Some(Norm::L1),
            Some("l2") => Some(Norm::L2),
            _ => None,
        };
        let op = |column: &String| {
            let (column, analysis, terms) = (column.clone(), analysis.clone(), terms.clone());
            Op::Words(Words { column, analysis, terms, count, weights: Vec::new(), norm })
        };
        let ops = columns.iter().map(op).collect();
        (columns, ops, analysis)
    }
}

/// Resolves patterns to string columns. Records any errors.
pub(super) fn texts(planner: &mut Planner<'_>, columns: &[String]) -> Vec<String> {
    let is_text = |column: &Col| column.ty() == Some(Type::Text) && !column.categorical;
    planner.select(columns, is_text, |column| column.ty() == Some(Type::Text), "text columns", false)
}

/// Builds and validates the tokenization settings. Records any errors.
pub(super) fn analysis(
    planner: &mut Planner<'_>,
    lowercase: bool,
    pattern: Option<String>,
    left_out: Option<Several<String>>,
    ngrams: (u32, u32),
) -> Analysis {
    let mut stop_words = Vec::new();
    for word in left_out.map_or_else(Vec::new, Several::list) {
        match language(&word) {
            Some(list) => stop_words.extend(list.iter().map(|&word| word.to_owned())),
            None => stop_words.push(word),
        }
    }
    stop_words.sort_unstable();
    stop_words.dedup();
    let analysis = Analysis { lowercase, pattern, stop_words, ngrams, normalize: true };
    if let Err(message) = Analyzer::new(&analysis) {
        let lengths = ngrams.0 == 0 || ngrams.0 > ngrams.1 || ngrams.1 > LONGEST;
        planner.error(if lengths { "ngrams" } else { "pattern" }, message, "run `sheaf steps` to see the valid values");
    }
    analysis
}

/// Names and ISO codes of the languages that have a stop word list.
#[rustfmt::skip]
const LANGUAGES: &[(&str, &str)] = &[
    ("albanian", "sq"), ("arabic", "ar"), ("azerbaijani", "az"), ("basque", "eu"), ("belarusian", "be"), ("bengali", "bn"),
    ("catalan", "ca"), ("chinese", "zh"), ("danish", "da"), ("dutch", "nl"), ("english", "en"), ("finnish", "fi"),
    ("french", "fr"), ("german", "de"), ("greek", "el"), ("hebrew", "he"), ("hungarian", "hu"), ("indonesian", "id"),
    ("italian", "it"), ("kazakh", "kk"), ("nepali", "ne"), ("norwegian", "no"), ("portuguese", "pt"), ("romanian", "ro"),
    ("russian", "ru"), ("slovenian", "sl"), ("spanish", "es"), ("swedish", "sv"), ("tajik", "tg"), ("tamil", "ta"),
    ("turkish", "tr"), ("uzbek", "uz"),
];

/// Returns the stop words of the language with this name, ignoring case.
pub fn language(name: &str) -> Option<&'static [&'static str]> {
    let (_, code) = LANGUAGES.iter().find(|(language, _)| language.eq_ignore_ascii_case(name))?;
    stop_words::lookup(code)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_language_has_its_words() {
        for (name, _) in LANGUAGES {
            assert!(language(name).is_some_and(|words| words.len() > 20), "{name}");
        }
        assert!(language("English").is_some_and(|words| words.contains(&"the") && !words.contains(&"dog")));
        assert!(language("klingon").is_none());
    }
}
