//! Text embedding: represents a string as the mean of its word vectors.

use arrow::array::ArrayRef;
use sheaf_job_spec::features::op::EmbeddingOp;
use sheaf_text::analyzer::TextAnalyzer;

use crate::features::batch::ColumnValues;
use crate::features::canonical_string::for_each_string;
use crate::features::numeric::float_column;
use crate::features::{FeatureType, FitError};

/// Looks up and averages word vectors.
pub(crate) struct TextEmbedder {
    op: EmbeddingOp,
    analyzer: TextAnalyzer,
}

impl TextEmbedder {
    /// Creates an embedder, or returns an error if the vectors do not match the output columns.
    pub(crate) fn new(op: EmbeddingOp) -> Result<Self, FitError> {
        let invalid = |problem: String| FitError::Data(format!("column `{}`: {problem}", op.column));
        let (dimensions, output_count) = (op.vectors.size(), op.outputs.len());
        if dimensions != output_count && !op.vectors.words().is_empty() {
            return Err(invalid(format!(
                "the word vectors have {dimensions} dimensions, but there are {output_count} output columns; the pipeline is corrupt \
                 or was modified"
            )));
        }
        let analyzer = TextAnalyzer::new(&op.analysis).map_err(invalid)?;
        Ok(Self { op, analyzer })
    }

    /// Returns the name of the input column.
    pub(crate) fn column(&self) -> &str {
        &self.op.column
    }

    /// Returns the named output columns, one per dimension.
    pub(crate) fn encode(&self, array: &ArrayRef, ty: FeatureType) -> Vec<(String, ColumnValues)> {
        let EmbeddingOp { vectors, outputs, .. } = &self.op;
        let mut columns = vec![vec![0.0_f64; array.len()]; outputs.len()];
        let mut sums = vec![0.0_f64; outputs.len()];
        for_each_string(array, ty, |row, text| {
            let Some(text) = text else { return };
            let mut word_count = 0_u64;
            sums.fill(0.0);
            self.analyzer.for_each_term(&text, |word| {
                word_count += 1;
                // A word without a vector adds nothing to the sums, but still counts toward the mean.
                sums.iter_mut().zip(vectors.vector_of(word).unwrap_or_default()).for_each(|(sum, x)| *sum += f64::from(*x));
            });
            for (column, sum) in columns.iter_mut().zip(&sums) {
                column[row] = sum / word_count.max(1) as f64;
            }
        });
        outputs.iter().cloned().zip(columns.into_iter().map(float_column)).collect()
    }
}
