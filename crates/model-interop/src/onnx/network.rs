//! ONNX export of neural networks. As in Sheaf, inputs are standardized in f64 and the layers compute in f32.

use sheaf_learn::networks::{ActivationFunction, NetworkModel};
use sheaf_learn_core::shard::{EncodedSchema, FeatureKind};

use super::graph::{OnnxGraphBuilder, TensorName, int};
use super::proto::element::{DOUBLE, FLOAT};
use super::{ExportError, OnnxExport, ScoreKind};

impl OnnxExport for NetworkModel {
    fn score_type(&self) -> i32 {
        DOUBLE
    }

    fn add_score_nodes(
        &self,
        graph: &mut OnnxGraphBuilder,
        schema: &EncodedSchema,
        features: &TensorName,
    ) -> Result<TensorName, ExportError> {
        add_layers(graph, self, schema, features)
    }

    fn score_kind(&self) -> ScoreKind {
        ScoreKind::Linked(self.link())
    }
}

/// Adds the layers of the network and returns its f64 scores: one per row, or one per row and class.
///
/// # Errors
/// Returns an error if a feature is sparse or there are no features.
fn add_layers(
    graph: &mut OnnxGraphBuilder,
    model: &NetworkModel,
    schema: &EncodedSchema,
    features: &TensorName,
) -> Result<TensorName, ExportError> {
    let mut value = add_input_layer(graph, model, schema, features)?;
    let layout = model.layout(schema);
    let numbers =
        |range: &std::ops::Range<usize>| -> Vec<f64> { model.parameters[range.clone()].iter().map(|x| f64::from(*x)).collect() };
    for (layer_index, layer) in layout.layers.iter().enumerate() {
        let weights = graph.float_constant(
            &format!("weights_{layer_index}"),
            FLOAT,
            &[layer.inputs, layer.outputs],
            &numbers(&layer.weights),
        );
        let product = graph.node("MatMul", &[&value, &weights], Vec::new(), &format!("product_{layer_index}"));
        let biases = graph.float_constant(&format!("biases_{layer_index}"), FLOAT, &[layer.outputs], &numbers(&layer.biases));
        value = graph.node("Add", &[&product, &biases], Vec::new(), &format!("layer_{layer_index}"));
        if layer_index + 1 < layout.layers.len() {
            value = add_activation(graph, model.activation, &value, layer_index);
        }
    }
    // Undo the standardization of the target. `model.target` holds its center and its scale.
    let outputs_f64 = graph.node("Cast", &[&value], vec![int("to", i64::from(DOUBLE))], "outputs");
    let target_scale = graph.float_constant("target_size", DOUBLE, &[1], &model.target[1..]);
    let scaled = graph.node("Mul", &[&outputs_f64, &target_scale], Vec::new(), "rescaled_outputs");
    let target_center = graph.float_constant("target_centre", DOUBLE, &[1], &model.target[..1]);
    Ok(graph.node("Add", &[&scaled, &target_center], Vec::new(), "scores"))
}

/// Adds the input of the first layer: the standardized numeric features, followed by the embedding of each categorical
/// feature.
fn add_input_layer(
    graph: &mut OnnxGraphBuilder,
    model: &NetworkModel,
    schema: &EncodedSchema,
    features: &TensorName,
) -> Result<TensorName, ExportError> {
    let (mut numeric_columns, mut input_blocks) = (Vec::new(), Vec::new());
    let layout = model.layout(schema);
    let mut embedding_tables = layout.embeddings.iter();
    for (column, feature) in schema.features.iter().enumerate() {
        match &feature.kind {
            FeatureKind::Numeric { .. } => numeric_columns.push(column as i64),
            FeatureKind::Categorical { names } => {
                let Some(table) = embedding_tables.next() else { continue };
                let index = graph.category_index(features, DOUBLE, column, names.len());
                let embeddings = &model.parameters[table.offset..table.offset + table.categories * table.dimensions];
                // Append a zero vector as the embedding of a missing category.
                let mut embeddings: Vec<f64> = embeddings.iter().map(|x| f64::from(*x)).collect();
                embeddings.resize(embeddings.len() + table.dimensions, 0.0);
                let embeddings = graph.float_constant(
                    &format!("embeddings_{column}"),
                    FLOAT,
                    &[table.categories + 1, table.dimensions],
                    &embeddings,
                );
                let gathered = graph.node("Gather", &[&embeddings, &index], vec![int("axis", 0)], &format!("embedded_{column}"));
                let axis = graph.integer_constant(&format!("row_{column}"), &[1], vec![1]);
                input_blocks.push(graph.node("Squeeze", &[&gathered, &axis], Vec::new(), &format!("category_{column}")));
            }
            FeatureKind::Sparse { .. } | FeatureKind::BagOfWords { .. } => {
                return Err(ExportError::sparse_feature(&feature.name));
            }
        }
    }
    if !numeric_columns.is_empty() {
        let width = numeric_columns.len();
        let column_indices = graph.integer_constant("numeric", &[width], numeric_columns);
        let raw = graph.node("Gather", &[features, &column_indices], vec![int("axis", 1)], "numbers");
        let center = graph.float_constant("centre", DOUBLE, &[1, width], &model.scales.center);
        let centered = graph.node("Sub", &[&raw, &center], Vec::new(), "centered_inputs");
        let factor = graph.float_constant("factor", DOUBLE, &[1, width], &model.scales.factor);
        let scaled = graph.node("Mul", &[&centered, &factor], Vec::new(), "scaled");
        input_blocks.insert(0, graph.node("Cast", &[&scaled], vec![int("to", i64::from(FLOAT))], "standardised"));
    }
    match input_blocks.as_slice() {
        [] => Err(ExportError::no_features()),
        [only_block] => Ok(only_block.clone()),
        blocks => Ok(graph.node("Concat", &blocks.iter().collect::<Vec<_>>(), vec![int("axis", 1)], "inputs")),
    }
}

fn add_activation(graph: &mut OnnxGraphBuilder, activation: ActivationFunction, value: &TensorName, layer: usize) -> TensorName {
    let name = format!("hidden_{layer}");
    match activation {
        ActivationFunction::Relu => graph.node("Relu", &[value], Vec::new(), &name),
        ActivationFunction::Tanh => graph.node("Tanh", &[value], Vec::new(), &name),
        // The tanh approximation of GELU: `0.5 * x * (1 + tanh(sqrt(2 / pi) * (x + 0.044715 * x^3)))`.
        ActivationFunction::Gelu => {
            let number = |graph: &mut OnnxGraphBuilder, label: &str, x: f64| {
                graph.float_constant(&format!("{label}_{layer}"), FLOAT, &[1], &[x])
            };
            let binary_node = |graph: &mut OnnxGraphBuilder, op: &str, a: &TensorName, b: &TensorName, label: &str| {
                graph.node(op, &[a, b], Vec::new(), &format!("{label}_{layer}"))
            };
            let (half, one) = (number(graph, "half", 0.5), number(graph, "unit", 1.0));
            let [sqrt_2_over_pi, cubic_coefficient] = ActivationFunction::GELU;
            let (sqrt_2_over_pi, cubic_coefficient) =
                (number(graph, "root", sqrt_2_over_pi), number(graph, "cube", cubic_coefficient));
            let square = binary_node(graph, "Mul", value, value, "square");
            let cubed = binary_node(graph, "Mul", &square, value, "cubed");
            let cubed = binary_node(graph, "Mul", &cubed, &cubic_coefficient, "cubed_share");
            let inner = binary_node(graph, "Add", value, &cubed, "inner");
            let inner = binary_node(graph, "Mul", &inner, &sqrt_2_over_pi, "inner_root");
            let tanh = graph.node("Tanh", &[&inner], Vec::new(), &format!("curve_{layer}"));
            let one_plus_tanh = binary_node(graph, "Add", &tanh, &one, "above");
            let halved = binary_node(graph, "Mul", value, &half, "halved");
            graph.node("Mul", &[&halved, &one_plus_tanh], Vec::new(), &name)
        }
    }
}
