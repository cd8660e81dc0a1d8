//! The context of a training step on a worker: the configuration of the fit, and the broadcast variables.

use sheaf_errors::LearnError;
use sheaf_learn_core::shard::EncodedSchema;
use sheaf_numeric::simd::SimdLevel;

use super::step_input::{BoostingBroadcast, BoostingInit};
use crate::dropout::DroppedTrees;
use crate::loss::objective::TreeObjective;
use crate::model::binned_tree::BinnedTree;
use crate::params::TreeSettings;

/// The inputs that are the same for all shards in a step.
#[derive(Debug, Clone, Copy)]
pub struct TreeStepContext<'a> {
    /// The tree hyperparameters.
    pub settings: &'a TreeSettings,
    /// The objective function.
    pub objective: TreeObjective,
    /// The schema of the encoded shards.
    pub schema: &'a EncodedSchema,
    /// The SIMD instruction set.
    pub simd_level: SimdLevel,
    /// The broadcast variables: the initialization, followed by the finished trees.
    pub broadcasts: &'a [BoostingBroadcast],
}

impl<'a> TreeStepContext<'a> {
    /// Returns the bins and base scores.
    ///
    /// # Errors
    /// Returns an error if they have not been broadcast.
    pub fn init(&self) -> Result<&'a BoostingInit, LearnError> {
        match self.broadcasts.first() {
            Some(BoostingBroadcast::Init(init)) => Ok(init),
            _ => Err(LearnError::Data("the feature bins are missing from the step's broadcast variables".into())),
        }
    }

    /// Returns a finished tree.
    ///
    /// # Errors
    /// Returns an error if it has not been broadcast.
    pub fn tree(&self, index: usize) -> Result<&'a BinnedTree, LearnError> {
        match self.broadcasts.get(index + 1) {
            Some(BoostingBroadcast::Tree(tree)) => Ok(tree),
            _ => Err(LearnError::Data(format!("tree {index} is missing from the step's broadcast variables"))),
        }
    }

    /// Returns the trees that DART drops in a round, or `None` if it drops none.
    pub(crate) fn dropped(&self, round: usize) -> Option<&DroppedTrees> {
        self.settings.dropout.as_ref()?.dropped(round).filter(|dropped| !dropped.trees.is_empty())
    }

    /// Returns the number of finished trees.
    pub fn finished_trees(&self) -> usize {
        self.broadcasts.len().saturating_sub(1)
    }
}
