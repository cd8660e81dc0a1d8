//! The outer optimizer of local SGD: Nesterov momentum on the mean displacement of the replicas, as in A. Douillard et
//! al., "DiLoCo: Distributed Low-Communication Training of Language Models" (2023).
//!
//! In each round, several replicas of the model start from the same weights and take inner optimizer steps on different
//! rows. The outer optimizer then updates the shared weights from their changes (displacements).
//!
//! The hyperparameters are derived so that a job learns about as fast as in synchronous training with the same
//! `learning_rate` and `batch_size`. `docs/decisions/0019-local-sgd-with-replicas.md` has the measurements.

use serde::{Deserialize, Serialize};
use sheaf_learn_core::program::reduce_scatter::slice_evenly;
use sheaf_numeric::math;

use super::optimizer::{ADAM_BETAS, NetworkOptimizer, OptimizerKind, TrainableWeights};

/// The mean of R Adam replicas moves up to √R times more slowly than one model with the whole batch, because each replica
/// divides its step by the noise of its own, smaller batch. The gain that compensates for this is R to this power.
const GAIN_EXPONENT: f64 = 0.375;

/// The results of some replicas in one round, added up.
#[derive(Debug, Serialize, Deserialize)]
pub struct ReplicaSum {
    replicas: u32,
    /// The sums of the replicas' moments, and of the changes of their weights and step counts.
    sums: TrainableWeights,
}

impl ReplicaSum {
    /// Returns the result of one replica that trained from `start` to `end`.
    pub fn new(start: &TrainableWeights, mut end: TrainableWeights) -> Self {
        end.weights.iter_mut().zip(&start.weights).for_each(|(end, start)| *end -= start);
        end.steps -= start.steps;
        Self { replicas: 1, sums: end }
    }

    /// Returns one of `count` ranges of the parameters, for a reduce-scatter.
    pub fn slice(&self, count: usize, index: usize) -> Self {
        let slice = |values: &[f32]| values[slice_evenly(values.len(), count, index)].to_vec();
        let sums = TrainableWeights {
            weights: slice(&self.sums.weights),
            first_moments: slice(&self.sums.first_moments),
            second_moments: slice(&self.sums.second_moments),
            steps: self.sums.steps,
        };
        Self { replicas: self.replicas, sums }
    }

    /// Appends the next range of the parameters.
    pub fn append(&mut self, next: Self) {
        self.sums.weights.extend(next.sums.weights);
        self.sums.first_moments.extend(next.sums.first_moments);
        self.sums.second_moments.extend(next.sums.second_moments);
    }

    /// Adds the results of other replicas.
    pub fn add(&mut self, mut other: Self) {
        self.replicas += other.replicas;
        self.sums.steps += other.sums.steps;
        self.sums.values_mut().zip(other.sums.values_mut()).for_each(|(sum, other)| *sum += *other);
    }
}

/// Updates the shared model after each round.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct OuterOptimizer {
    replicas: u32,
    momentum: f64,
    velocity: Vec<f32>,
}

/// Returns the factor by which the mean displacement of the replicas must be amplified.
fn gain(method: OptimizerKind, replicas: u32) -> f64 {
    match method {
        // An SGD step is linear in the gradient, so the mean of the replicas already moves at the synchronous speed.
        OptimizerKind::Sgd => 1.0,
        OptimizerKind::Adam | OptimizerKind::AdamW => math::pow(replicas.into(), GAIN_EXPONENT),
    }
}

impl OuterOptimizer {
    /// Creates the optimizer for replicas that take `steps` inner steps per round on average.
    pub fn new(method: OptimizerKind, replicas: u32, steps: f64, parameters: usize) -> Self {
        // Outer momentum on top of Adam's own momentum oscillates unless a round is long enough for Adam's to decay. Short
        // rounds therefore get less of it, and a higher inner learning rate provides the rest of the gain.
        let momentum = (1.0 - 1.0 / gain(method, replicas)) * (1.0 - math::pow(ADAM_BETAS[0], steps));
        Self { replicas, momentum, velocity: vec![0.0; parameters] }
    }

    /// Returns the factors by which the replicas multiply the job's learning rate and weight decay.
    pub fn inner_scaling(&self, method: OptimizerKind) -> InnerScaling {
        let gain = gain(method, self.replicas);
        // Decoupled weight decay is not slowed down by gradient noise, so the gain must not amplify it.
        let weight_decay = if method == OptimizerKind::AdamW { 1.0 / gain } else { 1.0 };
        InnerScaling { learning_rate: gain * (1.0 - self.momentum), weight_decay }
    }

    /// Applies the results of a round. A replica that had no rows in the round counts as unchanged, so the last round of an
    /// epoch does not give its rows more weight than the others have.
    pub fn step(&mut self, trainable: &mut TrainableWeights, total: &ReplicaSum) {
        let (replicas, momentum) = (self.replicas as f32, self.momentum as f32);
        for ((weight, velocity), sum) in trainable.weights.iter_mut().zip(&mut self.velocity).zip(&total.sums.weights) {
            let displacement = sum / replicas;
            *velocity = momentum * *velocity + displacement;
            *weight += displacement + momentum * *velocity;
        }
        // All replicas start the next round from the mean of their moments.
        let idle_replicas = replicas - total.replicas as f32;
        let moments = trainable.first_moments.iter_mut().chain(&mut trainable.second_moments);
        for (moment, sum) in moments.zip(total.sums.first_moments.iter().chain(&total.sums.second_moments)) {
            *moment = (sum + idle_replicas * *moment) / replicas;
        }
        trainable.steps += total.sums.steps.div_ceil(self.replicas.into());
    }
}

/// Factors that turn the job's optimizer into the inner optimizer of a replica.
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
pub struct InnerScaling {
    learning_rate: f64,
    weight_decay: f64,
}

impl InnerScaling {
    /// Returns the inner optimizer.
    pub fn apply(self, optimizer: NetworkOptimizer) -> NetworkOptimizer {
        NetworkOptimizer {
            learning_rate: optimizer.learning_rate * self.learning_rate,
            weight_decay: optimizer.weight_decay * self.weight_decay,
            ..optimizer
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn trainable_weights(weight: f32, moment: f32, steps: u64) -> TrainableWeights {
        TrainableWeights { weights: vec![weight], first_moments: vec![moment], second_moments: vec![moment], steps }
    }

    #[test]
    fn a_round_is_a_nesterov_step_on_the_mean_displacement() {
        let mut outer = OuterOptimizer { replicas: 4, momentum: 0.5, velocity: vec![2.0] };
        let mut shared = trainable_weights(10.0, 1.0, 100);
        let mut total = ReplicaSum::new(&shared, trainable_weights(11.0, 2.0, 108));
        total.add(ReplicaSum::new(&shared, trainable_weights(13.0, 8.0, 104)));
        outer.step(&mut shared, &total);
        // Two of four replicas were idle. The mean displacement is 1, so the velocity is 0.5 · 2 + 1.
        assert_eq!(outer.velocity, [2.0]);
        assert_eq!(shared, trainable_weights(10.0 + 1.0 + 0.5 * 2.0, (2.0 + 8.0 + 1.0 + 1.0) / 4.0, 103));
    }

    #[test]
    fn the_total_gain_does_not_depend_on_the_length_of_a_round() {
        for steps in [1.0, 20.0, 1e6] {
            let outer = OuterOptimizer::new(OptimizerKind::AdamW, 256, steps, 0);
            let inner = outer.inner_scaling(OptimizerKind::AdamW);
            let gain = inner.learning_rate / (1.0 - outer.momentum);
            assert!((gain - 8.0).abs() < 1e-12 && (gain * inner.weight_decay - 1.0).abs() < 1e-12, "{outer:?} {inner:?}");
        }
    }

    #[test]
    fn sgd_and_a_single_replica_need_no_gain() {
        for (method, replicas) in [(OptimizerKind::Sgd, 16), (OptimizerKind::Adam, 1)] {
            let outer = OuterOptimizer::new(method, replicas, 20.0, 0);
            assert_eq!((outer.momentum, outer.inner_scaling(method).learning_rate), (0.0, 1.0));
        }
    }
}
