//! Models in ONNX form, as skl2onnx and onnxmltools write them: trees and linear models, with what a pipeline does to its columns
//! first. The graph is followed node by node, with columns or scores in place of tensors. A node that has no meaning here is
//! refused by its name, so that nothing is left out in silence.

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

/// A message of protobuf that begins with a small number, the version of the format.
pub const FILE: Format = Format { name: "`.onnx`", is: |bytes| matches!(bytes, [0x08, 1..=64, ..]), read };

/// What stands for a tensor. Copies share their content.
#[derive(Clone)]
enum Value {
    /// Features side by side.
    Columns(Rc<[Column]>),
    /// What the model says of a row.
    Scores(Box<Scores>),
    /// The likeliest class, or what is said beside the scores.
    Beside,
    Constant(Rc<Constant>),
}

/// A model with what was done to its scores so far.
#[derive(Clone)]
struct Scores {
    columns: Rc<[Column]>,
    part: Part,
    link: Link,
    /// Names of the classes, if there are any.
    classes: Rc<[String]>,
}

#[derive(Clone)]
enum Part {
    Linear { intercepts: Vec<f64>, coefficients: Rc<[Vec<f64>]> },
    Trees { base: Vec<f64>, trees: Rc<[Tree]>, single: bool },
}

fn refused(node: &NodeProto, why: &str) -> ImportError {
    ImportError::new(
        format!("the operation `{}` {why}", node.op_type),
        "trees and linear models can be imported, behind scalers, imputers and encoders; prepare rows by SQL, and import the model alone",
    )
}

/// Returns the error for a node that expects another number of columns than the graph gives it.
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
        return Err(ImportError::new("the file gives no predictions of trees or of a linear model", "import the model itself"));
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
        // Any number of columns: as many as are named.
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
            format!("the file names none of its {count} columns"),
            "name them by `--columns FIRST,SECOND…` in the order in which the model was trained on them",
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

/// What a node gives, output after output.
fn step(node: &NodeProto, values: &HashMap<String, Value>, budget: &mut MemoryBudget) -> Result<Vec<Value>, ImportError> {
    let inputs = node.input.iter().filter(|name| !name.is_empty()).map(|name| {
        let missing = || ImportError::damaged(format!("`{name}` is read before it is there"));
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

/// What is done to scores.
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
            return Err(refused(node, "is applied to predictions, which has no meaning here"));
        }
        scores.link = link;
        Ok(vec![Value::Scores(Box::new(scores))])
    };
    let same = |scores: Scores| Ok(vec![Value::Scores(Box::new(scores))]);
    match (node.op_type.as_str(), scores, constant) {
        ("Cast" | "Identity" | "Reshape" | "Flatten" | "Squeeze" | "Unsqueeze" | "ZipMap", Some(scores), _) => same(scores),
        // Two probabilities side by side: the other one is 1 less this one.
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
        _ => Err(refused(node, "follows the model, which has no meaning here")),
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
            _ => return Err(ImportError::damaged("numbers are added to scores that are not as many")),
        }
        Ok(self)
    }

    fn trained(self, library: String, inputs: Vec<String>) -> Result<Trained, ImportError> {
        let task = match (self.outputs(), self.classes.len()) {
            (1, 0) => Task::Regression,
            (1, _) => Task::Binary,
            _ if self.classes.is_empty() => {
                return Err(ImportError::new(
                    "the model predicts several numbers at once",
                    "train and import one model for each",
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
                    let hint = "train it here (`generalized_linear` models have a log link), or import trees";
                    return Err(ImportError::new("a linear model with a logarithmic link has no place here", hint));
                }
                _ => {
                    let hint = "import one that gives probabilities: `LogisticRegression`, or calibrate it";
                    return Err(ImportError::new(
                        "the linear model tells classes apart without probabilities that add up to 1",
                        hint,
                    ));
                }
            },
        };
        Ok(Trained { library, inputs, columns: self.columns.to_vec(), model, classes: self.classes.to_vec(), notes: Vec::new() })
    }
}
