//! The `bucketize` step: binning with explicit bin edges.

use serde::Deserialize;
use serde_json::Value;
use sheaf_model_spec::parameter::{ParameterDefault, ParameterRange, define_parameter};
use sheaf_table_spec::feature_type::FeatureType;

use crate::features::op::{BinningOp, FeatureOp};
use crate::features::planner::FeaturePlanner;
use crate::features::schema::FeatureColumnKind;
use crate::features::step::{
    ArgumentError, COLUMNS, ParsedArguments, StepAction, StepArguments, StepDefinition, StepSyntax, plan_arguments,
};

const EDGES: ParameterRange =
    ParameterRange::Other("ascending numbers", r#"{"type": "array", "items": {"type": "number"}, "minItems": 1}"#);

pub const STEP: StepDefinition = StepDefinition {
    name: "bucketize",
    doc: "replaces each value with its bin index, which is the number of edges at or below the value",
    syntax: StepSyntax::Parameters(
        &[
            COLUMNS,
            define_parameter("edges", EDGES, ParameterDefault::Required, "the boundaries between the bins")
                .with_aliases(&["boundaries", "bins"]),
        ],
        validate_edges,
    ),
    aliases: &["Bucketizer", "digitize"],
    plan: plan_arguments::<Bucketize>,
};

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Bucketize {
    columns: Vec<String>,
    edges: Vec<f64>,
}

fn validate_edges(args: ParsedArguments) -> Result<Value, ArgumentError> {
    let edges = args.get("edges").and_then(|edges| serde_json::from_value::<Vec<f64>>(edges.clone()).ok());
    match edges {
        Some(edges) if !edges.is_empty() && edges.windows(2).all(|pair| pair[0] < pair[1]) => Ok(Value::Object(args)),
        _ => Err((
            "edges",
            "`edges` must be a list of strictly increasing numbers",
            "for example `edges: [18, 65]` for three bins",
        )),
    }
}

impl StepArguments for Bucketize {
    fn plan(self, planner: &mut FeaturePlanner<'_>) -> Vec<StepAction> {
        plan(planner, &self.columns, &self.edges)
    }
}

/// Plans binning with the given edges.
pub fn plan(planner: &mut FeaturePlanner<'_>, columns: &[String], edges: &[f64]) -> Vec<StepAction> {
    let binning_op = |column: &String| FeatureOp::Bins(BinningOp { column: column.clone(), edges: edges.to_vec() });
    vec![StepAction::Ready(select_for_binning(planner, columns).iter().map(binning_op).collect())]
}

/// Resolves the columns to bin, changes their type to integer, and returns their names.
pub fn select_for_binning(planner: &mut FeaturePlanner<'_>, columns: &[String]) -> Vec<String> {
    let names = planner.select_numeric(columns);
    for name in &names {
        planner.replace(name, FeatureColumnKind::Plain(FeatureType::Int(32)));
    }
    names
}
