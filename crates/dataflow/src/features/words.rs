//! Bag-of-words and TF-IDF encoding of strings as sparse rows.
//!
//! Terms are looked up in a vocabulary or hashed, then counted and weighted, and each row is normalized.

use arrow::array::ArrayRef;
use sheaf_job::features::op::{Counted, Norm, Terms, Words};
use sheaf_learn::lexicon::Lexicon;
use sheaf_learn::math;
use sheaf_learn::murmur3::feature_slot;
use sheaf_learn::text::Analyzer;

use crate::features::render::each_text;
use crate::features::{FitError, Type, hash};

/// Counts the terms in each string of a column.
pub(crate) struct WordCounter {
    words: Words,
    analyzer: Analyzer,
    /// Feature index of each vocabulary term.
    index: Lexicon,
}

impl WordCounter {
    pub(crate) fn new(mut words: Words) -> Result<Self, FitError> {
        let analyzer = Analyzer::new(&words.analysis).map_err(|e| FitError::Data(format!("column `{}`: {e}", words.column)))?;
        let mut index = Lexicon::default();
        if let Terms::Known(terms) = &mut words.terms {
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
    pub(crate) fn encode(&self, array: &ArrayRef, ty: Type) -> (Vec<u32>, Vec<(u32, f32)>) {
        let (mut offsets, mut entries) = (vec![0], Vec::new());
        let mut cells = Vec::new();
        each_text(array, ty, |_, text| {
            cells.clear();
            if let Some(text) = text {
                self.analyzer.terms(&text, |term| match self.words.terms {
                    Terms::Known(_) => cells.extend(self.index.find(term.as_bytes()).map(|slot| (slot, 1.0))),
                    Terms::Hashed { size, signed } => {
                        let (slot, sign) = feature_slot(term.as_bytes(), size);
                        cells.push((slot, if signed { sign } else { 1.0 }));
                    }
                });
            }
            let first = entries.len();
            hash::append(&mut cells, &mut entries);
            self.weigh(&mut entries[first..]);
            offsets.push(entries.len() as u32);
        });
        (offsets, entries)
    }

    /// Converts one row's term counts to weighted, normalized values.
    fn weigh(&self, row: &mut [(u32, f32)]) {
        let Words { count, weights, norm, .. } = &self.words;
        if *count == Counted::Times && weights.is_empty() && norm.is_none() {
            return;
        }
        let value = |(slot, count_of): (u32, f32)| {
            let times = f64::from(count_of);
            let counted = match count {
                Counted::Times => times,
                Counted::Once => 1.0,
                Counted::Sublinear => 1.0 + math::ln(times),
            };
            counted * weights.get(slot as usize).copied().unwrap_or(1.0)
        };
        let mut length = 0.0;
        for entry in &*row {
            let x = value(*entry);
            length += if *norm == Some(Norm::L1) { x.abs() } else { x * x };
        }
        let length = match norm {
            Some(Norm::L1) if length > 0.0 => length,
            Some(Norm::L2) if length > 0.0 => length.sqrt(),
            _ => 1.0,
        };
        for entry in row {
            entry.1 = (value(*entry) / length) as f32;
        }
    }
}
