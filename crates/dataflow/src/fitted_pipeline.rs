//! The fitted feature pipeline that a model stores: its steps, its feature schema and its target.

use serde::{Deserialize, Serialize};
use sheaf_learn::shard::EncodedSchema;

use crate::features::{FeatureOp, FeatureType, FittedStep};
use crate::target::TargetSpec;

/// A fitted pipeline that transforms prepared rows into features.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct FeaturePipeline {
    /// The fitted steps, pruned to the operations that some feature needs.
    pub steps: Vec<FittedStep>,
    /// The output features. Trailing affine steps are folded into their shift and scale.
    pub schema: EncodedSchema,
    /// The target, if there is one.
    pub target: Option<TargetSpec>,
    /// Prepared columns that the features need: name and type.
    pub inputs: Vec<(String, String)>,
    /// Prepared column added to the linear predictor, in training and scoring.
    pub offset: Option<String>,
    /// The features that the model reads as keys: the user and the item of a recommender.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub identifiers: Vec<String>,
}

impl FeaturePipeline {
    /// Drops the cross-fitting tables, which only training rows need. This is the form stored in a model.
    #[must_use]
    pub fn for_scoring(mut self) -> Self {
        for op in self.steps.iter_mut().flat_map(|step| &mut step.ops) {
            if let FeatureOp::CategoryLookup(table) = op {
                table.cross_fitting = None;
            }
        }
        self
    }

    /// Returns [`Self::inputs`] with parsed types. An input with an unknown type is omitted, which causes an error when
    /// the encoding specification is compiled.
    pub(crate) fn typed_inputs(&self) -> Vec<(String, FeatureType)> {
        self.inputs.iter().filter_map(|(name, ty)| Some((name.clone(), FeatureType::parse(ty)?))).collect()
    }
}
