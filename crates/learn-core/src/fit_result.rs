//! Training results, and the serialized form of the model in them.
//!
//! A learner knows only its own kind of model. It returns that model as a [`TaggedModel`], which is serialized like the
//! corresponding variant of `sheaf_learn::model::Model`. The coordinator can therefore read the result of any learner as a
//! `sheaf_learn::model::FitResult`.

use std::collections::BTreeMap;

use serde::de::Error as _;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

/// The training result that all learners have in common. A learner's own result may have more fields.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct FitResult<M> {
    /// The model.
    pub model: M,
    /// The number of optimizer iterations, trees or epochs.
    pub iterations: u32,
    /// Whether training converged.
    pub converged: bool,
    /// The weighted mean loss of the training rows, without penalties. It is absent for learners that have no loss.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub loss: Option<f64>,
    /// Warnings for the user.
    pub warnings: Vec<String>,
    /// For linear models, the mean contribution of each feature to each score. See `sheaf_learn::explain::linear`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[serde(rename = "expected")]
    pub mean_contributions: Vec<f64>,
}

impl<M> FitResult<M> {
    /// Returns the result of a fit that converged without warnings.
    pub fn new(model: M, iterations: u32) -> Self {
        Self { model, iterations, converged: true, loss: None, warnings: Vec::new(), mean_contributions: Vec::new() }
    }
}

/// A kind of model that a learner returns as a [`TaggedModel`].
pub trait ModelTag {
    /// The name of the kind in stored models, which is its variant of `sheaf_learn::model::Model` in snake case.
    const TAG: &'static str;
}

/// A model of a known kind. Its JSON is an object whose only key is [`ModelTag::TAG`].
#[derive(Debug, Clone, PartialEq)]
pub struct TaggedModel<M>(pub M);

impl<M: ModelTag + Serialize> Serialize for TaggedModel<M> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_map([(M::TAG, &self.0)])
    }
}

impl<'de, M: ModelTag + Deserialize<'de>> Deserialize<'de> for TaggedModel<M> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let mut models = BTreeMap::<String, M>::deserialize(deserializer)?;
        models.remove(M::TAG).map(Self).ok_or_else(|| D::Error::missing_field(M::TAG))
    }
}
