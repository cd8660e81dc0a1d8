//! ONNX (Open Neural Network Exchange) export, for scoring models in other runtimes.
//!
//! The graph has one input, `features`: a matrix with one column per feature, in schema order. Numbers are given before
//! the schema's shift and scale. Categories are given as their code, which is the index of the value in the
//! `sheaf.features` metadata. NaN and invalid codes are missing values. Models with an offset have a second input,
//! `offset`.
//!
//! Trees take f32, or f64 if f32 cannot distinguish a column's values, and match Sheaf's predictions up to the rounding
//! of f32 sums. A value that is not representable as f32 must be rounded up, as Sheaf does. Linear models and neural
//! networks take f64.
//!
//! Regression models output `prediction`. Classifiers output `label` and `probabilities`. The exported bytes depend
//! only on the model.

mod calibration;
mod graph;
mod linear;
mod network;
pub mod proto;
mod trees;

use prost::Message as _;
use serde_json::{Value, json};
use sheaf_learn::model::{Model, Task};
use sheaf_learn::shard::{FeatureKind, Schema};
use sheaf_learn::target_transform::TargetTransform;
use sheaf_learn::trees::objective::Link;

use self::graph::{Graph, ML, Name, int};
use self::proto::{ModelProto, OperatorSetIdProto, StringStringEntryProto, element};
use crate::artifact::Artifact;
use crate::fault::{Fault, Kind};

/// The IR version of ONNX 1.13.
const IR_VERSION: i64 = 8;
/// The opset version of the default domain.
const OPERATORS: i64 = 17;
/// The opset version of the `ai.onnx.ml` domain.
const ML_OPERATORS: i64 = 3;

/// An error that prevents a model from being exported.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("cannot be exported to ONNX: {0}")]
pub struct ExportError(String);

impl ExportError {
    /// Returns the error for a hashed or sparse feature, which does not fit in a dense input matrix.
    pub fn hashed(column: &str) -> Self {
        Self(format!(
            "feature `{column}` is hashed or a sparse vector, but exports support only dense inputs; train on dense columns, such as those of one_hot"
        ))
    }

    /// Returns the error for a model without features.
    pub fn empty() -> Self {
        Self("it has no features".to_owned())
    }
}

impl From<ExportError> for Fault {
    fn from(error: ExportError) -> Self {
        Fault::new(Kind::Data, format!("the model {error}"))
    }
}

/// A kind of model that can be exported to ONNX.
trait Form {
    /// Returns the ONNX element type of the scores.
    fn elements(&self) -> i32;

    /// Returns the ONNX element type of the `features` input.
    fn given(&self) -> i32 {
        self.elements()
    }

    /// Adds the nodes that compute the scores from the features, without the offset.
    fn write(&self, graph: &mut Graph, schema: &Schema, features: &Name) -> Result<Name, ExportError>;

    /// Returns how the scores are converted to predictions.
    fn meaning(&self) -> Meaning;
}

/// The conversion from scores to predictions.
enum Meaning {
    /// The scores pass through an inverse link function.
    Linked(Link),
    /// The scores are the mean path lengths of an isolation forest.
    Lengths,
}

/// Returns the exporter for a model, or `None` if its kind cannot be exported.
fn form(model: &Model) -> Option<&dyn Form> {
    match model.bare() {
        Model::Linear(model) => Some(model),
        Model::Softmax(model) => Some(model),
        Model::Trees(model) => Some(model),
        Model::Isolation(model) => Some(model),
        Model::Network(model) => Some(model),
        _ => None,
    }
}

/// Serializes a model as an ONNX file.
///
/// # Errors
/// Returns an error if the model, or one of its features, cannot be represented in ONNX.
pub fn export(artifact: &Artifact) -> Result<Vec<u8>, ExportError> {
    let schema = &artifact.pipeline.schema;
    artifact.model.check(schema).map_err(|e| ExportError(e.to_string()))?;
    let Some(form) = form(&artifact.model) else {
        let kind = artifact.model.bare().kind_name().to_lowercase();
        return Err(ExportError(format!("{kind} models are not supported; use `sheaf predict` to score rows with them")));
    };
    if let Some(feature) = schema.features.iter().find(|feature| feature.kind.is_sparse()) {
        return Err(ExportError::hashed(&feature.name));
    }
    let (mut graph, elements) = (Graph::default(), form.elements());
    let doc = "numbers as they are, categories as their code, NaN where missing; columns in the order of `sheaf.features`";
    let features = graph.input("features", form.given(), schema.features.len(), doc);
    let scores = form.write(&mut graph, schema, &features)?;
    let scores = with_offset(&mut graph, artifact, elements, scores);
    match form.meaning() {
        Meaning::Linked(link) => outputs(&mut graph, &artifact.model, link, schema, elements, &scores)?,
        Meaning::Lengths => anomalies(&mut graph, artifact.model.kind().threshold(), elements, &scores),
    }
    let set = |domain: &str, version| OperatorSetIdProto { domain: domain.to_owned(), version };
    let model = ModelProto {
        ir_version: IR_VERSION,
        producer_name: "sheaf".to_owned(),
        producer_version: env!("CARGO_PKG_VERSION").to_owned(),
        doc_string: String::new(),
        graph: Some(graph.finish("model")),
        opset_import: vec![set("", OPERATORS), set(ML, ML_OPERATORS)],
        metadata_props: metadata(artifact)?,
    };
    Ok(model.encode_to_vec())
}

fn with_offset(graph: &mut Graph, artifact: &Artifact, elements: i32, scores: Name) -> Name {
    let Some(column) = &artifact.pipeline.offset else { return scores };
    let offset = graph.input("offset", elements, 1, &format!("column `{column}`, added to the score"));
    graph.node("Add", &[&scores, &offset], Vec::new(), "scores_with_offset")
}

/// Adds the nodes that convert scores to predictions, and declares the outputs of the graph.
fn outputs(
    graph: &mut Graph,
    model: &Model,
    link: Link,
    schema: &Schema,
    elements: i32,
    scores: &Name,
) -> Result<(), ExportError> {
    match model.task() {
        Task::Binary => {
            let probability = linked(graph, link, elements, scores, 1, "probability");
            let probability = calibration::of(graph, model, elements, probability);
            two_classes(graph, schema, elements, &probability, model.cut())
        }
        Task::Multiclass => {
            linked(graph, link, elements, scores, schema.classes.len(), "probabilities");
            let best = "probabilities".to_owned();
            let best = graph.node("ArgMax", &[&best], vec![int("axis", 1), int("keepdims", 0)], "best");
            classes(graph, schema, elements, &best);
            Ok(())
        }
        _ => {
            if let Some(transform) = model.target_transform() {
                let transformed = linked(graph, link, elements, scores, 1, "transformed_prediction");
                invert_transform(graph, transform, elements, &transformed);
            } else {
                linked(graph, link, elements, scores, 1, "prediction");
            }
            graph.output("prediction", elements, Some(1), "");
            Ok(())
        }
    }
}

/// Adds the nodes that convert a prediction of the transformed target to `prediction`, in the original unit.
fn invert_transform(graph: &mut Graph, transform: TargetTransform, elements: i32, transformed: &Name) {
    match transform {
        TargetTransform::Log => graph.node("Exp", &[transformed], Vec::new(), "prediction"),
        TargetTransform::Log1p => {
            let one = graph.numbers("target_shift", elements, &[1], &[1.0]);
            let shifted = graph.node("Exp", &[transformed], Vec::new(), "shifted_prediction");
            graph.node("Sub", &[&shifted, &one], Vec::new(), "prediction")
        }
        TargetTransform::Sqrt => {
            let root = graph.node("Relu", &[transformed], Vec::new(), "root_of_prediction");
            graph.node("Mul", &[&root, &root], Vec::new(), "prediction")
        }
    };
}

/// Adds the anomaly score `prediction`, which is 2^−length, and the output `anomaly` if there is a threshold.
fn anomalies(graph: &mut Graph, threshold: Option<f64>, elements: i32, lengths: &Name) {
    let factor = graph.numbers("minus_ln_2", elements, &[1], &[-std::f64::consts::LN_2]);
    let exponent = graph.node("Mul", &[lengths, &factor], Vec::new(), "exponent");
    let score = graph.node("Exp", &[&exponent], Vec::new(), "prediction");
    graph.output("prediction", elements, Some(1), "between 0 and 1, higher is more anomalous");
    if let Some(threshold) = threshold {
        let threshold = graph.numbers("threshold", elements, &[1], &[threshold]);
        graph.node("Greater", &[&score, &threshold], Vec::new(), "anomaly");
        graph.output("anomaly", element::BOOL, Some(1), "whether the score is above the threshold");
    }
}

/// Adds the nodes that apply the inverse link function to the scores, and names the result `name`.
fn linked(graph: &mut Graph, link: Link, elements: i32, scores: &Name, outputs: usize, name: &str) -> Name {
    match link {
        Link::Identity => graph.node("Identity", &[scores], Vec::new(), name),
        Link::Logistic => graph.node("Sigmoid", &[scores], Vec::new(), name),
        Link::Log => graph.node("Exp", &[scores], Vec::new(), name),
        Link::Softmax => graph.node("Softmax", &[scores], vec![int("axis", 1)], name),
        Link::LogOnePlus => graph.node("Softplus", &[scores], Vec::new(), name),
        Link::Square => {
            let size = graph.node("Abs", &[scores], Vec::new(), "size");
            graph.node("Mul", &[scores, &size], Vec::new(), name)
        }
        Link::Step => {
            let zero = graph.numbers("nothing", elements, &[1], &[0.0]);
            let above = graph.node("Greater", &[scores, &zero], Vec::new(), "above");
            graph.node("Cast", &[&above], vec![int("to", i64::from(elements))], name)
        }
        Link::Probability => {
            let low = graph.numbers("least", elements, &[], &[0.0]);
            let high = graph.numbers("most", elements, &[], &[1.0]);
            graph.node("Clip", &[scores, &low, &high], Vec::new(), name)
        }
        Link::Shares => {
            let positive = graph.node("Relu", &[scores], Vec::new(), "positive");
            let axes = graph.integers("classes_axis", &[1], vec![1]);
            let sum = graph.node("ReduceSum", &[&positive, &axes], vec![int("keepdims", 1)], "sum_of_shares");
            let share = graph.node("Div", &[&positive, &sum], Vec::new(), "share");
            let zero = graph.numbers("nothing", elements, &[1], &[0.0]);
            let even = graph.numbers("even", elements, &[1], &[1.0 / outputs as f64]);
            let some = graph.node("Greater", &[&sum, &zero], Vec::new(), "some");
            graph.node("Where", &[&some, &share, &even], Vec::new(), name)
        }
    }
}

/// Adds `probabilities` for both classes, and `label`, which is the positive class if its probability is at least
/// `threshold`.
fn two_classes(graph: &mut Graph, schema: &Schema, elements: i32, probability: &Name, cut: f64) -> Result<(), ExportError> {
    if schema.classes.len() != 2 {
        return Err(ExportError(format!("it is a binary classifier, but its schema has {} classes", schema.classes.len())));
    }
    let one = graph.numbers("one", elements, &[1], &[1.0]);
    let other = graph.node("Sub", &[&one, probability], Vec::new(), "other_probability");
    graph.node("Concat", &[&other, probability], vec![int("axis", 1)], "probabilities");
    let half = graph.numbers("half", elements, &[1], &[cut]);
    let positive = graph.node("GreaterOrEqual", &[probability, &half], Vec::new(), "positive");
    let number = graph.node("Cast", &[&positive], vec![int("to", i64::from(element::INT64))], "number");
    let axes = graph.integers("label_axis", &[1], vec![1]);
    let number = graph.node("Squeeze", &[&number, &axes], Vec::new(), "class_number");
    classes(graph, schema, elements, &number);
    Ok(())
}

/// Declares `label` and `probabilities`, given the index of the predicted class.
fn classes(graph: &mut Graph, schema: &Schema, elements: i32, number: &Name) {
    let names = graph.texts("classes", &schema.classes);
    graph.node("Gather", &[&names, number], vec![int("axis", 0)], "label");
    graph.output("label", element::STRING, None, "the likeliest class");
    graph.output("probabilities", elements, Some(schema.classes.len()), "a column for each of `sheaf.classes`");
}

/// Returns the metadata of the file, which describes the model, its features and its classes as JSON.
fn metadata(artifact: &Artifact) -> Result<Vec<StringStringEntryProto>, ExportError> {
    let schema = &artifact.pipeline.schema;
    let sha256 = artifact.sha256().map_err(|e| ExportError(e.to_string()))?;
    let feature = |feature: &sheaf_learn::shard::Feature| match &feature.kind {
        FeatureKind::Slots { names } => json!({"name": feature.name, "kind": "category", "values": names}),
        _ => json!({"name": feature.name, "kind": "number"}),
    };
    let model = json!({
        "sha256": sha256,
        "format_version": artifact.format_version,
        "numeric_version": artifact.numeric_version,
        "task": artifact.model.task(),
        "target": artifact.pipeline.target.as_ref().map(|target| &target.column),
        "offset": artifact.pipeline.offset,
    });
    let entries = [
        ("sheaf.model", model),
        ("sheaf.features", Value::Array(schema.features.iter().map(feature).collect())),
        ("sheaf.classes", json!(schema.classes)),
    ];
    let entry = |(key, value): (&str, Value)| StringStringEntryProto { key: key.to_owned(), value: value.to_string() };
    Ok(entries.into_iter().map(entry).collect())
}
