//! The `python` step: computes columns with the user's row-wise Python function.

use std::collections::BTreeMap;
use std::num::NonZeroU32;

use serde::Deserialize;
use serde_json::Value;
use sheaf_model_spec::parameter::{ParameterDefault, ParameterRange, ParameterSpec, define_parameter};
use sheaf_model_spec::user_code::{FileBundle, PythonEnvironment};
use sheaf_table_spec::feature_type::FeatureType;
use sheaf_table_spec::python::MAX_BATCH_SIZE;

use super::sql::put_output_column;
use crate::features::op::FeatureOp;
use crate::features::planner::FeaturePlanner;
use crate::features::python_op::{MAX_DIMENSIONS, PythonFunction, PythonOp};
use crate::features::schema::FeatureColumn;
use crate::features::step::{
    ArgumentError, COLUMNS, ParsedArguments, StepAction, StepArguments, StepDefinition, StepSyntax, plan_arguments,
};
use crate::features::vectors::split_vector;

/// The `returns` parameter. It is stored as a list of pairs, because the order of the columns matters.
pub const RETURNS: ParameterSpec = define_parameter(
    "returns",
    ParameterRange::Other(
        "a map from column names to types",
        r#"{"type": "object", "minProperties": 1, "additionalProperties": {"type": "string"}}"#,
    ),
    ParameterDefault::Required,
    "the output columns; the type `vector(N)` gives the features `<name>_1` to `<name>_N`",
);

/// The `pretrained` parameter, which pinning resolves to `files`.
pub const PRETRAINED: ParameterSpec = define_parameter(
    "pretrained",
    ParameterRange::Text("a path or a hub name"),
    ParameterDefault::Depends("none"),
    "weights that are stored with the model; the keyword argument `pretrained` is their folder",
);

pub const STEP: StepDefinition = StepDefinition {
    name: "python",
    doc: "creates or replaces columns with a row-wise Python function",
    syntax: StepSyntax::Parameters(
        &[
            COLUMNS,
            define_parameter(
                "call",
                ParameterRange::Text("`module:name`"),
                ParameterDefault::Required,
                "the function, or a class whose instances are callable",
            ),
            RETURNS,
            define_parameter(
                "arguments",
                ParameterRange::Other("a map", r#"{"type": "object"}"#),
                ParameterDefault::Depends("none"),
                "keyword arguments of the function, or of the class's constructor",
            ),
            PRETRAINED,
            define_parameter(
                "batch_size",
                ParameterRange::Integer(1, MAX_BATCH_SIZE as u64),
                ParameterDefault::Depends("8192, or 64 with `pretrained` or a binary input"),
                "the largest number of rows in one call",
            ),
        ],
        validate,
    ),
    aliases: &[],
    plan: plan_arguments::<PythonStep>,
};

const TYPES_HINT: &str = "use bool, int8 … int64, uint8 … uint64, float32, float64, utf8, binary, date, timestamp, vector, or \
                          vector(N) with N from 1 to 65536";

fn validate(args: ParsedArguments) -> Result<Value, ArgumentError> {
    let args = Value::Object(args);
    let is_identifier = |name: &str| !name.is_empty() && name.chars().all(|c| c.is_alphanumeric() || c == '_');
    let reference = args["call"].as_str().and_then(|call| call.split_once(':'));
    if !reference.is_some_and(|(module, name)| module.split('.').chain(name.split('.')).all(is_identifier)) {
        return Err((
            "call",
            "`call` must have the form `module:name`",
            "for the function `phone` in clean.py, write `clean:phone`",
        ));
    }
    if !(args["arguments"].is_null() || args["arguments"].is_object()) {
        return Err(("arguments", "`arguments` must be a map", "write `arguments: {NAME: VALUE}`"));
    }
    Ok(args)
}

/// Parses an output type. Also returns the length of a fixed-length vector.
fn parse_type(name: &str) -> Option<(FeatureType, Option<u32>)> {
    let name = name.replace(' ', "").to_ascii_lowercase();
    if let Some(rest) = name.strip_prefix("vector(") {
        let length = rest.strip_suffix(')')?.parse::<u32>().ok()?;
        return (1..=MAX_DIMENSIONS).contains(&length).then_some((FeatureType::Vector, Some(length)));
    }
    let ty = match name.as_str() {
        "boolean" => FeatureType::Bool,
        "int" | "integer" => FeatureType::Int(64),
        "float" | "double" => FeatureType::Float64,
        "text" | "string" => FeatureType::Text,
        other => FeatureType::parse(other).filter(|ty| !matches!(ty, FeatureType::Decimal(..)))?,
    };
    Some((ty, None))
}

/// Returns the length of the longest fixed-length vector in the step's arguments.
pub(crate) fn find_longest_vector(args: &Value) -> Option<u32> {
    args[RETURNS.name].as_array()?.iter().filter_map(|pair| parse_type(pair[1].as_str()?)?.1).max()
}

/// Pinning has resolved `pretrained` to `files`.
#[derive(Deserialize)]
struct PythonStep {
    columns: Vec<String>,
    call: String,
    returns: Vec<(String, String)>,
    arguments: Option<BTreeMap<String, Value>>,
    batch_size: Option<NonZeroU32>,
    files: Option<FileBundle>,
    #[serde(default)]
    environment: PythonEnvironment,
}

impl StepArguments for PythonStep {
    fn plan(self, planner: &mut FeaturePlanner<'_>) -> Vec<StepAction> {
        let is_plain = |column: &FeatureColumn| column.ty().is_some();
        let columns =
            planner.select(&self.columns, is_plain, is_plain, "columns that are not encoded yet", /* allow_roles */ true);
        // Inputs that every learner can use remain features.
        for column in &columns {
            let ty = planner.schema.get(column).and_then(FeatureColumn::ty);
            if !ty.is_some_and(|ty| ty.is_numeric_feature() || ty == FeatureType::Vector) {
                planner.consume(column);
            }
        }
        let (mut outputs, mut vectors) = (Vec::new(), Vec::new());
        for (name, type_name) in &self.returns {
            let Some((ty, length)) = parse_type(type_name) else {
                planner.error(&format!("returns.{name}"), format!("`{type_name}` is not a supported output type"), TYPES_HINT);
                planner.schema_unknown = true;
                continue;
            };
            let path = format!("{}.returns.{name}", planner.step_path);
            put_output_column(planner, &path, name, ty);
            outputs.push((name.clone(), ty));
            vectors.extend(length.map(|length| (name, length)));
        }
        let function = PythonFunction::Call {
            call: self.call,
            arguments: self.arguments.unwrap_or_default(),
            batch_size: self.batch_size,
            files: self.files,
        };
        let mut ops = vec![FeatureOp::Python(Box::new(PythonOp { environment: self.environment, function, columns, outputs }))];
        for (name, length) in vectors {
            ops.extend(split_vector(planner, name, name, length));
        }
        vec![StepAction::Ready(ops)]
    }
}
