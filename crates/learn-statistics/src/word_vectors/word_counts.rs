//! Word counts, from which the word2vec vocabulary is selected.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use sheaf_numeric::partial::MergeablePartial;
use sheaf_text::analyzer::TextAnalyzer;

/// The maximum number of distinct words that are counted, which bounds memory use.
pub(super) const MAX_COUNTED_WORDS: usize = 5_000_000;

/// The number of occurrences of each word. `None` once the limit is exceeded, which keeps a partial bounded.
#[derive(Serialize, Deserialize)]
pub(super) struct CorpusWordCounts(pub(super) Option<BTreeMap<String, u64>>);

impl CorpusWordCounts {
    /// Counts the words of a dictionary-encoded string column. Nulls are skipped.
    pub(super) fn from_documents(analyzer: &TextAnalyzer, codes: &[u32], values: &[Box<[u8]>]) -> Self {
        let mut counts = BTreeMap::<String, u64>::new();
        for text in codes.iter().filter_map(|code| values.get(*code as usize)) {
            analyzer.for_each_term(&String::from_utf8_lossy(text), |word| *counts.entry(word.to_owned()).or_default() += 1);
        }
        Self::bounded(counts)
    }

    fn bounded(counts: BTreeMap<String, u64>) -> Self {
        Self((counts.len() <= MAX_COUNTED_WORDS).then_some(counts))
    }
}

impl MergeablePartial for CorpusWordCounts {
    fn merge(&mut self, right: Self) {
        let (Some(mut counts), Some(right_counts)) = (self.0.take(), right.0) else { return };
        for (word, count) in right_counts {
            *counts.entry(word).or_default() += count;
        }
        *self = Self::bounded(counts);
    }
}
