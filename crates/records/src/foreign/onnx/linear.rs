//! Imports linear models from the ONNX operators `LinearRegressor`, `LinearClassifier`, `MatMul` and `Gemm`.

use std::rc::Rc;

use sheaf_learn::trees::objective::Link;

use crate::foreign::ImportError;
use crate::foreign::columns::Column;
use crate::foreign::validation::check_output_count;
use crate::onnx::proto::NodeProto;

use super::attributes::{Attributes, Constant};
use super::{Part, Scores, Value, refused, width_mismatch};

/// Reads a `LinearRegressor` or `LinearClassifier` node, which has one row of coefficients per output or class.
pub fn operator(node: &NodeProto, attributes: &Attributes<'_>, columns: &Rc<[Column]>) -> Result<Vec<Value>, ImportError> {
    let (all, mut intercepts) = (attributes.numbers("coefficients")?.0, attributes.numbers("intercepts")?.0);
    let classes = attributes.classes("classlabels_strings", "classlabels_ints");
    let mut coefficients: Vec<Vec<f64>> = all.chunks(columns.len().max(1)).map(<[f64]>::to_vec).collect();
    intercepts.resize(coefficients.len(), 0.0);
    if all.is_empty() || !all.len().is_multiple_of(columns.len()) {
        return Err(width_mismatch(format!("the model has {} coefficients", all.len()), columns.len()));
    }
    check_output_count(coefficients.len())?;
    let mut link = match attributes.text("post_transform").as_str() {
        "" | "NONE" => Link::Identity,
        "LOGISTIC" => Link::Logistic,
        "SOFTMAX" => Link::Softmax,
        _ => return Err(refused(node, "has an unsupported `post_transform`")),
    };
    if classes.len() == 2 {
        // A binary classifier has one linear function per class. A softmax over two scores equals the sigmoid of their
        // difference. Otherwise only the positive class's function is needed.
        if let (Link::Softmax, [other, own]) = (link, coefficients.as_slice()) {
            coefficients = vec![own.iter().zip(other).map(|(own, other)| own - other).collect()];
            intercepts = vec![intercepts[1] - intercepts[0]];
            link = Link::Logistic;
        }
        coefficients.drain(..coefficients.len() - 1);
        intercepts.drain(..intercepts.len() - 1);
    }
    let part = Part::Linear { intercepts, coefficients: coefficients.into() };
    let scores = Scores { columns: Rc::clone(columns), part, link, classes: classes.into() };
    Ok(match node.op_type.as_str() {
        "LinearClassifier" => vec![Value::Beside, Value::Scores(Box::new(scores))],
        _ => vec![Value::Scores(Box::new(scores))],
    })
}

/// Reads a `MatMul` or `Gemm` node. Each column of the weight matrix is one linear function.
pub fn product(
    node: &NodeProto,
    attributes: &Attributes<'_>,
    columns: &Rc<[Column]>,
    weights: &Constant,
    rest: &[Value],
) -> Result<Vec<Value>, ImportError> {
    let Constant::Numbers(weights, shape, _) = weights else { return Err(refused(node, "has a string tensor as its weights")) };
    let is_turned = attributes.int("transB", 0) != 0;
    let outputs = weights.len() / columns.len().max(1);
    if weights.len() != outputs * columns.len()
        || outputs == 0
        || shape.len() > 2
        || attributes.int("transA", 0) != 0
        || ["alpha", "beta"].iter().any(|factor| attributes.float(factor).is_some_and(|factor| factor != 1.0))
    {
        return Err(refused(node, "is not a plain product of the input columns and a weight matrix"));
    }
    check_output_count(outputs)?;
    let at = |j: usize, output: usize| if is_turned { output * columns.len() + j } else { j * outputs + output };
    let coefficients = (0..outputs).map(|output| (0..columns.len()).map(|j| weights[at(j, output)]).collect()).collect();
    let part = Part::Linear { intercepts: vec![0.0; outputs], coefficients };
    let scores = Scores { columns: Rc::clone(columns), part, link: Link::Identity, classes: Rc::from([]) };
    let scores = match rest {
        [Value::Constant(intercepts)] => scores.plus(intercepts.numbers())?,
        [] => scores,
        _ => return Err(refused(node, "adds something other than constant intercepts")),
    };
    Ok(vec![Value::Scores(Box::new(scores))])
}
