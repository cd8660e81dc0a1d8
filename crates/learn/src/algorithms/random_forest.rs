//! Random forests (L. Breiman, 2001): rows drawn with replacement, features drawn at every node.

use super::forests::{Forest, Line, MANY, build, entry, from_params};
use super::gradient_boosting::{CLASSES, NUMBERS};
use crate::kernels::Level;
use crate::registry::Entry;
use crate::shard::Schema;

/// The line in the registry.
pub const ENTRY: Entry = entry(Line {
    name: "random_forest",
    summary: "the mean of trees on rows drawn with replacement and features drawn at every node",
    same: &["rf", "drf"],
    answers: &[("RandomForestClassifier", CLASSES), ("RandomForestRegressor", NUMBERS)],
    params: MANY,
    build: |spec, level| build(Forest::Random, spec, level),
    check: |params| from_params(Forest::Random, params, &Schema::default(), Level::detect()).map(|_| ()),
});
