//! Feature groups: the features that an explanation changes together.

use serde::{Deserialize, Serialize};
use sheaf_learn_core::shard::EncodedSchema;

/// One feature of a single model, or all features that the members of an ensemble compute from the same column.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct FeatureGroup {
    /// The name of the feature or column.
    pub name: String,
    /// The indices of the features.
    pub features: Vec<usize>,
}

impl FeatureGroup {
    /// Returns one group for each feature.
    pub fn for_each_feature(schema: &EncodedSchema) -> Vec<Self> {
        schema
            .features
            .iter()
            .enumerate()
            .map(|(index, feature)| Self { name: feature.name.clone(), features: vec![index] })
            .collect()
    }

    /// Returns the dense features that have the group's name, and can therefore be the axis of a curve.
    pub fn list_axes(&self, schema: &EncodedSchema) -> Vec<usize> {
        let member_prefix = format!("{} [member ", self.name);
        let is_axis = |index: &usize| {
            let feature = &schema.features[*index];
            !feature.kind.is_sparse() && (feature.name == self.name || feature.name.starts_with(&member_prefix))
        };
        self.features.iter().copied().filter(is_axis).collect()
    }
}
