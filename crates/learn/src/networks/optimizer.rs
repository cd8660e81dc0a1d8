//! Stochastic gradient optimizers (SGD, Adam and AdamW) and learning rate schedules. Updates are elementwise, in f32.

use serde::{Deserialize, Serialize};
use sheaf_numeric::math;

use super::layout::NetworkLayout;

/// The update rule.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum OptimizerKind {
    /// Stochastic gradient descent with momentum.
    Sgd,
    /// D. Kingma, J. Ba, "Adam: a method for stochastic optimization" (2015); weight decay is part of the gradient.
    Adam,
    /// Adam with decoupled weight decay: I. Loshchilov, F. Hutter, "Decoupled weight decay regularization" (2019).
    AdamW,
}

/// The learning rate schedule.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum LearningRateSchedule {
    /// No decay.
    Constant,
    /// Linear decay to 0.
    Linear,
    /// Cosine annealing to 0.
    Cosine,
}

impl LearningRateSchedule {
    /// Returns the factor of the learning rate after a share of the decay, from 0 to 1.
    pub(super) fn factor(self, progress: f64) -> f64 {
        match self {
            Self::Constant => 1.0,
            Self::Linear => 1.0 - progress,
            Self::Cosine => 0.5 * (1.0 + math::cos(std::f64::consts::PI * progress)),
        }
    }
}

/// The hyperparameters of the optimizer.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct NetworkOptimizer {
    /// The update rule.
    pub method: OptimizerKind,
    /// The peak learning rate.
    pub learning_rate: f64,
    /// The momentum factor of [`OptimizerKind::Sgd`].
    pub momentum: f64,
    /// The weight decay, which does not apply to biases.
    pub weight_decay: f64,
    /// The learning rate schedule.
    pub schedule: LearningRateSchedule,
    /// The number of epochs over which the learning rate increases from 0.
    pub warmup: f64,
    /// The total number of epochs.
    pub epochs: u32,
}

/// The parameters of a network together with the optimizer's state.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct TrainableWeights {
    /// The network parameters, as laid out by [`NetworkLayout`].
    pub weights: Vec<f32>,
    /// The momentum buffer of SGD, or Adam's first moment estimates.
    #[serde(rename = "first")]
    pub first_moments: Vec<f32>,
    /// Adam's second moment estimates; empty for SGD.
    #[serde(rename = "second")]
    pub second_moments: Vec<f32>,
    /// The number of optimizer steps so far.
    pub steps: u64,
}

/// Adam's decay rates β1 and β2.
pub(super) const ADAM_BETAS: [f64; 2] = [0.9, 0.999];
/// Adam's ε, which prevents division by zero.
const EPSILON: f32 = 1e-8;

impl TrainableWeights {
    /// Creates the state before the first step.
    pub fn new(weights: Vec<f32>, method: OptimizerKind) -> Self {
        let second_moment_count = if method == OptimizerKind::Sgd { 0 } else { weights.len() };
        Self { first_moments: vec![0.0; weights.len()], second_moments: vec![0.0; second_moment_count], weights, steps: 0 }
    }

    /// Returns all weights and moments, for elementwise operations.
    pub fn values_mut(&mut self) -> impl Iterator<Item = &mut f32> {
        self.weights.iter_mut().chain(&mut self.first_moments).chain(&mut self.second_moments)
    }
}

impl NetworkOptimizer {
    /// Returns the learning rate after a fractional number of epochs.
    pub(super) fn learning_rate_at(&self, epoch: f64) -> f64 {
        let progress = (epoch / f64::from(self.epochs.max(1))).min(1.0);
        let decay_factor = self.schedule.factor(progress);
        let warmup_factor = if epoch < self.warmup { epoch / self.warmup } else { 1.0 };
        self.learning_rate * decay_factor * warmup_factor
    }

    /// Takes one optimizer step. `sums` are the gradient sums of a batch, `weight` is its total row weight, and `epoch`
    /// is the fractional epoch at its midpoint.
    pub fn step(&self, layout: &NetworkLayout, trainable: &mut TrainableWeights, sums: &[f32], weight: f64, epoch: f64) {
        if weight <= 0.0 {
            return;
        }
        trainable.steps += 1;
        let (rate, inverse_weight) = (self.learning_rate_at(epoch), (1.0 / weight) as f32);
        let decay = self.weight_decay as f32;
        let mut weights_start = 0;
        // Weights and biases alternate in the parameter vector, and only the weights decay. The empty range at the end
        // covers any weights after the last biases.
        for biases in layout
            .layers
            .iter()
            .map(|layer| layer.biases.clone())
            .chain(std::iter::once(layout.parameter_count..layout.parameter_count))
        {
            self.update_range(trainable, sums, weights_start..biases.start, [rate, inverse_weight.into(), decay.into()]);
            self.update_range(trainable, sums, biases.clone(), [rate, inverse_weight.into(), 0.0]);
            weights_start = biases.end;
        }
    }

    /// Like [`NetworkOptimizer::step`], for one tensor that has its own step count. `weight` must be positive.
    pub(super) fn step_tensor(&self, tensor: &mut TrainableWeights, has_decay: bool, sums: &[f32], weight: f64, epoch: f64) {
        tensor.steps += 1;
        let decay = if has_decay { self.weight_decay } else { 0.0 };
        self.update_range(tensor, sums, 0..sums.len(), [self.learning_rate_at(epoch), 1.0 / weight, decay]);
    }

    /// Updates the parameters in `range`, given the learning rate, the reciprocal of the batch weight and the weight
    /// decay.
    fn update_range(
        &self,
        trainable: &mut TrainableWeights,
        sums: &[f32],
        range: std::ops::Range<usize>,
        [rate, inverse_weight, decay]: [f64; 3],
    ) {
        let (inverse_weight, decay) = (inverse_weight as f32, decay as f32);
        let steps = trainable.steps;
        let (weights, sums) = (&mut trainable.weights[range.clone()], &sums[range.clone()]);
        let first_moments = &mut trainable.first_moments[range.clone()];
        if self.method == OptimizerKind::Sgd {
            let (momentum, rate) = (self.momentum as f32, rate as f32);
            for ((w, m), g) in weights.iter_mut().zip(first_moments).zip(sums) {
                *m = momentum * *m + (g * inverse_weight + decay * *w);
                *w -= rate * *m;
            }
            return;
        }
        // Adam's bias corrections, 1 − β^t.
        let [first_correction, second_correction] = ADAM_BETAS.map(|beta| 1.0 - integer_power(beta, steps));
        let (step_size, inverse_sqrt_correction) = ((rate / first_correction) as f32, (1.0 / second_correction.sqrt()) as f32);
        let ([b1, b2], [c1, c2]) = (ADAM_BETAS.map(|beta| beta as f32), ADAM_BETAS.map(|beta| (1.0 - beta) as f32));
        // Adam adds the weight decay to the gradient, and AdamW applies it directly to the weights.
        let (coupled_decay, decoupled_decay) =
            if self.method == OptimizerKind::Adam { (decay, 0.0) } else { (0.0, (rate as f32) * decay) };
        for (((w, m), v), g) in weights.iter_mut().zip(first_moments).zip(&mut trainable.second_moments[range]).zip(sums) {
            let g = g * inverse_weight + coupled_decay * *w;
            *m = b1 * *m + c1 * g;
            *v = b2 * *v + c2 * (g * g);
            *w = *w - decoupled_decay * *w - step_size * *m / (v.sqrt() * inverse_sqrt_correction + EPSILON);
        }
    }
}

/// Computes x^n by repeated squaring.
fn integer_power(x: f64, mut n: u64) -> f64 {
    let (mut square, mut out) = (x, 1.0);
    while n > 0 {
        if n % 2 == 1 {
            out *= square;
        }
        square *= square;
        n /= 2;
    }
    out
}

#[cfg(test)]
mod tests {
    use sheaf_learn_core::shard::EncodedSchema;

    use super::*;
    use crate::networks::ActivationFunction;

    #[test]
    fn updates_and_schedules_match_the_published_formulas() {
        // With no features and one output, the only parameter is a bias. Its gradient is 2.
        let layout = NetworkLayout::new(&EncodedSchema::default(), &[], &[], 1, ActivationFunction::Relu);
        let optimizer = NetworkOptimizer {
            method: OptimizerKind::Adam,
            learning_rate: 0.1,
            momentum: 0.5,
            weight_decay: 9.0,
            schedule: LearningRateSchedule::Constant,
            warmup: 0.0,
            epochs: 4,
        };
        let run = |optimizer: NetworkOptimizer| {
            let mut trainable = TrainableWeights::new(vec![1.0], optimizer.method);
            (0..3).for_each(|_| optimizer.step(&layout, &mut trainable, &[20.0], 10.0, 1.0));
            trainable.weights[0]
        };
        assert!((run(optimizer) - 0.7).abs() < 1e-6, "with a constant gradient, Adam's step equals the learning rate");
        let sgd = run(NetworkOptimizer { method: OptimizerKind::Sgd, ..optimizer });
        assert!((sgd - (1.0 - 0.2 * (1.0 + 1.5 + 1.75))).abs() < 1e-6, "{sgd}");
        let rates = [LearningRateSchedule::Constant, LearningRateSchedule::Linear, LearningRateSchedule::Cosine]
            .map(|s| NetworkOptimizer { schedule: s, ..optimizer }.learning_rate_at(1.0));
        assert!((rates[1] - 0.075).abs() < 1e-15 && (rates[2] - 0.05 * (1.0 + 0.5_f64.sqrt())).abs() < 1e-15, "{rates:?}");
        assert_eq!(NetworkOptimizer { warmup: 2.0, ..optimizer }.learning_rate_at(0.5), 0.025);
        assert!((integer_power(0.9, 13) - 0.254_186_582_832_9).abs() < 1e-12);
    }
}
