//! Target statistics of categorical features: the smoothed mean target and the count of each category.
//!
//! They replace the categorical splits of a feature with many categories. Training rows are cross-fitted: each belongs
//! to a random fold, and gets the statistics of the other folds. The counts are cross-fitted too, because a row's target
//! can be recovered from the mean without it and the count with it.
//!
//! A missing value is treated like a category without rows, because the encoded shards do not distinguish the two.

use sheaf_errors::LearnError;
use sheaf_learn_core::shard::{DataSplit, EncodedColumn, EncodedShard, FeatureKind};

use super::bin_edges::find_bins;
use super::bins::{FeatureBins, find_bin, round_up};
use super::boosting::TreeBoosting;
use super::category_encoding::{CrossFittedBins, FOLDS, assign_folds};
use super::dataset_statistics::TreeDatasetStatistics;
use super::partial::TreePartial;
use super::quantile_leaves::weight_scale_for;

/// Features with at most this many categories keep their categorical splits.
const MAX_SPLIT_CATEGORIES: usize = 64;
/// Each class adds a column that the trees of all classes search, so the cost grows with the square of their number.
const MAX_CLASSES: usize = 20;
/// The maximum number of 8-byte sums of all features.
const MAX_SUMS: usize = 1 << 23;
/// The number of values from which the bins of a statistic are computed.
const BIN_SAMPLE_SIZE: f64 = 10_000.0;

impl TreeDatasetStatistics {
    /// Returns the factors that convert weights and weighted targets to integers, which can be summed in any order.
    pub(super) fn choose_sum_scales(&self) -> [f64; 2] {
        [&self.train_weight, &self.absolute_target_sum].map(|sum| weight_scale_for(sum.value()))
    }
}

impl TreeBoosting {
    /// Returns the features that get statistics, each with its number of sums.
    pub(super) fn list_encoded_features(&self) -> Vec<(usize, usize)> {
        let mut encoded = Vec::new();
        if !self.settings.category_statistics || self.objective.outputs() > MAX_CLASSES {
            return encoded;
        }
        let mut budget = MAX_SUMS;
        for (index, feature) in self.schema.features.iter().enumerate() {
            let FeatureKind::Categorical { names } = &feature.kind else { continue };
            let sums = (1 + self.objective.outputs()) * names.len() * FOLDS;
            if names.len() > MAX_SPLIT_CATEGORIES && sums <= budget {
                budget -= sums;
                encoded.push((index, sums));
            }
        }
        encoded
    }

    /// Adds a shard's training rows to the sums. Those of a feature are the weights, followed by the weighted targets of
    /// each output, all ordered by category and fold.
    pub(super) fn add_category_sums(
        &self,
        shard: &EncodedShard,
        [weight_scale, target_scale]: [f64; 2],
        total: &mut Option<TreePartial>,
    ) -> Result<(), LearnError> {
        let features = self.list_encoded_features();
        let empty = || TreePartial::CategorySums(features.iter().map(|(_, sums)| vec![0; *sums]).collect());
        // Any other total is the error of an earlier shard.
        let TreePartial::CategorySums(all_sums) = total.get_or_insert_with(empty) else { return Ok(()) };
        let outputs = self.objective.outputs();
        for ((feature, _), sums) in features.iter().zip(all_sums) {
            let (Some(EncodedColumn::Code(codes)), Some(target)) = (shard.columns.get(*feature), &shard.target) else {
                return Err(LearnError::Data(format!("column {feature} of shard {} is not categorical", shard.index)));
            };
            let cells = sums.len() / (1 + outputs);
            for (row, fold) in shard.range(DataSplit::Train).zip(assign_folds(self.settings.seed, *feature, shard)) {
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

    /// Returns the bin columns of a feature from its sums: the count, and the mean of each output.
    pub(super) fn bin_statistics(&self, stats: &TreeDatasetStatistics, sums: &[i64]) -> Vec<(FeatureBins, CrossFittedBins)> {
        let (fold_weights, fold_targets) = sums.split_at(sums.len() / (1 + self.objective.outputs()));
        let row_weight = stats.train_weight.value() * stats.choose_sum_scales()[0] / stats.rows as f64;
        let weights = leave_folds_out(fold_weights);
        let counts: Vec<f64> = weights.iter().map(|weight| weight / row_weight).collect();
        let means =
            fold_targets.chunks(fold_weights.len()).map(|sums| smooth_means(&leave_folds_out(sums), &weights, row_weight));
        let bin = |values: Vec<f64>| {
            let values: Vec<f64> = values.into_iter().map(|value| f64::from(round_up(value))).collect();
            let feature_bins = choose_bins(&values, fold_weights, self.settings.max_bins);
            let bins = values.iter().map(|value| find_bin(&feature_bins, *value)).collect();
            (feature_bins, CrossFittedBins { seed: self.settings.seed, bins })
        };
        std::iter::once(counts).chain(means).map(bin).collect()
    }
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
fn choose_bins(values: &[f64], fold_weights: &[i64], max_bins: usize) -> FeatureBins {
    let total = fold_weights.iter().sum::<i64>().max(1) as f64;
    let mut sample: Vec<f64> = Vec::new();
    let mut covered = 0i64;
    for (value, weight) in values.chunks(FOLDS + 1).flat_map(|category| &category[..FOLDS]).zip(fold_weights) {
        covered += *weight;
        sample.resize((covered as f64 / total * BIN_SAMPLE_SIZE) as usize, *value);
    }
    // Missing values are 0, and get enough weight for a bin of their own.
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
