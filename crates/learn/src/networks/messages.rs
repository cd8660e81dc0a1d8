//! The step inputs and partial results that the coordinator and the workers exchange while they train a multilayer
//! perceptron (MLP).

use serde::{Deserialize, Serialize};
use sheaf_errors::LearnError;
use sheaf_learn_core::kernels::DesignStatistics;
use sheaf_learn_core::program::decode;
use sheaf_learn_core::shard::DataSplit;
use sheaf_numeric::partial::MergeablePartial;

use super::optimizer::TrainableWeights;
use super::outer_optimizer::{InnerScaling, ReplicaSum};
use super::replicas::ReplicaSlice;

/// The input of one step.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct MlpStepInput {
    /// The shards that take part, in ascending order; `None` means all of them. This field must stay first, so that it can
    /// be decoded without the parameters.
    active_shards: Option<Vec<u32>>,
    /// The computation that these shards perform.
    pub request: MlpRequest,
}

impl MlpStepInput {
    /// Creates the message for a request.
    pub fn new(request: MlpRequest) -> Self {
        let mut active_shards: Option<Vec<u32>> = match &request {
            MlpRequest::Batch(_, blocks, _) => Some(blocks.iter().map(|(shard, _)| *shard).collect()),
            MlpRequest::Round(round) => Some(round.slices.iter().map(|slice| slice.shard).collect()),
            MlpRequest::Statistics | MlpRequest::Epoch(..) | MlpRequest::Evaluate(..) => None,
        };
        if let Some(shards) = &mut active_shards {
            shards.sort_unstable();
            shards.dedup();
        }
        Self { active_shards, request }
    }

    /// Decodes only the list of active shards from an encoded message.
    pub fn decode_active_shards(message: &[u8]) -> Result<Option<Vec<u32>>, LearnError> {
        decode("message", message)
    }

    /// Returns whether a shard takes part in the step.
    pub fn is_active(&self, shard: u32) -> bool {
        self.active_shards.as_ref().is_none_or(|shards| shards.binary_search(&shard).is_ok())
    }
}

/// The computation that the coordinator requests in one step.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub enum MlpRequest {
    /// The statistics pass before training.
    Statistics,
    /// Computes the gradient of one batch. The fields are the epoch, the batch's blocks of rows as (shard index, block
    /// index), and the network parameters.
    Batch(u32, Vec<(u32, u32)>, Vec<f32>),
    /// Trains for a whole epoch, when only one shard has training rows. The fields are the epoch and the starting
    /// state.
    Epoch(u32, TrainableWeights),
    /// Runs one round of local SGD: the inner steps of all model replicas between two outer steps.
    Round(ReplicaRound),
    /// Evaluates the loss on a data split, with the given network parameters.
    Evaluate(DataSplit, Vec<f32>),
}

/// One round of local SGD.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct ReplicaRound {
    /// The number of completed epochs.
    pub epoch: u32,
    /// The number of completed rounds in this epoch.
    pub round: u32,
    /// The number of rounds in an epoch.
    pub rounds: u32,
    /// The rows of each replica.
    pub slices: Vec<ReplicaSlice>,
    /// The adjustment of the job's optimizer.
    pub scaling: InnerScaling,
    /// The model and the optimizer state that every replica starts from.
    #[serde(rename = "start")]
    pub initial_state: TrainableWeights,
}

/// The result of one step on some shards. A loss is the pair of Σ weight · loss and Σ weight.
#[derive(Debug, Serialize, Deserialize)]
pub enum MlpPartial {
    /// The feature statistics, the weight of each class, the number of rows with an invalid target, and (shard index,
    /// number of training rows) for each shard.
    Statistics(Box<DesignStatistics>, Vec<f64>, u64, Vec<(u32, u32)>),
    /// The loss and the sums of the gradients.
    Batch([f64; 2], Vec<f32>),
    /// The loss and the model after the epoch.
    Epoch([f64; 2], TrainableWeights),
    /// The loss and the results of the replicas.
    Round([f64; 2], ReplicaSum),
    /// The loss on the requested data split.
    Evaluate([f64; 2]),
    /// An error message, for example because the shard does not match the schema.
    Failed(String),
}

/// Adds one loss to another.
pub fn add_loss(a: &mut [f64; 2], b: [f64; 2]) {
    a.iter_mut().zip(b).for_each(|(a, b)| *a += b);
}

impl MergeablePartial for MlpPartial {
    fn merge(&mut self, right: Self) {
        match (&mut *self, right) {
            (MlpPartial::Failed(_), _) => {}
            (_, MlpPartial::Failed(message)) => *self = MlpPartial::Failed(message),
            (
                MlpPartial::Statistics(a, weights, invalid_targets, shards),
                MlpPartial::Statistics(b, right_weights, right_invalid_targets, right_values),
            ) => {
                a.merge(*b);
                weights.iter_mut().zip(right_weights).for_each(|(a, b)| *a += b);
                *invalid_targets += right_invalid_targets;
                shards.extend(right_values);
            }
            (MlpPartial::Batch(a, sums), MlpPartial::Batch(b, right_values)) => {
                add_loss(a, b);
                sums.iter_mut().zip(right_values).for_each(|(a, b)| *a += b);
            }
            (MlpPartial::Round(a, sum), MlpPartial::Round(b, other)) => {
                add_loss(a, b);
                sum.add(other);
            }
            (MlpPartial::Evaluate(a), MlpPartial::Evaluate(b)) => add_loss(a, b),
            _ => *self = MlpPartial::Failed("cannot merge partial results from different steps".into()),
        }
    }
}

#[cfg(test)]
mod tests {
    use sheaf_learn_core::program::encode;

    use super::*;

    #[test]
    fn active_shards_are_decoded_from_the_start_of_a_message() {
        let decode_shards = |request: MlpRequest| MlpStepInput::decode_active_shards(&encode(&MlpStepInput::new(request)));
        assert_eq!(decode_shards(MlpRequest::Batch(1, vec![(900, 0), (4, 7), (900, 3)], vec![0.5; 10])), Ok(Some(vec![4, 900])));
        assert_eq!(decode_shards(MlpRequest::Evaluate(DataSplit::Train, vec![0.5; 10])), Ok(None));
    }
}
