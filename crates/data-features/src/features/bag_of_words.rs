//! Bag-of-words and TF-IDF encoding of strings as sparse rows.
//!
//! Terms are looked up in a vocabulary or hashed, then counted and weighted, and each row is normalized.

use arrow::array::ArrayRef;
use sheaf_job_spec::features::op::{BagOfWordsOp, TermFrequencyMode, TermIndex, VectorNorm};
use sheaf_learn_core::interner::StringInterner;
use sheaf_numeric::math;
use sheaf_numeric::murmur3::feature_bucket;
use sheaf_text::analyzer::TextAnalyzer;

use crate::features::canonical_string::for_each_string;
use crate::features::{FeatureType, FitError, hash};

/// Counts the terms in each string of a column.
pub(crate) struct WordCounter {
    op: BagOfWordsOp,
    analyzer: TextAnalyzer,
    /// Feature index of each vocabulary term.
    index: StringInterner,
}

impl WordCounter {
    pub(crate) fn new(mut op: BagOfWordsOp) -> Result<Self, FitError> {
        let analyzer = TextAnalyzer::new(&op.analysis).map_err(|e| FitError::Data(format!("column `{}`: {e}", op.column)))?;
        let mut index = StringInterner::default();
        if let TermIndex::Vocabulary(terms) = &mut op.terms {
            for term in std::mem::take(terms) {
                index.push(term.as_bytes());
            }
        }
        Ok(Self { op, analyzer, index })
    }

    pub(crate) fn column(&self) -> &str {
        &self.op.column
    }

    /// Encodes a column in CSR form. Row `i` has the `(index, value)` entries `offsets[i]..offsets[i + 1]`, sorted by
    /// index.
    pub(crate) fn encode(&self, array: &ArrayRef, ty: FeatureType) -> (Vec<u32>, Vec<(u32, f32)>) {
        let (mut offsets, mut entries) = (vec![0], Vec::new());
        let mut row_entries = Vec::new();
        for_each_string(array, ty, |_, text| {
            row_entries.clear();
            if let Some(text) = text {
                self.analyzer.for_each_term(&text, |term| match self.op.terms {
                    TermIndex::Vocabulary(_) => {
                        row_entries.extend(self.index.find(term.as_bytes()).map(|feature_index| (feature_index, 1.0)))
                    }
                    TermIndex::Hashed { size, signed } => {
                        let (feature_index, sign) = feature_bucket(term.as_bytes(), size);
                        row_entries.push((feature_index, if signed { sign } else { 1.0 }));
                    }
                });
            }
            let row_start = entries.len();
            hash::append_row(&mut row_entries, &mut entries);
            self.apply_weights(&mut entries[row_start..]);
            offsets.push(entries.len() as u32);
        });
        (offsets, entries)
    }

    /// Converts one row's term counts to weighted, normalized values.
    fn apply_weights(&self, row: &mut [(u32, f32)]) {
        let BagOfWordsOp { count, weights, norm, .. } = &self.op;
        // Raw counts without weights or a norm are already the final values.
        if *count == TermFrequencyMode::Raw && weights.is_empty() && norm.is_none() {
            return;
        }
        let weighted_value = |(feature_index, raw_count): (u32, f32)| {
            let frequency = f64::from(raw_count);
            let term_frequency = match count {
                TermFrequencyMode::Raw => frequency,
                TermFrequencyMode::Binary => 1.0,
                TermFrequencyMode::Sublinear => 1.0 + math::ln(frequency),
            };
            term_frequency * weights.get(feature_index as usize).copied().unwrap_or(1.0)
        };
        let mut row_norm = 0.0;
        for entry in &*row {
            let x = weighted_value(*entry);
            row_norm += if *norm == Some(VectorNorm::L1) { x.abs() } else { x * x };
        }
        let row_norm = match norm {
            Some(VectorNorm::L1) if row_norm > 0.0 => row_norm,
            Some(VectorNorm::L2) if row_norm > 0.0 => row_norm.sqrt(),
            _ => 1.0,
        };
        for entry in row {
            entry.1 = (weighted_value(*entry) / row_norm) as f32;
        }
    }
}
