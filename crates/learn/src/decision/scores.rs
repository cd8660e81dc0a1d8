//! Score distribution: the `scores` pass counts the validation rows of each class by predicted probability.
//!
//! Each distinct probability has its own bin, up to `MAX_BINS`. Beyond that, adjacent probabilities share a bin. The
//! results of several cross-validation folds can be merged.

use std::ops::AddAssign;

use serde::{Deserialize, Serialize};

use crate::algorithm::{LearnError, MergeablePartial};
use crate::kernels::DesignMatrix;
use crate::metrics::formula::TermTotal;
use crate::model::{Model, ModelScorer, PredictionTask};
use crate::program::{DistributedProgram, ErasedAlgorithm, ProgramSpec};
use crate::shard::{DataSplit, EncodedSchema, EncodedShard};
use crate::statistics::sort_key::to_sort_key;
use crate::statistics::{SinglePass, SinglePassAlgorithm, SortedRuns, merge_runs, parse_params, runs_from_sorted};

/// The name of this pass in the program registry.
pub const NAME: &str = "scores";
/// The maximum number of bins.
const MAX_BINS: usize = 1 << 14;

/// The rows with equal or adjacent probabilities: their smallest and largest probability, and the weight of each class.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub(super) struct ProbabilityBin {
    pub least: f64,
    pub most: f64,
    pub positive: f64,
    pub negative: f64,
    /// For each term of a custom metric, its total if these rows are predicted negative and if they are predicted
    /// positive.
    pub terms: Vec<[TermTotal; 2]>,
}

impl AddAssign for ProbabilityBin {
    fn add_assign(&mut self, other: Self) {
        (self.least, self.most) = (self.least.min(other.least), self.most.max(other.most));
        self.positive += other.positive;
        self.negative += other.negative;
        self.terms.iter_mut().flatten().zip(other.terms.into_iter().flatten()).for_each(|(left, right)| left.merge(right));
    }
}

/// The result of the `scores` pass: class weights binned by predicted probability.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct ScoreDistribution {
    /// The number of rows seen.
    pub rows: u64,
    /// The number of rows without a valid probability, class or weight.
    unfit: u64,
    /// The number of low bits dropped from the bin keys. Keys are derived from the odds, which have the same resolution
    /// near 1 as near 0.
    dropped: u32,
    cells: SortedRuns<u64, ProbabilityBin>,
}

impl ScoreDistribution {
    /// Returns the bins in ascending order of probability.
    pub(super) fn bins(&self) -> impl DoubleEndedIterator<Item = &ProbabilityBin> {
        self.cells.iter().map(|(_, cell)| cell)
    }

    /// Returns the total weights of the positive and the negative rows, or an error if either is zero.
    pub(super) fn class_weights(&self) -> Result<(f64, f64), LearnError> {
        let (positive, negative) = self.bins().fold((0.0, 0.0), |(yes, no), cell| (yes + cell.positive, no + cell.negative));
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
            self.dropped += bits;
            self.cells = runs_from_sorted(std::mem::take(&mut self.cells).into_iter().map(|(key, cell)| (key >> bits, cell)));
        }
    }

    /// Drops as few key bits as are needed to leave at most `MAX_BINS` bins.
    fn limit_bin_count(&mut self) {
        let is_enough = |bits: &u32| self.cells.chunk_by(|a, b| a.0 >> bits == b.0 >> bits).count() <= MAX_BINS;
        self.drop_bits((0..u64::BITS).find(is_enough).unwrap_or(0));
    }
}

impl MergeablePartial for ScoreDistribution {
    fn merge(&mut self, mut right: Self) {
        // Bring both sides to the same resolution first.
        self.drop_bits(right.dropped.saturating_sub(self.dropped));
        right.drop_bits(self.dropped - right.dropped);
        self.rows += right.rows;
        self.unfit += right.unfit;
        merge_runs(&mut self.cells, right.cells);
        self.limit_bin_count();
    }
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Params {
    model: Model,
    features: usize,
    terms: Vec<[usize; 2]>,
}

struct ScoresPass {
    model: Box<dyn ModelScorer>,
    features: EncodedSchema,
    terms: Vec<[usize; 2]>,
}

impl SinglePass for ScoresPass {
    type Partial = ScoreDistribution;
    type Output = ScoreDistribution;

    fn leaf(&self, shard: &EncodedShard) -> Option<ScoreDistribution> {
        let rows = Some(shard.range(DataSplit::Validation)).filter(|rows| !rows.is_empty())?;
        let mut out = ScoreDistribution { rows: rows.len() as u64, unfit: rows.len() as u64, ..ScoreDistribution::default() };
        let features = shard.with_columns(shard.columns.iter().take(self.features.features.len()).cloned().collect());
        let (Some(target), Ok(_)) = (&shard.target, DesignMatrix::new(&self.features, &features, rows.clone())) else {
            return Some(out);
        };
        let cell = |(row, score): (usize, f64)| {
            let (class, weight) = (target[row], shard.weight.as_ref().map_or(1.0, |weights| weights[row]));
            let term = |column: usize| {
                let mut total = TermTotal::default();
                total.add(shard.columns.get(column).and_then(|column| column.number(row)).unwrap_or(f64::NAN));
                total
            };
            let terms = self.terms.iter().map(|columns| columns.map(term)).collect();
            let cell =
                ProbabilityBin { least: score, most: score, positive: class * weight, negative: (1.0 - class) * weight, terms };
            let is_valid = (0.0..=1.0).contains(&score) && (class == 0.0 || class == 1.0) && weight >= 0.0;
            is_valid.then(|| (to_sort_key(score / (1.0 - score)), cell))
        };
        let mut cells: Vec<(u64, ProbabilityBin)> =
            rows.clone().zip(self.model.predict(&features, rows)).filter_map(cell).collect();
        out.unfit -= cells.len() as u64;
        cells.sort_by_key(|(key, _)| *key);
        out.cells = runs_from_sorted(cells);
        out.limit_bin_count();
        Some(out)
    }

    fn result(&self, total: Option<ScoreDistribution>) -> Result<ScoreDistribution, LearnError> {
        let total = total.unwrap_or_default();
        if total.unfit > 0 {
            let rows = total.unfit;
            return Err(LearnError::Data(format!(
                "{rows} validation rows have no probability, class or weight: impute missing features"
            )));
        }
        let is_finite = |cell: &ProbabilityBin| {
            (cell.positive + cell.negative).is_finite() && cell.terms.iter().flatten().all(TermTotal::is_finite)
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
    Ok(Box::new(ErasedAlgorithm(SinglePassAlgorithm(ScoresPass { model: model.create_scorer(&features), features, terms }))))
}
