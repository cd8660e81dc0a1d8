//! Conformity scores: the distribution of held-out absolute residuals divided by their scales, and its conformal quantile.
//!
//! Scores are counted in logarithmic bins, so a partial result is small for any number of rows, and folds can be pooled. A
//! quantile is rounded up to the end of its bin, by at most 0.1%.

use serde::{Deserialize, Serialize};
use sheaf_errors::LearnError;
use sheaf_learn_core::model_kind::{ModelKind, ModelScorer};
use sheaf_learn_core::program::{DistributedProgram, ErasedAlgorithm, ProgramSpec};
use sheaf_learn_core::shard::{DataSplit, EncodedShard};
use sheaf_learn_statistics::{SinglePass, SinglePassAlgorithm, SortedRuns, merge_runs, parse_params, runs_from_sorted};
use sheaf_learn_trees::model::TreeModel;
use sheaf_numeric::partial::MergeablePartial;
use sheaf_numeric::simd::SimdLevel;

use super::residuals::{ResidualReader, ResidualRows, ResidualSpec};

/// The name of the program that computes [`ConformityScores`].
pub const NAME: &str = "conformity_scores";

/// A bin is identified by the exponent of a score and the first 10 of the 52 bits of its mantissa.
const DROPPED_BITS: u32 = 42;

/// The parameters of the program.
#[derive(Debug, Serialize, Deserialize)]
pub struct ScoreSpec {
    /// The residuals.
    pub residuals: ResidualSpec,
    /// The scale model. Without one, the scores are the absolute residuals.
    pub scale: Option<TreeModel>,
}

/// The distribution of conformity scores.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub struct ConformityScores {
    /// The number of scores.
    pub rows: u64,
    /// Whether any training or validation row has a negative target.
    pub has_negative_target: bool,
    /// The total weight of each bin.
    bins: SortedRuns<u64, f64>,
}

impl MergeablePartial for ConformityScores {
    fn merge(&mut self, right: Self) {
        self.rows += right.rows;
        self.has_negative_target |= right.has_negative_target;
        merge_runs(&mut self.bins, right.bins);
    }
}

impl ConformityScores {
    /// Counts the finite ones among pairs of a score and its weight.
    fn count(scores: impl Iterator<Item = (f64, f64)>) -> Self {
        // The end of a bin is above its scores, so rounding in `prediction ± quantile · scale` does not exclude ties.
        let find_bin = |score: f64| (score.to_bits() >> DROPPED_BITS) + u64::from(score > 0.0);
        let mut bins: Vec<(u64, f64)> =
            scores.filter(|(score, _)| score.is_finite()).map(|(score, weight)| (find_bin(score), weight)).collect();
        bins.sort_by_key(|(bin, _)| *bin);
        Self { rows: bins.len() as u64, has_negative_target: false, bins: runs_from_sorted(bins) }
    }

    /// Returns the score that a new row's score stays below with probability `level`, or `None` with too few rows.
    ///
    /// Without weights, it has the rank ⌈(n + 1) · level⌉. With weights, the new row counts with their mean.
    pub fn find_quantile(&self, level: f64) -> Option<f64> {
        let total: f64 = self.bins.iter().map(|(_, weight)| weight).sum();
        find_score(&self.bins, (total + total / self.rows as f64) * level)
    }

    /// Returns the median of the positive scores, if there are any.
    pub fn find_positive_median(&self) -> Option<f64> {
        let positive = &self.bins[self.bins.partition_point(|(bin, _)| *bin == 0)..];
        find_score(positive, 0.5 * positive.iter().map(|(_, weight)| weight).sum::<f64>())
    }
}

/// Returns the end of the first bin at which the cumulative weight reaches `required_weight`.
fn find_score(bins: &[(u64, f64)], required_weight: f64) -> Option<f64> {
    let mut cumulative = 0.0;
    for (bin, weight) in bins {
        cumulative += *weight;
        if cumulative >= required_weight {
            return Some(f64::from_bits(*bin << DROPPED_BITS));
        }
    }
    None
}

struct ScorePass {
    reader: ResidualReader,
    scale: Option<Box<dyn ModelScorer>>,
}

impl ScorePass {
    fn count_scores(&self, rows: &ResidualRows) -> ConformityScores {
        let count = rows.residuals.len();
        let scales = self.reader.inputs.predict_scales(self.scale.as_deref(), &rows.features, 0..count, &rows.predictions);
        let weight = |row: usize| rows.features.weight.as_ref().map_or(1.0, |weights| weights[row]);
        ConformityScores::count((0..count).map(|row| (rows.residuals[row] / scales[row], weight(row))))
    }
}

impl SinglePass for ScorePass {
    type Partial = ConformityScores;
    type Output = ConformityScores;

    fn scorers(&self) -> Vec<&dyn ModelScorer> {
        vec![self.reader.scorer.as_ref()]
    }

    fn compute_partial(&self, shard: &EncodedShard) -> Option<ConformityScores> {
        let has_negative_target = shard.target.as_ref()?.iter().take(shard.range(DataSplit::Validation).end).any(|y| *y < 0.0);
        let scores = self.reader.read(shard, 1.0).map(|rows| self.count_scores(&rows)).unwrap_or_default();
        Some(ConformityScores { has_negative_target, ..scores })
    }

    fn finalize(&self, total: Option<ConformityScores>) -> Result<ConformityScores, LearnError> {
        let total = total.unwrap_or_default();
        if total.bins.iter().any(|(_, weight)| !weight.is_finite()) {
            return Err(LearnError::Data("the held-out rows have an infinite weight: correct the weights".into()));
        }
        Ok(total)
    }
}

/// Builds the program.
pub fn build(spec: &ProgramSpec, simd: SimdLevel) -> Result<Box<dyn DistributedProgram>, LearnError> {
    let params: ScoreSpec = parse_params(spec)?;
    let reader = ResidualReader::new(&params.residuals, &spec.schema, simd)?;
    let scale = params.scale.as_ref().map(|scale| ModelKind::create_scorer(scale, simd, &reader.inputs.schema));
    Ok(Box::new(ErasedAlgorithm(SinglePassAlgorithm(ScorePass { reader, scale }))))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn quantile_has_the_conformal_rank() {
        for (rows, rank) in [(0, None), (8, None), (9, Some(9.0)), (19, Some(18.0)), (20, Some(19.0)), (100, Some(91.0))] {
            let scores = ConformityScores::count((1..=rows).map(|score: u32| (f64::from(score), 1.0)));
            assert_eq!(scores.find_quantile(0.9).map(f64::floor), rank, "{rows} rows");
        }
    }

    #[test]
    fn weights_count_and_unscored_rows_do_not() {
        let scores = ConformityScores::count([(0.0, 9.0), (f64::NAN, 50.0), (2.0, 1.0), (3.0, 1.0), (4.0, 1.0)].into_iter());
        assert_eq!((scores.rows, scores.find_quantile(0.5)), (4, Some(0.0)));
        assert_eq!(scores.find_positive_median().map(f64::floor), Some(3.0));
    }
}
