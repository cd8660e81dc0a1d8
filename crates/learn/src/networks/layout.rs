//! Network architecture: the layout of the embedding tables and layers in the flat parameter vector, and weight
//! initialization.

use std::ops::Range;

use serde::{Deserialize, Serialize};
use sheaf_learn_core::shard::{EncodedSchema, FeatureKind};
use sheaf_numeric::philox::RandomStream;

/// The activation function of the hidden layers.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ActivationFunction {
    /// max(x, 0).
    #[default]
    Relu,
    /// x · Φ(x), by its approximation with a hyperbolic tangent: D. Hendrycks, K. Gimpel, "Gaussian error linear units" (2016).
    Gelu,
    /// Hyperbolic tangent.
    Tanh,
}

impl ActivationFunction {
    /// The constants of [`ActivationFunction::Gelu`]: √(2/π) and the coefficient of the cubic term.
    pub const GELU: [f64; 2] = [0.797_884_560_802_865_4, 0.044_715];
}

/// The upper limit of the default embedding dimension.
const MAX_DEFAULT_DIMENSIONS: u32 = 50;

/// An embedding table, with one vector per category.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct EmbeddingTable {
    /// The number of categories.
    pub categories: usize,
    /// The embedding dimension.
    pub dimensions: usize,
    /// The position of the table in the parameter vector.
    pub offset: usize,
}

/// A dense layer.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DenseLayer {
    /// The number of inputs.
    pub inputs: usize,
    /// The number of outputs.
    pub outputs: usize,
    /// The range of the weights in the parameter vector. They are ordered by input.
    pub weights: Range<usize>,
    /// The range of the biases, one per output.
    pub biases: Range<usize>,
}

/// The architecture of a network, without parameter values.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NetworkLayout {
    /// The number of numeric features, or of feature indices if the features are sparse.
    pub numeric_features: usize,
    /// Whether the features are sparse.
    pub is_sparse: bool,
    /// The embedding tables of the categorical features, in schema order.
    pub embeddings: Vec<EmbeddingTable>,
    /// The hidden layers, followed by the output layer.
    pub layers: Vec<DenseLayer>,
    /// The activation function of the hidden layers.
    pub activation: ActivationFunction,
    /// Number of parameters.
    pub parameter_count: usize,
}

/// Returns the embedding dimension of each categorical feature. Unless `configured` is set, it is half the number of
/// categories, and at most 50.
pub fn embedding_dimensions(schema: &EncodedSchema, configured: Option<u32>) -> Vec<u32> {
    let dimension_of = |feature: &sheaf_learn_core::shard::EncodedFeature| match &feature.kind {
        FeatureKind::Categorical { names } => {
            Some(configured.unwrap_or((names.len().div_ceil(2) as u32).clamp(1, MAX_DEFAULT_DIMENSIONS)))
        }
        _ => None,
    };
    schema.features.iter().filter_map(dimension_of).collect()
}

impl NetworkLayout {
    /// Creates the layout for a schema, given the embedding dimension of each categorical feature.
    pub fn new(
        schema: &EncodedSchema,
        dimensions: &[u32],
        hidden: &[u32],
        outputs: usize,
        activation: ActivationFunction,
    ) -> Self {
        let (mut numeric_features, mut offset, mut embeddings) = (0, 0, Vec::new());
        let mut dimensions = dimensions.iter().map(|dimensions| *dimensions as usize);
        // The embedding tables of the categorical features come first in the parameter vector.
        for feature in &schema.features {
            match &feature.kind {
                FeatureKind::Categorical { names } => {
                    let dimensions = dimensions.next().unwrap_or(1);
                    embeddings.push(EmbeddingTable { categories: names.len(), dimensions, offset });
                    offset += names.len() * dimensions;
                }
                kind => numeric_features += kind.width(),
            }
        }
        // The layers follow, each with its weights and then its biases.
        let mut inputs = numeric_features + embeddings.iter().map(|table| table.dimensions).sum::<usize>();
        let mut layers = Vec::new();
        for outputs in hidden.iter().map(|size| *size as usize).chain([outputs]) {
            let (weights, biases) =
                (offset..offset + inputs * outputs, offset + inputs * outputs..offset + (inputs + 1) * outputs);
            offset = biases.end;
            layers.push(DenseLayer { inputs, outputs, weights, biases });
            inputs = outputs;
        }
        Self { numeric_features, is_sparse: schema.is_sparse(), embeddings, layers, activation, parameter_count: offset }
    }

    /// Returns the number of inputs of the first layer.
    pub fn inputs(&self) -> usize {
        self.layers[0].inputs
    }

    /// Returns the number of outputs per row.
    pub fn outputs(&self) -> usize {
        self.layers[self.layers.len() - 1].outputs
    }

    /// Returns random initial parameters. Weights are uniform, with the variance of K. He et al. (2015) for layers
    /// followed by `relu` or `gelu`, and that of X. Glorot and Y. Bengio (2010) otherwise. Biases are 0.
    pub fn initial_parameters(&self, seed: u64) -> Vec<f32> {
        let mut out = vec![0.0; self.parameter_count];
        let fill_uniform = |out: &mut [f32], stream_index: u64, limit: f64| {
            let stream = RandomStream::new(seed, "first weights", stream_index, 0);
            (0..).zip(out).for_each(|(i, x)| *x = ((2.0 * stream.uniform(i) - 1.0) * limit) as f32);
        };
        for (stream_index, table) in (0..).zip(&self.embeddings) {
            // The expected squared norm of an embedding is 1, like that of a standardized numeric feature.
            let limit = (3.0 / table.dimensions as f64).sqrt();
            fill_uniform(&mut out[table.offset..table.offset + table.categories * table.dimensions], stream_index, limit);
        }
        let (first_layer_stream, output_layer) = (self.embeddings.len() as u64, self.layers.len() - 1);
        for (stream_index, layer) in self.layers.iter().enumerate() {
            // A uniform distribution with the limit √(6 / fan) has the variance 2 / fan.
            let fan = match self.activation {
                ActivationFunction::Relu | ActivationFunction::Gelu if stream_index < output_layer => layer.inputs,
                _ => layer.inputs + layer.outputs,
            };
            fill_uniform(
                &mut out[layer.weights.clone()],
                first_layer_stream + stream_index as u64,
                (6.0 / fan.max(1) as f64).sqrt(),
            );
        }
        out
    }
}

#[cfg(test)]
mod tests {
    use sheaf_learn_core::shard::EncodedFeature;

    use super::*;

    #[test]
    fn parameter_ranges_are_contiguous_and_initialized() {
        let numeric_feature =
            |name: &str| EncodedFeature { name: name.into(), kind: FeatureKind::Numeric { shift: 0.0, scale: 1.0 } };
        let names = (0..7).map(|i| i.to_string()).collect();
        let category = EncodedFeature { name: "c".into(), kind: FeatureKind::Categorical { names } };
        let schema = EncodedSchema { features: vec![numeric_feature("a"), category, numeric_feature("b")], classes: Vec::new() };
        let layout = NetworkLayout::new(&schema, &embedding_dimensions(&schema, None), &[5, 3], 2, ActivationFunction::Relu);
        assert_eq!((layout.numeric_features, layout.inputs(), layout.outputs()), (2, 2 + 4, 2));
        assert_eq!(layout.parameter_count, 7 * 4 + (6 + 1) * 5 + (5 + 1) * 3 + (3 + 1) * 2);
        let ranges = layout.layers.iter().flat_map(|layer| [layer.weights.clone(), layer.biases.clone()]);
        // The layers follow the 28 embedding parameters without gaps.
        assert_eq!(ranges.fold(28, |at, range| if range.start == at { range.end } else { 0 }), layout.parameter_count);
        let parameters = layout.initial_parameters(3);
        assert!(parameters[28..58].iter().all(|x| x.abs() <= 1.0 && *x != 0.0) && parameters[58..63] == [0.0; 5]);
        assert_ne!(parameters, layout.initial_parameters(4));
    }
}
