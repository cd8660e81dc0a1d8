//! The `hash` step: feature hashing of `column=value` strings into one sparse column (Weinberger et al. 2009).
//!
//! The bucket and the sign come from 32-bit MurmurHash3, as in scikit-learn's `FeatureHasher`. The step needs no
//! fitting. The input columns are removed from the feature set. A list of strings gives one string per element.

use serde::Deserialize;
use serde_json::{Value, json};
use sheaf_model_spec::parameter::{NAME, ParameterDefault, ParameterRange, define_parameter};
use sheaf_table_spec::feature_type::FeatureType;

use crate::features::op::{FeatureOp, HashOp};
use crate::features::planner::FeaturePlanner;
use crate::features::schema::{FeatureColumn, FeatureColumnKind};
use crate::features::step::{
    ArgumentError, COLUMNS, ParsedArguments, StepAction, StepArguments, StepDefinition, StepSyntax, plan_arguments,
};

pub const STEP: StepDefinition = StepDefinition {
    name: "hash",
    doc: "feature hashing: maps `column=value` strings to the buckets of one sparse column with signed MurmurHash3",
    syntax: StepSyntax::Parameters(
        &[
            COLUMNS,
            define_parameter(
                "size",
                ParameterRange::Integer(1, 1 << 24),
                ParameterDefault::Required,
                "number of hash buckets; more buckets cause fewer collisions",
            )
            .with_aliases(&["n_features", "num_features", "buckets", "num_buckets"]),
            define_parameter("as", NAME, ParameterDefault::Fixed("hash"), "name of the new column").with_aliases(&[
                "output",
                "output_col",
                "name",
            ]),
        ],
        normalize_arguments,
    ),
    aliases: &["FeatureHasher"],
    plan: plan_arguments::<HashArgs>,
};

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct HashArgs {
    columns: Vec<String>,
    size: u32,
    output: String,
}

/// Converts the arguments to their stored form, in which `as` is named `output`.
fn normalize_arguments(args: ParsedArguments) -> Result<Value, ArgumentError> {
    Ok(json!({"columns": args.get("columns"), "size": args.get("size"), "output": args.get("as")}))
}

impl StepArguments for HashArgs {
    fn plan(self, planner: &mut FeaturePlanner<'_>) -> Vec<StepAction> {
        let HashArgs { columns, size, output } = self;
        // Role columns, such as the key, are allowed because the step only reads its input.
        let columns = planner.select(
            &columns,
            |column| {
                column.categorical || matches!(column.ty(), Some(FeatureType::Text | FeatureType::Bool | FeatureType::TextList))
            },
            |column| column.ty().is_some_and(|ty| ty.is_category() || ty == FeatureType::TextList),
            "string, boolean, integer or date columns",
            /* allow_roles */ true,
        );
        if size == 0 || size > 1 << 24 {
            planner.error(
                "size",
                format!("invalid number of hash buckets: {size}"),
                "use 1 to 16777216; a power of two distributes values best",
            );
        }
        for name in &columns {
            planner.consume(name);
        }
        // The output may reuse the name of an input column, unless that column has a role.
        let name_taken = planner.schema.get(&output).is_some_and(|c| !columns.contains(&c.name) || c.role.is_some());
        if name_taken || output.is_empty() {
            let message = format!("output column `{output}` already exists, or the name is empty");
            planner.error("output", message, "choose another name");
        } else {
            planner.schema.insert(FeatureColumn {
                kind: FeatureColumnKind::Sparse(size),
                ..FeatureColumn::plain(&output, FeatureType::Text)
            });
        }
        vec![StepAction::Ready(vec![FeatureOp::Hash(HashOp { columns, size, output })])]
    }
}
