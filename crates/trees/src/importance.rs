//! Feature importance of tree ensembles: total gain, total cover and split count, as in XGBoost.

use sheaf_learn_core::model_kind::FeatureImportance;

use super::model::TreeModel;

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
