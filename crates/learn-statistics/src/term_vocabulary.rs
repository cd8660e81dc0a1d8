//! Term vocabularies for text features: this pass, registered as `words`, counts the document frequency and total
//! frequency of the terms in each string column.
//!
//! The frequency limits are applied here, so that the result is no larger than the vocabulary that is actually used.

use std::ops::AddAssign;

use serde::{Deserialize, Serialize};
use sheaf_errors::LearnError;
use sheaf_learn_core::interner::StringInterner;
use sheaf_learn_core::program::{DistributedProgram, ErasedAlgorithm, ProgramSpec};
use sheaf_learn_core::shard::{EncodedColumn, EncodedShard};
use sheaf_numeric::partial::MergeablePartial;
use sheaf_text::analyzer::{AnalyzerConfig, TextAnalyzer};

use super::{PerColumn, SinglePass, SinglePassAlgorithm, SortedRuns, SplitChoice, column_names, merge_runs, parse_params};

/// The maximum number of distinct terms that are counted per column, which bounds memory use.
const MAX_COUNTED_TERMS: usize = 5_000_000;

/// The result of `words`, with every string column in schema order. Empty if there were no rows.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct TermVocabularyOutput {
    /// The terms of each column.
    pub columns: Vec<ColumnTerms>,
}

/// Terms of one column.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct ColumnTerms {
    /// Column name.
    pub name: String,
    /// The number of documents, that is, rows in which the column is not null.
    #[serde(rename = "texts")]
    pub documents: u64,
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
    #[serde(rename = "least_texts")]
    pub min_df: u64,
    /// The maximum fraction of the documents that may contain a term (`max_df`).
    #[serde(rename = "most_share")]
    pub max_df: f64,
    /// The maximum vocabulary size (`max_features`). The most frequent terms are retained, with ties broken by byte
    /// order.
    #[serde(rename = "most_terms")]
    pub max_features: u64,
}

/// The number of documents that contain a term, and its total number of occurrences.
#[derive(Debug, Clone, Copy, Default, PartialEq, Serialize, Deserialize)]
struct TermFrequency {
    #[serde(rename = "texts")]
    documents: u64,
    #[serde(rename = "times")]
    occurrences: u64,
}

impl AddAssign for TermFrequency {
    fn add_assign(&mut self, other: Self) {
        self.documents += other.documents;
        self.occurrences += other.occurrences;
    }
}

/// The partial result of one column. Once the limit is exceeded, the terms are dropped to keep its size bounded.
#[derive(Serialize, Deserialize)]
struct TermsPartial {
    #[serde(rename = "texts")]
    documents: u64,
    /// True if the column has more than [`MAX_COUNTED_TERMS`] distinct terms.
    #[serde(rename = "over")]
    exceeds_limit: bool,
    terms: SortedRuns<String, TermFrequency>,
}

impl TermsPartial {
    fn from_documents(analyzer: &TextAnalyzer, codes: &[u32], values: &[Box<[u8]>]) -> Self {
        // Count the rows of each distinct document, so that it is tokenized only once.
        let mut rows = vec![0_u64; values.len()];
        for code in codes {
            if let Some(rows) = rows.get_mut(*code as usize) {
                *rows += 1;
            }
        }
        // For each term, the 1-based index of the last document that contained it, so that a document is counted only
        // once.
        let mut term_states: Vec<(usize, TermFrequency)> = Vec::new();
        let mut interner = StringInterner::default();
        let used_documents = values.iter().zip(&rows).enumerate().filter(|(_, (_, rows))| **rows > 0);
        for (document_index, (text, &rows)) in used_documents {
            analyzer.for_each_term(&String::from_utf8_lossy(text), |term| {
                let code = interner.intern(term.as_bytes()) as usize;
                if code == term_states.len() {
                    term_states.push((0, TermFrequency::default()));
                }
                let entry = &mut term_states[code];
                let is_new = entry.0 != document_index + 1;
                entry.0 = document_index + 1;
                entry.1 += TermFrequency { documents: if is_new { rows } else { 0 }, occurrences: rows };
            });
        }
        let term = |code: u32| (String::from_utf8_lossy(interner.text(code)).into_owned(), term_states[code as usize].1);
        let terms: SortedRuns<String, TermFrequency> = interner.sorted_codes().into_iter().map(term).collect();
        Self { documents: rows.iter().sum(), exceeds_limit: false, terms }.enforce_limit()
    }

    fn enforce_limit(mut self) -> Self {
        self.exceeds_limit |= self.terms.len() > MAX_COUNTED_TERMS;
        if self.exceeds_limit {
            self.terms = Vec::new();
        }
        self
    }
}

impl MergeablePartial for TermsPartial {
    fn merge(&mut self, right: Self) {
        let mut terms = std::mem::take(&mut self.terms);
        merge_runs(&mut terms, right.terms);
        *self =
            Self { documents: self.documents + right.documents, exceeds_limit: self.exceeds_limit || right.exceeds_limit, terms }
                .enforce_limit();
    }
}

struct TermVocabularyPass {
    selection: TermSelection,
    analyzer: TextAnalyzer,
    names: Vec<String>,
}

impl TermVocabularyPass {
    fn select_terms(&self, name: &str, partial: TermsPartial) -> Result<ColumnTerms, LearnError> {
        if partial.exceeds_limit {
            return Err(LearnError::Data(format!(
                "column `{name}` has more than {MAX_COUNTED_TERMS} distinct terms: reduce `ngrams`, or use `hash_words`, \
                 which needs no vocabulary"
            )));
        }
        let TermSelection { min_df: min_documents, max_df: max_fraction, max_features: max_terms, .. } = &self.selection;
        let max_documents = max_fraction * partial.documents as f64;
        let mut terms = partial.terms;
        terms.retain(|(_, frequency)| frequency.documents >= *min_documents && frequency.documents as f64 <= max_documents);
        if terms.len() as u64 > *max_terms {
            terms.sort_by(|a, b| b.1.occurrences.cmp(&a.1.occurrences).then_with(|| a.0.cmp(&b.0)));
            terms.truncate(*max_terms as usize);
            terms.sort_unstable_by(|a, b| a.0.cmp(&b.0));
        }
        let terms = terms.into_iter().map(|(term, frequency)| (term, frequency.documents)).collect();
        Ok(ColumnTerms { name: name.to_owned(), documents: partial.documents, terms })
    }
}

impl SinglePass for TermVocabularyPass {
    type Partial = PerColumn<TermsPartial>;
    type Output = TermVocabularyOutput;

    fn compute_partial(&self, shard: &EncodedShard) -> Option<PerColumn<TermsPartial>> {
        let rows = SplitChoice::Train.range(shard);
        let column_partial = |column: &EncodedColumn| match column {
            EncodedColumn::Bytes { codes, values } => {
                Some(TermsPartial::from_documents(&self.analyzer, &codes[rows.clone()], values))
            }
            _ => None,
        };
        (!rows.is_empty()).then(|| shard.columns.iter().map(column_partial).collect())
    }

    fn finalize(&self, total: Option<PerColumn<TermsPartial>>) -> Result<TermVocabularyOutput, LearnError> {
        let named_partials = self.names.iter().zip(total.into_iter().flatten());
        let columns =
            named_partials.filter_map(|(name, partial)| partial.map(|p| self.select_terms(name, p))).collect::<Result<_, _>>()?;
        Ok(TermVocabularyOutput { columns })
    }
}

/// Validates the parameters (see [`TermSelection`]) and builds the `words` pass over the training rows.
pub fn build(spec: &ProgramSpec) -> Result<Box<dyn DistributedProgram>, LearnError> {
    let selection: TermSelection = parse_params(spec)?;
    let analyzer = TextAnalyzer::new(&selection.analysis).map_err(|e| LearnError::param("analysis", e))?;
    Ok(Box::new(ErasedAlgorithm(SinglePassAlgorithm(TermVocabularyPass { selection, analyzer, names: column_names(spec) }))))
}
