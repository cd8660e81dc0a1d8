//! Target statistics of categorical features: the smoothed mean target and the count of each category.
//!
//! They let trees learn from categories that are too rare for categorical splits. Training rows are cross-fitted: each
//! belongs to a [fold](crate::binning::category_folds), and gets the statistics of the other folds. The counts are cross-fitted too,
//! because a row's target can be recovered from the mean without it and the count with it.
//!
//! A frequent category keeps its categorical splits. If one row barely affects its statistics, they are not cross-fitted,
//! because a tree that identifies the category could infer a fold's targets from the mean of the other folds.

use sheaf_errors::LearnError;
use sheaf_learn_core::shard::{DataSplit, EncodedColumn, EncodedShard};

use super::boosting::TreeBoosting;
use crate::binning::bin_edges::find_bins;
use crate::binning::bins::{FeatureBins, find_bin, round_up};
use crate::binning::category_encoding::CrossFittedBins;
use crate::binning::category_folds::{FOLDS, FoldRule, MANY_CATEGORIES, ShardFolds};
use crate::growth::partial::TreePartial;
use crate::growth::quantile_leaves::weight_scale_for;
use crate::loss::dataset_statistics::TreeDatasetStatistics;
use crate::split::categorical_split::MAX_CAT_TO_ONEHOT;

/// A feature with few categories gets statistics if categorical splits ignore more than this fraction of its rows.
const MAX_IGNORED_FRACTION: f64 = 0.01;
/// A category keeps its splits if it has this many rows outside each fold.
const MIN_SPLIT_ROWS: f64 = 8.0;
/// A category with this many rows keeps its splits even if they are in one fold, like those of a new product.
const LARGE_CATEGORY_ROWS: u64 = 10;
/// The same limit if the rows in one fold may be copies of each other.
const LARGE_CATEGORY_COPIES: u64 = 100;
/// A statistic is not cross-fitted if its category has this many effective rows outside each fold.
const MIN_STABLE_ROWS: f64 = 8.0;
/// Only the most frequent classes get a mean, because each adds a column that the trees of all classes search.
const MAX_CLASSES: usize = 20;
/// The maximum number of 8-byte sums of all features.
const MAX_SUMS: usize = 1 << 23;
/// The number of values from which the bins of a statistic are computed.
const BIN_SAMPLE_SIZE: f64 = 10_000.0;

impl TreeDatasetStatistics {
    /// Returns the factors that convert weights and weighted targets to integers, which can be summed in any order.
    pub(crate) fn choose_sum_scales(&self) -> [f64; 2] {
        [&self.train_weight, &self.absolute_target_sum].map(|sum| weight_scale_for(sum.value()))
    }
}

impl TreeBoosting {
    /// Returns the number of rows whose category is too rare for categorical splits.
    pub(crate) fn count_rare_rows(&self, counts: &[u64]) -> u64 {
        counts.iter().filter(|rows| (**rows as f64) < self.settings.regularization.cat_smooth).sum()
    }

    pub(crate) fn choose_fold_rule(&self, stats: &TreeDatasetStatistics) -> FoldRule {
        let largest_feature = (0..stats.category_counts.len()).max_by_key(|feature| stats.category_counts[*feature].len());
        let joins_copies = stats.copy_evidence.indicates_copies();
        FoldRule {
            seed: self.settings.seed,
            joins_copies,
            key_feature: largest_feature.filter(|_| joins_copies && stats.copy_evidence.indicates_key()),
        }
    }

    pub(crate) fn sums_per_category(&self) -> usize {
        (1 + self.objective.outputs()) * FOLDS
    }

    /// Returns the features that get statistics, each with its number of sums. If the budget ends within a feature, its
    /// remaining categories get the statistics of an unseen one.
    pub(crate) fn list_encoded_features(&self, stats: &TreeDatasetStatistics) -> Vec<(usize, usize)> {
        let mut encoded = Vec::new();
        if !self.settings.category_statistics || self.schema.is_sparse() {
            return encoded;
        }
        let mut budget = MAX_SUMS;
        for (index, counts) in stats.category_counts.iter().enumerate().filter(|(_, counts)| counts.len() > MAX_CAT_TO_ONEHOT) {
            let sums = self.sums_per_category() * counts.len().min(budget / self.sums_per_category());
            let has_rare_rows = self.count_rare_rows(counts) as f64 > MAX_IGNORED_FRACTION * stats.rows as f64;
            if (counts.len() > MANY_CATEGORIES || has_rare_rows) && sums > 0 {
                budget -= sums;
                encoded.push((index, sums));
            }
        }
        encoded
    }

    /// Adds a shard's training rows to the sums. Those of a feature are the weights, followed by the weighted targets of
    /// each output, all ordered by category and fold.
    pub(crate) fn add_category_sums(
        &self,
        shard: &EncodedShard,
        features: &[(usize, usize)],
        [weight_scale, target_scale]: [f64; 2],
        fold_rule: FoldRule,
        total: &mut Option<TreePartial>,
    ) -> Result<(), LearnError> {
        let folds = ShardFolds::new(fold_rule, shard);
        let empty = || TreePartial::CategorySums(features.iter().map(|(_, sums)| vec![0; *sums]).collect());
        // Any other total is the error of an earlier shard.
        let TreePartial::CategorySums(all_sums) = total.get_or_insert_with(empty) else { return Ok(()) };
        let outputs = self.objective.outputs();
        for ((feature, _), sums) in features.iter().zip(all_sums) {
            let (Some(EncodedColumn::Code(codes)), Some(target)) = (shard.columns.get(*feature), &shard.target) else {
                return Err(LearnError::Data(format!("column {feature} of shard {} is not categorical", shard.index)));
            };
            let cells = sums.len() / (1 + outputs);
            for (row, fold) in shard.range(DataSplit::Train).zip(folds.assign(*feature)) {
                let cell = codes[row] as usize * FOLDS + fold;
                if cell >= cells {
                    continue;
                }
                let weight = shard.weight.as_ref().map_or(1.0, |weights| weights[row]);
                sums[cell] += (weight * weight_scale) as i64;
                match outputs {
                    1 => sums[cells + cell] += (weight * target[row] * target_scale) as i64,
                    _ => sums[(1 + target[row] as usize) * cells + cell] += (weight * weight_scale) as i64,
                }
            }
        }
        Ok(())
    }

    /// Returns the outputs that get a mean, each with the effective fraction of its rows. That is small for a rare class or
    /// a skewed target, where few rows decide the mean.
    fn list_encoded_outputs(&self, stats: &TreeDatasetStatistics) -> Vec<(usize, f64)> {
        if self.objective.outputs() == 1 {
            return vec![(0, stats.effective_rows as f64 / stats.rows as f64)];
        }
        let total = stats.train_weight.value();
        let mut classes: Vec<(usize, f64)> = stats.class_weights().iter().map(|weight| weight / total).enumerate().collect();
        classes.sort_by(|a, b| b.1.total_cmp(&a.1));
        classes.into_iter().take(MAX_CLASSES).map(|(class, share)| (class, 4.0 * share * (1.0 - share))).collect()
    }

    /// Returns the bin columns of a feature from the rows and sums of its categories: the count, and the means.
    pub(crate) fn bin_statistics(
        &self,
        stats: &TreeDatasetStatistics,
        rows: &[u64],
        sums: &[i64],
    ) -> Vec<(FeatureBins, CrossFittedBins)> {
        let categories = rows.len();
        let rows = &rows[..sums.len() / self.sums_per_category()];
        let (fold_weights, fold_targets) = sums.split_at(rows.len() * FOLDS);
        let mean_weight = stats.train_weight.value() * stats.choose_sum_scales()[0] / stats.rows as f64;
        let row_weight = mean_weight / stats.compute_weight_inflation();
        let weights = leave_folds_out(fold_weights);
        let outside_rows = count_rows_outside_folds(rows, sums);
        let bin = |mut values: Vec<f64>, effective_fraction: f64| {
            for (category, outside) in values.chunks_mut(FOLDS + 1).zip(&outside_rows) {
                if outside * effective_fraction >= MIN_STABLE_ROWS {
                    let of_all_folds = category[FOLDS];
                    category.fill(of_all_folds);
                }
            }
            let values: Vec<f64> = values.into_iter().map(|value| f64::from(round_up(value))).collect();
            let feature_bins = choose_bins(&values, rows, fold_weights, self.settings.max_bins);
            let mut bins: Vec<u8> = values.iter().map(|value| find_bin(&feature_bins, *value)).collect();
            bins.resize((categories + 1) * (FOLDS + 1), find_bin(&feature_bins, 0.0));
            (feature_bins, CrossFittedBins { bins })
        };

        // The count is cross-fitted as long as any mean is.
        let outputs = self.list_encoded_outputs(stats);
        let smallest_fraction = outputs.iter().map(|(_, fraction)| *fraction).fold(1.0, f64::min);
        let mut columns = vec![bin(weights.iter().map(|weight| weight / row_weight).collect(), smallest_fraction)];
        for (output, fraction) in outputs {
            let targets = leave_folds_out(&fold_targets[output * fold_weights.len()..][..fold_weights.len()]);
            columns.push(bin(smooth_means(&targets, &weights, row_weight), fraction));
        }
        columns
    }
}

/// Estimates each category's number of rows outside its largest fold, from its rows and the weights that start `sums`.
fn count_rows_outside_folds(rows: &[u64], sums: &[i64]) -> Vec<f64> {
    let count = |(rows, weights): (&u64, &[i64])| {
        let total: i64 = weights.iter().sum();
        let largest = weights.iter().copied().fold(0, i64::max);
        (*rows as f64 * (total - largest) as f64 / total.max(1) as f64).round()
    };
    rows.iter().zip(sums.chunks(FOLDS)).map(count).collect()
}

/// Returns the categories that keep their splits, the most frequent first.
pub(crate) fn list_frequent_categories(rows: &[u64], fold_weights: &[i64], rule: FoldRule) -> Vec<usize> {
    let large = if rule.joins_copies { LARGE_CATEGORY_COPIES } else { LARGE_CATEGORY_ROWS };
    let mut outside_rows = count_rows_outside_folds(rows, fold_weights);
    // The folds of the categories beyond the budget are unknown.
    let without_sums = &rows[outside_rows.len()..];
    outside_rows.extend(without_sums.iter().map(|rows| *rows as f64));
    let is_frequent = |category: &usize| outside_rows[*category] >= MIN_SPLIT_ROWS || rows[*category] >= large;
    let mut categories: Vec<usize> = (0..rows.len()).filter(is_frequent).collect();
    categories.sort_by_key(|category| std::cmp::Reverse(rows[*category]));
    categories
}

/// Converts sums by category and fold to the layout of [`CrossFittedBins::bins`].
fn leave_folds_out(sums: &[i64]) -> Vec<f64> {
    let mut values = Vec::new();
    for folds in sums.chunks(FOLDS) {
        let total: i64 = folds.iter().sum();
        values.extend(folds.iter().map(|fold| (total - fold) as f64));
        values.push(total as f64);
    }
    values.extend([0.0; FOLDS + 1]);
    values
}

/// Returns the difference between each mean and the overall mean of the same folds, which has the weight `prior_weight`.
fn smooth_means(targets: &[f64], weights: &[f64], prior_weight: f64) -> Vec<f64> {
    let sum = |values: &[f64], fold: usize| values[fold..].iter().step_by(FOLDS + 1).sum::<f64>();
    let priors: Vec<f64> = (0..=FOLDS).map(|fold| sum(targets, fold) / sum(weights, fold).max(1.0)).collect();
    let cells = targets.iter().zip(weights).zip(priors.iter().cycle());
    cells.map(|((target, weight), prior)| (target - weight * prior) / (weight + prior_weight)).collect()
}

/// Computes the bins from a systematic sample of the values that the training rows get.
fn choose_bins(values: &[f64], rows: &[u64], fold_weights: &[i64], max_bins: usize) -> FeatureBins {
    let total = rows.iter().sum::<u64>().max(1) as f64;
    let mut sample: Vec<f64> = Vec::new();
    let mut covered = 0.0;
    for ((values, weights), rows) in values.chunks(FOLDS + 1).zip(fold_weights.chunks(FOLDS)).zip(rows) {
        let rows_per_weight = *rows as f64 / weights.iter().sum::<i64>().max(1) as f64;
        for (value, weight) in values.iter().zip(weights) {
            covered += *weight as f64 * rows_per_weight;
            sample.resize((covered / total * BIN_SAMPLE_SIZE) as usize, *value);
        }
    }
    // Unseen categories are 0, and get enough weight for a bin of their own.
    let zeros = sample.iter().filter(|value| **value == 0.0).count() + 2 * sample.len() / max_bins + 1;
    sample.retain(|value| *value != 0.0);
    sample.sort_by(f64::total_cmp);
    find_bins(&sample, zeros, max_bins, 1)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_mean_does_not_depend_on_the_targets_of_its_own_fold() {
        let weights = leave_folds_out(&[1; 2 * FOLDS]);
        let mut targets = [[0; FOLDS], [16; FOLDS]].concat();
        let before = smooth_means(&leave_folds_out(&targets), &weights, 1.0);
        // Seven rows of 0 and one of the overall mean 8 average 1, which is 7 below that mean.
        assert_eq!([before[3], before[FOLDS + 4], before[2 * FOLDS + 5]], [-7.0, 7.0, 0.0]);
        targets[3] = 1_000;
        let after = smooth_means(&leave_folds_out(&targets), &weights, 1.0);
        for cell in 0..2 * (FOLDS + 1) {
            assert_eq!(before[cell] == after[cell], cell % (FOLDS + 1) == 3, "{cell}");
        }
    }
}
