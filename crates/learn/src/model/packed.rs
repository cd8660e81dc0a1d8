//! Packed models in the parameters of a stage.
//!
//! A forest has millions of numbers. As JSON values, they take longer to send to the workers than to evaluate, so trees
//! travel as one Base64 string of their binary encoding. Their gains and covers, which are half of it, arrive as zeros, so
//! such a model can predict but not explain. Stored models do not use this form.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use serde::de::value::MapAccessDeserializer;
use serde::de::{Error, MapAccess, Visitor};
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use sheaf_learn_core::program::{decode, encode};
use sheaf_trees::model::TreeModel;

use super::Model;

/// Serializes a model in the form that is cheapest for its kind.
pub struct PackedModel<'a>(pub &'a Model);

impl Serialize for PackedModel<'_> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        match self.0 {
            Model::Trees(model) => {
                let mut model = TreeModel::clone(model);
                for tree in &mut model.trees {
                    tree.gain = Vec::new();
                    tree.cover = Vec::new();
                    tree.leaf_cover = Vec::new();
                }
                serializer.serialize_str(&STANDARD.encode(encode(&model)))
            }
            model => model.serialize(serializer),
        }
    }
}

/// Deserializes a [`PackedModel`], a plain model or null.
pub(crate) fn unpack_model<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Option<Model>, D::Error> {
    deserializer.deserialize_any(ModelVisitor)
}

struct ModelVisitor;

impl<'de> Visitor<'de> for ModelVisitor {
    type Value = Option<Model>;

    fn expecting(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("a model")
    }

    fn visit_unit<E: Error>(self) -> Result<Self::Value, E> {
        Ok(None)
    }

    fn visit_str<E: Error>(self, text: &str) -> Result<Self::Value, E> {
        let bytes = STANDARD.decode(text).map_err(E::custom)?;
        let mut model: TreeModel = decode("model", &bytes).map_err(E::custom)?;
        for tree in &mut model.trees {
            tree.gain = vec![0.0; tree.splits()];
            tree.cover = vec![0.0; tree.splits()];
            tree.leaf_cover = vec![0.0; tree.leaves()];
        }
        Ok(Some(Model::Trees(model)))
    }

    fn visit_map<A: MapAccess<'de>>(self, map: A) -> Result<Self::Value, A::Error> {
        Model::deserialize(MapAccessDeserializer::new(map)).map(Some)
    }
}
