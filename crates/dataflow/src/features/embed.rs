//! Text embedding: represents a string as the mean of its word vectors.

use arrow::array::ArrayRef;
use sheaf_job::features::op::Embed;
use sheaf_learn::text::Analyzer;

use crate::features::numeric::floats;
use crate::features::render::each_text;
use crate::features::run::Values;
use crate::features::{FitError, Type};

/// Looks up and averages word vectors.
pub(crate) struct Embedder {
    embed: Embed,
    analyzer: Analyzer,
}

impl Embedder {
    pub(crate) fn new(embed: Embed) -> Result<Self, FitError> {
        let refused = |what: String| FitError::Data(format!("column `{}`: {what}", embed.column));
        let (size, columns) = (embed.vectors.size(), embed.outputs.len());
        if size != columns && !embed.vectors.words().is_empty() {
            return Err(refused(format!("the word vectors have {size} dimensions, but there are {columns} output columns; the pipeline is corrupt or was modified")));
        }
        let analyzer = Analyzer::new(&embed.analysis).map_err(refused)?;
        Ok(Self { embed, analyzer })
    }

    pub(crate) fn column(&self) -> &str {
        &self.embed.column
    }

    /// Returns the named output columns, one per dimension.
    pub(crate) fn encode(&self, array: &ArrayRef, ty: Type) -> Vec<(String, Values)> {
        let Embed { vectors, outputs, .. } = &self.embed;
        let mut columns = vec![vec![0.0_f64; array.len()]; outputs.len()];
        let mut sums = vec![0.0_f64; outputs.len()];
        each_text(array, ty, |row, text| {
            let Some(text) = text else { return };
            let mut words = 0_u64;
            sums.fill(0.0);
            self.analyzer.terms(&text, |word| {
                words += 1;
                sums.iter_mut().zip(vectors.of(word).unwrap_or_default()).for_each(|(sum, x)| *sum += f64::from(*x));
            });
            for (column, sum) in columns.iter_mut().zip(&sums) {
                column[row] = sum / words.max(1) as f64;
            }
        });
        outputs.iter().cloned().zip(columns.into_iter().map(floats)).collect()
    }
}
