//! Feature importance of tree ensembles: total gain, total cover and split count, as in XGBoost.

use sheaf_learn_core::model_kind::FeatureImportance;

use super::tree::DecisionTree;

/// Returns the importance of each of an ensemble's `features` features.
pub fn importance(trees: &[DecisionTree], features: usize) -> Vec<FeatureImportance> {
    let mut importances = vec![FeatureImportance::default(); features];
    for tree in trees {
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
