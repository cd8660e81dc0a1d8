//! The fitted neural network model and its scorer.

use std::ops::Range;

use serde::{Deserialize, Serialize};
use sheaf_errors::LearnError;
use sheaf_learn_core::fit_result::ModelTag;
use sheaf_learn_core::model_kind::{ModelKind, ModelScorer};
use sheaf_learn_core::shard::{EncodedSchema, EncodedShard};
use sheaf_learn_trees::loss::objective::LinkFunction;
use sheaf_model_spec::task::PredictionTask;
use sheaf_numeric::simd::SimdLevel;

use super::backpropagation::{BLOCK_ROWS, ForwardTrace, PackedNetwork};
use super::inputs::NetworkInputs;
use super::layout::{ActivationFunction, NetworkLayout};
use crate::networks::input_scales::InputScales;

/// A trained network.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct NetworkModel {
    /// The prediction task.
    pub task: PredictionTask,
    /// The activation function of the hidden layers.
    pub activation: ActivationFunction,
    /// The embedding dimension of each categorical feature.
    pub embeddings: Vec<u32>,
    /// The number of units in each hidden layer.
    pub hidden: Vec<u32>,
    /// The standardization of the numeric features.
    pub scales: InputScales,
    /// The mean and standard deviation of the target, in that order: a score is `output * std + mean`.
    pub target: [f64; 2],
    /// The embedding tables, then the weights and biases of each layer; see [`NetworkLayout`].
    pub parameters: Vec<f32>,
}

impl NetworkModel {
    /// Returns the layout of the parameters.
    pub fn layout(&self, schema: &EncodedSchema) -> NetworkLayout {
        let outputs = if self.task == PredictionTask::Multiclass { schema.classes.len() } else { 1 };
        NetworkLayout::new(schema, &self.embeddings, &self.hidden, outputs, self.activation)
    }

    /// Returns the link function, which relates scores to predictions.
    pub fn link(&self) -> LinkFunction {
        select_link(self.task)
    }
}

/// Returns the link function of a network for a task.
pub(super) fn select_link(task: PredictionTask) -> LinkFunction {
    match task {
        PredictionTask::Binary => LinkFunction::Logistic,
        PredictionTask::Multiclass => LinkFunction::Softmax,
        _ => LinkFunction::Identity,
    }
}

/// Scores rows with a forward pass through a [`NetworkModel`].
struct NetworkScorer {
    schema: EncodedSchema,
    scales: InputScales,
    target_scale: [f64; 2],
    network: PackedNetwork,
    outputs: usize,
    link: LinkFunction,
}

impl ModelScorer for NetworkScorer {
    fn margins(&self, shard: &EncodedShard, rows: Range<usize>) -> Vec<f64> {
        let (mut trace, mut out) = (ForwardTrace::default(), Vec::with_capacity(rows.len() * self.outputs));
        let [target_mean, target_std] = self.target_scale;
        // Read sparse rows all at once: they are small, and each read passes over all feature indices.
        let sparse = self.schema.is_sparse().then(|| NetworkInputs::read(&self.schema, &self.scales, shard, rows.clone()));
        for first_row in rows.clone().step_by(BLOCK_ROWS) {
            let block = first_row..rows.end.min(first_row + BLOCK_ROWS);
            let inputs = match &sparse {
                Some(sparse_inputs) => {
                    sparse_inputs.take_rows(&block.clone().map(|row| (row - rows.start) as u32).collect::<Vec<_>>())
                }
                None => NetworkInputs::read(&self.schema, &self.scales, shard, block.clone()),
            };
            self.network.forward(&inputs, None, &mut trace);
            for (row, scores) in block.zip(trace.outputs().chunks_exact(self.outputs)) {
                let offset = shard.offset.as_ref().map_or(0.0, |offset| offset[row]);
                out.extend(scores.iter().map(|score| {
                    let score = f64::from(*score) * target_std + target_mean + offset;
                    // Canonicalize NaN, because the compiler decides which payload an operation propagates.
                    if score.is_nan() { f64::NAN } else { score }
                }));
            }
        }
        out
    }

    fn link(&self, scores: &mut [f64]) {
        self.link.predict(scores, self.outputs);
    }
}

impl ModelTag for NetworkModel {
    const TAG: &'static str = "network";
}

impl ModelKind for NetworkModel {
    fn task(&self) -> PredictionTask {
        self.task
    }

    fn check(&self, schema: &EncodedSchema) -> Result<(), LearnError> {
        let corrupt = |problem: &str| Err(LearnError::Data(format!("the model is corrupt: {problem}")));
        schema.check_all_sparse_or_all_dense("networks")?;
        let layout = self.layout(schema);
        if self.embeddings.len() != layout.embeddings.len() || self.scales.center.len() != layout.numeric_features {
            return corrupt("its features do not match its schema");
        }
        if self.scales.factor.len() != layout.numeric_features || self.parameters.len() != layout.parameter_count {
            return corrupt("the number of parameters does not match its layers");
        }
        Ok(())
    }

    fn create_scorer(&self, simd: SimdLevel, schema: &EncodedSchema) -> Box<dyn ModelScorer> {
        let layout = self.layout(schema);
        Box::new(NetworkScorer {
            schema: schema.clone(),
            scales: self.scales.clone(),
            target_scale: self.target,
            network: PackedNetwork::new(simd, &layout, &self.parameters, /* is_training */ false),
            outputs: layout.outputs(),
            link: self.link(),
        })
    }
}
