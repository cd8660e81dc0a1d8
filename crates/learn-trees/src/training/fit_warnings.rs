//! Warnings about a finished fit: why it ended early, why the model is constant, and which columns it could not use.

use sheaf_learn_core::shard::FeatureKind;

use super::boosting::{BoostingState, TreeBoosting};
use crate::params::SplitRegularization;

/// The fewest categories of a column for which ignored ones are reported. Fewer indicate a tiny table instead.
const MIN_REPORTED_CATEGORIES: usize = 20;
/// Extreme weights are reported if they inflate the mean weight by this factor.
const MIN_REPORTED_INFLATION: f64 = 10.0;

impl TreeBoosting {
    /// Returns warnings that explain why training ended early or the model is constant. `rounds` is the number of
    /// rounds that were trained and retained.
    pub(crate) fn warnings(&self, state: &BoostingState, rounds: usize) -> Vec<String> {
        let mut warnings = Vec::new();
        let rows = state.statistics.as_ref().map_or(0, |stats| stats.rows);
        let SplitRegularization { min_samples_leaf, min_data_per_group, .. } = self.settings.regularization.for_row_count(rows);
        let (reason, remedy) = if state.is_blocked_by_group_size {
            let reason = format!("no categorical split has at least {min_data_per_group} rows on each side");
            (reason, "; decrease `min_data_per_group`")
        } else if rows < 2 * u64::from(min_samples_leaf) {
            (
                format!("{rows} rows are too few for two leaves of at least {min_samples_leaf} rows"),
                "; decrease `min_samples_leaf`",
            )
        } else {
            ("no split has a positive gain".to_owned(), "")
        };
        if self.is_pruned(state) {
            warnings.push(format!(
                "training was pruned after {rounds} trees: the validation loss is not expected to fall below `prune_above`"
            ));
        } else if self.settings.warm_start.is_some() && rounds == 0 {
            warnings.push("no new tree improved the model, so it is the same as the `warm_start` model".into());
        } else if rounds == 0 && state.losses.len() > 1 && self.settings.early_stopping.is_some() {
            let text = "no tree reduced the validation loss, so the model predicts the same value for every row; use more \
                 training rows or decrease `learning_rate`";
            warnings.push(text.into());
        } else if rounds == 0 || state.trees[..rounds * self.objective.outputs()].iter().all(|t| t.splits.is_empty()) {
            warnings.push(format!("{reason}, so the model predicts the same value for every row{remedy}"));
        } else if rounds < self.settings.trees as usize && self.settings.early_stopping.is_none() {
            warnings.push(format!("training stopped after {rounds} trees because {reason}{remedy}"));
        }
        warnings
    }

    /// Returns whether a column has enough categories for the warnings about them.
    pub(crate) fn has_reported_categories(&self) -> bool {
        let mut kinds = self.schema.features.iter().map(|feature| &feature.kind);
        kinds.any(|kind| matches!(kind, FeatureKind::Categorical { names } if names.len() >= MIN_REPORTED_CATEGORIES))
    }

    /// Returns warnings about extreme weights, and about columns in which most rows have an ignored or unseen category.
    pub(crate) fn describe_data_problems(&self, state: &BoostingState) -> Vec<String> {
        let mut warnings = Vec::new();
        let Some(stats) = &state.statistics else { return warnings };
        if stats.compute_weight_inflation() >= MIN_REPORTED_INFLATION {
            let text = "the heaviest 1% of the training rows have over 95% of the weight, so the other rows barely affect the \
                 model; check `columns.weight`, or cap it in `prepare`";
            warnings.push(text.into());
        }

        let min_rows = self.settings.regularization.cat_smooth;
        let encoded = self.list_encoded_features(stats);
        for (index, counts) in
            stats.category_counts.iter().enumerate().filter(|(_, counts)| counts.len() >= MIN_REPORTED_CATEGORIES)
        {
            let name = &self.schema.features[index].name;
            let total: u64 = counts.iter().sum();
            let sums = encoded.iter().find(|(feature, _)| *feature == index).map_or(0, |(_, sums)| *sums);
            let ignored = self.count_rare_rows(&counts[sums / self.sums_per_category()..]);
            let unseen = stats.unseen_rows[index];
            if 2 * ignored > total {
                warnings.push(format!(
                    "{ignored} of {total} training rows have a category of `{name}` with fewer than {min_rows} rows, which the \
                     trees ignore; add the step `target_encode: {name}`, or exclude the column if it is an identifier"
                ));
            } else if 2 * unseen > stats.held_out_rows && 2 * total > stats.rows {
                warnings.push(format!(
                    "{unseen} of {} held-out rows have a category of `{name}` that no training row has; list it in \
                     `columns.ignore` if it is an identifier, or name it in `columns.group` if its rows belong together",
                    stats.held_out_rows
                ));
            }
        }
        warnings
    }
}
