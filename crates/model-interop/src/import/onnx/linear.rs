//! Imports linear models from the ONNX operators `LinearRegressor`, `LinearClassifier`, `MatMul` and `Gemm`.

use std::rc::Rc;

use sheaf_learn_trees::loss::objective::LinkFunction;

use super::attributes::{ConstantTensor, NodeAttributes};
use super::{ModelParameters, SymbolicScores, SymbolicValue, unsupported_operator, width_mismatch};
use crate::import::ImportError;
use crate::import::features::ImportedFeature;
use crate::import::validation::check_output_count;
use crate::onnx::proto::NodeProto;

/// Reads a `LinearRegressor` or `LinearClassifier` node, which has one row of coefficients per output or class.
pub fn read_linear_operator(
    node: &NodeProto,
    attributes: &NodeAttributes<'_>,
    columns: &Rc<[ImportedFeature]>,
) -> Result<Vec<SymbolicValue>, ImportError> {
    let (flat_coefficients, mut intercepts) = (attributes.numbers("coefficients")?.0, attributes.numbers("intercepts")?.0);
    let classes = attributes.labels("classlabels_strings", "classlabels_ints");
    let mut coefficients: Vec<Vec<f64>> = flat_coefficients.chunks(columns.len().max(1)).map(<[f64]>::to_vec).collect();
    intercepts.resize(coefficients.len(), 0.0);
    if flat_coefficients.is_empty() || !flat_coefficients.len().is_multiple_of(columns.len()) {
        return Err(width_mismatch(format!("the model has {} coefficients", flat_coefficients.len()), columns.len()));
    }
    check_output_count(coefficients.len())?;
    let mut link = match attributes.string("post_transform").as_str() {
        "" | "NONE" => LinkFunction::Identity,
        "LOGISTIC" => LinkFunction::Logistic,
        "SOFTMAX" => LinkFunction::Softmax,
        _ => return Err(unsupported_operator(node, "has an unsupported `post_transform`")),
    };
    if classes.len() == 2 {
        // A binary classifier has one linear function per class. A softmax over two scores equals the sigmoid of their
        // difference. Otherwise only the positive class's function is needed.
        if let (LinkFunction::Softmax, [negative, positive]) = (link, coefficients.as_slice()) {
            coefficients = vec![positive.iter().zip(negative).map(|(positive, negative)| positive - negative).collect()];
            intercepts = vec![intercepts[1] - intercepts[0]];
            link = LinkFunction::Logistic;
        }
        coefficients.drain(..coefficients.len() - 1);
        intercepts.drain(..intercepts.len() - 1);
    }
    let parameters = ModelParameters::Linear { intercepts, coefficients: coefficients.into() };
    let scores = SymbolicScores { columns: Rc::clone(columns), parameters, link, classes: classes.into() };
    // A classifier's first output is the predicted label.
    Ok(match node.op_type.as_str() {
        "LinearClassifier" => vec![SymbolicValue::Auxiliary, SymbolicValue::Scores(Box::new(scores))],
        _ => vec![SymbolicValue::Scores(Box::new(scores))],
    })
}

/// Reads a `MatMul` or `Gemm` node. Each column of the weight matrix is one linear function.
pub fn read_matrix_product(
    node: &NodeProto,
    attributes: &NodeAttributes<'_>,
    columns: &Rc<[ImportedFeature]>,
    weights: &ConstantTensor,
    bias_inputs: &[SymbolicValue],
) -> Result<Vec<SymbolicValue>, ImportError> {
    let ConstantTensor::Numbers(weights, shape, _) = weights else {
        return Err(unsupported_operator(node, "has a string tensor as its weights"));
    };
    let is_transposed = attributes.int("transB", 0) != 0;
    let outputs = weights.len() / columns.len().max(1);
    // Accept only a matrix with one weight per column and output, an untransposed input, and no `Gemm` scaling factors.
    if weights.len() != outputs * columns.len()
        || outputs == 0
        || shape.len() > 2
        || attributes.int("transA", 0) != 0
        || ["alpha", "beta"].iter().any(|factor| attributes.float(factor).is_some_and(|factor| factor != 1.0))
    {
        return Err(unsupported_operator(node, "is not a plain product of the input columns and a weight matrix"));
    }
    check_output_count(outputs)?;
    let weight_index =
        |column: usize, output: usize| if is_transposed { output * columns.len() + column } else { column * outputs + output };
    let coefficients =
        (0..outputs).map(|output| (0..columns.len()).map(|column| weights[weight_index(column, output)]).collect()).collect();
    let parameters = ModelParameters::Linear { intercepts: vec![0.0; outputs], coefficients };
    let scores = SymbolicScores { columns: Rc::clone(columns), parameters, link: LinkFunction::Identity, classes: Rc::from([]) };
    let scores = match bias_inputs {
        [SymbolicValue::Constant(intercepts)] => scores.add_offsets(intercepts.numbers())?,
        [] => scores,
        _ => return Err(unsupported_operator(node, "adds something other than constant intercepts")),
    };
    Ok(vec![SymbolicValue::Scores(Box::new(scores))])
}
