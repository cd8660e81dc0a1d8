//! Local SGD: the tensors of a module with their optimizer state, and the sums that update them.

use serde::{Deserialize, Serialize};
use sheaf_learn_core::blob::decode_f32;
use sheaf_numeric::partial::MergeablePartial;

use super::float_bytes::FloatBytes;
use crate::networks::messages::add_loss;
use crate::networks::optimizer::{NetworkOptimizer, TrainableWeights};
use crate::networks::outer_optimizer::ReplicaSum;

/// The term that PyTorch's `clip_grad_norm_` adds to the norm.
const CLIP_EPSILON: f64 = 1e-6;

/// Sums over blocks or replicas. They are divided only once, because a mean of means would be wrong for unequal weights.
#[derive(Debug, Default, Serialize, Deserialize)]
pub struct ModuleSums {
    /// The sums of the weighted loss and of the weight.
    pub loss: [f64; 2],
    pub rows: usize,
    /// The changes of the buffers, each multiplied by its number of rows. A constant buffer thus stays exact.
    pub buffer_changes: FloatBytes,
    /// The results of the replicas for each parameter.
    pub replicas: Vec<ReplicaSum>,
}

impl MergeablePartial for ModuleSums {
    fn merge(&mut self, right: Self) {
        add_loss(&mut self.loss, right.loss);
        self.rows += right.rows;
        self.buffer_changes.accumulate(right.buffer_changes);
        self.replicas.iter_mut().zip(right.replicas).for_each(|(left, right)| left.add(right));
    }
}

impl ModuleSums {
    /// Returns one of `count` ranges of every vector, for a reduce-scatter.
    pub fn slice(&self, count: usize, index: usize) -> Self {
        Self {
            loss: self.loss,
            rows: self.rows,
            buffer_changes: self.buffer_changes.slice(count, index),
            replicas: self.replicas.iter().map(|sum| sum.slice(count, index)).collect(),
        }
    }

    /// Appends the next range of every vector.
    pub fn append(&mut self, next: Self) {
        self.buffer_changes.0.extend(next.buffer_changes.0);
        self.replicas.iter_mut().zip(next.replicas).for_each(|(sum, next)| sum.append(next));
    }
}

/// The values that training changes.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub struct ModuleTensors {
    pub parameters: Vec<TrainableWeights>,
    pub buffers: Vec<f32>,
}

impl ModuleTensors {
    /// Returns all parameters followed by the buffers.
    pub fn encode_weights(&self) -> FloatBytes {
        let parameters = self.parameters.iter().map(|parameter| parameter.weights.as_slice());
        FloatBytes::concatenate(&parameters.chain([self.buffers.as_slice()]).collect::<Vec<_>>())
    }

    /// Takes one optimizer step. As in PyTorch, a parameter without a gradient keeps its value, moments and step count.
    pub fn step(
        &mut self,
        optimizer: &NetworkOptimizer,
        layout: &[(usize, bool)],
        sums: &ModuleSums,
        gradients: &[FloatBytes],
        epoch: f64,
        max_grad_norm: Option<f64>,
    ) {
        let values = gradients.iter().flat_map(|gradient| decode_f32(&gradient.0)).map(f64::from);
        let compute_norm = || values.map(|value| value * value).sum::<f64>().sqrt() / sums.loss[1];
        let divisor = sums.loss[1] * max_grad_norm.map_or(1.0, |limit| ((compute_norm() + CLIP_EPSILON) / limit).max(1.0));
        for ((parameter, (_, has_decay)), gradient) in self.parameters.iter_mut().zip(layout).zip(gradients) {
            if sums.loss[1] > 0.0 && !gradient.0.is_empty() {
                optimizer.step_tensor(parameter, *has_decay, &gradient.decode(), divisor, epoch);
            }
        }
        self.update_buffers(sums);
    }

    /// Adds the mean change to every buffer.
    pub fn update_buffers(&mut self, sums: &ModuleSums) {
        for (value, change) in self.buffers.iter_mut().zip(decode_f32(&sums.buffer_changes.0)) {
            *value += change / sums.rows as f32;
        }
    }

    /// Returns the result of a replica that trained from `start` to these tensors.
    pub fn into_replica_sums(self, start: &Self, loss: [f64; 2], rows: usize) -> ModuleSums {
        // A constant buffer may hold infinities, as an attention mask does.
        let weigh_change = |(end, start): (&f32, &f32)| if end == start { 0.0 } else { (end - start) * rows as f32 };
        let changes: Vec<f32> = self.buffers.iter().zip(&start.buffers).map(weigh_change).collect();
        let replicas = start.parameters.iter().zip(self.parameters).map(|(start, end)| ReplicaSum::new(start, end)).collect();
        ModuleSums { loss, rows, buffer_changes: FloatBytes::concatenate(&[changes.as_slice()]), replicas }
    }
}
