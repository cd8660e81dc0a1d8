//! The decision tree learner (CART). It is trained as a forest of one tree, by the code in [`super::forests`].

use sheaf_learn_core::shard::EncodedSchema;
use sheaf_numeric::simd::SimdLevel;

use super::forests::{ForestEntry, ForestKind, SINGLE_TREE_PARAMS, build, forest_entry, from_params};
use super::gradient_boosting::{CLASSIFIER_HINT, REGRESSOR_HINT};
use crate::registry_entry::RegistryEntry;

/// The learner's entry in [`crate::registry`].
pub const ENTRY: RegistryEntry = RegistryEntry {
    // The optional outputs of `predict` that the model supports.
    extra_outputs: &["explain", "leaves", "staged"],
    budget: None,
    ..forest_entry(ForestEntry {
        name: "decision_tree",
        summary: "a single decision tree for classification or regression",
        aliases: &["cart", "tree"],
        external_estimators: &[("DecisionTreeClassifier", CLASSIFIER_HINT), ("DecisionTreeRegressor", REGRESSOR_HINT)],
        params: SINGLE_TREE_PARAMS,
        build: |spec, simd_level| build(ForestKind::Single, spec, simd_level),
        check: |params| from_params(ForestKind::Single, params, &EncodedSchema::default(), SimdLevel::detect()).map(|_| ()),
    })
};
