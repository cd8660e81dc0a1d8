//! Text tokenization: splits a document into words, removes stop words and builds n-grams.
//!
//! The same analyzer is used to fit a vocabulary, to encode training rows and to score new rows.

use std::borrow::Cow;
use std::collections::HashSet;

use regex::Regex;
use serde::{Deserialize, Serialize};
use unicode_normalization::{IsNormalized, UnicodeNormalization, is_nfc_quick};
use unicode_segmentation::UnicodeSegmentation;

/// The maximum number of words in an n-gram.
pub const MAX_NGRAM_WORDS: u32 = 10;

/// The settings that determine how terms are extracted from a document.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct AnalyzerConfig {
    /// If true, the document is converted to lower case first.
    pub lowercase: bool,
    /// A regular expression that matches a word. If it has capture groups, the first group is the word. If absent,
    /// Unicode word boundaries (UAX 29) are used.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub pattern: Option<String>,
    /// Words to remove, which are compared after lowercasing.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub stop_words: Vec<String>,
    /// The minimum and maximum number of words in a term, from 1 to [`MAX_NGRAM_WORDS`].
    pub ngrams: (u32, u32),
    /// If true, documents and stop words are converted to Unicode normalization form C. Models of numeric version 8 and
    /// earlier lack this field, and continue to compare code points unchanged.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub normalize: bool,
}

impl Default for AnalyzerConfig {
    fn default() -> Self {
        Self { lowercase: true, pattern: None, stop_words: Vec::new(), ngrams: (1, 1), normalize: true }
    }
}

/// Returns the text in Unicode normalization form C (NFC), in which an accented letter has one spelling.
pub fn to_nfc(text: &str) -> Cow<'_, str> {
    if text.is_ascii() || is_nfc_quick(text.chars()) == IsNormalized::Yes {
        Cow::Borrowed(text)
    } else {
        Cow::Owned(text.nfc().collect())
    }
}

/// A tokenizer, compiled from an [`AnalyzerConfig`].
#[derive(Debug, Clone)]
pub struct TextAnalyzer {
    lowercase: bool,
    normalize: bool,
    pattern: Option<Regex>,
    stop_words: HashSet<String>,
    ngrams: (usize, usize),
}

impl TextAnalyzer {
    /// Compiles the settings into an analyzer.
    ///
    /// # Errors
    /// Returns an error if the pattern is not a valid regular expression or the n-gram range is invalid.
    pub fn new(config: &AnalyzerConfig) -> Result<Self, String> {
        let pattern = config.pattern.as_deref().map(Regex::new).transpose();
        let (min_words, max_words) = config.ngrams;
        if min_words == 0 || min_words > max_words || max_words > MAX_NGRAM_WORDS {
            return Err(format!(
                "invalid n-gram range {min_words} to {max_words}: expected an ascending range within 1 to {MAX_NGRAM_WORDS}"
            ));
        }
        let stop_word = |word: &String| if config.normalize { to_nfc(word).into_owned() } else { word.clone() };
        Ok(Self {
            lowercase: config.lowercase,
            normalize: config.normalize,
            pattern: pattern.map_err(|e| e.to_string())?,
            stop_words: config.stop_words.iter().map(stop_word).collect(),
            ngrams: (min_words as usize, max_words as usize),
        })
    }

    /// Calls `visit` for every term of a document, shorter n-grams first.
    pub fn for_each_term(&self, text: &str, mut visit: impl FnMut(&str)) {
        let lowered;
        // ASCII text without capital letters needs no lowercase copy.
        let text = if self.lowercase && text.bytes().any(|byte| byte.is_ascii_uppercase() || !byte.is_ascii()) {
            lowered = text.to_lowercase();
            &lowered
        } else {
            text
        };
        // Lowercasing can leave a text unnormalized, so it comes first.
        let normalized = if self.normalize { to_nfc(text) } else { Cow::Borrowed(text) };
        let text: &str = &normalized;
        let mut words: Vec<&str> = match &self.pattern {
            None if text.is_ascii() => ascii_words(text),
            None => text.unicode_words().collect(),
            // `captures_len` counts the whole match too, so this pattern has a capture group.
            Some(pattern) if pattern.captures_len() > 1 => {
                pattern.captures_iter(text).filter_map(|regex_match| Some(regex_match.get(1)?.as_str())).collect()
            }
            Some(pattern) => pattern.find_iter(text).map(|regex_match| regex_match.as_str()).collect(),
        };
        words.retain(|word| !word.is_empty() && !self.stop_words.contains(*word));
        let mut term = String::new();
        for length in self.ngrams.0..=self.ngrams.1 {
            if length == 1 {
                words.iter().for_each(|word| visit(word));
                continue;
            }
            for ngram in words.windows(length) {
                term.clear();
                for word in ngram {
                    if !term.is_empty() {
                        term.push(' ');
                    }
                    term.push_str(word);
                }
                visit(&term);
            }
        }
    }
}

/// Splits ASCII text into the same words as UAX 29, but faster.
///
/// A word is a run of letters, digits and `_` that is not only underscores. It continues across certain punctuation
/// between two letters or two digits.
fn ascii_words(text: &str) -> Vec<&str> {
    let bytes = text.as_bytes();
    let is_between = |index: usize, predicate: fn(&u8) -> bool| {
        index > 0 && predicate(&bytes[index - 1]) && bytes.get(index + 1).is_some_and(predicate)
    };
    let is_word_byte = |index: usize| match bytes[index] {
        byte if byte.is_ascii_alphanumeric() => true,
        b'.' | b'\'' => is_between(index, u8::is_ascii_alphabetic) || is_between(index, u8::is_ascii_digit),
        b':' => is_between(index, u8::is_ascii_alphabetic),
        b',' | b';' => is_between(index, u8::is_ascii_digit),
        byte => byte == b'_',
    };
    let (mut words, mut start) = (Vec::with_capacity(32), 0);
    while start < bytes.len() {
        let end = (start..bytes.len()).find(|index| !is_word_byte(*index)).unwrap_or(bytes.len());
        if bytes[start..end].iter().any(|byte| *byte != b'_') {
            words.push(&text[start..end]);
        }
        start = end + 1;
    }
    words
}

#[cfg(test)]
mod tests {
    #![expect(clippy::unwrap_used, reason = "tests")]
    use super::*;

    fn terms(config: &AnalyzerConfig, text: &str) -> Vec<String> {
        let mut out = Vec::new();
        TextAnalyzer::new(config).unwrap().for_each_term(text, |term| out.push(term.to_owned()));
        out
    }

    #[test]
    fn default_tokenizer_uses_unicode_word_boundaries() {
        let actual_terms = terms(&AnalyzerConfig::default(), "Don't panic: Größe 3,14 — naïve café, 東京 e-mail!");
        assert_eq!(actual_terms, ["don't", "panic", "größe", "3,14", "naïve", "café", "東", "京", "e", "mail"]);
        assert!(terms(&AnalyzerConfig::default(), " … !").is_empty());
    }

    #[test]
    fn only_new_configs_apply_unicode_normalization() {
        let text = "CAFE\u{301} caf\u{e9}";
        assert_eq!(terms(&AnalyzerConfig::default(), text), ["caf\u{e9}", "caf\u{e9}"]);
        let document = r#"{"lowercase":true,"ngrams":[1,1]}"#;
        let old_config: AnalyzerConfig = serde_json::from_str(document).unwrap();
        assert_eq!(terms(&old_config, text), ["cafe\u{301}", "caf\u{e9}"]);
        assert_eq!(serde_json::to_string(&old_config).unwrap(), document);
    }

    #[test]
    fn patterns_stop_words_and_ngrams() {
        let config = AnalyzerConfig { pattern: Some(r"(?u)\b\w\w+\b".into()), ..AnalyzerConfig::default() };
        // Python: sklearn CountVectorizer().build_analyzer()("A man's best friend is a DOG")
        assert_eq!(terms(&config, "A man's best friend is a DOG"), ["man", "best", "friend", "is", "dog"]);
        let config = AnalyzerConfig { stop_words: vec!["is".into()], ngrams: (1, 2), ..config };
        let expected = ["man", "best", "friend", "dog", "man best", "best friend", "friend dog"];
        assert_eq!(terms(&config, "A man's best friend is a DOG"), expected);
        let group = AnalyzerConfig { pattern: Some(r"#(\w+)".into()), lowercase: false, ..AnalyzerConfig::default() };
        assert_eq!(terms(&group, "so #Good and #cheap"), ["Good", "cheap"]);
        assert!(TextAnalyzer::new(&AnalyzerConfig { pattern: Some("(".into()), ..AnalyzerConfig::default() }).is_err());
        assert!(TextAnalyzer::new(&AnalyzerConfig { ngrams: (2, 1), ..AnalyzerConfig::default() }).is_err());
    }

    #[test]
    fn ascii_fast_path_matches_unicode_word_boundaries() {
        let check = |text: String| assert_eq!(ascii_words(&text), text.unicode_words().collect::<Vec<_>>(), "{text:?}");
        let alphabet = ['a', '7', '_', '.', '\'', ':', ',', ';', ' ', '\n'];
        // Test every string of five characters: each decimal digit of `number` selects one character.
        for number in 0..100_000_usize {
            check(
                [1_usize, 10, 100, 1_000, 10_000].into_iter().map(|power_of_ten| alphabet[number / power_of_ten % 10]).collect(),
            );
        }
        for character in (0..128_u8).map(char::from) {
            check(format!("{character}a{character}B{character}1{character}2{character}c {character}"));
        }
    }
}
