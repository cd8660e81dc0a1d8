//! The fitted neural network model and its scorer.

use std::ops::Range;

use serde::{Deserialize, Serialize};

use super::backpropagation::{BLOCK_ROWS, ForwardTrace, PackedNetwork};
use super::inputs::{InputScales, NetworkInputs};
use super::layout::{ActivationFunction, NetworkLayout};
use crate::algorithm::LearnError;
use crate::kernels::SimdLevel;
use crate::model::{ModelKind, ModelScorer, PredictionTask};
use crate::shard::{EncodedSchema, EncodedShard};
use crate::trees::objective::LinkFunction;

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
    /// The mean and scale of the target: a score is `output * target[1] + target[0]`.
    pub target: [f64; 2],
    /// The embedding tables, then the weights and biases of each layer; see [`NetworkLayout`].
    pub parameters: Vec<f32>,
}

impl NetworkModel {
    /// Returns the layout of the parameters.
    pub fn shape(&self, schema: &EncodedSchema) -> NetworkLayout {
        let outputs = if self.task == PredictionTask::Multiclass { schema.classes.len() } else { 1 };
        NetworkLayout::new(schema, &self.embeddings, &self.hidden, outputs, self.activation)
    }

    /// Returns the link function, which relates scores to predictions.
    pub fn link(&self) -> LinkFunction {
        match self.task {
            PredictionTask::Binary => LinkFunction::Logistic,
            PredictionTask::Multiclass => LinkFunction::Softmax,
            _ => LinkFunction::Identity,
        }
    }
}

struct NetworkScorer {
    schema: EncodedSchema,
    scales: InputScales,
    target: [f64; 2],
    network: PackedNetwork,
    outputs: usize,
    link: LinkFunction,
}

impl ModelScorer for NetworkScorer {
    fn margins(&self, shard: &EncodedShard, rows: Range<usize>) -> Vec<f64> {
        let (mut trace, mut out) = (ForwardTrace::default(), Vec::with_capacity(rows.len() * self.outputs));
        let [centre, size] = self.target;
        // Read sparse rows all at once: they are small, and each read passes over all feature indices.
        let sparse = self.schema.is_sparse().then(|| NetworkInputs::read(&self.schema, &self.scales, shard, rows.clone()));
        for from in rows.clone().step_by(BLOCK_ROWS) {
            let block = from..rows.end.min(from + BLOCK_ROWS);
            let inputs = match &sparse {
                Some(all) => all.take_rows(&block.clone().map(|row| (row - rows.start) as u32).collect::<Vec<_>>()),
                None => NetworkInputs::read(&self.schema, &self.scales, shard, block.clone()),
            };
            self.network.forward(&inputs, None, &mut trace);
            for (row, scores) in block.zip(trace.outputs().chunks_exact(self.outputs)) {
                let offset = shard.offset.as_ref().map_or(0.0, |offset| offset[row]);
                out.extend(scores.iter().map(|score| {
                    let score = f64::from(*score) * size + centre + offset;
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

impl ModelKind for NetworkModel {
    fn task(&self) -> PredictionTask {
        self.task
    }

    fn check(&self, schema: &EncodedSchema) -> Result<(), LearnError> {
        let corrupt = |what: &str| Err(LearnError::Data(format!("the model is corrupt: {what}")));
        schema.check_unmixed("networks")?;
        let shape = self.shape(schema);
        if self.embeddings.len() != shape.embeddings.len() || self.scales.centre.len() != shape.numeric {
            return corrupt("its features do not match its schema");
        }
        if self.scales.factor.len() != shape.numeric || self.parameters.len() != shape.parameters {
            return corrupt("the number of parameters does not match its layers");
        }
        Ok(())
    }

    fn create_scorer(&self, level: SimdLevel, schema: &EncodedSchema) -> Box<dyn ModelScorer> {
        let shape = self.shape(schema);
        Box::new(NetworkScorer {
            schema: schema.clone(),
            scales: self.scales.clone(),
            target: self.target,
            network: PackedNetwork::new(level, &shape, &self.parameters, false),
            outputs: shape.outputs(),
            link: self.link(),
        })
    }
}
