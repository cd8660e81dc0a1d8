//! Packed models in the parameters of a stage.
//!
//! Trees travel as one string ([`TreeModel::is_packed`]), which every reader of a model accepts. Their gains and covers,
//! which are half of it, arrive as zeros, so such a model can predict but not explain. Stored models do not use this form.

use serde::{Serialize, Serializer};
use sheaf_learn_trees::model::TreeModel;

use super::Model;

/// Serializes a model in the form that is cheapest for its kind.
pub struct PackedModel<'a>(pub &'a Model);

impl Serialize for PackedModel<'_> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let mut model = self.0.clone();
        model.pack();
        model.serialize(serializer)
    }
}

impl Model {
    /// Makes this copy serialize like a [`PackedModel`]. It is then of no other use.
    pub fn pack(&mut self) {
        match self {
            Model::Trees(trees) => pack_trees(trees),
            Model::Isolation(isolation) => pack_trees(&mut isolation.forest),
            Model::Decided(wrapper) => wrapper.model.pack(),
            Model::Transformed(wrapper) => wrapper.model.pack(),
            Model::Conformal(wrapper) => wrapper.model.pack(),
            Model::Forecast(wrapper) => wrapper.model.pack(),
            Model::OneVsRest(classifiers) => classifiers.members.iter_mut().for_each(Model::pack),
            Model::Ensemble(ensemble) => ensemble.members.iter_mut().for_each(|member| member.model.pack()),
            _ => {}
        }
    }
}

fn pack_trees(model: &mut TreeModel) {
    model.is_packed = true;
    for tree in &mut model.trees {
        tree.gain = Vec::new();
        tree.cover = Vec::new();
        tree.leaf_cover = Vec::new();
    }
}
