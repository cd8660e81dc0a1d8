//! The random forest learner (L. Breiman, 2001). Each tree is grown on a bootstrap sample, with features sampled at
//! every node. The training code is in [`super::forests`].

use sheaf_learn_core::shard::EncodedSchema;
use sheaf_numeric::simd::SimdLevel;

use super::forests::{ENSEMBLE_PARAMS, ForestEntry, ForestKind, build, forest_entry, from_params};
use super::gradient_boosting::{CLASSIFIER_HINT, REGRESSOR_HINT};
use crate::registry_entry::RegistryEntry;

/// The learner's entry in [`crate::registry`].
pub const ENTRY: RegistryEntry = forest_entry(ForestEntry {
    name: "random_forest",
    summary: "an ensemble of decision trees, each grown on a bootstrap sample with random feature subsets",
    aliases: &["rf", "drf"],
    external_estimators: &[("RandomForestClassifier", CLASSIFIER_HINT), ("RandomForestRegressor", REGRESSOR_HINT)],
    params: ENSEMBLE_PARAMS,
    build: |spec, simd_level| build(ForestKind::Random, spec, simd_level),
    check: |params| from_params(ForestKind::Random, params, &EncodedSchema::default(), SimdLevel::detect()).map(|_| ()),
});
