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
use sheaf_data_features::pipeline::artifact::ModelArtifact;
use sheaf_errors::{ExecutionError, ExecutionErrorKind};
use sheaf_learn::model::Model;
use sheaf_learn_core::shard::{EncodedSchema, FeatureKind};
use sheaf_learn_trees::loss::objective::LinkFunction;
use sheaf_model_spec::task::PredictionTask;
use sheaf_numeric::target_transform::TargetTransform;

use self::graph::{ML_DOMAIN, OnnxGraphBuilder, TensorName, int};
use self::proto::{ModelProto, OperatorSetIdProto, StringStringEntryProto, element};

/// The IR version of ONNX 1.13.
const IR_VERSION: i64 = 8;
/// The opset version of the default domain.
const OPSET_VERSION: i64 = 17;
/// The opset version of the `ai.onnx.ml` domain.
const ML_OPSET_VERSION: i64 = 3;

/// An error that prevents a model from being exported.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("cannot be exported to ONNX: {0}")]
pub struct ExportError(String);

impl ExportError {
    /// Returns the error for a hashed or sparse feature, which does not fit in a dense input matrix.
    pub fn sparse_feature(column: &str) -> Self {
        Self(format!(
            "feature `{column}` is hashed or a sparse vector, but exports support only dense inputs; train on dense \
             columns, such as those of one_hot"
        ))
    }

    /// Returns the error for a model without features.
    pub fn no_features() -> Self {
        Self("it has no features".to_owned())
    }
}

impl From<ExportError> for ExecutionError {
    fn from(error: ExportError) -> Self {
        ExecutionError::new(ExecutionErrorKind::Data, format!("the model {error}"))
    }
}

/// A kind of model that can be exported to ONNX.
trait OnnxExport {
    /// Returns the ONNX element type of the scores.
    fn score_type(&self) -> i32;

    /// Returns the ONNX element type of the `features` input.
    fn input_type(&self) -> i32 {
        self.score_type()
    }

    /// Adds the nodes that compute the scores from the features, without the offset.
    fn add_score_nodes(
        &self,
        graph: &mut OnnxGraphBuilder,
        schema: &EncodedSchema,
        features: &TensorName,
    ) -> Result<TensorName, ExportError>;

    /// Returns how the scores are converted to predictions.
    fn score_kind(&self) -> ScoreKind;
}

/// The conversion from scores to predictions.
enum ScoreKind {
    /// The scores pass through an inverse link function.
    Linked(LinkFunction),
    /// The scores are the mean path lengths of an isolation forest.
    PathLengths,
}

/// Returns the exporter for a model, or `None` if its kind cannot be exported.
fn exporter_for(model: &Model) -> Option<&dyn OnnxExport> {
    match model.base_model() {
        Model::Linear(model) => Some(model),
        Model::Softmax(model) => Some(model),
        Model::OneVsRest(model) => Some(model),
        Model::Trees(model) => Some(model),
        Model::Isolation(model) => Some(model),
        Model::Network(model) => Some(model),
        _ => None,
    }
}

/// Returns a warning if the model has outputs that its ONNX file lacks.
pub fn describe_omitted_outputs(model: &Model) -> Option<&'static str> {
    let warning = "the ONNX file has no prediction intervals; `sheaf predict` and `sheaf serve` return their bounds";
    model.interval_level().map(|_| warning)
}

/// Serializes a model as an ONNX file.
///
/// # Errors
/// Returns an error if the model, or one of its features, cannot be represented in ONNX.
pub fn export(artifact: &ModelArtifact) -> Result<Vec<u8>, ExportError> {
    if artifact.uses_python() {
        let step = artifact.pipeline.python_ops().next().map(|op| format!(" (`{}`)", op.function.label())).unwrap_or_default();
        return Err(ExportError(format!("it runs Python code{step}; export it with its code, with `--format sheaf`")));
    }
    let schema = &artifact.pipeline.schema;
    artifact.model.check(schema).map_err(|e| ExportError(e.to_string()))?;
    let Some(exporter) = exporter_for(&artifact.model) else {
        let kind = artifact.model.base_model().kind_name().to_lowercase();
        return Err(ExportError(format!("{kind} models are not supported; use `sheaf predict` to score rows with them")));
    };
    if let Some(feature) = schema.features.iter().find(|feature| feature.kind.is_sparse()) {
        return Err(ExportError::sparse_feature(&feature.name));
    }
    let (mut graph, element_type) = (OnnxGraphBuilder::default(), exporter.score_type());
    let doc = "numbers as they are, categories as their code, NaN where missing; columns in the order of `sheaf.features`";
    let features = graph.input("features", exporter.input_type(), schema.features.len(), doc);
    let scores = exporter.add_score_nodes(&mut graph, schema, &features)?;
    let scores = with_offset(&mut graph, artifact, element_type, scores);
    match exporter.score_kind() {
        ScoreKind::Linked(link) => add_outputs(&mut graph, &artifact.model, link, schema, element_type, &scores)?,
        ScoreKind::PathLengths => {
            add_anomaly_outputs(&mut graph, artifact.model.kind().anomaly_threshold(), element_type, &scores)
        }
    }
    let opset = |domain: &str, version| OperatorSetIdProto { domain: domain.to_owned(), version };
    let model = ModelProto {
        ir_version: IR_VERSION,
        producer_name: "sheaf".to_owned(),
        producer_version: env!("CARGO_PKG_VERSION").to_owned(),
        doc_string: String::new(),
        graph: Some(graph.finish("model")),
        opset_import: vec![opset("", OPSET_VERSION), opset(ML_DOMAIN, ML_OPSET_VERSION)],
        metadata_props: metadata(artifact)?,
    };
    Ok(model.encode_to_vec())
}

/// Adds the `offset` input to the scores if the model has an offset column.
fn with_offset(graph: &mut OnnxGraphBuilder, artifact: &ModelArtifact, element_type: i32, scores: TensorName) -> TensorName {
    let Some(column) = &artifact.pipeline.offset else { return scores };
    let offset = graph.input("offset", element_type, 1, &format!("column `{column}`, added to the score"));
    graph.node("Add", &[&scores, &offset], Vec::new(), "scores_with_offset")
}

/// Adds the nodes that convert scores to predictions, and declares the outputs of the graph.
fn add_outputs(
    graph: &mut OnnxGraphBuilder,
    model: &Model,
    link: LinkFunction,
    schema: &EncodedSchema,
    element_type: i32,
    scores: &TensorName,
) -> Result<(), ExportError> {
    match model.task() {
        PredictionTask::Binary => {
            let probability = apply_link(graph, link, element_type, scores, 1, "probability");
            let probability = calibration::add_calibration(graph, model, element_type, probability);
            add_binary_outputs(graph, schema, element_type, &probability, model.decision_threshold())
        }
        PredictionTask::Multiclass => {
            apply_link(graph, link, element_type, scores, schema.classes.len(), "probabilities");
            let probabilities = "probabilities".to_owned();
            let class_index =
                graph.node("ArgMax", &[&probabilities], vec![int("axis", 1), int("keepdims", 0)], "best_class_index");
            add_class_outputs(graph, schema, element_type, &class_index);
            Ok(())
        }
        _ => {
            if let Some(transform) = model.target_transform() {
                let transformed = apply_link(graph, link, element_type, scores, 1, "transformed_prediction");
                invert_transform(graph, transform, element_type, &transformed);
            } else {
                apply_link(graph, link, element_type, scores, 1, "prediction");
            }
            graph.output("prediction", element_type, Some(1), "");
            Ok(())
        }
    }
}

/// Adds the nodes that convert a prediction of the transformed target to `prediction`, in the original unit.
fn invert_transform(graph: &mut OnnxGraphBuilder, transform: TargetTransform, element_type: i32, transformed: &TensorName) {
    match transform {
        TargetTransform::Log => graph.node("Exp", &[transformed], Vec::new(), "prediction"),
        TargetTransform::Log1p => {
            let one = graph.float_constant("target_shift", element_type, &[1], &[1.0]);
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
fn add_anomaly_outputs(graph: &mut OnnxGraphBuilder, threshold: Option<f64>, element_type: i32, lengths: &TensorName) {
    let factor = graph.float_constant("minus_ln_2", element_type, &[1], &[-std::f64::consts::LN_2]);
    let exponent = graph.node("Mul", &[lengths, &factor], Vec::new(), "exponent");
    let score = graph.node("Exp", &[&exponent], Vec::new(), "prediction");
    graph.output("prediction", element_type, Some(1), "between 0 and 1, higher is more anomalous");
    if let Some(threshold) = threshold {
        let threshold = graph.float_constant("threshold", element_type, &[1], &[threshold]);
        graph.node("Greater", &[&score, &threshold], Vec::new(), "anomaly");
        graph.output("anomaly", element::BOOL, Some(1), "whether the score is above the threshold");
    }
}

/// Adds the nodes that apply the inverse link function to the scores, and names the result `name`.
fn apply_link(
    graph: &mut OnnxGraphBuilder,
    link: LinkFunction,
    element_type: i32,
    scores: &TensorName,
    outputs: usize,
    name: &str,
) -> TensorName {
    match link {
        LinkFunction::Identity => graph.node("Identity", &[scores], Vec::new(), name),
        LinkFunction::Logistic => graph.node("Sigmoid", &[scores], Vec::new(), name),
        LinkFunction::ScaledLogistic(slope) | LinkFunction::NormalizedLogistic(slope) => {
            let slope = graph.float_constant("link_slope", element_type, &[1], &[slope]);
            let logits = graph.node("Mul", &[scores, &slope], Vec::new(), "logits");
            if matches!(link, LinkFunction::ScaledLogistic(_)) {
                return graph.node("Sigmoid", &[&logits], Vec::new(), name);
            }
            let probabilities = graph.node("Sigmoid", &[&logits], Vec::new(), "binary_probabilities");
            let logarithms = graph.node("Log", &[&probabilities], Vec::new(), "log_probabilities");
            graph.node("Softmax", &[&logarithms], vec![int("axis", 1)], name)
        }
        LinkFunction::Log => graph.node("Exp", &[scores], Vec::new(), name),
        LinkFunction::Softmax => graph.node("Softmax", &[scores], vec![int("axis", 1)], name),
        LinkFunction::LogOnePlus => graph.node("Softplus", &[scores], Vec::new(), name),
        // The signed square `x * |x|` inverts the signed square root of the target.
        LinkFunction::Square => {
            let magnitude = graph.node("Abs", &[scores], Vec::new(), "absolute_scores");
            graph.node("Mul", &[scores, &magnitude], Vec::new(), name)
        }
        LinkFunction::Inverse => graph.node("Reciprocal", &[scores], Vec::new(), name),
        LinkFunction::Sqrt => graph.node("Mul", &[scores, scores], Vec::new(), name),
        LinkFunction::Cloglog => {
            let one = graph.float_constant("link_one", element_type, &[1], &[1.0]);
            let hazard = graph.node("Exp", &[scores], Vec::new(), "hazard");
            let log_survival = graph.node("Neg", &[&hazard], Vec::new(), "log_survival");
            let survival = graph.node("Exp", &[&log_survival], Vec::new(), "survival");
            graph.node("Sub", &[&one, &survival], Vec::new(), name)
        }
        // ONNX Runtime has the error function only for `f32`.
        LinkFunction::Probit => {
            let root = graph.float_constant("link_root", element_type, &[1], &[std::f64::consts::SQRT_2]);
            let half = graph.float_constant("link_half", element_type, &[1], &[0.5]);
            let argument = graph.node("Div", &[scores, &root], Vec::new(), "erf_argument");
            let argument = graph.node("Cast", &[&argument], vec![int("to", i64::from(proto::element::FLOAT))], "erf_input");
            let erf = graph.node("Erf", &[&argument], Vec::new(), "erf_output");
            let erf = graph.node("Cast", &[&erf], vec![int("to", i64::from(element_type))], "erf");
            let centered = graph.node("Mul", &[&erf, &half], Vec::new(), "centered_probability");
            graph.node("Add", &[&centered, &half], Vec::new(), name)
        }
        LinkFunction::Step => {
            let zero = graph.float_constant("link_zero", element_type, &[1], &[0.0]);
            let is_positive = graph.node("Greater", &[scores, &zero], Vec::new(), "above");
            graph.node("Cast", &[&is_positive], vec![int("to", i64::from(element_type))], name)
        }
        LinkFunction::Probability => {
            let low = graph.float_constant("min_probability", element_type, &[], &[0.0]);
            let high = graph.float_constant("max_probability", element_type, &[], &[1.0]);
            graph.node("Clip", &[scores, &low, &high], Vec::new(), name)
        }
        // Normalize the non-negative scores to sum to 1. If their sum is 0, all classes are equally likely.
        LinkFunction::Normalize => {
            let positive = graph.node("Relu", &[scores], Vec::new(), "positive");
            let axes = graph.integer_constant("classes_axis", &[1], vec![1]);
            let sum = graph.node("ReduceSum", &[&positive, &axes], vec![int("keepdims", 1)], "score_sum");
            let share = graph.node("Div", &[&positive, &sum], Vec::new(), "normalized_scores");
            let zero = graph.float_constant("link_zero", element_type, &[1], &[0.0]);
            let uniform = graph.float_constant("uniform_probability", element_type, &[1], &[1.0 / outputs as f64]);
            let has_positive_sum = graph.node("Greater", &[&sum, &zero], Vec::new(), "has_positive_sum");
            graph.node("Where", &[&has_positive_sum, &share, &uniform], Vec::new(), name)
        }
    }
}

/// Adds `probabilities` for both classes, and `label`, which is the positive class if its probability is at least
/// `threshold`.
fn add_binary_outputs(
    graph: &mut OnnxGraphBuilder,
    schema: &EncodedSchema,
    element_type: i32,
    probability: &TensorName,
    threshold: f64,
) -> Result<(), ExportError> {
    if schema.classes.len() != 2 {
        return Err(ExportError(format!("it is a binary classifier, but its schema has {} classes", schema.classes.len())));
    }
    let one = graph.float_constant("one", element_type, &[1], &[1.0]);
    let negative_probability = graph.node("Sub", &[&one, probability], Vec::new(), "other_probability");
    graph.node("Concat", &[&negative_probability, probability], vec![int("axis", 1)], "probabilities");
    let threshold_value = graph.float_constant("decision_threshold", element_type, &[1], &[threshold]);
    let positive = graph.node("GreaterOrEqual", &[probability, &threshold_value], Vec::new(), "positive");
    let class_index = graph.node("Cast", &[&positive], vec![int("to", i64::from(element::INT64))], "class_index");
    let axes = graph.integer_constant("label_axis", &[1], vec![1]);
    let class_index = graph.node("Squeeze", &[&class_index, &axes], Vec::new(), "class_number");
    add_class_outputs(graph, schema, element_type, &class_index);
    Ok(())
}

/// Declares `label` and `probabilities`, given the index of the predicted class.
fn add_class_outputs(graph: &mut OnnxGraphBuilder, schema: &EncodedSchema, element_type: i32, class_index: &TensorName) {
    let names = graph.string_constant("classes", &schema.classes);
    graph.node("Gather", &[&names, class_index], vec![int("axis", 0)], "label");
    graph.output("label", element::STRING, None, "the predicted class");
    graph.output("probabilities", element_type, Some(schema.classes.len()), "a column for each of `sheaf.classes`");
}

/// Returns the metadata of the file, which describes the model, its features and its classes as JSON.
fn metadata(artifact: &ModelArtifact) -> Result<Vec<StringStringEntryProto>, ExportError> {
    let schema = &artifact.pipeline.schema;
    let sha256 = artifact.sha256().map_err(|e| ExportError(e.to_string()))?;
    let describe_feature = |feature: &sheaf_learn_core::shard::EncodedFeature| match &feature.kind {
        FeatureKind::Categorical { names } => {
            let values = &names[..feature.kind.null_code().unwrap_or(names.len())];
            json!({"name": feature.name, "kind": "category", "values": values})
        }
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
        ("sheaf.features", Value::Array(schema.features.iter().map(describe_feature).collect())),
        ("sheaf.classes", json!(schema.classes)),
    ];
    let entry = |(key, value): (&str, Value)| StringStringEntryProto { key: key.to_owned(), value: value.to_string() };
    Ok(entries.into_iter().map(entry).collect())
}
