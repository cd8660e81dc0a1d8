//! Forward pass and backpropagation: computes the outputs of a block of rows, and the summed gradients of the
//! parameters.

use super::inputs::Inputs;
use super::layers::{Dropout, activate, begin, slopes};
use super::shape::Shape;
use crate::kernels::Level;
use crate::kernels::gemm::{Matrix, Packed, gemm};

/// The number of rows that are processed at a time.
pub const BLOCK: usize = 256;

/// A network whose weights are packed for matrix multiplication.
pub struct Network {
    level: Level,
    shape: Shape,
    parameters: Vec<f32>,
    forward: Vec<Packed>,
    /// The transposed weights, for backpropagation. It is empty for inference.
    back: Vec<Packed>,
}

/// The intermediate values of a forward pass, which backpropagation needs.
#[derive(Debug, Default)]
pub struct Trace {
    /// The input of each layer, followed by the network's output.
    values: Vec<Vec<f32>>,
    /// The values from which the derivatives of the activations are computed.
    kept: Vec<Vec<f32>>,
}

impl Trace {
    /// Returns the network's outputs in row-major order.
    pub fn outputs(&self) -> &[f32] {
        self.values.last().map_or(&[], Vec::as_slice)
    }
}

impl Network {
    /// Packs the parameters of a network. If `is_training` is set, it also supports backpropagation.
    pub fn new(level: Level, shape: &Shape, parameters: &[f32], learns: bool) -> Self {
        let weights = |layer: &super::shape::Layer| Matrix::of_rows(&parameters[layer.weights.clone()], layer.outputs);
        // Sparse inputs read the weights of the first layer in place.
        let pack = |(number, layer): (usize, &super::shape::Layer)| match number == 0 && shape.is_sparse {
            true => Packed::new(level, Matrix::of_rows(&[], 0), 0, 0),
            false => Packed::new(level, weights(layer), layer.inputs, layer.outputs),
        };
        let forward = shape.layers.iter().enumerate().map(pack).collect();
        // The gradients of the first layer's inputs are needed only to train embeddings.
        let first = usize::from(shape.embeddings.is_empty());
        let turned = |(number, layer): (usize, &super::shape::Layer)| match number < first {
            true => Packed::new(level, Matrix::of_rows(&[], 0), 0, 0),
            false => Packed::new(level, weights(layer).transposed(), layer.outputs, layer.inputs),
        };
        let back = if learns { shape.layers.iter().enumerate().map(turned).collect() } else { Vec::new() };
        Self { level, shape: shape.clone(), parameters: parameters.to_vec(), forward, back }
    }

    /// Runs the forward pass on a block. `dropout` holds the mask and the positions of the rows in their shard.
    pub fn forward(&self, rows: &Inputs, dropout: Option<(&Dropout, &[u32])>, trace: &mut Trace) {
        let last = self.shape.layers.len() - 1;
        trace.values.resize_with(last + 2, Vec::new);
        trace.kept.resize_with(last, Vec::new);
        self.embed(rows, &mut trace.values[0]);
        for (number, layer) in self.shape.layers.iter().enumerate() {
            let (before, after) = trace.values.split_at_mut(number + 1);
            let out = &mut after[0];
            begin(out, rows.rows, &self.parameters[layer.biases.clone()]);
            match rows.sparse.as_ref().filter(|_| number == 0) {
                Some(sparse) => sparse.multiply(&self.parameters[layer.weights.clone()], layer.outputs, out),
                None => gemm(Matrix::of_rows(&before[number], layer.inputs), &self.forward[number], rows.rows, out),
            }
            if number < last {
                activate(self.shape.activation, out, &mut trace.kept[number]);
                if let Some((dropout, places)) = dropout {
                    dropout.apply(number, places, out);
                }
            }
        }
    }

    /// Builds the input of the first layer: for each row, the numeric features followed by the embedding of each
    /// category.
    fn embed(&self, rows: &Inputs, out: &mut Vec<f32>) {
        out.clear();
        let (numeric, tables) = (self.shape.numeric, &self.shape.embeddings);
        if tables.is_empty() {
            out.extend_from_slice(&rows.numbers);
            return;
        }
        for row in 0..rows.rows {
            out.extend_from_slice(&rows.numbers[row * numeric..(row + 1) * numeric]);
            for (table, code) in tables.iter().zip(&rows.codes[row * tables.len()..]) {
                match (*code as usize) < table.slots {
                    true => out
                        .extend_from_slice(&self.parameters[table.at + *code as usize * table.dimensions..][..table.dimensions]),
                    false => out.resize(out.len() + table.dimensions, 0.0),
                }
            }
        }
    }

    /// Runs backpropagation and adds the gradients of all parameters to `sums`. `gradients` are those of the outputs,
    /// multiplied by the row weights.
    pub fn backward(
        &self,
        rows: &Inputs,
        dropout: Option<(&Dropout, &[u32])>,
        trace: &Trace,
        mut gradients: Vec<f32>,
        sums: &mut [f32],
    ) {
        for (number, layer) in self.shape.layers.iter().enumerate().rev() {
            if let Some(sparse) = rows.sparse.as_ref().filter(|_| number == 0) {
                sparse.add_gradients(&gradients, layer.outputs, &mut sums[layer.weights.clone()]);
            } else {
                let into = Matrix::of_rows(&trace.values[number], layer.inputs);
                let packed = Packed::new(self.level, Matrix::of_rows(&gradients, layer.outputs), rows.rows, layer.outputs);
                gemm(into.transposed(), &packed, layer.inputs, &mut sums[layer.weights.clone()]);
            }
            for row in gradients.chunks_exact(layer.outputs) {
                sums[layer.biases.clone()].iter_mut().zip(row).for_each(|(sum, g)| *sum += g);
            }
            if number == 0 && self.shape.embeddings.is_empty() {
                return;
            }
            let mut further = vec![0.0; rows.rows * layer.inputs];
            gemm(Matrix::of_rows(&gradients, layer.outputs), &self.back[number], rows.rows, &mut further);
            gradients = further;
            if let Some(hidden) = number.checked_sub(1) {
                if let Some((dropout, places)) = dropout {
                    dropout.apply(hidden, places, &mut gradients);
                }
                slopes(self.shape.activation, &mut gradients, &trace.values[number], &trace.kept[hidden]);
            }
        }
        self.embedded(rows, &gradients, sums);
    }

    fn embedded(&self, rows: &Inputs, gradients: &[f32], sums: &mut [f32]) {
        let tables = &self.shape.embeddings;
        for (row, gradients) in gradients.chunks_exact(self.shape.inputs()).enumerate() {
            let mut at = self.shape.numeric;
            for (table, code) in tables.iter().zip(&rows.codes[row * tables.len()..]) {
                if (*code as usize) < table.slots {
                    let own = &mut sums[table.at + *code as usize * table.dimensions..][..table.dimensions];
                    own.iter_mut().zip(&gradients[at..]).for_each(|(sum, g)| *sum += g);
                }
                at += table.dimensions;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::networks::Activation;
    use crate::shard::{Feature, FeatureKind, Schema};

    /// Compares the gradients with finite differences of the loss ½ Σ f², with dropout, embeddings and two hidden
    /// layers.
    #[test]
    fn gradients_are_slopes_of_the_loss() {
        let number = |name: &str| Feature { name: name.into(), kind: FeatureKind::Numeric { shift: 0.0, scale: 1.0 } };
        let names = (0..3).map(|i| i.to_string()).collect();
        let features = vec![number("a"), Feature { name: "c".into(), kind: FeatureKind::Slots { names } }, number("b")];
        let schema = Schema { features, classes: Vec::new() };
        for activation in [Activation::Tanh, Activation::Gelu, Activation::Relu] {
            let shape = Shape::new(&schema, &[2], &[5, 4], 2, activation);
            let mut parameters = shape.drawn(7);
            let rows = Inputs {
                rows: 6,
                numbers: (0..12).map(|i| (i * 5 % 11) as f32 / 4.0 - 1.2).collect(),
                codes: vec![0, 2, u32::MAX, 1, 1, 0],
                sparse: None,
            };
            let (dropout, places) = (Dropout { share: 0.3, seed: 5, epoch: 0, shard: 1 }, [3, 1, 4, 15, 9, 2]);
            let level = Level::detect();
            let loss = |parameters: &[f32]| {
                let mut trace = Trace::default();
                Network::new(level, &shape, parameters, false).forward(&rows, Some((&dropout, &places)), &mut trace);
                0.5 * trace.outputs().iter().map(|x| f64::from(*x) * f64::from(*x)).sum::<f64>()
            };
            let (mut trace, mut sums) = (Trace::default(), vec![0.0; shape.parameters]);
            let network = Network::new(level, &shape, &parameters, true);
            network.forward(&rows, Some((&dropout, &places)), &mut trace);
            let outputs = trace.outputs().to_vec();
            network.backward(&rows, Some((&dropout, &places)), &trace, outputs, &mut sums);
            let mut far = 0;
            for at in 0..shape.parameters {
                let (own, step) = (parameters[at], 1e-2);
                let mut moved = |to: f32| {
                    parameters[at] = to;
                    loss(&parameters)
                };
                let found = (moved(own + step) - moved(own - step)) / f64::from(2.0 * step);
                parameters[at] = own;
                far += usize::from((found - f64::from(sums[at])).abs() > 2e-2 * (1.0 + found.abs()));
            }
            // A finite difference across the kink of ReLU does not match the derivative.
            let allowed = if activation == Activation::Relu { shape.parameters / 10 } else { 0 };
            assert!(far <= allowed, "{activation:?}: {far} of {}", shape.parameters);
        }
    }
}
