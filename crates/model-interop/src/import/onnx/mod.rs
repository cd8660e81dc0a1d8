//! Imports ONNX models as skl2onnx and onnxmltools write them: tree ensembles and linear models, with their
//! preprocessing.
//!
//! The graph is interpreted symbolically, node by node, with feature columns or model scores in place of tensors. An
//! unsupported operator is rejected by name, so that no part of the graph is silently dropped.

mod attributes;
mod linear;
mod preprocessing;
mod trees;

use std::collections::HashMap;
use std::rc::Rc;

use prost::Message as _;
use sheaf_learn::model::{LinearModel, Model, SoftmaxModel};
use sheaf_learn_trees::loss::objective::LinkFunction;
use sheaf_learn_trees::model::TreeModel;
use sheaf_learn_trees::model::tree::DecisionTree;
use sheaf_model_spec::task::PredictionTask;
use sheaf_table_spec::feature_type::FeatureType;

use super::features::ImportedFeature;
use super::memory_budget::MemoryBudget;
use super::validation::check_feature_count;
use super::{ImportError, ImportOptions, ModelFormat, ParsedModel};
use crate::onnx::proto::{DimensionSize, ModelProto, NodeProto, ValueInfoProto, element};
use attributes::{ConstantTensor, NodeAttributes};

/// An ONNX file is a protobuf message whose first field is the IR version, a small integer.
pub const FILE: ModelFormat = ModelFormat { name: "`.onnx`", detect: |bytes| matches!(bytes, [0x08, 1..=64, ..]), read };

/// The symbolic value of a tensor. Clones share their content.
#[derive(Clone)]
enum SymbolicValue {
    /// A matrix of feature columns.
    Columns(Rc<[ImportedFeature]>),
    /// The output of the model.
    Scores(Box<SymbolicScores>),
    /// An output that is derived from the scores and can be ignored, such as the predicted label.
    Auxiliary,
    /// A tensor whose values are stored in the file.
    Constant(Rc<ConstantTensor>),
}

/// A model, with the transformations that have been applied to its scores so far.
#[derive(Clone)]
struct SymbolicScores {
    columns: Rc<[ImportedFeature]>,
    /// The coefficients or trees that compute the raw scores.
    parameters: ModelParameters,
    link: LinkFunction,
    /// The class labels, which are empty for a regression model.
    classes: Rc<[String]>,
}

/// The learned parameters of the model in the graph.
#[derive(Clone)]
enum ModelParameters {
    /// A linear model, with one intercept and one row of coefficients per output.
    Linear { intercepts: Vec<f64>, coefficients: Rc<[Vec<f64>]> },
    /// A tree ensemble with its base scores. `single_precision` is set if it compares f32 values.
    Trees { base: Vec<f64>, trees: Rc<[DecisionTree]>, single_precision: bool },
}

/// Returns the error for a node that cannot be imported. `reason` continues the sentence after the operator's name.
fn unsupported_operator(node: &NodeProto, reason: &str) -> ImportError {
    ImportError::new(
        format!("the ONNX operator `{}` {reason}", node.op_type),
        "only tree ensembles and linear models can be imported, optionally after scalers, imputers and encoders; do other \
         preprocessing in SQL and import only the model",
    )
}

/// Returns the error for a node that expects a different number of columns than the graph provides.
fn width_mismatch(expectation: String, columns: usize) -> ImportError {
    ImportError::new(
        format!("{expectation}, but the graph gives it {columns} columns"),
        "skl2onnx drops the indicator columns of `SimpleImputer(add_indicator=True)`; pass the pipeline to \
         `sheaf.import_model` instead",
    )
}

/// Parses an ONNX model by evaluating its graph symbolically.
fn read(bytes: &[u8], options: &ImportOptions) -> Result<ParsedModel, ImportError> {
    let file = ModelProto::decode(bytes).map_err(ImportError::corrupt)?;
    let graph = file.graph.ok_or_else(|| ImportError::corrupt("the model has no graph"))?;
    let mut values: HashMap<String, SymbolicValue> = HashMap::new();
    for tensor in &graph.initializer {
        values.insert(tensor.name.clone(), SymbolicValue::Constant(Rc::new(ConstantTensor::from_proto(tensor)?)));
    }
    let inputs: Vec<&ValueInfoProto> = graph.input.iter().filter(|input| !values.contains_key(&input.name)).collect();
    let features_metadata =
        file.metadata_props.iter().find(|entry| entry.key == "sheaf.features").map(|entry| entry.value.as_str());
    let mut budget = MemoryBudget::for_file(bytes);
    let names = bind_inputs(&inputs, features_metadata, options, &mut values)?;
    for node in &graph.node {
        let outputs = evaluate_node(node, &values, &mut budget)?;
        values.extend(node.output.iter().cloned().zip(outputs));
    }
    // Use the last output that holds scores. Other outputs, such as the label, are derived from them.
    let last_scores = graph.output.iter().rev().find_map(|output| match values.get(&output.name) {
        Some(SymbolicValue::Scores(scores)) => Some(scores.as_ref().clone()),
        _ => None,
    });
    let Some(scores) = last_scores else {
        return Err(ImportError::new(
            "no output of the graph is the prediction of a tree ensemble or linear model",
            "export the graph with its final estimator",
        ));
    };
    let library = [file.producer_name.as_str(), file.producer_version.as_str()].join(" ");
    scores.into_parsed_model(format!("ONNX ({})", library.trim()), names)
}

/// Adds the inputs of the graph to `values`, and returns the names of their columns in order.
fn bind_inputs(
    inputs: &[&ValueInfoProto],
    feature_metadata: Option<&str>,
    options: &ImportOptions,
    values: &mut HashMap<String, SymbolicValue>,
) -> Result<Vec<String>, ImportError> {
    let tensor_type = |input: &ValueInfoProto| input.r#type.as_ref().and_then(|ty| ty.tensor_type.clone()).unwrap_or_default();
    // An input has the shape `[rows, width]`.
    let width =
        |input: &ValueInfoProto| match tensor_type(input).shape.and_then(|shape| shape.dim.get(1).cloned()).map(|dim| dim.size) {
            Some(Some(DimensionSize::Value(width))) if width > 0 => width as usize,
            // The width is dynamic, so use the number of columns that the user named.
            Some(_) if inputs.len() == 1 && !options.columns.is_empty() => options.columns.len(),
            _ => 1,
        };
    let widths: Vec<usize> = inputs.iter().map(|input| width(input)).collect();
    let feature_metadata: Vec<String> =
        match feature_metadata.and_then(|text| serde_json::from_str::<Vec<serde_json::Value>>(text).ok()) {
            Some(features) => features.iter().filter_map(|feature| feature["name"].as_str().map(str::to_owned)).collect(),
            None => Vec::new(),
        };
    let column_count = check_feature_count(widths.iter().fold(0, |sum: usize, width| sum.saturating_add(*width)))?;
    if options.columns.is_empty() && feature_metadata.len() != column_count && widths.iter().any(|width| *width > 1) {
        return Err(ImportError::new(
            format!("the file has no names for its {column_count} columns"),
            "specify them with `--columns FIRST,SECOND,...` in the order used for training",
        ));
    }
    // Prefer the names in Sheaf's metadata, then the input names. Empty names only let the user's list be checked for
    // length.
    let default_names = match feature_metadata.len() == column_count {
        true => feature_metadata,
        false if options.columns.is_empty() => inputs.iter().map(|input| input.name.clone()).collect(),
        false => vec![String::new(); column_count],
    };
    let all_names = options.feature_names(default_names)?;
    let mut names = all_names.iter().cloned();
    let columns = inputs.iter().zip(widths).map(|(input, width)| {
        let data_type = match tensor_type(input).elem_type {
            element::STRING => FeatureType::Text,
            element::BOOL => FeatureType::Bool,
            _ => FeatureType::Float64,
        };
        let features = names.by_ref().take(width).map(|name| options.input_column(name, data_type)).collect();
        (input.name.clone(), SymbolicValue::Columns(features))
    });
    values.extend(columns);
    Ok(all_names)
}

/// Evaluates a node symbolically and returns its outputs in order.
fn evaluate_node(
    node: &NodeProto,
    values: &HashMap<String, SymbolicValue>,
    budget: &mut MemoryBudget,
) -> Result<Vec<SymbolicValue>, ImportError> {
    let inputs = node.input.iter().filter(|name| !name.is_empty()).map(|name| {
        let undefined_error = || ImportError::corrupt(format!("tensor `{name}` is used before it is defined"));
        let value = values.get(name).ok_or_else(undefined_error)?;
        budget.reserve(1, value.estimate_bytes_per_use())?;
        Ok(value.clone())
    });
    let inputs = inputs.collect::<Result<Vec<SymbolicValue>, ImportError>>()?;
    let attributes = NodeAttributes(&node.attribute);
    match (node.op_type.as_str(), inputs.as_slice()) {
        ("Constant", []) => Ok(vec![SymbolicValue::Constant(Rc::new(attributes.constant()?))]),
        ("LinearRegressor" | "LinearClassifier", [SymbolicValue::Columns(columns)]) => {
            linear::read_linear_operator(node, &attributes, columns)
        }
        ("MatMul" | "Gemm", [SymbolicValue::Columns(columns), SymbolicValue::Constant(weights), rest @ ..]) => {
            linear::read_matrix_product(node, &attributes, columns, weights, rest)
        }
        ("TreeEnsembleRegressor" | "TreeEnsembleClassifier", [SymbolicValue::Columns(columns)]) => {
            trees::read_tree_ensemble(node, &attributes, columns, budget)
        }
        (_, inputs) if inputs.iter().any(|value| matches!(value, SymbolicValue::Scores(_) | SymbolicValue::Auxiliary)) => {
            postprocess_scores(node, inputs)
        }
        // Casts and reshapes are treated as leaving the columns unchanged.
        ("Cast" | "Identity" | "Reshape" | "Flatten" | "Squeeze" | "Unsqueeze", [value, ..]) => Ok(vec![value.clone()]),
        (_, inputs) => Ok(vec![preprocessing::apply_preprocessing(node, &attributes, inputs, budget)?]),
    }
}

impl SymbolicValue {
    /// Returns an upper bound on the bytes that a node allocates when it uses this value. Nodes that copy columns
    /// account for that separately.
    fn estimate_bytes_per_use(&self) -> usize {
        match self {
            SymbolicValue::Scores(scores) => scores.outputs() * size_of::<f64>(),
            // In the worst case, a matrix product creates one vector for each number.
            SymbolicValue::Constant(constant) => constant.numbers().len() * (size_of::<f64>() + size_of::<Vec<f64>>()),
            SymbolicValue::Columns(_) | SymbolicValue::Auxiliary => 0,
        }
    }
}

/// Evaluates a node that post-processes the model's scores.
fn postprocess_scores(node: &NodeProto, inputs: &[SymbolicValue]) -> Result<Vec<SymbolicValue>, ImportError> {
    let scores = inputs.iter().find_map(|value| match value {
        SymbolicValue::Scores(scores) => Some(scores.as_ref().clone()),
        _ => None,
    });
    let constant = inputs.iter().find_map(|value| match value {
        SymbolicValue::Constant(constant) => Some(Rc::clone(constant)),
        _ => None,
    });
    let with_link = |mut scores: SymbolicScores, link: LinkFunction| {
        if scores.link != LinkFunction::Identity {
            return Err(unsupported_operator(node, "applies a second link function, which is not supported"));
        }
        scores.link = link;
        Ok(vec![SymbolicValue::Scores(Box::new(scores))])
    };
    let pass_through = |scores: SymbolicScores| Ok(vec![SymbolicValue::Scores(Box::new(scores))]);
    match (node.op_type.as_str(), scores, constant) {
        ("Cast" | "Identity" | "Reshape" | "Flatten" | "Squeeze" | "Unsqueeze" | "ZipMap", Some(scores), _) => {
            pass_through(scores)
        }
        // The concatenation of `1 - p` and `p` carries the same information as `p`.
        ("Concat", Some(scores), _) if inputs.iter().any(|value| matches!(value, SymbolicValue::Auxiliary)) => {
            pass_through(scores)
        }
        // Probabilities that already sum to 1 are not changed by normalization.
        ("Normalizer", Some(scores), _) if scores.link == LinkFunction::Softmax || scores.outputs() == 1 => pass_through(scores),
        ("Sigmoid", Some(scores), _) if scores.outputs() == 1 => {
            let classes = ["0".to_owned(), "1".to_owned()];
            with_link(
                SymbolicScores {
                    classes: if scores.classes.is_empty() { Rc::from(classes) } else { Rc::clone(&scores.classes) },
                    ..scores
                },
                LinkFunction::Logistic,
            )
        }
        ("Exp", Some(scores), _) => with_link(scores, LinkFunction::Log),
        ("Softmax", Some(scores), _) if scores.outputs() > 1 => with_link(scores, LinkFunction::Softmax),
        ("Add", Some(scores), Some(constant)) if scores.link == LinkFunction::Identity => {
            pass_through(scores.add_offsets(constant.numbers())?)
        }
        // This is `1 - p`, the probability of the negative class.
        ("Sub", Some(scores), Some(_)) if scores.link != LinkFunction::Identity => Ok(vec![SymbolicValue::Auxiliary]),
        ("ArgMax", Some(_), _) => Ok(vec![SymbolicValue::Auxiliary]),
        // A node that reads no scores, only auxiliary outputs, has auxiliary outputs too.
        (_, None, _) => Ok(vec![SymbolicValue::Auxiliary; node.output.len()]),
        _ => Err(unsupported_operator(node, "is not supported after the model")),
    }
}

impl SymbolicScores {
    /// Returns the number of scores per row.
    fn outputs(&self) -> usize {
        match &self.parameters {
            ModelParameters::Linear { intercepts, .. } => intercepts.len(),
            ModelParameters::Trees { base, .. } => base.len(),
        }
    }

    /// Adds a constant to all scores, or one constant to each.
    fn add_offsets(mut self, numbers: &[f64]) -> Result<Self, ImportError> {
        let (ModelParameters::Linear { intercepts: bias, .. } | ModelParameters::Trees { base: bias, .. }) = &mut self.parameters;
        match numbers {
            [offset] => bias.iter_mut().for_each(|bias| *bias += offset),
            offsets if offsets.len() == bias.len() => bias.iter_mut().zip(offsets).for_each(|(bias, x)| *bias += x),
            _ => return Err(ImportError::corrupt("the number of added constants does not match the number of scores")),
        }
        Ok(self)
    }

    /// Converts the scores into a Sheaf model. The task is inferred from the numbers of outputs and classes.
    fn into_parsed_model(self, library: String, inputs: Vec<String>) -> Result<ParsedModel, ImportError> {
        let task = match (self.outputs(), self.classes.len()) {
            (1, 0) => PredictionTask::Regression,
            (1, _) => PredictionTask::Binary,
            _ if self.classes.is_empty() => {
                return Err(ImportError::new(
                    "multi-output regression is not supported",
                    "train and import one model per target",
                ));
            }
            _ => PredictionTask::Multiclass,
        };
        let model = match self.parameters {
            ModelParameters::Trees { base, trees, single_precision: single } => Model::Trees(TreeModel {
                task,
                link: self.link,
                base,
                trees: trees.to_vec(),
                single_precision: single,
                encodings: Vec::new(),
                is_packed: false,
            }),
            ModelParameters::Linear { intercepts, coefficients } => match (task, self.link, &coefficients[..]) {
                (PredictionTask::Regression, LinkFunction::Identity, [weights])
                | (PredictionTask::Binary, LinkFunction::Logistic, [weights]) => {
                    Model::Linear(LinearModel { link: None, task, intercept: intercepts[0], coefficients: weights.clone() })
                }
                (PredictionTask::Multiclass, LinkFunction::Softmax, _) => {
                    Model::Softmax(SoftmaxModel { intercepts, coefficients: coefficients.to_vec() })
                }
                (_, LinkFunction::Log, _) => {
                    let hint =
                        "train a `generalized_linear` model in Sheaf, which supports a log link, or import a tree ensemble";
                    return Err(ImportError::new("linear models with a log link cannot be imported", hint));
                }
                _ => {
                    let hint =
                        "import a classifier that outputs probabilities, such as `LogisticRegression`, or calibrate this one";
                    return Err(ImportError::new("the linear classifier does not output probabilities that sum to 1", hint));
                }
            },
        };
        Ok(ParsedModel {
            library,
            inputs,
            features: self.columns.to_vec(),
            model,
            classes: self.classes.to_vec(),
            warnings: Vec::new(),
        })
    }
}
