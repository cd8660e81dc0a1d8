//! Term vocabularies for text features: the `words` pass counts the document frequency and total frequency of the terms
//! in each string column.
//!
//! The frequency limits are applied here, so that the result is no larger than the vocabulary that is actually used.

use std::ops::AddAssign;

use serde::{Deserialize, Serialize};

use super::{Once, PerColumn, Runs, SegmentChoice, SinglePass, merge_runs, names, params};
use crate::algorithm::{LearnError, Merge};
use crate::lexicon::Lexicon;
use crate::program::{Erased, Program, ProgramSpec};
use crate::shard::{Column, EncodedShard};
use crate::text::{Analysis, Analyzer};

/// The maximum number of distinct terms that are counted per column, which bounds memory use.
const MOST_COUNTED: usize = 5_000_000;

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
pub struct Chosen {
    /// The tokenization settings.
    pub analysis: Analysis,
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
struct Seen {
    texts: u64,
    times: u64,
}

impl AddAssign for Seen {
    fn add_assign(&mut self, other: Self) {
        self.texts += other.texts;
        self.times += other.times;
    }
}

/// The partial result of one column. Once the limit is exceeded, the terms are dropped to keep its size bounded.
#[derive(Serialize, Deserialize)]
struct Part {
    texts: u64,
    over: bool,
    terms: Runs<String, Seen>,
}

impl Part {
    fn of(analyzer: &Analyzer, codes: &[u32], values: &[Box<[u8]>]) -> Self {
        let mut rows = vec![0_u64; values.len()];
        for code in codes {
            if let Some(rows) = rows.get_mut(*code as usize) {
                *rows += 1;
            }
        }
        // For each term, the 1-based index of the last document that contained it, so that a document is counted only
        // once.
        let mut seen: Vec<(usize, Seen)> = Vec::new();
        let mut known = Lexicon::default();
        let of_rows = values.iter().zip(&rows).enumerate().filter(|(_, (_, rows))| **rows > 0);
        for (at, (text, &rows)) in of_rows {
            analyzer.terms(&String::from_utf8_lossy(text), |term| {
                let code = known.code(term.as_bytes()) as usize;
                if code == seen.len() {
                    seen.push((0, Seen::default()));
                }
                let entry = &mut seen[code];
                let is_new = entry.0 != at + 1;
                entry.0 = at + 1;
                entry.1 += Seen { texts: if is_new { rows } else { 0 }, times: rows };
            });
        }
        let term = |code: u32| (String::from_utf8_lossy(known.text(code)).into_owned(), seen[code as usize].1);
        let terms: Runs<String, Seen> = known.ascending().into_iter().map(term).collect();
        Self { texts: rows.iter().sum(), over: false, terms }.bounded()
    }

    fn bounded(mut self) -> Self {
        self.over |= self.terms.len() > MOST_COUNTED;
        if self.over {
            self.terms = Vec::new();
        }
        self
    }
}

impl Merge for Part {
    fn merge(&mut self, right: Self) {
        let mut terms = std::mem::take(&mut self.terms);
        merge_runs(&mut terms, right.terms);
        *self = Self { texts: self.texts + right.texts, over: self.over || right.over, terms }.bounded();
    }
}

struct Words {
    chosen: Chosen,
    analyzer: Analyzer,
    names: Vec<String>,
}

impl Words {
    fn column(&self, name: &str, part: Part) -> Result<ColumnWords, LearnError> {
        if part.over {
            return Err(LearnError::Data(format!(
                "column `{name}` has more than {MOST_COUNTED} distinct terms: reduce `ngrams`, or use `hash_words`, which needs no vocabulary"
            )));
        }
        let Chosen { least_texts, most_share, most_terms, .. } = &self.chosen;
        let most = most_share * part.texts as f64;
        let mut terms = part.terms;
        terms.retain(|(_, seen)| seen.texts >= *least_texts && seen.texts as f64 <= most);
        if terms.len() as u64 > *most_terms {
            terms.sort_by(|a, b| b.1.times.cmp(&a.1.times).then_with(|| a.0.cmp(&b.0)));
            terms.truncate(*most_terms as usize);
            terms.sort_unstable_by(|a, b| a.0.cmp(&b.0));
        }
        let terms = terms.into_iter().map(|(term, seen)| (term, seen.texts)).collect();
        Ok(ColumnWords { name: name.to_owned(), texts: part.texts, terms })
    }
}

impl SinglePass for Words {
    type Partial = PerColumn<Part>;
    type Output = WordsOutput;

    fn leaf(&self, shard: &EncodedShard) -> Option<PerColumn<Part>> {
        let rows = SegmentChoice::Train.range(shard);
        let part = |column: &Column| match column {
            Column::Bytes { codes, values } => Some(Part::of(&self.analyzer, &codes[rows.clone()], values)),
            _ => None,
        };
        (!rows.is_empty()).then(|| shard.columns.iter().map(part).collect())
    }

    fn result(&self, total: Option<PerColumn<Part>>) -> Result<WordsOutput, LearnError> {
        let named = self.names.iter().zip(total.into_iter().flatten());
        let columns = named.filter_map(|(name, part)| part.map(|p| self.column(name, p))).collect::<Result<_, _>>()?;
        Ok(WordsOutput { columns })
    }
}

/// Validates the parameters (see [`TermSelection`]) and builds the `words` pass over the training rows.
pub fn build(spec: &ProgramSpec) -> Result<Box<dyn Program>, LearnError> {
    let chosen: Chosen = params(spec)?;
    let analyzer = Analyzer::new(&chosen.analysis).map_err(|e| LearnError::param("analysis", e))?;
    Ok(Box::new(Erased(Once(Words { chosen, analyzer, names: names(spec) }))))
}
