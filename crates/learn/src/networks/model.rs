//! The fitted neural network model and its scorer.

use std::ops::Range;

use serde::{Deserialize, Serialize};

use super::inputs::{Inputs, Scales};
use super::pass::{BLOCK, Network, Trace};
use super::shape::{Activation, Shape};
use crate::algorithm::LearnError;
use crate::kernels::Level;
use crate::model::{Kind, Score, Task};
use crate::shard::{EncodedShard, Schema};
use crate::trees::objective::Link;

/// A trained network.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct NetworkModel {
    /// The prediction task.
    pub task: Task,
    /// The activation function of the hidden layers.
    pub activation: Activation,
    /// The embedding dimension of each categorical feature.
    pub embeddings: Vec<u32>,
    /// The number of units in each hidden layer.
    pub hidden: Vec<u32>,
    /// The standardization of the numeric features.
    pub scales: Scales,
    /// The mean and scale of the target: a score is `output * target[1] + target[0]`.
    pub target: [f64; 2],
    /// The embedding tables, then the weights and biases of each layer; see [`NetworkLayout`].
    pub parameters: Vec<f32>,
}

impl NetworkModel {
    /// Returns the layout of the parameters.
    pub fn shape(&self, schema: &Schema) -> Shape {
        let outputs = if self.task == Task::Multiclass { schema.classes.len() } else { 1 };
        Shape::new(schema, &self.embeddings, &self.hidden, outputs, self.activation)
    }

    /// Returns the link function, which relates scores to predictions.
    pub fn link(&self) -> Link {
        match self.task {
            Task::Binary => Link::Logistic,
            Task::Multiclass => Link::Softmax,
            _ => Link::Identity,
        }
    }
}

struct Opened {
    schema: Schema,
    scales: Scales,
    target: [f64; 2],
    network: Network,
    outputs: usize,
    link: Link,
}

impl Score for Opened {
    fn margins(&self, shard: &EncodedShard, rows: Range<usize>) -> Vec<f64> {
        let (mut trace, mut out) = (Trace::default(), Vec::with_capacity(rows.len() * self.outputs));
        let [centre, size] = self.target;
        // Read sparse rows all at once: they are small, and each read passes over all feature indices.
        let sparse = self.schema.is_sparse().then(|| Inputs::read(&self.schema, &self.scales, shard, rows.clone()));
        for from in rows.clone().step_by(BLOCK) {
            let block = from..rows.end.min(from + BLOCK);
            let inputs = match &sparse {
                Some(all) => all.pick(&block.clone().map(|row| (row - rows.start) as u32).collect::<Vec<_>>()),
                None => Inputs::read(&self.schema, &self.scales, shard, block.clone()),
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

impl Kind for NetworkModel {
    fn task(&self) -> Task {
        self.task
    }

    fn check(&self, schema: &Schema) -> Result<(), LearnError> {
        let damaged = |what: &str| Err(LearnError::Data(format!("the model is corrupt: {what}")));
        schema.check_unmixed("networks")?;
        let shape = self.shape(schema);
        if self.embeddings.len() != shape.embeddings.len() || self.scales.centre.len() != shape.numeric {
            return damaged("its features do not match its schema");
        }
        if self.scales.factor.len() != shape.numeric || self.parameters.len() != shape.parameters {
            return damaged("the number of parameters does not match its layers");
        }
        Ok(())
    }

    fn open(&self, level: Level, schema: &Schema) -> Box<dyn Score> {
        let shape = self.shape(schema);
        Box::new(Opened {
            schema: schema.clone(),
            scales: self.scales.clone(),
            target: self.target,
            network: Network::new(level, &shape, &self.parameters, false),
            outputs: shape.outputs(),
            link: self.link(),
        })
    }
}
