//! Extremely randomized trees (P. Geurts, D. Ernst and L. Wehenkel, 2006). Each node tries one random threshold per
//! feature.

use super::forests::{Forest, Line, MANY, build, entry, from_params};
use super::gradient_boosting::{CLASSES, NUMBERS};
use crate::kernels::Level;
use crate::registry::Entry;
use crate::shard::Schema;

/// The registry entry.
pub const ENTRY: Entry = entry(Line {
    name: "extra_trees",
    summary: "extremely randomized trees: an ensemble of trees with random split thresholds",
    same: &["extremely_randomized_trees", "xrt"],
    answers: &[("ExtraTreesClassifier", CLASSES), ("ExtraTreesRegressor", NUMBERS)],
    params: MANY,
    build: |spec, level| build(Forest::Extra, spec, level),
    check: |params| from_params(Forest::Extra, params, &Schema::default(), Level::detect()).map(|_| ()),
});
