//! Score distribution: the `scores` pass counts the validation rows of each class by predicted probability. Calibration
//! and threshold tuning are fitted on its result.
//!
//! Each distinct probability has its own bin, up to `MAX_BINS`. Beyond that, adjacent probabilities share a bin. The
//! results of several cross-validation folds can be merged. A *term* is a per-row number that a custom metric
//! aggregates (see [`crate::metrics::formula`]).

use std::ops::AddAssign;

use serde::{Deserialize, Serialize};
use sheaf_errors::LearnError;
use sheaf_learn_core::kernels::DesignMatrix;
use sheaf_learn_core::model_kind::ModelScorer;
use sheaf_learn_core::program::{DistributedProgram, ErasedAlgorithm, ProgramSpec};
use sheaf_learn_core::shard::{DataSplit, EncodedSchema, EncodedShard};
use sheaf_learn_statistics::sort_key::to_sort_key;
use sheaf_learn_statistics::{SinglePass, SinglePassAlgorithm, SortedRuns, merge_runs, parse_params, runs_from_sorted};
use sheaf_model_spec::task::PredictionTask;
use sheaf_numeric::partial::MergeablePartial;

use crate::metrics::formula::TermTotal;
use crate::model::Model;

/// The name of this pass in the program registry.
pub const NAME: &str = "scores";
/// The maximum number of bins.
const MAX_BINS: usize = 1 << 14;

/// The rows with equal or adjacent probabilities: their smallest and largest probability, and the weight of each class.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub(super) struct ProbabilityBin {
    #[serde(rename = "least")]
    pub min_score: f64,
    #[serde(rename = "most")]
    pub max_score: f64,
    #[serde(rename = "positive")]
    pub positive_weight: f64,
    #[serde(rename = "negative")]
    pub negative_weight: f64,
    /// For each term of a custom metric, its total if these rows are predicted negative and if they are predicted
    /// positive.
    pub terms: Vec<[TermTotal; 2]>,
}

impl AddAssign for ProbabilityBin {
    fn add_assign(&mut self, other: Self) {
        (self.min_score, self.max_score) = (self.min_score.min(other.min_score), self.max_score.max(other.max_score));
        self.positive_weight += other.positive_weight;
        self.negative_weight += other.negative_weight;
        self.terms.iter_mut().flatten().zip(other.terms.into_iter().flatten()).for_each(|(left, right)| left.merge(right));
    }
}

/// The result of the `scores` pass: class weights binned by predicted probability.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct ScoreDistribution {
    /// The number of rows seen.
    pub rows: u64,
    /// The number of rows without a valid probability, class or weight.
    #[serde(rename = "unfit")]
    invalid_rows: u64,
    /// The number of low bits dropped from the bin keys. Keys are derived from the odds, which have the same resolution
    /// near 1 as near 0.
    #[serde(rename = "dropped")]
    dropped_bits: u32,
    #[serde(rename = "cells")]
    bins: SortedRuns<u64, ProbabilityBin>,
}

impl ScoreDistribution {
    /// Returns the bins in ascending order of probability.
    pub(super) fn bins(&self) -> impl DoubleEndedIterator<Item = &ProbabilityBin> {
        self.bins.iter().map(|(_, bin)| bin)
    }

    /// Returns the total weights of the positive and the negative rows, or an error if either is zero.
    pub(super) fn class_weights(&self) -> Result<(f64, f64), LearnError> {
        let (positive, negative) = self.bins().fold((0.0, 0.0), |(positive_sum, negative_sum), bin| {
            (positive_sum + bin.positive_weight, negative_sum + bin.negative_weight)
        });
        if positive > 0.0 && negative > 0.0 {
            return Ok((positive, negative));
        }
        let rows = self.rows;
        Err(LearnError::Data(format!(
            "the {rows} validation rows do not contain both classes: use more validation rows, or set `split: {{by: stratified}}`"
        )))
    }

    /// Drops `bits` more low bits from the keys and merges the bins whose keys become equal.
    fn drop_bits(&mut self, bits: u32) {
        if bits > 0 {
            self.dropped_bits += bits;
            self.bins = runs_from_sorted(std::mem::take(&mut self.bins).into_iter().map(|(key, bin)| (key >> bits, bin)));
        }
    }

    /// Drops as few key bits as are needed to leave at most `MAX_BINS` bins.
    fn limit_bin_count(&mut self) {
        let fits_limit = |bits: &u32| self.bins.chunk_by(|a, b| a.0 >> bits == b.0 >> bits).count() <= MAX_BINS;
        self.drop_bits((0..u64::BITS).find(fits_limit).unwrap_or(0));
    }
}

impl MergeablePartial for ScoreDistribution {
    fn merge(&mut self, mut right: Self) {
        // Bring both sides to the same resolution first.
        self.drop_bits(right.dropped_bits.saturating_sub(self.dropped_bits));
        right.drop_bits(self.dropped_bits - right.dropped_bits);
        self.rows += right.rows;
        self.invalid_rows += right.invalid_rows;
        merge_runs(&mut self.bins, right.bins);
        self.limit_bin_count();
    }
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Params {
    model: Model,
    /// The number of leading columns that are features.
    features: usize,
    /// For each custom metric term, its columns for a negative and for a positive prediction.
    terms: Vec<[usize; 2]>,
}

struct ScoresPass {
    scorer: Box<dyn ModelScorer>,
    feature_schema: EncodedSchema,
    terms: Vec<[usize; 2]>,
}

impl SinglePass for ScoresPass {
    type Partial = ScoreDistribution;
    type Output = ScoreDistribution;

    fn scorers(&self) -> Vec<&dyn ModelScorer> {
        vec![self.scorer.as_ref()]
    }

    fn compute_partial(&self, shard: &EncodedShard) -> Option<ScoreDistribution> {
        let rows = Some(shard.range(DataSplit::Validation)).filter(|rows| !rows.is_empty())?;
        // Count all rows as invalid at first, and subtract the valid ones below.
        let mut distribution =
            ScoreDistribution { rows: rows.len() as u64, invalid_rows: rows.len() as u64, ..ScoreDistribution::default() };
        let features = shard.with_columns(shard.columns.iter().take(self.feature_schema.features.len()).cloned().collect());
        let (Some(target), true) = (&shard.target, DesignMatrix::accepts(&self.feature_schema, &features)) else {
            return Some(distribution);
        };
        let to_keyed_bin = |(row, score): (usize, f64)| {
            let (class, weight) = (target[row], shard.weight.as_ref().map_or(1.0, |weights| weights[row]));
            let term = |column: usize| {
                let mut total = TermTotal::default();
                total.add(shard.columns.get(column).and_then(|column| column.number(row)).unwrap_or(f64::NAN));
                total
            };
            let terms = self.terms.iter().map(|columns| columns.map(term)).collect();
            let bin = ProbabilityBin {
                min_score: score,
                max_score: score,
                positive_weight: class * weight,
                negative_weight: (1.0 - class) * weight,
                terms,
            };
            let is_valid = (0.0..=1.0).contains(&score) && (class == 0.0 || class == 1.0) && weight >= 0.0;
            is_valid.then(|| (to_sort_key(score / (1.0 - score)), bin))
        };
        let mut bins: Vec<(u64, ProbabilityBin)> =
            rows.clone().zip(self.scorer.predict(&features, rows)).filter_map(to_keyed_bin).collect();
        distribution.invalid_rows -= bins.len() as u64;
        bins.sort_by_key(|(key, _)| *key);
        distribution.bins = runs_from_sorted(bins);
        distribution.limit_bin_count();
        Some(distribution)
    }

    fn finalize(&self, total: Option<ScoreDistribution>) -> Result<ScoreDistribution, LearnError> {
        let total = total.unwrap_or_default();
        if total.invalid_rows > 0 {
            let rows = total.invalid_rows;
            return Err(LearnError::Data(format!(
                "{rows} validation rows have no probability, class or weight: impute missing features"
            )));
        }
        let is_finite = |bin: &ProbabilityBin| {
            (bin.positive_weight + bin.negative_weight).is_finite() && bin.terms.iter().flatten().all(TermTotal::is_finite)
        };
        if !total.bins().all(is_finite) {
            return Err(LearnError::Data(
                "a weight or a custom metric is infinite on the validation rows: guard divisions with NULLIF(…, 0)".into(),
            ));
        }
        Ok(total)
    }
}

/// Validates the parameters and builds the `scores` pass over the validation rows.
///
/// The parameters are `model` (as JSON), `features` (the number of leading columns that are features) and `terms` (the
/// columns of the custom metric terms, see [`crate::metrics::formula::CustomMetrics`]).
///
/// # Errors
/// Returns an error if the model is not a binary classifier over these features.
pub fn build(spec: &ProgramSpec) -> Result<Box<dyn DistributedProgram>, LearnError> {
    let Params { model, features, terms } = parse_params(spec)?;
    let features =
        EncodedSchema { features: spec.schema.features.iter().take(features).cloned().collect(), ..spec.schema.clone() };
    model.check(&features)?;
    if model.task() != PredictionTask::Binary {
        return Err(LearnError::param(NAME, "the model must be a binary classifier"));
    }
    Ok(Box::new(ErasedAlgorithm(SinglePassAlgorithm(ScoresPass {
        scorer: model.create_scorer(&features),
        feature_schema: features,
        terms,
    }))))
}
