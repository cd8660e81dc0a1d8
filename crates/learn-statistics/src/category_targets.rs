//! Target encoding statistics: the `category_targets` pass computes the weight, mean and squared deviations of the
//! target for every category of each string column.
//!
//! The statistics are computed separately for each fold of the training rows, so that a row can be encoded using only
//! the other folds.

use std::ops::AddAssign;

use serde::{Deserialize, Serialize};
use sheaf_errors::LearnError;
use sheaf_learn_core::program::{DistributedProgram, ErasedAlgorithm, ProgramSpec};
use sheaf_learn_core::shard::{DataSplit, EncodedColumn, EncodedShard};
use sheaf_numeric::hash::FoldAssignment;
use sheaf_numeric::moments::WeightedMoments;
use sheaf_numeric::partial::MergeablePartial;

use super::vocabulary::VocabularyValue;
use super::{PerColumn, SinglePass, SinglePassAlgorithm, SortedRuns, column_names, merge_runs, parse_params, runs_from_sorted};

/// The target moments of each fold.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(transparent)]
pub struct MomentsByFold(pub Vec<WeightedMoments>);

impl AddAssign for MomentsByFold {
    fn add_assign(&mut self, other: Self) {
        self.0.iter_mut().zip(other.0).for_each(|(sum, item)| *sum += item);
    }
}

/// The result of `category_targets`.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct CategoryTargetsOutput {
    /// The string columns in schema order. Empty if there are no training rows.
    pub columns: Vec<ColumnTargets>,
}

/// The target moments of each category of one column.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct ColumnTargets {
    /// Column name.
    pub name: String,
    /// The moments of all training rows.
    #[serde(rename = "all")]
    pub overall: MomentsByFold,
    /// The moments of the rows in which the column is null.
    pub missing: MomentsByFold,
    /// The moments of each category, in byte order.
    pub values: Vec<(VocabularyValue, MomentsByFold)>,
}

/// The partial result of one column. Once the limit is exceeded, the values are dropped to keep its size bounded.
#[derive(Serialize, Deserialize)]
struct ColumnPartial {
    limit: u64,
    /// True if the column has more than `limit` distinct values.
    #[serde(rename = "over")]
    is_over_limit: bool,
    #[serde(rename = "all")]
    overall: MomentsByFold,
    missing: MomentsByFold,
    values: SortedRuns<Vec<u8>, MomentsByFold>,
}

impl ColumnPartial {
    fn enforce_limit(&mut self) {
        self.is_over_limit |= self.values.len() as u64 > self.limit;
        if self.is_over_limit {
            self.values = Vec::new();
        }
    }
}

impl MergeablePartial for ColumnPartial {
    fn merge(&mut self, right: Self) {
        self.overall += right.overall;
        self.missing += right.missing;
        self.is_over_limit |= right.is_over_limit;
        merge_runs(&mut self.values, right.values);
        self.enforce_limit();
    }
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Params {
    /// The maximum number of distinct values in a column.
    limit: u64,
    /// The number of folds. Rows are assigned to them by row id.
    folds: u32,
    /// The salt of the fold assignment.
    #[serde(rename = "purpose")]
    salt: String,
    seed: u64,
    /// For time-based folds, where row ids are timestamps: the start of each fold except the first.
    #[serde(default)]
    #[serde(rename = "cuts")]
    fold_boundaries: Vec<i64>,
}

struct CategoryTargets {
    params: Params,
    names: Vec<String>,
}

/// The partial result of a shard. `NoTarget` means that it has no target or no row ids.
#[derive(Serialize, Deserialize)]
enum Partial {
    Columns(PerColumn<ColumnPartial>),
    NoTarget,
}

impl MergeablePartial for Partial {
    fn merge(&mut self, right: Self) {
        match (self, right) {
            (Partial::Columns(left), Partial::Columns(right)) => left.merge(right),
            (left, _) => *left = Partial::NoTarget,
        }
    }
}

impl CategoryTargets {
    /// Returns the fold, target and weight of each training row.
    fn training_rows(&self, shard: &EncodedShard) -> Option<Vec<(usize, f64, f64)>> {
        let (target, ids) = (shard.target.as_ref()?, shard.row_ids.as_ref()?);
        let folds = FoldAssignment::new(self.params.seed, &self.params.salt, self.params.folds, &self.params.fold_boundaries);
        let weight = |row: usize| shard.weight.as_ref().map_or(1.0, |weight| weight[row]);
        Some(shard.range(DataSplit::Train).map(|row| (folds.fold_of(ids[row]) as usize, target[row], weight(row))).collect())
    }

    /// Accumulates the target moments of a string column by category and fold. `rows` comes from `training_rows`.
    fn summarize_column(&self, rows: &[(usize, f64, f64)], codes: &[u32], values: &[Box<[u8]>]) -> ColumnPartial {
        let folds = self.params.folds as usize;
        let empty_folds = || vec![WeightedMoments::default(); folds];
        // `by_category` has `folds` consecutive entries for each dictionary code.
        let (mut overall, mut missing, mut by_category) =
            (empty_folds(), empty_folds(), vec![WeightedMoments::default(); folds * values.len()]);
        let mut is_present = vec![false; values.len()];
        for ((fold, target, weight), code) in rows.iter().zip(codes) {
            overall[*fold].add_value(*target, *weight);
            let code = *code as usize;
            match is_present.get_mut(code) {
                Some(is_present) => {
                    *is_present = true;
                    by_category[code * folds + fold].add_value(*target, *weight);
                }
                None => missing[*fold].add_value(*target, *weight),
            }
        }
        // Keep the categories that occur, sort them, and combine duplicates in the dictionary.
        let category_moments =
            values.iter().zip(by_category.chunks_exact(folds)).zip(is_present).filter(|(_, is_present)| *is_present);
        let mut category_moments: Vec<(&[u8], MomentsByFold)> = category_moments
            .map(|((value, category_moments), _)| (value.as_ref(), MomentsByFold(category_moments.to_vec())))
            .collect();
        category_moments.sort_by_key(|(value, _)| *value);
        let values = runs_from_sorted(category_moments)
            .into_iter()
            .map(|(value, category_moments)| (value.to_vec(), category_moments))
            .collect();
        let (overall, missing) = (MomentsByFold(overall), MomentsByFold(missing));
        let mut partial = ColumnPartial { limit: self.params.limit, is_over_limit: false, overall, missing, values };
        partial.enforce_limit();
        partial
    }
}

impl SinglePass for CategoryTargets {
    type Partial = Partial;
    type Output = CategoryTargetsOutput;

    fn compute_partial(&self, shard: &EncodedShard) -> Option<Partial> {
        let range = shard.range(DataSplit::Train);
        if range.is_empty() {
            return None;
        }
        let Some(rows) = self.training_rows(shard) else { return Some(Partial::NoTarget) };
        let column_partial = |column: &EncodedColumn| match column {
            EncodedColumn::Bytes { codes, values } => Some(self.summarize_column(&rows, &codes[range.clone()], values)),
            _ => None,
        };
        Some(Partial::Columns(shard.columns.iter().map(column_partial).collect()))
    }

    fn finalize(&self, total: Option<Partial>) -> Result<CategoryTargetsOutput, LearnError> {
        let partials = match total {
            None => Vec::new(),
            Some(Partial::Columns(partials)) => partials,
            Some(Partial::NoTarget) => return Err(LearnError::Data("the rows have no target or no row ids".into())),
        };
        let column = |(name, partial): (&String, ColumnPartial)| {
            if partial.is_over_limit {
                let limit = self.params.limit;
                let advice = "hash it, drop it, or group rare values in SQL";
                return Err(LearnError::Data(format!("column `{name}` has more than {limit} distinct values: {advice}")));
            }
            let values = partial.values.into_iter().map(|(value, moments)| (VocabularyValue(value), moments));
            Ok(ColumnTargets { name: name.clone(), overall: partial.overall, missing: partial.missing, values: values.collect() })
        };
        let named_partials = self.names.iter().zip(partials).filter_map(|(name, partial)| Some((name, partial?)));
        Ok(CategoryTargetsOutput { columns: named_partials.map(column).collect::<Result<_, _>>()? })
    }
}

/// Validates the parameters and builds the `category_targets` pass.
///
/// The JSON parameters are `limit` (the maximum number of distinct values), and `folds`, `purpose` (a salt), `seed` and
/// `cuts` (time boundaries), which define the folds.
pub fn build(spec: &ProgramSpec) -> Result<Box<dyn DistributedProgram>, LearnError> {
    let params: Params = parse_params(spec)?;
    // Time-based folds need one boundary between each pair of adjacent folds.
    if params.folds == 0 || (!params.fold_boundaries.is_empty() && params.fold_boundaries.len() + 1 != params.folds as usize) {
        return Err(LearnError::param("folds", "must be at least 1, and one more than the number of `cuts` if those are given"));
    }
    Ok(Box::new(ErasedAlgorithm(SinglePassAlgorithm(CategoryTargets { params, names: column_names(spec) }))))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn merged_moments_equal_the_moments_of_all_rows() {
        let rows = [(1e6 + 1.0, 1.0), (1e6 + 4.0, 2.0), (1e6, 0.0), (1e6 - 2.0, 0.5), (1e6 + 4.0, 1.5)];
        let moments_of = |rows: &[(f64, f64)]| {
            let mut moments = WeightedMoments::default();
            rows.iter().for_each(|(target, weight)| moments.add_value(*target, *weight));
            moments
        };
        let weight: f64 = rows.iter().map(|(_, w)| w).sum();
        let mean = rows.iter().map(|(y, w)| (y - 1e6) * w).sum::<f64>() / weight;
        let squared_deviations: f64 = rows.iter().map(|(y, w)| w * (y - 1e6 - mean) * (y - 1e6 - mean)).sum();
        for cut in 0..=rows.len() {
            let sum: WeightedMoments = [moments_of(&rows[..cut]), moments_of(&rows[cut..])].into_iter().sum();
            assert_eq!(sum.weight, weight);
            assert!(
                (sum.mean - 1e6 - mean).abs() < 1e-9 && (sum.squared_deviations - squared_deviations).abs() < 1e-9,
                "{sum:?}"
            );
        }
    }
}
