//! Feature importance of tree ensembles: total gain, total cover and split count, as in XGBoost.

use serde::{Deserialize, Serialize};

use super::model::TreeModel;

/// The importance of one feature.
#[derive(Debug, Clone, Copy, Default, PartialEq, Serialize, Deserialize)]
pub struct FeatureImportance {
    /// The total gain of its splits.
    pub gain: f64,
    /// The total weight of the training rows that reached its splits ([`super::tree::DecisionTree::cover`]).
    pub cover: f64,
    /// The number of its splits.
    pub splits: u64,
}

/// Returns the importance of each of the model's `features` features.
pub fn importance(model: &TreeModel, features: usize) -> Vec<FeatureImportance> {
    let mut importances = vec![FeatureImportance::default(); features];
    for tree in &model.trees {
        for i in 0..tree.splits() {
            if let Some(entry) = importances.get_mut(tree.feature[i] as usize) {
                entry.gain += tree.gain[i];
                entry.cover += tree.cover[i];
                entry.splits += 1;
            }
        }
    }
    importances
}
