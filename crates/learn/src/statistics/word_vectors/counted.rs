//! Word counts, from which the word2vec vocabulary is selected.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::algorithm::Merge;
use crate::text::Analyzer;

/// The maximum number of distinct words that are counted, which bounds memory use.
pub(super) const MOST_COUNTED: usize = 5_000_000;

/// The number of occurrences of each word. `None` once the limit is exceeded, which keeps a partial bounded.
#[derive(Serialize, Deserialize)]
pub(super) struct Counted(pub(super) Option<BTreeMap<String, u64>>);

impl Counted {
    pub(super) fn of(analyzer: &Analyzer, codes: &[u32], values: &[Box<[u8]>]) -> Self {
        let mut times = BTreeMap::<String, u64>::new();
        for text in codes.iter().filter_map(|code| values.get(*code as usize)) {
            analyzer.terms(&String::from_utf8_lossy(text), |word| *times.entry(word.to_owned()).or_default() += 1);
        }
        Self::bounded(times)
    }

    fn bounded(times: BTreeMap<String, u64>) -> Self {
        Self((times.len() <= MOST_COUNTED).then_some(times))
    }
}

impl Merge for Counted {
    fn merge(&mut self, right: Self) {
        let (Some(mut times), Some(more)) = (self.0.take(), right.0) else { return };
        for (word, more) in more {
            *times.entry(word).or_default() += more;
        }
        *self = Self::bounded(times);
    }
}
