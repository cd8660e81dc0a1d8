//! The fitted feature pipeline that a model stores: its steps, its feature schema and its target.

use serde::{Deserialize, Serialize};
use sheaf_learn::shard::Schema;

use crate::features::{FittedStep, Op, Type};
use crate::target::TargetSpec;

/// A fitted pipeline: prepared rows in, features out.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Pipeline {
    /// Steps with what was learnt for them, as far as a feature needs it.
    pub steps: Vec<FittedStep>,
    /// The features that come out; trailing affine steps are their shift and scale.
    pub schema: Schema,
    /// What is learnt, if anything.
    pub target: Option<TargetSpec>,
    /// Prepared columns that the features need: name and type.
    pub inputs: Vec<(String, String)>,
    /// Prepared column added to the linear predictor, in training and scoring.
    pub offset: Option<String>,
}

impl Pipeline {
    /// The same without what only rows need that train on it: what a model keeps.
    #[must_use]
    pub fn for_scoring(mut self) -> Self {
        for op in self.steps.iter_mut().flat_map(|step| &mut step.ops) {
            if let Op::Table(table) = op {
                table.crossed = None;
            }
        }
        self
    }

    /// [`Pipeline::inputs`] with parsed types. One that does not parse is left out and so refused when
    /// the view is compiled.
    pub(crate) fn typed_inputs(&self) -> Vec<(String, Type)> {
        self.inputs.iter().filter_map(|(name, ty)| Some((name.clone(), Type::parse(ty)?))).collect()
    }
}
