//! The elementwise operations of a neural network layer: biases, activation functions and their derivatives, and
//! dropout.

use sheaf_numeric::math;
use sheaf_numeric::philox::RandomStream;

use super::layout::ActivationFunction;

/// Initializes every output row with the biases.
pub fn fill_with_biases(out: &mut Vec<f32>, rows: usize, biases: &[f32]) {
    out.clear();
    (0..rows).for_each(|_| out.extend_from_slice(biases));
}

/// Applies an activation function in place. The values that backpropagation needs are stored in `saved`, where dropout
/// does not change them.
pub fn activate(activation: ActivationFunction, values: &mut [f32], saved: &mut Vec<f32>) {
    saved.clear();
    match activation {
        // This form preserves NaN, which marks a missing value.
        ActivationFunction::Relu => values.iter_mut().for_each(|x| *x = if *x < 0.0 { 0.0 } else { *x }),
        ActivationFunction::Tanh => {
            values.iter_mut().for_each(|x| *x = math::tanh(f64::from(*x)) as f32);
            saved.extend_from_slice(values);
        }
        ActivationFunction::Gelu => {
            saved.extend_from_slice(values);
            values.iter_mut().for_each(|x| {
                let input = f64::from(*x);
                *x = (0.5
                    * input
                    * (1.0
                        + math::tanh(
                            ActivationFunction::GELU[0] * (input + ActivationFunction::GELU[1] * input * input * input),
                        ))) as f32;
            });
        }
    }
}

/// Multiplies gradients by the derivative of the activation, given the layer's `outputs` and the values that
/// [`activate`] saved.
pub fn backpropagate_activation(activation: ActivationFunction, gradients: &mut [f32], outputs: &[f32], saved: &[f32]) {
    match activation {
        ActivationFunction::Relu => gradients.iter_mut().zip(outputs).for_each(|(g, a)| *g = if *a > 0.0 { *g } else { 0.0 }),
        ActivationFunction::Tanh => gradients.iter_mut().zip(saved).for_each(|(g, a)| *g *= 1.0 - a * a),
        ActivationFunction::Gelu => gradients.iter_mut().zip(saved).for_each(|(g, x)| {
            let x = f64::from(*x);
            let t = math::tanh(ActivationFunction::GELU[0] * (x + ActivationFunction::GELU[1] * x * x * x));
            let inner_derivative = ActivationFunction::GELU[0] * (1.0 + 3.0 * ActivationFunction::GELU[1] * x * x);
            *g = (f64::from(*g) * (0.5 * (1.0 + t) + 0.5 * x * (1.0 - t * t) * inner_derivative)) as f32;
        }),
    }
}

/// The dropout mask of the hidden layers. It is a pure function of the seed, the epoch, the layer and the row.
#[derive(Debug, Clone, Copy)]
pub struct DropoutMask {
    /// The fraction of the outputs that are dropped. The others are scaled up to preserve the mean.
    pub rate: f64,
    /// The random seed.
    pub seed: u64,
    /// The number of completed epochs.
    pub epoch: u32,
    /// The index of the shard that holds the rows.
    pub shard: u32,
}

impl DropoutMask {
    /// Applies the mask to the outputs of a layer, or to their gradients. `row_indices` are the positions of the rows
    /// in their shard.
    pub fn apply(&self, layer: usize, row_indices: &[u32], values: &mut [f32]) {
        if self.rate == 0.0 {
            return;
        }
        let stream = RandomStream::new(self.seed, "dropout", u64::from(self.epoch), layer as u64);
        // Scale the rate by 2³², to compare it with random `u32` values. A rate of 1 would not fit, but parameter
        // validation rejects it.
        let threshold = (self.rate * 4_294_967_296.0) as u32;
        let scale = (1.0 / (1.0 - self.rate)) as f32;
        let width = values.len() / row_indices.len().max(1);
        for (row_index, values) in row_indices.iter().zip(values.chunks_exact_mut(width.max(1))) {
            // The 128-bit counter holds the shard, the row and the group of four outputs, so each output gets its own
            // random value.
            let row_counter = u128::from(self.shard) << 96 | u128::from(*row_index) << 64;
            for (group_index, group) in (0_u128..).zip(values.chunks_mut(4)) {
                let random = stream.block(row_counter | group_index);
                group.iter_mut().zip(random).for_each(|(x, random)| *x = if random < threshold { 0.0 } else { *x * scale });
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn activation_derivatives_match_finite_differences() {
        for activation in [ActivationFunction::Relu, ActivationFunction::Gelu, ActivationFunction::Tanh] {
            for x in [-2.0_f32, -0.3, 0.4, 1.7] {
                let evaluate = |x: f32| {
                    let (mut value, mut saved) = ([x], Vec::new());
                    activate(activation, &mut value, &mut saved);
                    (value, saved)
                };
                let (outputs, saved) = evaluate(x);
                let mut derivative = [1.0];
                backpropagate_activation(activation, &mut derivative, &outputs, &saved);
                let finite_difference = (evaluate(x + 0.01).0[0] - evaluate(x - 0.01).0[0]) / 0.02;
                assert!(
                    (derivative[0] - finite_difference).abs() < 1e-3,
                    "{activation:?} at {x}: {} {finite_difference}",
                    derivative[0]
                );
            }
        }
    }

    #[test]
    fn dropout_is_deterministic_per_row_and_preserves_the_mean() {
        let dropout = DropoutMask { rate: 0.25, seed: 1, epoch: 2, shard: 3 };
        let row_indices: Vec<u32> = (0..4_000).collect();
        let mut all_outputs = vec![1.0; 4_000 * 6];
        dropout.apply(1, &row_indices, &mut all_outputs);
        let mean = all_outputs.iter().sum::<f32>() / all_outputs.len() as f32;
        assert!((mean - 1.0).abs() < 0.02, "{mean}");
        let mut selected_outputs = vec![1.0; 2 * 6];
        dropout.apply(1, &[17, 5], &mut selected_outputs);
        assert_eq!((&selected_outputs[..6], &selected_outputs[6..]), (&all_outputs[17 * 6..18 * 6], &all_outputs[5 * 6..6 * 6]));
    }
}
