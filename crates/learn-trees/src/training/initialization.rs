//! Boosting initialization: computes the bins, class weights and base scores from the dataset statistics and a row
//! sample.

use sheaf_errors::LearnError;
use sheaf_learn_core::algorithm::AlgorithmProgress;
use sheaf_learn_core::parallel::map_in_pool;
use sheaf_learn_core::scaling::ClassWeight;
use sheaf_learn_core::shard::{DataSplit, EncodedColumn, EncodedShard, F32Column, FeatureKind};

use super::boosting::{BoostingState, TreeBoosting};
use super::category_statistics::list_frequent_categories;
use crate::binning::bin_edges::{MIN_DATA_IN_BIN, find_bins};
use crate::binning::bin_sample::{COLUMNS_PER_STEP, ColumnSample, sample_rows, value_of};
use crate::binning::bins::{BinMappers, FeatureBins};
use crate::binning::category_encoding::CrossFittedBins;
use crate::growth::partial::TreePartial;
use crate::growth::quantile_leaves::weight_scale_for;
use crate::growth::step_input::BoostingInit;
use crate::loss::dataset_statistics::TreeDatasetStatistics;

/// Rounds a base score to 40 significant bits. A leaf value can then cancel it exactly, so a leaf whose targets are all
/// zero predicts exactly zero.
fn round_base_score(base: f64) -> f64 {
    /// The 13 low bits of the 53-bit significand are rounded away.
    const ROUNDING_UNIT: u64 = 1 << 13;
    if base.is_finite() { f64::from_bits((base.to_bits() + ROUNDING_UNIT / 2) & !(ROUNDING_UNIT - 1)) } else { base }
}

impl TreeBoosting {
    /// Returns the numeric features, which are the ones sampled for binning.
    fn numeric_features(&self) -> Vec<u32> {
        let features = self.schema.features.iter().enumerate();
        features.filter(|(_, f)| matches!(f.kind, FeatureKind::Numeric { .. })).map(|(j, _)| j as u32).collect()
    }

    /// Returns the columns that the next sampling step covers. A sample only counts its zeros, so indicators need few steps.
    pub(crate) fn next_columns(&self, state: &BoostingState) -> Vec<u32> {
        let Some(stats) = state.statistics.as_ref().filter(|_| !self.schema.is_sparse()) else { return Vec::new() };
        let mut values = 0u64;
        let fits = |column: &u32| {
            values += stats.max_nonzeros.get(*column as usize).copied().unwrap_or(stats.rows);
            values <= COLUMNS_PER_STEP as u64 * stats.rows
        };
        self.numeric_features().into_iter().skip(state.numeric_bins.len()).take_while(fits).collect()
    }

    /// Samples the values of `columns` from the training rows of a shard.
    pub(crate) fn sample(
        &self,
        shard: &EncodedShard,
        columns: &[u32],
        threshold: Option<u64>,
    ) -> Result<TreePartial, LearnError> {
        let rows = sample_rows(self.settings.seed, shard.index, shard.range(DataSplit::Train).len(), threshold);
        let mut mask = vec![0; shard.range(DataSplit::Train).len().div_ceil(8)];
        rows.iter().for_each(|&row| mask[row as usize / 8] |= 1 << (row % 8));
        let sample_column = |&column: &u32| {
            let mut sample = ColumnSample::default();
            match shard.columns.get(column as usize) {
                Some(EncodedColumn::F32(F32Column::Narrow(x))) => {
                    let counts = match rows.len() > mask.len() {
                        true => x.count_masked_values(&mask),
                        false => x.count_values_at(rows.iter().map(|&row| row as usize)),
                    };
                    counts.into_iter().for_each(|(value, count)| sample.add_repeated(value.into(), count));
                }
                Some(EncodedColumn::F32(F32Column::Plain(x))) => {
                    rows.iter().for_each(|&row| sample.add(f64::from(x[row as usize])))
                }
                Some(EncodedColumn::F64(x)) => rows.iter().for_each(|&row| sample.add(x[row as usize])),
                _ => return Err(LearnError::Data(format!("column {column} of shard {} is not numeric", shard.index))),
            }
            Ok(sample)
        };
        Ok(TreePartial::Sample(columns.iter().map(sample_column).collect::<Result<_, _>>()?))
    }

    /// Validates and stores the dataset statistics.
    pub(crate) fn apply_statistics(
        &self,
        state: &mut BoostingState,
        stats: TreeDatasetStatistics,
    ) -> Result<AlgorithmProgress, LearnError> {
        stats.check(&self.schema, self.objective)?;
        if self.settings.prune_above.is_some() && stats.validation_weight.value() <= 0.0 {
            return Err(LearnError::Data("`prune_above` needs validation rows: set `split.validation`".into()));
        }
        if self.settings.early_stopping.is_some() && stats.validation_weight.value() <= 0.0 {
            return Err(LearnError::Data("`early_stopping` needs validation rows: set `split.validation`".into()));
        }
        state.quantile_search = self.start_base_search(&stats);
        state.statistics = Some(stats);
        self.initialize_if_ready(state)
    }

    /// Computes the bins and base scores, unless more passes over the data are needed first.
    pub(crate) fn initialize_if_ready(&self, state: &mut BoostingState) -> Result<AlgorithmProgress, LearnError> {
        // Sparse features and target statistics need a pass of their own, which comes last.
        let has_statistics = state.statistics.as_ref().is_some_and(|stats| !self.list_encoded_features(stats).is_empty());
        let needs_last_pass = self.schema.is_sparse() || has_statistics;
        if state.quantile_search.is_none() && self.next_columns(state).is_empty() && !needs_last_pass {
            self.initialize(state, &[])?;
        }
        Ok(AlgorithmProgress::Continue)
    }

    /// Computes and stores the bins of the columns that the step sampled.
    pub(crate) fn apply_sample(
        &self,
        state: &mut BoostingState,
        samples: Vec<ColumnSample>,
    ) -> Result<AlgorithmProgress, LearnError> {
        self.apply_bins(state, self.compute_bins(samples))
    }

    /// Computes the bins of each column of a merged sample.
    pub(crate) fn compute_bins(&self, columns: Vec<ColumnSample>) -> Vec<FeatureBins> {
        let min_data_in_bin =
            if self.settings.regularization.min_samples_leaf as usize >= MIN_DATA_IN_BIN { MIN_DATA_IN_BIN } else { 1 };
        map_in_pool(columns, /* is_large */ true, |sample| {
            let zeros = sample.zeros as usize;
            let values: Vec<f64> = sample.sorted().into_iter().map(value_of).collect();
            find_bins(&values, zeros, self.settings.max_bins, min_data_in_bin)
        })
    }

    /// Stores the bins of the columns that the step sampled.
    pub(crate) fn apply_bins(&self, state: &mut BoostingState, bins: Vec<FeatureBins>) -> Result<AlgorithmProgress, LearnError> {
        if self.next_columns(state).len() != bins.len() {
            return Err(LearnError::Data("the bin sample does not match the columns that the step requested".into()));
        }
        state.numeric_bins.extend(bins);
        self.initialize_if_ready(state)
    }

    /// Assembles the bins of all numeric and categorical features, and completes the initialization.
    pub(crate) fn initialize(&self, state: &mut BoostingState, category_sums: &[Vec<i64>]) -> Result<(), LearnError> {
        let Some(stats) = &state.statistics else {
            return Err(LearnError::Data("received the bin sample before the dataset statistics".into()));
        };
        let mut numeric_bins = std::mem::take(&mut state.numeric_bins).into_iter();
        // Each feature keeps its first bin column in schema order. Its extra columns go after those of all features.
        let mut bins = BinMappers { fold_rule: self.choose_fold_rule(stats), ..BinMappers::default() };
        let mut extra_columns = Vec::new();
        let encoded_features = self.list_encoded_features(stats);
        for (j, (feature, category_counts)) in self.schema.features.iter().zip(&stats.category_counts).enumerate() {
            let sums = encoded_features.iter().zip(category_sums).find(|((index, _), _)| *index == j);
            let (mut columns, encodings): (Vec<FeatureBins>, Vec<CrossFittedBins>) = match (&feature.kind, sums) {
                (FeatureKind::Numeric { .. }, _) => (Vec::from_iter(numeric_bins.next()), Vec::new()),
                (_, Some((_, sums))) => self.bin_statistics(stats, category_counts, sums).into_iter().unzip(),
                _ => (
                    category_columns(category_counts, self.settings.max_bins, self.settings.regularization.cat_smooth),
                    Vec::new(),
                ),
            };
            if let Some((_, sums)) = sums {
                let fold_weights = &sums[..sums.len() / (1 + self.objective.outputs())];
                let mut frequent = list_frequent_categories(category_counts, fold_weights, bins.fold_rule);
                frequent.truncate((1 + MAX_EXTRA_COLUMNS) * self.settings.max_bins);
                // The columns have equal sizes, because one with very few categories would escape the penalties.
                let column_count = frequent.len().div_ceil(self.settings.max_bins).max(1);
                let chunks = frequent.chunks(frequent.len().div_ceil(column_count).max(1));
                columns.extend(chunks.map(|chunk| bin_categories(category_counts.len(), chunk, chunk.len())));
            }

            let next_extra_column = (self.schema.features.len() + bins.extra_sources.len()) as u32;
            let indices = std::iter::once(j as u32).chain(next_extra_column..);
            let null_bins =
                indices.clone().zip(&columns).filter_map(|(index, column)| Some((index, find_null_bin(&feature.kind, column)?)));
            bins.null_bins.extend(null_bins);
            bins.encodings.extend(indices.zip(encodings));
            bins.extra_sources.extend(std::iter::repeat_n(j as u32, columns.len() - 1));
            extra_columns.extend(columns.drain(1..));
            bins.features.append(&mut columns);
        }
        bins.features.append(&mut extra_columns);
        self.initialize_with_bins(state, bins)
    }

    /// Stores the bins, and computes the base scores and class weights from the dataset statistics.
    pub(crate) fn initialize_with_bins(&self, state: &mut BoostingState, bins: BinMappers) -> Result<(), LearnError> {
        let Some(stats) = &state.statistics else {
            return Err(LearnError::Data("received the bin sample before the dataset statistics".into()));
        };
        let class_weight = self.class_factors(stats);
        let base = match state.quantile {
            Some(quantile) => vec![quantile],
            None => stats.base_scores(self.objective, class_weight.as_deref()).into_iter().map(round_base_score).collect(),
        };
        if base.iter().any(|b| !b.is_finite()) {
            return Err(LearnError::Data("the sum of the targets overflows: scale them down".into()));
        }
        let weight_scale = weight_scale_for(match &class_weight {
            Some(factors) => stats.scaled_class_weights(Some(factors)).iter().sum(),
            None => stats.train_weight.value(),
        });
        state.init = Some(BoostingInit { bins, base, class_weight, weight_scale });
        Ok(())
    }

    /// Returns the weight factor of each class. `balanced` gives all classes that have rows the same total weight.
    fn class_factors(&self, stats: &TreeDatasetStatistics) -> Option<Vec<f64>> {
        match &self.class_weight {
            ClassWeight::None => None,
            ClassWeight::Explicit(factors) => Some(factors.clone()),
            ClassWeight::Balanced => {
                let weights = stats.class_weights();
                let (total, present_classes) = (weights.iter().sum::<f64>(), weights.iter().filter(|&&w| w > 0.0).count() as f64);
                Some(weights.into_iter().map(|w| if w > 0.0 { total / (present_classes * w) } else { 1.0 }).collect())
            }
        }
    }
}

/// The maximum number of extra bin columns per categorical feature.
const MAX_EXTRA_COLUMNS: usize = 15;
/// The fraction of rows whose categories get their own bins when there are too many categories, as in LightGBM.
const CATEGORY_COVERAGE: f64 = 0.99;

/// Returns the bin columns of a categorical feature, with one bin per category if they fit.
///
/// Otherwise, the most frequent categories get their own bins in the first column, and all others share its last bin.
/// Extra columns hold the next most frequent categories, and treat all others as missing. Columns are added until
/// `CATEGORY_COVERAGE` is reached or the remaining categories have fewer than `min_count` rows.
fn category_columns(counts: &[u64], max_bins: usize, min_count: f64) -> Vec<FeatureBins> {
    if counts.len() <= max_bins {
        return vec![FeatureBins::Categories { bins: (0..counts.len()).map(|i| i as u8).collect(), count: counts.len() as u16 }];
    }
    let mut by_frequency: Vec<usize> = (0..counts.len()).collect();
    by_frequency.sort_by_key(|&i| (std::cmp::Reverse(counts[i]), i));
    let (top_categories, other_categories) = by_frequency.split_at(max_bins - 1);
    let target_rows = counts.iter().sum::<u64>() as f64 * CATEGORY_COVERAGE;
    let mut covered_rows = top_categories.iter().map(|&category| counts[category]).sum::<u64>();
    // Count the categories that get a bin in an extra column.
    let extra = other_categories.iter().take_while(|&&category| {
        let needs_bin = (covered_rows as f64) < target_rows && counts[category] as f64 >= min_count;
        covered_rows += counts[category];
        needs_bin
    });
    let extra = extra.count().min(MAX_EXTRA_COLUMNS * max_bins);
    let extra_columns =
        other_categories[..extra].chunks(max_bins).map(|categories| bin_categories(counts.len(), categories, categories.len()));
    std::iter::once(bin_categories(counts.len(), top_categories, max_bins)).chain(extra_columns).collect()
}

/// Returns a column of `bin_count` bins in which each of `categories` has its own. The others share the next bin.
fn bin_categories(category_count: usize, categories: &[usize], bin_count: usize) -> FeatureBins {
    let mut bins = vec![categories.len() as u8; category_count];
    let mut categories = categories.to_vec();
    categories.sort_unstable();
    categories.iter().enumerate().for_each(|(bin, &category)| bins[category] = bin as u8);
    FeatureBins::Categories { bins, count: bin_count as u16 }
}

/// Returns the bin that holds only the category of missing values, if the column has one.
fn find_null_bin(kind: &FeatureKind, column: &FeatureBins) -> Option<u8> {
    let FeatureBins::Categories { bins, .. } = column else { return None };
    let code = kind.null_code()?;
    Some(bins[code]).filter(|bin| *bin != column.missing_bin() && !bins[..code].contains(bin))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns, for each bin column, the bin of every category and the number of bins.
    fn columns(counts: &[u64], max_bins: usize) -> Vec<(Vec<u8>, u16)> {
        let unpack = |column| match column {
            FeatureBins::Categories { bins, count } => (bins, count),
            FeatureBins::Numeric { .. } => (Vec::new(), 0),
        };
        category_columns(counts, max_bins, 10.0).into_iter().map(unpack).collect()
    }

    #[test]
    fn low_cardinality_gets_one_bin_per_category() {
        assert_eq!(columns(&[5, 0, 7], 3), [(vec![0, 1, 2], 3)]);
    }

    #[test]
    fn high_cardinality_gets_extra_columns() {
        let counts = [20, 900, 30, 800, 25, 9, 700, 40];
        let first_column = (vec![2, 0, 2, 1, 2, 2, 2, 2], 3);
        // The next three most frequent categories, then the remaining ones with at least ten rows. Category 5 is too
        // rare.
        let extra_columns = [(vec![3, 3, 0, 3, 3, 3, 1, 2], 3), (vec![0, 2, 2, 2, 1, 2, 2, 2], 2)];
        assert_eq!(columns(&counts, 3), [&[first_column][..], &extra_columns].concat());
    }

    #[test]
    fn extra_columns_stop_at_coverage_or_column_limit() {
        let counts: Vec<u64> = (0..1_000).map(|i| if i < 300 { 10_000 } else { 20 }).collect();
        let bin_columns = columns(&counts, 255);
        assert_eq!(bin_columns.iter().map(|(_, count)| *count).collect::<Vec<_>>(), [255, 45]);
        assert_eq!(columns(&vec![50; 10_000], 255).len(), 1 + MAX_EXTRA_COLUMNS);
    }
}
