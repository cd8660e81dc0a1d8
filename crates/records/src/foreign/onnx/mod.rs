//! Imports ONNX models as skl2onnx and onnxmltools write them: tree ensembles and linear models, with their
//! preprocessing.
//!
//! The graph is interpreted symbolically, node by node, with feature columns or model scores in place of tensors. An
//! unsupported operator is rejected by name, so that no part of the graph is silently dropped.

mod attributes;
mod before;
mod linear;
mod trees;

use std::collections::HashMap;
use std::rc::Rc;

use prost::Message as _;
use sheaf_job::features::Type;
use sheaf_learn::model::{LinearModel, Model, SoftmaxModel, Task};
use sheaf_learn::trees::model::TreeModel;
use sheaf_learn::trees::objective::Link;
use sheaf_learn::trees::tree::Tree;

use super::budget::MemoryBudget;
use super::columns::Column;
use super::validation::check_feature_count;
use super::{Format, ImportError, Said, Trained};
use crate::onnx::proto::{ModelProto, NodeProto, Size, ValueInfoProto, element};
use attributes::{Attributes, Constant};

/// An ONNX file is a protobuf message whose first field is the IR version, a small integer.
pub const FILE: Format = Format { name: "`.onnx`", is: |bytes| matches!(bytes, [0x08, 1..=64, ..]), read };

/// The symbolic value of a tensor. Clones share their content.
#[derive(Clone)]
enum Value {
    /// A matrix of feature columns.
    Columns(Rc<[Column]>),
    /// The output of the model.
    Scores(Box<Scores>),
    /// An output that is derived from the scores and can be ignored, such as the predicted label.
    Beside,
    Constant(Rc<Constant>),
}

/// A model, with the transformations that have been applied to its scores so far.
#[derive(Clone)]
struct Scores {
    columns: Rc<[Column]>,
    part: Part,
    link: Link,
    /// The class labels, which are empty for a regression model.
    classes: Rc<[String]>,
}

#[derive(Clone)]
enum Part {
    Linear { intercepts: Vec<f64>, coefficients: Rc<[Vec<f64>]> },
    Trees { base: Vec<f64>, trees: Rc<[Tree]>, single: bool },
}

fn refused(node: &NodeProto, why: &str) -> ImportError {
    ImportError::new(
        format!("the ONNX operator `{}` {why}", node.op_type),
        "only tree ensembles and linear models can be imported, optionally after scalers, imputers and encoders; do other preprocessing in SQL and import only the model",
    )
}

/// Returns the error for a node that expects a different number of columns than the graph provides.
fn width_mismatch(expectation: String, columns: usize) -> ImportError {
    ImportError::new(
        format!("{expectation}, but the graph gives it {columns} columns"),
        "skl2onnx drops the indicator columns of `SimpleImputer(add_indicator=True)`; pass the pipeline to `sheaf.import_model` instead",
    )
}

fn read(bytes: &[u8], said: &Said) -> Result<Trained, ImportError> {
    let file = ModelProto::decode(bytes).map_err(ImportError::damaged)?;
    let graph = file.graph.ok_or_else(|| ImportError::damaged("it has no graph"))?;
    let mut values: HashMap<String, Value> = HashMap::new();
    for tensor in &graph.initializer {
        values.insert(tensor.name.clone(), Value::Constant(Rc::new(Constant::of(tensor)?)));
    }
    let inputs: Vec<&ValueInfoProto> = graph.input.iter().filter(|input| !values.contains_key(&input.name)).collect();
    let own = file.metadata_props.iter().find(|entry| entry.key == "sheaf.features").map(|entry| entry.value.as_str());
    let mut budget = MemoryBudget::for_file(bytes);
    let names = bind_inputs(&inputs, own, said, &mut values)?;
    for node in &graph.node {
        let found = step(node, &values, &mut budget)?;
        values.extend(node.output.iter().cloned().zip(found));
    }
    let last_scores = graph.output.iter().rev().find_map(|output| match values.get(&output.name) {
        Some(Value::Scores(scores)) => Some(scores.as_ref().clone()),
        _ => None,
    });
    let Some(scores) = last_scores else {
        return Err(ImportError::new("no output of the graph is the prediction of a tree ensemble or linear model", "export the graph with its final estimator"));
    };
    let library = [file.producer_name.as_str(), file.producer_version.as_str()].join(" ");
    scores.trained(format!("ONNX ({})", library.trim()), names)
}

/// Adds the inputs of the graph to `values`, and returns the names of their columns in order.
fn bind_inputs(
    inputs: &[&ValueInfoProto],
    own: Option<&str>,
    said: &Said,
    values: &mut HashMap<String, Value>,
) -> Result<Vec<String>, ImportError> {
    let tensor = |input: &ValueInfoProto| input.r#type.as_ref().and_then(|ty| ty.tensor_type.clone()).unwrap_or_default();
    let width = |input: &ValueInfoProto| match tensor(input).shape.and_then(|shape| shape.dim.get(1).cloned()).map(|dim| dim.size)
    {
        Some(Some(Size::Value(width))) if width > 0 => width as usize,
        // The width is dynamic, so use the number of columns that the user named.
        Some(_) if inputs.len() == 1 && !said.columns.is_empty() => said.columns.len(),
        _ => 1,
    };
    let widths: Vec<usize> = inputs.iter().map(|input| width(input)).collect();
    let own: Vec<String> = match own.and_then(|text| serde_json::from_str::<Vec<serde_json::Value>>(text).ok()) {
        Some(features) => features.iter().filter_map(|feature| feature["name"].as_str().map(str::to_owned)).collect(),
        None => Vec::new(),
    };
    let count = check_feature_count(widths.iter().fold(0, |sum: usize, width| sum.saturating_add(*width)))?;
    if said.columns.is_empty() && own.len() != count && widths.iter().any(|width| *width > 1) {
        return Err(ImportError::new(
            format!("the file has no names for its {count} columns"),
            "specify them with `--columns FIRST,SECOND,...` in the order used for training",
        ));
    }
    let default = match own.len() == count {
        true => own,
        false if said.columns.is_empty() => inputs.iter().map(|input| input.name.clone()).collect(),
        false => vec![String::new(); count],
    };
    let all_names = said.names(default)?;
    let mut names = all_names.iter().cloned();
    let columns = inputs.iter().zip(widths).map(|(input, width)| {
        let data_type = match tensor(input).elem_type {
            element::STRING => Type::Text,
            element::BOOL => Type::Bool,
            _ => Type::Float64,
        };
        let own = names.by_ref().take(width).map(|name| said.input_column(name, data_type)).collect();
        (input.name.clone(), Value::Columns(own))
    });
    values.extend(columns);
    Ok(all_names)
}

/// Evaluates a node symbolically and returns its outputs in order.
fn step(node: &NodeProto, values: &HashMap<String, Value>, budget: &mut MemoryBudget) -> Result<Vec<Value>, ImportError> {
    let inputs = node.input.iter().filter(|name| !name.is_empty()).map(|name| {
        let missing = || ImportError::damaged(format!("tensor `{name}` is used before it is defined"));
        let value = values.get(name).ok_or_else(missing)?;
        budget.reserve(1, value.estimate_use_bytes())?;
        Ok(value.clone())
    });
    let inputs = inputs.collect::<Result<Vec<Value>, ImportError>>()?;
    let attributes = Attributes(&node.attribute);
    match (node.op_type.as_str(), inputs.as_slice()) {
        ("Constant", []) => Ok(vec![Value::Constant(Rc::new(attributes.constant()?))]),
        ("LinearRegressor" | "LinearClassifier", [Value::Columns(columns)]) => linear::operator(node, &attributes, columns),
        ("MatMul" | "Gemm", [Value::Columns(columns), Value::Constant(weights), rest @ ..]) => {
            linear::product(node, &attributes, columns, weights, rest)
        }
        ("TreeEnsembleRegressor" | "TreeEnsembleClassifier", [Value::Columns(columns)]) => {
            trees::operator(node, &attributes, columns, budget)
        }
        (_, inputs) if inputs.iter().any(|value| matches!(value, Value::Scores(_) | Value::Beside)) => after(node, inputs),
        ("Cast" | "Identity" | "Reshape" | "Flatten" | "Squeeze" | "Unsqueeze", [value, ..]) => Ok(vec![value.clone()]),
        (_, inputs) => Ok(vec![before::step(node, &attributes, inputs, budget)?]),
    }
}

impl Value {
    /// Returns the bytes that any node may copy of this value. Nodes that copy columns account for them themselves.
    fn estimate_use_bytes(&self) -> usize {
        match self {
            Value::Scores(scores) => scores.outputs() * size_of::<f64>(),
            // A matrix product turns each number into a vector at most.
            Value::Constant(constant) => constant.numbers().len() * (size_of::<f64>() + size_of::<Vec<f64>>()),
            Value::Columns(_) | Value::Beside => 0,
        }
    }
}

/// Evaluates a node that post-processes the model's scores.
fn after(node: &NodeProto, inputs: &[Value]) -> Result<Vec<Value>, ImportError> {
    let scores = inputs.iter().find_map(|value| match value {
        Value::Scores(scores) => Some(scores.as_ref().clone()),
        _ => None,
    });
    let constant = inputs.iter().find_map(|value| match value {
        Value::Constant(constant) => Some(Rc::clone(constant)),
        _ => None,
    });
    let linked = |mut scores: Scores, link: Link| {
        if scores.link != Link::Identity {
            return Err(refused(node, "applies a second link function, which is not supported"));
        }
        scores.link = link;
        Ok(vec![Value::Scores(Box::new(scores))])
    };
    let same = |scores: Scores| Ok(vec![Value::Scores(Box::new(scores))]);
    match (node.op_type.as_str(), scores, constant) {
        ("Cast" | "Identity" | "Reshape" | "Flatten" | "Squeeze" | "Unsqueeze" | "ZipMap", Some(scores), _) => same(scores),
        // The concatenation of `1 - p` and `p` carries the same information as `p`.
        ("Concat", Some(scores), _) if inputs.iter().any(|value| matches!(value, Value::Beside)) => same(scores),
        ("Normalizer", Some(scores), _) if scores.link == Link::Softmax || scores.outputs() == 1 => same(scores),
        ("Sigmoid", Some(scores), _) if scores.outputs() == 1 => {
            let classes = ["0".to_owned(), "1".to_owned()];
            linked(
                Scores {
                    classes: if scores.classes.is_empty() { Rc::from(classes) } else { Rc::clone(&scores.classes) },
                    ..scores
                },
                Link::Logistic,
            )
        }
        ("Exp", Some(scores), _) => linked(scores, Link::Log),
        ("Softmax", Some(scores), _) if scores.outputs() > 1 => linked(scores, Link::Softmax),
        ("Add", Some(scores), Some(constant)) if scores.link == Link::Identity => same(scores.plus(constant.numbers())?),
        ("Sub", Some(scores), Some(_)) if scores.link != Link::Identity => Ok(vec![Value::Beside]),
        ("ArgMax", Some(_), _) => Ok(vec![Value::Beside]),
        (_, None, _) => Ok(vec![Value::Beside; node.output.len()]),
        _ => Err(refused(node, "is not supported after the model")),
    }
}

impl Scores {
    fn outputs(&self) -> usize {
        match &self.part {
            Part::Linear { intercepts, .. } => intercepts.len(),
            Part::Trees { base, .. } => base.len(),
        }
    }

    fn plus(mut self, numbers: &[f64]) -> Result<Self, ImportError> {
        let (Part::Linear { intercepts: own, .. } | Part::Trees { base: own, .. }) = &mut self.part;
        match numbers {
            [all] => own.iter_mut().for_each(|own| *own += all),
            each if each.len() == own.len() => own.iter_mut().zip(each).for_each(|(own, x)| *own += x),
            _ => return Err(ImportError::damaged("the number of added constants does not match the number of scores")),
        }
        Ok(self)
    }

    fn trained(self, library: String, inputs: Vec<String>) -> Result<Trained, ImportError> {
        let task = match (self.outputs(), self.classes.len()) {
            (1, 0) => Task::Regression,
            (1, _) => Task::Binary,
            _ if self.classes.is_empty() => {
                return Err(ImportError::new(
                    "multi-output regression is not supported",
                    "train and import one model per target",
                ));
            }
            _ => Task::Multiclass,
        };
        let model = match self.part {
            Part::Trees { base, trees, single } => {
                Model::Trees(TreeModel { task, link: self.link, base, trees: trees.to_vec(), single })
            }
            Part::Linear { intercepts, coefficients } => match (task, self.link, &coefficients[..]) {
                (Task::Regression, Link::Identity, [own]) | (Task::Binary, Link::Logistic, [own]) => {
                    Model::Linear(LinearModel { task, intercept: intercepts[0], coefficients: own.clone() })
                }
                (Task::Multiclass, Link::Softmax, _) => {
                    Model::Softmax(SoftmaxModel { intercepts, coefficients: coefficients.to_vec() })
                }
                (_, Link::Log, _) => {
                    let hint = "train a `generalized_linear` model in Sheaf, which supports a log link, or import a tree ensemble";
                    return Err(ImportError::new("linear models with a log link cannot be imported", hint));
                }
                _ => {
                    let hint = "import a classifier that outputs probabilities, such as `LogisticRegression`, or calibrate this one";
                    return Err(ImportError::new(
                        "the linear classifier does not output probabilities that sum to 1",
                        hint,
                    ));
                }
            },
        };
        Ok(Trained { library, inputs, columns: self.columns.to_vec(), model, classes: self.classes.to_vec(), notes: Vec::new() })
    }
}
