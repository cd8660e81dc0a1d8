//! Packed trees in the parameters and the result of a stage.
//!
//! A forest has millions of numbers. As JSON values, they take ten times the memory, and longer to send to the workers than
//! to evaluate. Trees therefore travel as one Base64 string of their binary encoding. Stored models do not use this form.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use serde::de::value::SeqAccessDeserializer;
use serde::de::{Error, SeqAccess, Visitor};
use serde::{Deserialize, Deserializer};
use sheaf_learn_core::program::{decode, encode};

use super::tree::DecisionTree;

/// Returns the packed form of trees.
pub(crate) fn pack(trees: &[DecisionTree]) -> String {
    STANDARD.encode(encode(&trees))
}

/// Deserializes plain or packed trees.
pub(crate) fn deserialize<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Vec<DecisionTree>, D::Error> {
    if deserializer.is_human_readable() { deserializer.deserialize_any(TreesVisitor) } else { Vec::deserialize(deserializer) }
}

struct TreesVisitor;

impl<'de> Visitor<'de> for TreesVisitor {
    type Value = Vec<DecisionTree>;

    fn expecting(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("a list of trees")
    }

    fn visit_seq<A: SeqAccess<'de>>(self, trees: A) -> Result<Self::Value, A::Error> {
        Vec::deserialize(SeqAccessDeserializer::new(trees))
    }

    fn visit_str<E: Error>(self, text: &str) -> Result<Self::Value, E> {
        let bytes = STANDARD.decode(text).map_err(E::custom)?;
        let mut trees: Vec<DecisionTree> = decode("trees", &bytes).map_err(E::custom)?;
        // The sender may have left out what only explanations need.
        for tree in &mut trees {
            tree.gain.resize(tree.feature.len(), 0.0);
            tree.cover.resize(tree.feature.len(), 0.0);
            tree.leaf_cover.resize(tree.value.len(), 0.0);
        }
        Ok(trees)
    }
}
