//! The model of a neural network.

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

/// A network with its numbers.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct NetworkModel {
    /// What it predicts.
    pub task: Task,
    /// What stands behind hidden layers.
    pub activation: Activation,
    /// Numbers that a category becomes, for each feature of categories.
    pub embeddings: Vec<u32>,
    /// Outputs of each hidden layer.
    pub hidden: Vec<u32>,
    /// Of the numeric features.
    pub scales: Scales,
    /// Outputs times the second and plus the first are scores.
    pub target: [f64; 2],
    /// Tables of the categories, then weights and biases of each layer; see [`Shape`].
    pub parameters: Vec<f32>,
}

impl NetworkModel {
    /// Where each parameter stands.
    pub fn shape(&self, schema: &Schema) -> Shape {
        let outputs = if self.task == Task::Multiclass { schema.classes.len() } else { 1 };
        Shape::new(schema, &self.embeddings, &self.hidden, outputs, self.activation)
    }

    /// From score to prediction.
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
        // Sparse rows are small, and each read of them passes over all slots.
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
                    // Which of two NaNs goes on is the compiler's choice.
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
        let damaged = |what: &str| Err(LearnError::Data(format!("the model is damaged: {what}")));
        schema.check_unmixed("networks")?;
        let shape = self.shape(schema);
        if self.embeddings.len() != shape.embeddings.len() || self.scales.centre.len() != shape.numeric {
            return damaged("its schema has other features");
        }
        if self.scales.factor.len() != shape.numeric || self.parameters.len() != shape.parameters {
            return damaged("the network does not have the numbers that its layers need");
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
