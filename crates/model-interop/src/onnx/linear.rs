//! ONNX export of linear models.
//!
//! The linear operators of `ai.onnx.ml` support only f32, so the models are written as f64 products and sums.

use sheaf_learn::model::{LinearModel, SoftmaxModel};
use sheaf_learn_core::scaling::feature_shifts_and_scales;
use sheaf_learn_core::shard::{EncodedSchema, FeatureKind};
use sheaf_learn_trees::loss::objective::LinkFunction;

use super::graph::{OnnxGraphBuilder, TensorName, int};
use super::proto::element::DOUBLE;
use super::{ExportError, OnnxExport, ScoreKind};

impl OnnxExport for LinearModel {
    fn score_type(&self) -> i32 {
        DOUBLE
    }

    fn add_score_nodes(
        &self,
        graph: &mut OnnxGraphBuilder,
        schema: &EncodedSchema,
        features: &TensorName,
    ) -> Result<TensorName, ExportError> {
        add_margins(graph, &[(self.intercept, &self.coefficients)], schema, features)
    }

    fn score_kind(&self) -> ScoreKind {
        ScoreKind::Linked(self.link_function())
    }
}

impl OnnxExport for sheaf_learn::model::one_vs_rest::OneVsRestModel {
    fn score_type(&self) -> i32 {
        DOUBLE
    }

    fn add_score_nodes(
        &self,
        graph: &mut OnnxGraphBuilder,
        schema: &EncodedSchema,
        features: &TensorName,
    ) -> Result<TensorName, ExportError> {
        let error = || ExportError("only linear one-vs-rest models are supported; use `sheaf predict` to score rows".into());
        self.to_linear_margins().ok_or_else(error)?.add_score_nodes(graph, schema, features)
    }

    fn score_kind(&self) -> ScoreKind {
        ScoreKind::Linked(LinkFunction::NormalizedLogistic(self.slope))
    }
}

impl OnnxExport for SoftmaxModel {
    fn score_type(&self) -> i32 {
        DOUBLE
    }

    fn add_score_nodes(
        &self,
        graph: &mut OnnxGraphBuilder,
        schema: &EncodedSchema,
        features: &TensorName,
    ) -> Result<TensorName, ExportError> {
        let functions =
            self.intercepts.iter().zip(&self.coefficients).map(|(intercept, coefficients)| (*intercept, &coefficients[..]));
        add_margins(graph, &functions.collect::<Vec<_>>(), schema, features)
    }

    fn score_kind(&self) -> ScoreKind {
        ScoreKind::Linked(LinkFunction::Softmax)
    }
}

/// Adds the nodes that compute one f64 margin per row and function. Each function is an intercept and its coefficients.
///
/// # Errors
/// Returns an error if a feature is sparse or there are no features.
fn add_margins(
    graph: &mut OnnxGraphBuilder,
    functions: &[(f64, &[f64])],
    schema: &EncodedSchema,
    features: &TensorName,
) -> Result<TensorName, ExportError> {
    let (shift, scale) = feature_shifts_and_scales(schema);
    let outputs = functions.len();
    // Fold each feature's scale into its coefficients. The weights are laid out by encoded feature index, and then by
    // function.
    let scaled_weights: Vec<f64> =
        scale.iter().enumerate().flat_map(|(j, s)| functions.iter().map(move |(_, c)| c[j] * s)).collect();
    // Each categorical column contributes one term, which is looked up in a table. The numeric columns share one term.
    let mut terms = Vec::new();
    let (mut numeric_columns, mut feature_offset) = (Vec::new(), 0);
    for (column, feature) in schema.features.iter().enumerate() {
        let width = feature.kind.width();
        match &feature.kind {
            FeatureKind::Numeric { .. } => numeric_columns.push((column, feature_offset)),
            FeatureKind::Categorical { names } => {
                let index = graph.category_index(features, DOUBLE, column, names.len());
                let mut table = scaled_weights[feature_offset * outputs..(feature_offset + width) * outputs].to_vec();
                // Append a row of zeros for missing values and invalid codes.
                table.resize(table.len() + outputs, 0.0);
                let shape = [width + 1, outputs];
                // With one output the table is one-dimensional, so that `Gather` already yields the shape `[rows, 1]`.
                let table = graph.float_constant(&format!("weights_{column}"), DOUBLE, &shape[..outputs.min(2)], &table);
                let name = format!("term_{column}");
                terms.push(match outputs {
                    1 => graph.node("Gather", &[&table, &index], vec![int("axis", 0)], &name),
                    _ => {
                        // The indices have shape `[rows, 1]`, so `Gather` adds an axis that has to be removed.
                        let gathered =
                            graph.node("Gather", &[&table, &index], vec![int("axis", 0)], &format!("weighed_{column}"));
                        let axis = graph.integer_constant(&format!("row_{column}"), &[1], vec![1]);
                        graph.node("Squeeze", &[&gathered, &axis], Vec::new(), &name)
                    }
                });
            }
            FeatureKind::Sparse { .. } | FeatureKind::BagOfWords { .. } => {
                return Err(ExportError::sparse_feature(&feature.name));
            }
        }
        feature_offset += width;
    }
    terms.extend(add_numeric_term(graph, &numeric_columns, &shift, (&scaled_weights, outputs), features));
    let mut terms = terms.into_iter();
    let Some(first_term) = terms.next() else {
        return Err(ExportError::no_features());
    };
    // Sum the intercepts and all terms.
    let intercepts: Vec<f64> = functions.iter().map(|(intercept, _)| *intercept).collect();
    let intercept = graph.float_constant("intercept", DOUBLE, &[outputs], &intercepts);
    let initial_sum = graph.node("Add", &[&first_term, &intercept], Vec::new(), "sum_0");
    Ok(terms
        .enumerate()
        .fold(initial_sum, |sum, (i, term)| graph.node("Add", &[&sum, &term], Vec::new(), &format!("sum_{}", i + 1))))
}

/// Adds the nodes for the sum of `weight * (x - shift)` over the numeric columns.
///
/// `numeric_columns` holds pairs of input column and encoded feature index.
fn add_numeric_term(
    graph: &mut OnnxGraphBuilder,
    numeric_columns: &[(usize, usize)],
    shift: &[f64],
    (weight, outputs): (&[f64], usize),
    features: &TensorName,
) -> Option<TensorName> {
    if numeric_columns.is_empty() {
        return None;
    }
    let shifts: Vec<f64> = numeric_columns.iter().map(|&(_, feature_index)| shift[feature_index]).collect();
    let weights: Vec<f64> = numeric_columns
        .iter()
        .flat_map(|&(_, feature_index)| &weight[feature_index * outputs..(feature_index + 1) * outputs])
        .copied()
        .collect();
    let column_indices = graph.integer_constant(
        "numeric",
        &[numeric_columns.len()],
        numeric_columns.iter().map(|&(column, _)| column as i64).collect(),
    );
    let raw = graph.node("Gather", &[features, &column_indices], vec![int("axis", 1)], "numbers");
    let shift = graph.float_constant("shift", DOUBLE, &[1, numeric_columns.len()], &shifts);
    let shifted = graph.node("Sub", &[&raw, &shift], Vec::new(), "shifted");
    let weight = graph.float_constant("weights", DOUBLE, &[numeric_columns.len(), outputs], &weights);
    Some(graph.node("MatMul", &[&shifted, &weight], Vec::new(), "product"))
}
