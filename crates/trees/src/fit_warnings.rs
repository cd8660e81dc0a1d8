//! Warnings about a finished fit: why it ended early, why the model is constant, and which columns it could not use.

use super::boosting::{BoostingState, TreeBoosting};
use super::params::SplitRegularization;

/// The fewest categories of a column for which ignored ones are reported. Fewer indicate a tiny table instead.
const MIN_REPORTED_CATEGORIES: usize = 20;

impl TreeBoosting {
    /// Returns warnings that explain why training ended early or the model is constant. `rounds` is the number of
    /// rounds that were trained and retained.
    pub(super) fn warnings(&self, state: &BoostingState, rounds: usize) -> Vec<String> {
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

    /// Returns a warning for each column in which most rows have a category that is too rare to be split off.
    pub(super) fn describe_ignored_categories(&self, state: &BoostingState) -> Vec<String> {
        let min_rows = self.settings.regularization.cat_smooth;
        let category_counts = state.statistics.iter().flat_map(|stats| &stats.category_counts);
        let encoded = self.list_encoded_features();
        let describe = |(index, (name, counts)): (usize, (&String, &Vec<u64>))| {
            let is_encoded = encoded.iter().any(|(feature, _)| *feature == index);
            let total: u64 = counts.iter().sum();
            let ignored: u64 = counts.iter().filter(|rows| (**rows as f64) < min_rows).sum();
            (!is_encoded && counts.len() >= MIN_REPORTED_CATEGORIES && 2 * ignored > total).then(|| {
                format!(
                    "{ignored} of {total} training rows have a category of `{name}` with fewer than {min_rows} rows, which the \
                     trees ignore; add the step `target_encode: {name}`, or exclude the column if it is an identifier"
                )
            })
        };
        self.schema.features.iter().map(|feature| &feature.name).zip(category_counts).enumerate().filter_map(describe).collect()
    }
}
