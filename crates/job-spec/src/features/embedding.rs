//! Embeddings from pretrained models: the parameters and the planning that the steps for texts and images share.

use sheaf_model_spec::parameter::{NAME, ParameterDefault, ParameterRange, ParameterSpec, define_parameter};
use sheaf_model_spec::user_code::PythonEnvironment;
use sheaf_table_spec::feature_type::FeatureType;

use super::op::FeatureOp;
use super::planner::FeaturePlanner;
use super::python_op::{MAX_DIMENSIONS, PythonFunction, PythonOp};
use super::schema::FeatureColumn;
use super::step::StepAction;
use super::vectors::split_vector;

pub(super) const POOLING_MODES: &[&str] = &["mean", "cls", "max", "last"];
/// Pillow's resampling filters, in the order of their numbers.
pub(super) const INTERPOLATIONS: &[&str] = &["nearest", "lanczos", "bilinear", "bicubic"];

pub(super) const FROM_MODEL: ParameterDefault = ParameterDefault::Depends("from the model");

pub(super) const MODEL: ParameterSpec = define_parameter(
    "model",
    ParameterRange::Text("a folder, an .onnx file or a hub name"),
    ParameterDefault::Required,
    "the pretrained model; a hub name may end with `@revision`",
);
pub(super) const NORMALIZE: ParameterSpec =
    define_parameter("normalize", ParameterRange::Boolean, FROM_MODEL, "whether to scale each embedding to unit length");
pub(super) const OUTPUT: ParameterSpec =
    define_parameter("output", NAME, FROM_MODEL, "the output or intermediate tensor of the ONNX graph that holds the embedding");
pub(super) const DIMENSIONS: ParameterSpec = define_parameter(
    "dimensions",
    ParameterRange::Integer(1, MAX_DIMENSIONS as u64),
    FROM_MODEL,
    "length of the embedding, for a model that does not declare it",
);

/// Records the error of a step whose model was not resolved by the client.
pub(super) fn report_unpinned(planner: &mut FeaturePlanner<'_>) -> Vec<StepAction> {
    planner.error(MODEL.name, "the pretrained model has not been stored", "start the job with `sheaf run` or `sheaf submit`");
    planner.schema_unknown = true;
    Vec::new()
}

/// Replaces each column with the features of its embedding.
pub(super) fn plan_embeddings(
    planner: &mut FeaturePlanner<'_>,
    columns: Vec<String>,
    environment: &PythonEnvironment,
    function: &PythonFunction,
    dimensions: u32,
) -> Vec<StepAction> {
    if !(1..=MAX_DIMENSIONS).contains(&dimensions) {
        return report_unpinned(planner);
    }
    let mut ops = Vec::new();
    for column in columns {
        let vector = format!("{column}_embedding");
        planner.consume(&column);
        planner.add(FeatureColumn::plain(&vector, FeatureType::Vector));
        ops.push(FeatureOp::Python(Box::new(PythonOp {
            environment: environment.clone(),
            function: function.clone(),
            columns: vec![column.clone()],
            outputs: vec![(vector.clone(), FeatureType::Vector)],
        })));
        ops.extend(split_vector(planner, &vector, &column, dimensions));
    }
    vec![StepAction::Ready(ops)]
}
