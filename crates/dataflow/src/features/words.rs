//! Bag-of-words and TF-IDF encoding of strings as sparse rows.
//!
//! Terms are looked up in a vocabulary or hashed, then counted and weighted, and each row is normalized.

use arrow::array::ArrayRef;
use sheaf_job::features::op::{BagOfWordsOp, TermFrequencyMode, TermIndex, VectorNorm};
use sheaf_learn::interner::StringInterner;
use sheaf_learn::math;
use sheaf_learn::murmur3::feature_bucket;
use sheaf_learn::text::TextAnalyzer;

use crate::features::canonical_string::for_each_string;
use crate::features::{FeatureType, FitError, hash};

/// Counts the terms in each string of a column.
pub(crate) struct WordCounter {
    words: BagOfWordsOp,
    analyzer: TextAnalyzer,
    /// Feature index of each vocabulary term.
    index: StringInterner,
}

impl WordCounter {
    pub(crate) fn new(mut words: BagOfWordsOp) -> Result<Self, FitError> {
        let analyzer =
            TextAnalyzer::new(&words.analysis).map_err(|e| FitError::Data(format!("column `{}`: {e}", words.column)))?;
        let mut index = StringInterner::default();
        if let TermIndex::Known(terms) = &mut words.terms {
            for term in std::mem::take(terms) {
                index.push(term.as_bytes());
            }
        }
        Ok(Self { words, analyzer, index })
    }

    pub(crate) fn column(&self) -> &str {
        &self.words.column
    }

    /// Encodes a column in CSR form. Row `i` has the `(index, value)` entries `offsets[i]..offsets[i + 1]`, sorted by
    /// index.
    pub(crate) fn encode(&self, array: &ArrayRef, ty: FeatureType) -> (Vec<u32>, Vec<(u32, f32)>) {
        let (mut offsets, mut entries) = (vec![0], Vec::new());
        let mut cells = Vec::new();
        for_each_string(array, ty, |_, text| {
            cells.clear();
            if let Some(text) = text {
                self.analyzer.for_each_term(&text, |term| match self.words.terms {
                    TermIndex::Known(_) => cells.extend(self.index.find(term.as_bytes()).map(|slot| (slot, 1.0))),
                    TermIndex::Hashed { size, signed } => {
                        let (slot, sign) = feature_bucket(term.as_bytes(), size);
                        cells.push((slot, if signed { sign } else { 1.0 }));
                    }
                });
            }
            let first = entries.len();
            hash::append_row(&mut cells, &mut entries);
            self.apply_weights(&mut entries[first..]);
            offsets.push(entries.len() as u32);
        });
        (offsets, entries)
    }

    /// Converts one row's term counts to weighted, normalized values.
    fn apply_weights(&self, row: &mut [(u32, f32)]) {
        let BagOfWordsOp { count, weights, norm, .. } = &self.words;
        if *count == TermFrequencyMode::Times && weights.is_empty() && norm.is_none() {
            return;
        }
        let value = |(slot, raw_count): (u32, f32)| {
            let frequency = f64::from(raw_count);
            let counted = match count {
                TermFrequencyMode::Times => frequency,
                TermFrequencyMode::Once => 1.0,
                TermFrequencyMode::Sublinear => 1.0 + math::ln(frequency),
            };
            counted * weights.get(slot as usize).copied().unwrap_or(1.0)
        };
        let mut length = 0.0;
        for entry in &*row {
            let x = value(*entry);
            length += if *norm == Some(VectorNorm::L1) { x.abs() } else { x * x };
        }
        let length = match norm {
            Some(VectorNorm::L1) if length > 0.0 => length,
            Some(VectorNorm::L2) if length > 0.0 => length.sqrt(),
            _ => 1.0,
        };
        for entry in row {
            entry.1 = (value(*entry) / length) as f32;
        }
    }
}
