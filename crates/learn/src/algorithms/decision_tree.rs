//! The decision tree learner (CART).

use super::forests::{Forest, Line, SINGLE, build, entry, from_params};
use super::gradient_boosting::{CLASSES, NUMBERS};
use crate::kernels::Level;
use crate::registry::Entry;
use crate::shard::Schema;

/// The registry entry.
pub const ENTRY: Entry = Entry {
    details: &["explain", "leaves", "staged"],
    ..entry(Line {
        name: "decision_tree",
        summary: "a single decision tree for classification or regression",
        same: &["cart", "tree"],
        answers: &[("DecisionTreeClassifier", CLASSES), ("DecisionTreeRegressor", NUMBERS)],
        params: SINGLE,
        build: |spec, level| build(Forest::Single, spec, level),
        check: |params| from_params(Forest::Single, params, &Schema::default(), Level::detect()).map(|_| ()),
    })
};
