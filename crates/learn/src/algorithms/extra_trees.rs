//! Extremely randomized trees (P. Geurts, D. Ernst and L. Wehenkel, 2006): one drawn threshold a feature and node.

use super::forests::{Forest, Line, MANY, build, entry, from_params};
use super::gradient_boosting::{CLASSES, NUMBERS};
use crate::kernels::Level;
use crate::registry::Entry;
use crate::shard::Schema;

/// The line in the registry.
pub const ENTRY: Entry = entry(Line {
    name: "extra_trees",
    summary: "the mean of trees whose thresholds are drawn",
    same: &["extremely_randomized_trees", "xrt"],
    answers: &[("ExtraTreesClassifier", CLASSES), ("ExtraTreesRegressor", NUMBERS)],
    params: MANY,
    build: |spec, level| build(Forest::Extra, spec, level),
    check: |params| from_params(Forest::Extra, params, &Schema::default(), Level::detect()).map(|_| ()),
});
