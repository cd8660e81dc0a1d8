//! Term vocabularies for text features: the `words` pass counts the document frequency and total frequency of the terms
//! in each string column.
//!
//! The frequency limits are applied here, so that the result is no larger than the vocabulary that is actually used.

use std::ops::AddAssign;

use serde::{Deserialize, Serialize};

use super::{PerColumn, SegmentChoice, SinglePass, SinglePassAlgorithm, SortedRuns, column_names, merge_runs, parse_params};
use crate::algorithm::{LearnError, MergeablePartial};
use crate::interner::StringInterner;
use crate::program::{DistributedProgram, ErasedAlgorithm, ProgramSpec};
use crate::shard::{EncodedColumn, EncodedShard};
use crate::text::{AnalyzerConfig, TextAnalyzer};

/// The maximum number of distinct terms that are counted per column, which bounds memory use.
const MAX_COUNTED_TERMS: usize = 5_000_000;

/// The result of `words`, with every string column in schema order. Empty if there were no rows.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct WordsOutput {
    /// The terms of each column.
    pub columns: Vec<ColumnWords>,
}

/// Terms of one column.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct ColumnWords {
    /// Column name.
    pub name: String,
    /// The number of documents, that is, rows in which the column is not null.
    pub texts: u64,
    /// The selected terms in byte order, with their document frequencies.
    pub terms: Vec<(String, u64)>,
}

/// The rules for selecting vocabulary terms, as in scikit-learn's `CountVectorizer`.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct TermSelection {
    /// The tokenization settings.
    pub analysis: AnalyzerConfig,
    /// The minimum number of documents that must contain a term (`min_df`).
    pub least_texts: u64,
    /// The maximum fraction of the documents that may contain a term (`max_df`).
    pub most_share: f64,
    /// The maximum vocabulary size (`max_features`). The most frequent terms are retained, with ties broken by byte
    /// order.
    pub most_terms: u64,
}

/// The number of documents that contain a term, and its total number of occurrences.
#[derive(Debug, Clone, Copy, Default, PartialEq, Serialize, Deserialize)]
struct TermFrequency {
    texts: u64,
    times: u64,
}

impl AddAssign for TermFrequency {
    fn add_assign(&mut self, other: Self) {
        self.texts += other.texts;
        self.times += other.times;
    }
}

/// The partial result of one column. Once the limit is exceeded, the terms are dropped to keep its size bounded.
#[derive(Serialize, Deserialize)]
struct TermsPartial {
    texts: u64,
    over: bool,
    terms: SortedRuns<String, TermFrequency>,
}

impl TermsPartial {
    fn from_documents(analyzer: &TextAnalyzer, codes: &[u32], values: &[Box<[u8]>]) -> Self {
        let mut rows = vec![0_u64; values.len()];
        for code in codes {
            if let Some(rows) = rows.get_mut(*code as usize) {
                *rows += 1;
            }
        }
        // For each term, the 1-based index of the last document that contained it, so that a document is counted only
        // once.
        let mut seen: Vec<(usize, TermFrequency)> = Vec::new();
        let mut interner = StringInterner::default();
        let used_documents = values.iter().zip(&rows).enumerate().filter(|(_, (_, rows))| **rows > 0);
        for (at, (text, &rows)) in used_documents {
            analyzer.for_each_term(&String::from_utf8_lossy(text), |term| {
                let code = interner.intern(term.as_bytes()) as usize;
                if code == seen.len() {
                    seen.push((0, TermFrequency::default()));
                }
                let entry = &mut seen[code];
                let is_new = entry.0 != at + 1;
                entry.0 = at + 1;
                entry.1 += TermFrequency { texts: if is_new { rows } else { 0 }, times: rows };
            });
        }
        let term = |code: u32| (String::from_utf8_lossy(interner.text(code)).into_owned(), seen[code as usize].1);
        let terms: SortedRuns<String, TermFrequency> = interner.sorted_codes().into_iter().map(term).collect();
        Self { texts: rows.iter().sum(), over: false, terms }.enforce_limit()
    }

    fn enforce_limit(mut self) -> Self {
        self.over |= self.terms.len() > MAX_COUNTED_TERMS;
        if self.over {
            self.terms = Vec::new();
        }
        self
    }
}

impl MergeablePartial for TermsPartial {
    fn merge(&mut self, right: Self) {
        let mut terms = std::mem::take(&mut self.terms);
        merge_runs(&mut terms, right.terms);
        *self = Self { texts: self.texts + right.texts, over: self.over || right.over, terms }.enforce_limit();
    }
}

struct WordsPass {
    selection: TermSelection,
    analyzer: TextAnalyzer,
    names: Vec<String>,
}

impl WordsPass {
    fn select_terms(&self, name: &str, part: TermsPartial) -> Result<ColumnWords, LearnError> {
        if part.over {
            return Err(LearnError::Data(format!(
                "column `{name}` has more than {MAX_COUNTED_TERMS} distinct terms: reduce `ngrams`, or use `hash_words`, \
                 which needs no vocabulary"
            )));
        }
        let TermSelection { least_texts, most_share, most_terms, .. } = &self.selection;
        let max_documents = most_share * part.texts as f64;
        let mut terms = part.terms;
        terms.retain(|(_, seen)| seen.texts >= *least_texts && seen.texts as f64 <= max_documents);
        if terms.len() as u64 > *most_terms {
            terms.sort_by(|a, b| b.1.times.cmp(&a.1.times).then_with(|| a.0.cmp(&b.0)));
            terms.truncate(*most_terms as usize);
            terms.sort_unstable_by(|a, b| a.0.cmp(&b.0));
        }
        let terms = terms.into_iter().map(|(term, seen)| (term, seen.texts)).collect();
        Ok(ColumnWords { name: name.to_owned(), texts: part.texts, terms })
    }
}

impl SinglePass for WordsPass {
    type Partial = PerColumn<TermsPartial>;
    type Output = WordsOutput;

    fn leaf(&self, shard: &EncodedShard) -> Option<PerColumn<TermsPartial>> {
        let rows = SegmentChoice::Train.range(shard);
        let part = |column: &EncodedColumn| match column {
            EncodedColumn::Bytes { codes, values } => {
                Some(TermsPartial::from_documents(&self.analyzer, &codes[rows.clone()], values))
            }
            _ => None,
        };
        (!rows.is_empty()).then(|| shard.columns.iter().map(part).collect())
    }

    fn result(&self, total: Option<PerColumn<TermsPartial>>) -> Result<WordsOutput, LearnError> {
        let named = self.names.iter().zip(total.into_iter().flatten());
        let columns = named.filter_map(|(name, part)| part.map(|p| self.select_terms(name, p))).collect::<Result<_, _>>()?;
        Ok(WordsOutput { columns })
    }
}

/// Validates the parameters (see [`TermSelection`]) and builds the `words` pass over the training rows.
pub fn build(spec: &ProgramSpec) -> Result<Box<dyn DistributedProgram>, LearnError> {
    let selection: TermSelection = parse_params(spec)?;
    let analyzer = TextAnalyzer::new(&selection.analysis).map_err(|e| LearnError::param("analysis", e))?;
    Ok(Box::new(ErasedAlgorithm(SinglePassAlgorithm(WordsPass { selection, analyzer, names: column_names(spec) }))))
}
