//! The random forest learner (L. Breiman, 2001). Each tree is grown on a bootstrap sample, with features sampled at
//! every node.

use super::forests::{Forest, Line, MANY, build, entry, from_params};
use super::gradient_boosting::{CLASSES, NUMBERS};
use crate::kernels::Level;
use crate::registry::Entry;
use crate::shard::Schema;

/// The registry entry.
pub const ENTRY: Entry = entry(Line {
    name: "random_forest",
    summary: "an ensemble of decision trees, each grown on a bootstrap sample with random feature subsets",
    same: &["rf", "drf"],
    answers: &[("RandomForestClassifier", CLASSES), ("RandomForestRegressor", NUMBERS)],
    params: MANY,
    build: |spec, level| build(Forest::Random, spec, level),
    check: |params| from_params(Forest::Random, params, &Schema::default(), Level::detect()).map(|_| ()),
});
