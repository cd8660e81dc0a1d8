//! Forward pass and backpropagation: computes the outputs of a block of rows, and the summed gradients of the
//! parameters.

use sheaf_learn_core::kernels::gemm::{MatrixView, PackedMatrix, gemm};
use sheaf_numeric::simd::SimdLevel;

use super::inputs::NetworkInputs;
use super::layers::{DropoutMask, activate, backpropagate_activation, fill_with_biases};
use super::layout::NetworkLayout;

/// The number of rows that are processed at a time.
pub const BLOCK_ROWS: usize = 256;

/// A network whose weights are packed for matrix multiplication.
pub struct PackedNetwork {
    simd: SimdLevel,
    layout: NetworkLayout,
    parameters: Vec<f32>,
    packed_weights: Vec<PackedMatrix>,
    /// The transposed weights, for backpropagation. It is empty for inference.
    transposed: Vec<PackedMatrix>,
}

/// The intermediate values of a forward pass, which backpropagation needs.
#[derive(Debug, Default)]
pub struct ForwardTrace {
    /// The input of each layer, followed by the network's output.
    values: Vec<Vec<f32>>,
    /// The values from which the derivatives of the activations are computed.
    saved: Vec<Vec<f32>>,
}

impl ForwardTrace {
    /// Returns the network's outputs in row-major order.
    pub fn outputs(&self) -> &[f32] {
        self.values.last().map_or(&[], Vec::as_slice)
    }
}

impl PackedNetwork {
    /// Packs the parameters of a network. If `is_training` is set, it also supports backpropagation.
    pub fn new(simd: SimdLevel, layout: &NetworkLayout, parameters: &[f32], is_training: bool) -> Self {
        let weights =
            |layer: &super::layout::DenseLayer| MatrixView::row_major(&parameters[layer.weights.clone()], layer.outputs);
        // Sparse inputs read the weights of the first layer in place.
        let pack = |(layer_index, layer): (usize, &super::layout::DenseLayer)| match layer_index == 0 && layout.is_sparse {
            true => PackedMatrix::new(simd, MatrixView::row_major(&[], 0), 0, 0),
            false => PackedMatrix::new(simd, weights(layer), layer.inputs, layer.outputs),
        };
        let packed_weights = layout.layers.iter().enumerate().map(pack).collect();
        // The gradients of the first layer's inputs are needed only to train embeddings.
        let first_transposed_layer = usize::from(layout.embeddings.is_empty());
        // A layer that needs no transposed weights gets an empty placeholder, which keeps the layer indices aligned.
        let pack_transposed =
            |(layer_index, layer): (usize, &super::layout::DenseLayer)| match layer_index < first_transposed_layer {
                true => PackedMatrix::new(simd, MatrixView::row_major(&[], 0), 0, 0),
                false => PackedMatrix::new(simd, weights(layer).transposed(), layer.outputs, layer.inputs),
            };
        let transposed = if is_training { layout.layers.iter().enumerate().map(pack_transposed).collect() } else { Vec::new() };
        Self { simd, layout: layout.clone(), parameters: parameters.to_vec(), packed_weights, transposed }
    }

    /// Runs the forward pass on a block. `dropout` holds the mask and the positions of the rows in their shard.
    pub fn forward(&self, rows: &NetworkInputs, dropout: Option<(&DropoutMask, &[u32])>, trace: &mut ForwardTrace) {
        let output_layer = self.layout.layers.len() - 1;
        trace.values.resize_with(output_layer + 2, Vec::new);
        trace.saved.resize_with(output_layer, Vec::new);
        self.embed(rows, &mut trace.values[0]);
        for (layer_index, layer) in self.layout.layers.iter().enumerate() {
            let (earlier_values, later_values) = trace.values.split_at_mut(layer_index + 1);
            let out = &mut later_values[0];
            fill_with_biases(out, rows.rows, &self.parameters[layer.biases.clone()]);
            match rows.sparse.as_ref().filter(|_| layer_index == 0) {
                Some(sparse) => sparse.multiply(&self.parameters[layer.weights.clone()], layer.outputs, out),
                None => gemm(
                    MatrixView::row_major(&earlier_values[layer_index], layer.inputs),
                    &self.packed_weights[layer_index],
                    rows.rows,
                    out,
                ),
            }
            if layer_index < output_layer {
                activate(self.layout.activation, out, &mut trace.saved[layer_index]);
                if let Some((dropout, row_indices)) = dropout {
                    dropout.apply(layer_index, row_indices, out);
                }
            }
        }
    }

    /// Builds the input of the first layer: for each row, the numeric features followed by the embedding of each
    /// category.
    fn embed(&self, rows: &NetworkInputs, out: &mut Vec<f32>) {
        out.clear();
        let (numeric, tables) = (self.layout.numeric_features, &self.layout.embeddings);
        if tables.is_empty() {
            out.extend_from_slice(&rows.numeric_values);
            return;
        }
        for row in 0..rows.rows {
            out.extend_from_slice(&rows.numeric_values[row * numeric..(row + 1) * numeric]);
            for (table, code) in tables.iter().zip(&rows.codes[row * tables.len()..]) {
                match (*code as usize) < table.categories {
                    true => out.extend_from_slice(
                        &self.parameters[table.offset + *code as usize * table.dimensions..][..table.dimensions],
                    ),
                    false => out.resize(out.len() + table.dimensions, 0.0),
                }
            }
        }
    }

    /// Runs backpropagation and adds the gradients of all parameters to `sums`. `gradients` are those of the outputs,
    /// multiplied by the row weights.
    pub fn backward(
        &self,
        rows: &NetworkInputs,
        dropout: Option<(&DropoutMask, &[u32])>,
        trace: &ForwardTrace,
        mut gradients: Vec<f32>,
        sums: &mut [f32],
    ) {
        for (layer_index, layer) in self.layout.layers.iter().enumerate().rev() {
            if let Some(sparse) = rows.sparse.as_ref().filter(|_| layer_index == 0) {
                sparse.add_gradients(&gradients, layer.outputs, &mut sums[layer.weights.clone()]);
            } else {
                let layer_input = MatrixView::row_major(&trace.values[layer_index], layer.inputs);
                let packed =
                    PackedMatrix::new(self.simd, MatrixView::row_major(&gradients, layer.outputs), rows.rows, layer.outputs);
                gemm(layer_input.transposed(), &packed, layer.inputs, &mut sums[layer.weights.clone()]);
            }
            for row in gradients.chunks_exact(layer.outputs) {
                sums[layer.biases.clone()].iter_mut().zip(row).for_each(|(sum, g)| *sum += g);
            }
            // The gradients of the network's inputs are needed only to train embeddings.
            if layer_index == 0 && self.layout.embeddings.is_empty() {
                return;
            }
            let mut input_gradients = vec![0.0; rows.rows * layer.inputs];
            gemm(
                MatrixView::row_major(&gradients, layer.outputs),
                &self.transposed[layer_index],
                rows.rows,
                &mut input_gradients,
            );
            gradients = input_gradients;
            if let Some(hidden_layer) = layer_index.checked_sub(1) {
                if let Some((dropout, row_indices)) = dropout {
                    dropout.apply(hidden_layer, row_indices, &mut gradients);
                }
                backpropagate_activation(
                    self.layout.activation,
                    &mut gradients,
                    &trace.values[layer_index],
                    &trace.saved[hidden_layer],
                );
            }
        }
        self.add_embedding_gradients(rows, &gradients, sums);
    }

    /// Adds the gradients of the first layer's inputs to the sums of the embeddings that each row used.
    fn add_embedding_gradients(&self, rows: &NetworkInputs, gradients: &[f32], sums: &mut [f32]) {
        let tables = &self.layout.embeddings;
        for (row, gradients) in gradients.chunks_exact(self.layout.inputs()).enumerate() {
            let mut input_offset = self.layout.numeric_features;
            for (table, code) in tables.iter().zip(&rows.codes[row * tables.len()..]) {
                if (*code as usize) < table.categories {
                    let embedding_sums = &mut sums[table.offset + *code as usize * table.dimensions..][..table.dimensions];
                    embedding_sums.iter_mut().zip(&gradients[input_offset..]).for_each(|(sum, g)| *sum += g);
                }
                input_offset += table.dimensions;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use sheaf_learn_core::shard::{EncodedFeature, EncodedSchema, FeatureKind};

    use super::*;
    use crate::networks::ActivationFunction;

    /// Compares the gradients with finite differences of the loss ½ Σ f², with dropout, embeddings and two hidden
    /// layers.
    #[test]
    fn backpropagation_matches_finite_differences() {
        let numeric = |name: &str| EncodedFeature { name: name.into(), kind: FeatureKind::Numeric { shift: 0.0, scale: 1.0 } };
        let names = (0..3).map(|i| i.to_string()).collect();
        let features =
            vec![numeric("a"), EncodedFeature { name: "c".into(), kind: FeatureKind::Categorical { names } }, numeric("b")];
        let schema = EncodedSchema { features, classes: Vec::new() };
        for activation in [ActivationFunction::Tanh, ActivationFunction::Gelu, ActivationFunction::Relu] {
            let layout = NetworkLayout::new(&schema, &[2], &[5, 4], 2, activation);
            let mut parameters = layout.initial_parameters(7);
            let rows = NetworkInputs {
                rows: 6,
                numeric_values: (0..12).map(|i| (i * 5 % 11) as f32 / 4.0 - 1.2).collect(),
                codes: vec![0, 2, u32::MAX, 1, 1, 0],
                sparse: None,
            };
            let (dropout, row_indices) = (DropoutMask { rate: 0.3, seed: 5, epoch: 0, shard: 1 }, [3, 1, 4, 15, 9, 2]);
            let level = SimdLevel::detect();
            let loss = |parameters: &[f32]| {
                let mut trace = ForwardTrace::default();
                PackedNetwork::new(level, &layout, parameters, /* is_training */ false).forward(
                    &rows,
                    Some((&dropout, &row_indices)),
                    &mut trace,
                );
                0.5 * trace.outputs().iter().map(|x| f64::from(*x) * f64::from(*x)).sum::<f64>()
            };
            let (mut trace, mut sums) = (ForwardTrace::default(), vec![0.0; layout.parameter_count]);
            let network = PackedNetwork::new(level, &layout, &parameters, /* is_training */ true);
            network.forward(&rows, Some((&dropout, &row_indices)), &mut trace);
            let outputs = trace.outputs().to_vec();
            network.backward(&rows, Some((&dropout, &row_indices)), &trace, outputs, &mut sums);
            let mut mismatches = 0;
            for index in 0..layout.parameter_count {
                let (original, step) = (parameters[index], 1e-2);
                let mut loss_at = |value: f32| {
                    parameters[index] = value;
                    loss(&parameters)
                };
                let finite_difference = (loss_at(original + step) - loss_at(original - step)) / f64::from(2.0 * step);
                parameters[index] = original;
                mismatches +=
                    usize::from((finite_difference - f64::from(sums[index])).abs() > 2e-2 * (1.0 + finite_difference.abs()));
            }
            // A finite difference across the kink of ReLU does not match the derivative.
            let allowed = if activation == ActivationFunction::Relu { layout.parameter_count / 10 } else { 0 };
            assert!(mismatches <= allowed, "{activation:?}: {mismatches} of {}", layout.parameter_count);
        }
    }
}
