//! Extremely randomized trees (P. Geurts, D. Ernst and L. Wehenkel, 2006). Each node tries one random threshold per
//! feature. The training code is in [`super::forests`].

use sheaf_learn_core::shard::EncodedSchema;
use sheaf_numeric::simd::SimdLevel;

use super::forests::{ENSEMBLE_PARAMS, ForestEntry, ForestKind, build, forest_entry, from_params};
use super::gradient_boosting::{CLASSIFIER_HINT, REGRESSOR_HINT};
use crate::registry_entry::RegistryEntry;

/// The learner's entry in [`crate::registry`].
pub const ENTRY: RegistryEntry = forest_entry(ForestEntry {
    name: "extra_trees",
    summary: "extremely randomized trees: an ensemble of trees with random split thresholds",
    aliases: &["extremely_randomized_trees", "xrt"],
    external_estimators: &[("ExtraTreesClassifier", CLASSIFIER_HINT), ("ExtraTreesRegressor", REGRESSOR_HINT)],
    params: ENSEMBLE_PARAMS,
    build: |spec, simd_level| build(ForestKind::Extra, spec, simd_level),
    check: |params| from_params(ForestKind::Extra, params, &EncodedSchema::default(), SimdLevel::detect()).map(|_| ()),
});
